//! What to do next, as commands that work as printed.

use std::env;
use std::path::{Path, PathBuf};

use hansa_client::{Applied, Error, ErrorKind};

use crate::exit::{ACCESS, BACKUP, CONFLICT, ERASURE, LEVELS, LINKS, OF_TYPE, RESTORE, TOPOLOGY};

/// How this program is called here: `hansa` when that is what a shell finds, the form with cargo in
/// the repository it was built in, else the path it was called by.
pub(crate) fn invocation() -> String {
    let found = env::var_os("PATH").and_then(|path| {
        let mut folders = env::split_paths(&path);
        folders.find_map(|folder| folder.join("hansa").canonicalize().ok())
    });
    let ours = env::current_exe().and_then(|exe| exe.canonicalize());
    let here = env::current_dir().and_then(|folder| folder.canonicalize());
    let (ours, here) = (ours.unwrap_or_default(), here.unwrap_or_default());
    if found.is_some_and(|found| found == ours) {
        return "hansa".to_owned();
    }
    if repository(&ours).is_some_and(|repository| here.starts_with(repository)) {
        return "cargo run --release --".to_owned();
    }
    // A name without a folder was found by other means than our PATH.
    let called = env::args_os().next().map(PathBuf::from);
    let called = called.filter(|path| path.components().nth(1).is_some());
    quoted(&called.unwrap_or(ours).to_string_lossy())
}

/// The repository in whose `target/` the program is. Outside of it cargo can not run it.
fn repository(program: &Path) -> Option<&Path> {
    let mut targets = program.ancestors().filter(|path| path.ends_with("target"));
    targets.find_map(|target| {
        let folder = target.parent()?;
        folder
            .join("client/cli/Cargo.toml")
            .is_file()
            .then_some(folder)
    })
}

/// As a shell takes it for one word.
pub(crate) fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-+".contains(c);
    if !word.is_empty() && word.chars().all(plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', "'\\''"))
}

/// What it means to delete a session's file. The data is not the file's.
const ANEW: &str = "to begin a new session: no data is lost, but the new one is not promised to \
                    see what the old one saw and wrote";

/// What to do where another level would have been served.
fn of_level(reason: &str, hansa: &str) -> Option<String> {
    Some(match reason {
        "STRONG_ONLY" => "write with --level strong".to_owned(),
        "LEVEL_NOT_SUPPORTED" => "choose another --level".to_owned(),
        "TOO_STALE" | "TOO_FAR" => format!(
            "permit more, or read with --level eventual; the round trips are in `{hansa} status`"
        ),
        _ => return None,
    })
}

/// What to do where a key can not take what was written.
fn of_value(reason: &str, hansa: &str) -> Option<String> {
    Some(match reason {
        "OVERFLOW" => "add less: the amount, BY, would take the counter out of 64 bits".to_owned(),
        "BELOW_ZERO" => "take less, or add some first".to_owned(),
        "BUNDLE_FULL" => "delete registers that are not needed, or use another key".to_owned(),
        "TOO_MANY_SIBLINGS" => format!(
            "read it (`{hansa} kv get ...`), and put what its values come to with --context"
        ),
        _ => return None,
    })
}

/// What to do about rights, borders and erasures.
fn of_security(error: &Error, doing: &str, hansa: &str) -> Option<String> {
    let is_passing = error.applied() == Applied::Maybe
        || matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Conflict);
    Some(match (error.reason(), doing) {
        ("UNAUTHENTICATED", _) => "set HANSA_CERTS, and HANSA_USER or HANSA_TOKEN".to_owned(),
        ("ACCESS_DENIED", _) => {
            format!("ask for a grant: who has `access` sees them with `{hansa} access show`")
        }
        ("RESIDENCY", BACKUP) => {
            "make it there, or begin another one with --without and that keyspace".to_owned()
        }
        ("RESIDENCY", _) => format!(
            "name an --endpoint in {}, and leave out --stay",
            error.regions().join(" or ")
        ),
        (_, ACCESS) if is_passing => format!("look at `{hansa} access show`, then run it again"),
        ("CONDITION_FAILED", TOPOLOGY) => {
            format!("somebody has changed it meanwhile: look at `{hansa} topology plan` again")
        }
        (_, TOPOLOGY) if is_passing => {
            format!("look at `{hansa} topology show`, then run it again")
        }
        (_, ERASURE) if is_passing => {
            "run it again when a majority of the home regions answers".to_owned()
        }
        _ => return None,
    })
}

