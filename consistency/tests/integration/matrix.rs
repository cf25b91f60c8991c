//! Tests every pair of write level and read level: its guarantee and, where there is one, a permitted anomaly.
//!
//! The table in `docs/reference/guarantees.md` names these tests. `support/play.rs` documents the commands. The one-way latency from region
//! a is 45 ms to b and 75 ms to c.
//!
//! In the comment of each test, "Promised" introduces the guarantee, and "Permitted" introduces the anomaly that the test demonstrates.

use hansa_consistency::request::{Level, Reason};

use crate::support::Play;

/// Runs each command, and checks that its output contains all expected parts.
fn play(story: &[(&str, &str)]) {
    let mut play = Play::new();
    for (at, (command, wanted)) in story.iter().enumerate() {
        let shown = play.run(command);
        for part in wanted.split(" & ") {
            assert!(
                shown.contains(part) && (shown.is_empty() == wanted.is_empty()),
                "step {at}, {command}: {shown:?} does not show {part:?}"
            );
        }
    }
}

/// Promised: an acknowledged write is durable and visible in its region, and eventually visible everywhere. All replicas converge.
/// Permitted: another region returns stale data meanwhile.
#[test]
fn eventual_write_eventual_read() {
    play(&[
        ("a put registers/k v1", "written & durable=a"),
        ("a get registers/k", "value v1 & took=0ms"),
        ("b get registers/k", "nothing"),
        ("tick 2s", ""),
        ("b get registers/k", "value v1"),
        ("c get registers/k", "value v1"),
        ("digests", "equal"),
    ]);
}

/// Promised: a session that kept the token of an eventual write reads it in every region. Permitted: without the token, a client that
/// moves to another region reads an older value.
#[test]
fn eventual_write_session_read() {
    play(&[
        ("a put registers/k v1 level=eventual session=s", "written"),
        ("a get registers/k level=eventual", "value v1"),
        ("b get registers/k level=session session=other", "nothing"),
        ("b get registers/k level=session session=s", "value v1"),
        ("c get registers/k level=session session=s", "value v1"),
    ]);
}

/// Promised: once a strong read has shown an eventual write, every later strong read shows it or a
/// successor, from every region. Permitted: a strong read whose quorum does not include the writer's
/// region misses a write that is acknowledged there.
#[test]
fn eventual_write_strong_read() {
    play(&[
        ("hold append,entries a>*", ""),
        ("a put registers/k v1 level=eventual", "written"),
        ("down a-b", ""),
        ("b get registers/k level=strong", "nothing & regions=b,c"),
        (
            "c get registers/k level=strong",
            "value v1 & regions=a,c & absorbed",
        ),
        ("b get registers/k level=strong", "value v1 & regions=b,c"),
        ("isolate a", ""),
        ("b get registers/k level=strong", "value v1 & regions=b,c"),
    ]);
}

/// Promised: an acknowledged write is durable and visible in its region, and eventually visible everywhere. Permitted: a reader without a
/// session sees an effect before its cause.
#[test]
fn session_write_eventual_read() {
    play(&[
        ("hold append,entries a>c", ""),
        (
            "a put registers/cause v1 level=session session=s",
            "written",
        ),
        ("b get registers/cause level=session session=s", "value v1"),
        (
            "b put registers/effect v2 level=session session=s",
            "written",
        ),
        ("tick 110ms", ""),
        ("c get registers/effect level=eventual", "value v2"),
        ("c get registers/cause level=eventual", "nothing"),
        ("release", ""),
        ("tick 3s", ""),
        ("c get registers/cause level=eventual", "value v1"),
        ("digests", "equal"),
    ]);
}