/// What writes and reads values of the type that `doing` names.
fn fitting(doing: &str) -> Option<&'static str> {
    let (_, value_type) = doing.rsplit_once(OF_TYPE)?;
    Some(match value_type {
        "register" => "`kv put`, `get`, `cas` and `delete`",
        "counter" | "quota" => "`kv incr` and `get`",
        "set" => "`kv add`, `remove`, `contains` and `members`",
        "distinct" => "`kv add`, and `get` for their number",
        "multi" => "`kv put --context` and `get`",
        "map" => "a `--field`, and `kv fields` for all of them",
        "bundle" => "`kv put`, `get` and `atomic`",
        _ => return None,
    })
}

/// What to do about a write of which nobody told the outcome.
fn after_unknown(error: &Error, doing: &str) -> String {
    match error.unfinished() {
        // An import's lines are no commands.
        Some(before) if doing.is_empty() => format!(
            "repeat the command with --request-id {}: it takes effect once; or {}",
            quoted(&before.to_string()),
            read_first()
        ),
        _ => read_first(),
    }
}

/// What to do after an error, in one line.
/// `doing` is what was being done, as in [`Failure::Call`](crate::exit::Failure::Call).
pub(crate) fn next_step(error: &Error, doing: &str) -> String {
    let hansa = invocation();
    if error.applied() == Applied::Maybe && doing == LINKS {
        return "repeat it at the address the demo printed: to cut or heal twice does no harm"
            .to_owned();
    }
    if doing == LEVELS && error.kind() != ErrorKind::Unreachable {
        return format!(
            "look at `{hansa} keyspace list`, then run `{hansa} tune apply` again, first without --yes"
        );
    }
    if let Some(again) = of_security(error, doing, &hansa).or_else(|| again(error, doing)) {
        return again;
    }
    if error.applied() == Applied::Maybe {
        return after_unknown(error, doing);
    }
    let after = error
        .retry_after()
        .map(|time| format!(" in {} ms", time.as_millis()));
    let after = after.unwrap_or_default();
    let reason = error.reason();
    let next = of_session(reason, &after).or_else(|| of_level(reason, &hansa));
    if let Some(next) = next.or_else(|| of_value(reason, &hansa)) {
        return next;
    }
    match (error.reason(), error.kind()) {
        ("UNKNOWN_KEYSPACE", _) => format!("see the keyspaces: `{hansa} keyspace list`"),
        ("WRONG_TYPE", _) => match fitting(doing) {
            Some(commands) => format!("use what fits its type: {commands}"),
            None => format!("see the keyspaces' types: `{hansa} keyspace list`"),
        },
        ("QUORUM_UNREACHABLE", _) => {
            format!(
                "retry{after}, use --level eventual, or ask a region of the majority with --region"
            )
        }
        ("SHUTTING_DOWN", _) => {
            "ask another node: name more than one with --endpoint, and leave out --stay".to_owned()
        }
        ("NOT_SERVED", _) => {
            "ask where it is served: nodes with --endpoint, a demo's links with --admin".to_owned()
        }
        (_, ErrorKind::Unreachable) if doing == LINKS => {
            format!("start a `{hansa} demo`, or name its address with --admin or HANSA_DEMO_ADMIN")
        }
        (_, ErrorKind::Unreachable) => format!(
            "start a cluster (`{hansa} demo`), or name its addresses with --endpoint, HANSA_ENDPOINTS or `{hansa} context`"
        ),
        (_, ErrorKind::Conflict) if doing == CONFLICT => {
            format!(
                "the key was written since: look at it (`{hansa} kv get ...`); --force writes over it"
            )
        }
        (_, ErrorKind::Conflict) => "read the row again and repeat with its new etag".to_owned(),
        (_, ErrorKind::Invalid) => match option_of(error.field(), doing) {
            Some(option) => format!("correct {option}"),
            None => "correct what the message names".to_owned(),
        },
        (_, ErrorKind::Denied) => "ask for the right to do this".to_owned(),
        (_, ErrorKind::Overloaded | ErrorKind::Unavailable) => format!("retry{after}"),
        (_, ErrorKind::Corrupt) => {
            format!("stop the node and look: `{hansa} serve --help`, --rebuild")
        }
        _ => "report it".to_owned(),
    }
}