/// Promised: read your writes, monotonic reads, monotonic writes, and writes follow reads, in every
/// region. Permitted: another session does not see the write yet.
#[test]
fn session_write_session_read() {
    play(&[
        ("a put registers/k v1 level=session session=s", "written"),
        // Read your writes.
        ("b get registers/k level=session session=s", "value v1"),
        // Monotonic writes: the second write wins, though it was made elsewhere and c's clock is behind.
        ("clock c -400ms", ""),
        ("c put registers/k v2 level=session session=s", "written"),
        ("a get registers/k level=session session=other", "value v1"),
        ("a get registers/k level=session session=s", "value v2"),
        // Monotonic reads: a session that has read v2 never reads v1 again.
        ("b get registers/k level=eventual", "value v1"),
        ("a get registers/k level=session session=reader", "value v2"),
        ("b get registers/k level=session session=reader", "value v2"),
        // Writes follow reads: the reader's write is ordered after v2 in every region.
        (
            "b put registers/k v3 level=session session=reader",
            "written",
        ),
        ("tick 3s", ""),
        ("a get registers/k level=eventual", "value v3"),
        ("c get registers/k level=eventual", "value v3"),
    ]);
}

/// Promised: a session's strong reads always show its writes. Such a read waits until its replica has the writes in the session token, and
/// then merges them into the value that the quorum agrees on. Permitted: a strong read without the token misses the write if no replica in
/// its quorum has the write.
#[test]
fn session_write_strong_read() {
    play(&[
        ("hold append,entries a>*", ""),
        ("a put registers/k v1 level=session session=s", "written"),
        ("down a-b", ""),
        ("b get registers/k level=strong", "nothing & regions=b,c"),
        (
            "b get registers/k level=strong session=s within=1s",
            "SESSION_UNAVAILABLE & applied=no",
        ),
        ("release", ""),
        (
            "b get registers/k level=strong session=s",
            "value v1 & absorbed",
        ),
        ("c get registers/k level=strong", "value v1"),
    ]);
}

/// Promised: an acknowledged write is visible in the writer's region, and eventually everywhere. A replica that has returned it never
/// returns an older value. Permitted: another region returns stale data meanwhile.
#[test]
fn strong_put_eventual_read() {
    play(&[
        (
            "a put registers/k v1 level=strong",
            "written & regions=a,b & trips=1",
        ),
        ("a get registers/k", "value v1 & took=0ms"),
        ("c get registers/k", "nothing"),
        ("tick 1s", ""),
        ("c get registers/k", "value v1"),
        ("digests", "equal"),
    ]);
}

/// Promised: the session reads its strong write in every region. Permitted: another session does not
/// see it yet.
#[test]
fn strong_put_session_read() {
    play(&[
        ("a put registers/k v1 level=strong session=s", "written"),
        ("c get registers/k level=session session=other", "nothing"),
        ("c get registers/k level=session session=s", "value v1"),
        ("b get registers/k level=session session=s", "value v1"),
    ]);
}

/// Promised: linearizable. A strong read in any region that begins after the put was acknowledged shows that value or a later one. No
/// anomaly is permitted: without a majority, the read is rejected.
#[test]
fn strong_put_strong_read() {
    play(&[
        ("a put registers/k v1 level=strong", "written"),
        ("c get registers/k level=strong", "value v1"),
        ("b put registers/k v2 level=strong", "written"),
        ("a get registers/k level=strong", "value v2"),
        ("c get registers/k level=strong", "value v2"),
        ("isolate c", ""),
        ("a put registers/k v3 level=strong", "written"),
        (
            "c get registers/k level=strong",
            "QUORUM_UNREACHABLE & applied=no",
        ),
        ("b get registers/k level=strong", "value v3"),
    ]);
}

/// Promised: an acknowledged compare-and-set is visible in the writer's region, and eventually everywhere. Permitted: it overwrites an
/// acknowledged eventual write that its condition could not see. All replicas then lose that eventual write.
#[test]
fn strong_cas_eventual_read() {
    play(&[
        ("isolate c", ""),
        ("c put registers/k lost level=eventual", "written"),
        ("c get registers/k", "value lost"),
        ("a cas registers/k absent won level=strong", "written"),
        ("a get registers/k", "value won & took=0ms"),
        ("heal", ""),
        ("tick 3s", ""),
        ("c get registers/k", "value won"),
        ("digests", "equal"),
    ]);
}

/// Promised: the session sees its compare-and-set in every region. After a failed compare-and-set, the session sees the value that failed
/// the condition. Permitted: another session does not see the write yet.
#[test]
fn strong_cas_session_read() {
    play(&[
        (
            "a cas registers/k absent v1 level=strong session=s",
            "written",
        ),
        ("c get registers/k level=session session=other", "nothing"),
        ("c get registers/k level=session session=s", "value v1"),
        ("hold append,entries a>b", ""),
        ("a put registers/k v2 level=strong", "written"),
        (
            "c cas registers/k value:v1 v3 level=strong session=t",
            "CONDITION_FAILED & applied=no",
        ),
        ("c get registers/k level=session session=t", "value v2"),
        ("b get registers/k level=session session=t", "value v2"),
    ]);
}

/// Promised: linearizable. Of two compare-and-sets on one version, exactly one succeeds, and the other acts as a linearizable read. No
/// anomaly is permitted.
#[test]
fn strong_cas_strong_read() {
    play(&[
        ("a put registers/k v1 level=strong etag=e", "written"),
        ("a cas registers/k etag:e v2 level=strong", "written"),
        (
            "b cas registers/k etag:e v3 level=strong etag=f",
            "CONDITION_FAILED & applied=no",
        ),
        ("c get registers/k level=strong", "value v2"),
        ("c cas registers/k etag:f v3 level=strong", "written"),
        ("b get registers/k level=strong", "value v3"),
        // A replica in the quorum has the eventual write of v4. The compare-and-set merges that write into the row before it checks its
        // condition, so the condition on v3 fails.
        ("a put registers/k v4 level=eventual", "written"),
        (
            "a cas registers/k value:v3 v5 level=strong",
            "CONDITION_FAILED",
        ),
        ("b get registers/k level=strong", "value v4"),
    ]);
}

/// Promised: a strong scan or index query returns each row as a strong read would, including rows that its replica lacks. Without a
/// majority, it is rejected. Permitted: it misses an eventual write that no replica in its quorum has.
#[test]
fn every_write_strong_scan() {
    play(&[
        ("index by-value registers match=value:string", ""),
        ("hold append,entries *>*", ""),
        ("down a-c", ""),
        ("a put registers/k@1 v level=strong", "written"),
        ("a put registers/k@2 v level=eventual", "written"),
        ("b put registers/k@3 v level=session", "written"),
        ("c rows registers/k level=eventual", "[]"),
        (
            "c rows registers/k level=strong",
            "[1=value v 3=value v] & regions=b,c & absorbed",
        ),
        ("c query by-value v level=strong", "[k@1=v k@3=v]"),
        ("isolate c", ""),
        (
            "c rows registers/k level=strong",
            "QUORUM_UNREACHABLE & applied=no",
        ),
    ]);
}

/// The documentation lists every error reason, and names the test for every pair of write level and read level.
#[test]
fn the_documentation_lists_every_error_reason_and_level_pair() {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = |name: &str| std::fs::read_to_string(folder.join("../docs/reference").join(name));
    let (errors, document) = (page("errors.md").unwrap(), page("guarantees.md").unwrap());
    for reason in Reason::ALL {
        let row = format!("\n| `{}` |", reason.name());
        assert!(errors.contains(&row), "{} is missing", reason.name());
    }
    for write in [
        "eventual_write",
        "session_write",
        "strong_put",
        "strong_cas",
    ] {
        for level in [Level::Eventual, Level::Session, Level::Strong] {
            let cell = format!("{write}_{}_read", level.name());
            assert!(document.contains(&cell), "{cell} is missing");
            assert!(include_str!("matrix.rs").contains(&format!("fn {cell}()")));
        }
    }
}