/// What to do after an error that is about a session.
fn of_session(reason: &str, after: &str) -> Option<String> {
    Some(match reason {
        "SESSION_UNAVAILABLE" => {
            format!("retry{after}, or go on in the region where the session was before")
        }
        "SESSION_LOST" => "read again what matters, then repeat it: the session goes on".to_owned(),
        "SESSION_TOKEN_OTHER_CLUSTER" => {
            "the session is another cluster's: name another --session file, or delete this one"
                .to_owned()
        }
        "SESSION_TOKEN_MALFORMED" => format!("delete the --session file {ANEW}"),
        "SESSION_TOKEN_NEWER" => {
            format!("use the newer version, or delete the --session file {ANEW}")
        }
        _ => return None,
    })
}

/// What to do after a signal ended a command.
pub(crate) fn after_signal(applied: Applied, doing: &str) -> Option<String> {
    match applied {
        Applied::Maybe => Some(read_first()),
        Applied::No => Some(format!("run the same command again: {}", goes_on(doing)?)),
    }
}

fn read_first() -> String {
    let hansa = invocation();
    format!("read the key (`{hansa} kv get ...`), then decide whether to repeat")
}

/// Why a backup or a restore may simply be run again: both go on where they were.
fn goes_on(doing: &str) -> Option<&'static str> {
    match doing {
        BACKUP => Some("it goes on with the shards that are missing"),
        RESTORE => Some("rows that are there already do not change"),
        _ => None,
    }
}

/// What to do after an error of a backup or a restore.
fn again(error: &Error, doing: &str) -> Option<String> {
    let first = match error.reason() {
        "CLOCK_OUT_OF_BOUNDS" => "mend the clock, then ",
        "NOT_HERE" => "start the nodes that hold the rest and do not answer, then ",
        _ => "",
    };
    let what = goes_on(doing)?;
    Some(format!("{first}run the same command again: {what}"))
}

/// What sets a field of a request or a setting of the client on the command line.
fn option_of(field: &str, doing: &str) -> Option<&'static str> {
    Some(match field {
        "keyspace" => "the argument KEYSPACE",
        "key" | "sort" => "the argument KEY, or --sort",
        "value" => "the value: VALUE or --file",
        "element" => "the argument ELEMENT",
        "field" => "--field",
        "context" => "--context: the etag of a `get`",
        "change" => "the amount: BY",
        "sort_prefix" => "--prefix",
        "page_size" => "--limit",
        "expect" | "expect_etag" => "the condition: --if-etag, --if-value or --if-absent",
        "options.level"
        | "options.max_staleness_ms"
        | "options.wishes"
        | "options.wishes.level"
        | "options.wishes.max_staleness_ms" => "--level, or HANSA_LEVEL",
        "options.ack_regions" => "--ack-regions",
        "options.deadline_ms" => "--timeout, or HANSA_TIMEOUT",
        "options.session_token" => "--session",
        "endpoint" if doing == LINKS => "--admin, or HANSA_DEMO_ADMIN",
        "endpoint" => "--endpoint, or HANSA_ENDPOINTS",
        "certs" => "--certs and --user, or HANSA_CERTS and HANSA_USER",
        "region" if doing == LINKS => "the argument NAME, a region",
        "region" => "--region, or HANSA_REGION",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_repository_of_its_target_folder_runs_a_program_by_cargo() {
        let folder = tempfile::tempdir().unwrap();
        let manifest = folder.path().join("client/cli/Cargo.toml");
        let program = folder.path().join("target/release/hansa");
        assert_eq!(repository(&program), None);
        std::fs::create_dir_all(manifest.parent().unwrap()).unwrap();
        std::fs::write(manifest, "").unwrap();
        assert_eq!(repository(&program), Some(folder.path()));
        assert_eq!(repository(&folder.path().join("bin/hansa")), None);
    }

    #[test]
    fn a_printed_path_is_one_word_of_a_shell() {
        assert_eq!(quoted("./bin/hansa-0.1"), "./bin/hansa-0.1");
        assert_eq!(quoted("/my $a's/hansa"), "'/my $a'\\''s/hansa'");
    }
}
