//! Damages each file of a data directory in each way, and starts a node on the result.
//!
//! Only two outcomes pass. The node serves every acknowledged write, or it reports the damage and gives no wrong answer. The node is the
//! only voter, so if it silently loses a value that it has accepted, a strong read is wrong.
//!
//! The tests run a seeded sample of the cases. `HANSA_SWEEP=all` runs every case.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use hansa_node::server::Listeners;
use hansa_node::store::Engine;
use hansa_proto::v1::{DeleteRequest, Level, Standing, StatusRequest};
use tempfile::TempDir;
use xxhash_rust::xxh3::xxh3_64;

use super::files::{files, flip_bit, text};
use super::support::{Client, KEYSPACE, PATIENCE, Running, settings};

const SAMPLE: usize = 24;

const BLOCK: u64 = 4096;

#[derive(Clone, Copy, Debug)]
enum Damage {
    Missing,
    Truncated(u64),
    OlderCopy,
    BlockZeroed(u64),
    BitFlipped(u64),
}

/// Two copies of a node's data directory, `older` and `newer`, and the acknowledged rows that `newer` must contain.
struct Subject {
    dir: TempDir,
    rows: BTreeMap<String, Option<String>>,
}

fn start(dir: &Path) -> (Running, String) {
    let settings = settings(1, 0, dir, Engine::Fjall);
    let listeners = Listeners::open(&settings).unwrap();
    let address = listeners.client_address().unwrap().to_string();
    (Running::start(settings, listeners), address)
}

impl Running {
    /// Whether the node has ended without being stopped.
    fn has_ended(&self) -> bool {
        self.served.is_finished()
    }
}

impl Client {
    /// Writes the key `ballast` until the engine has begun a new segment of its journal, which it does after 12 MiB with a small cache.
    /// The change history keeps the old segment.
    async fn fill_a_journal(&mut self) {
        for _ in 0..15 {
            self.put("ballast", &"x".repeat(1_000_000), Level::Eventual)
                .await
                .unwrap();
        }
    }
}

/// Copies a directory, including its empty subdirectories. No file may change during the copy.
fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().flatten() {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        match from.is_dir() {
            true => copy(&from, &to),
            false => drop(fs::copy(from, to).unwrap()),
        }
    }
}

/// Copies the directory of a running node, as a kill would leave it.
async fn copy_running(from: &Path, to: &Path) {
    let state = || {
        files(from)
            .into_iter()
            .map(|it| {
                (
                    fs::metadata(from.join(&it))
                        .and_then(|it| it.modified())
                        .ok(),
                    it,
                )
            })
            .collect::<Vec<_>>()
    };
    let began = Instant::now();
    // Repeat until no file changes during the copy. Otherwise, the copy could mix states that never existed together.
    loop {
        let before = state();
        let _ = fs::remove_dir_all(to);
        let (from, to) = (from.to_owned(), to.to_owned());
        if tokio::task::spawn_blocking(move || copy(&from, &to))
            .await
            .is_ok()
            && state() == before
        {
            return;
        }
        assert!(began.elapsed() < PATIENCE, "the files keep changing");
    }
}

impl Subject {
    async fn write(&mut self, client: &mut Client, round: usize) {
        for row in (0..40).filter(|row| round == 0 || row % 4 != round % 4) {
            let key = format!("row-{row}");
            let value = Some(text(&format!("{key} {round}"), 600))
                .filter(|_| !(row + round).is_multiple_of(7));
            match &value {
                Some(value) => drop(
                    client
                        .put(&key, value, [Level::Eventual, Level::Strong][row % 2])
                        .await
                        .unwrap(),
                ),
                None => {
                    let (keyspace, key) = (KEYSPACE.to_owned(), key.clone().into());
                    client
                        .kv
                        .delete(DeleteRequest {
                            keyspace,
                            key,
                            ..DeleteRequest::default()
                        })
                        .await
                        .unwrap();
                }
            }
            self.rows.insert(key, value);
        }
    }

    async fn new(is_killed: bool) -> Subject {
        let (live, dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (older, newer) = (dir.path().join("older"), dir.path().join("newer"));
        let mut subject = Subject {
            dir,
            rows: BTreeMap::new(),
        };
        let (node, address) = start(live.path());
        let mut client = Client::connect(&address).await;
        client.put_when_there_is_a_quorum("first", "1").await;
        for round in 0..2 {
            subject.write(&mut client, round).await;
            client.compact().await;
            if round == 0 {
                copy_running(live.path(), &older).await;
            }
        }
        subject.write(&mut client, 2).await;
        if is_killed {
            client.fill_a_journal().await;
            subject.write(&mut client, 3).await;
            copy_running(live.path(), &newer).await;
        }
        node.stop().await.unwrap();
        if !is_killed {
            copy(live.path(), &newer);
        }
        subject
    }

    fn path(&self, state: &str) -> PathBuf {
        self.dir.path().join(state)
    }

    fn cases(&self) -> Vec<(PathBuf, Damage)> {
        let mut cases = Vec::new();
        for file in files(&self.path("newer")) {
            let content = fs::read(self.path("newer").join(&file)).unwrap();
            // Count only the bytes before the trailing zeros, because journals are preallocated.
            let used = content
                .iter()
                .rposition(|it| *it != 0)
                .map_or(0, |it| it as u64 + 1);
            let mut damages = vec![Damage::Missing];
            if fs::read(self.path("older").join(&file)).is_ok_and(|it| it != content) {
                damages.push(Damage::OlderCopy);
            }
            if used > 0 {
                damages.extend([
                    Damage::Truncated(0),
                    Damage::Truncated(used / 2),
                    Damage::BlockZeroed(used / 2 / BLOCK * BLOCK),
                ]);
                // A table's index, filter and summary are near its end. The last sections are the smallest, so test more positions there.
                let near_end = (0..7).filter_map(|it| used.checked_sub(4_u64.pow(it)));
                damages.extend(
                    [0, used / 2]
                        .into_iter()
                        .chain(near_end)
                        .map(Damage::BitFlipped),
                );
            }
            cases.extend(damages.into_iter().map(|it| (file.clone(), it)));
        }
        cases
    }

    /// Returns a copy of the data directory with this damage.
    fn damaged(&self, file: &Path, damage: Damage) -> TempDir {
        let dir = tempfile::tempdir().unwrap();
        copy(&self.path("newer"), dir.path());
        let path = dir.path().join(file);
        let opened = fs::File::options().write(true).open(&path).unwrap();
        match damage {
            Damage::Missing => fs::remove_file(path).unwrap(),
            Damage::Truncated(len) => opened.set_len(len).unwrap(),
            Damage::OlderCopy => drop(fs::copy(self.path("older").join(file), path).unwrap()),
            Damage::BlockZeroed(at) => {
                let len = BLOCK.min(opened.metadata().unwrap().len() - at);
                opened.write_all_at(&vec![0; len as usize], at).unwrap();
            }
            Damage::BitFlipped(at) => flip_bit(&path, at),
        }
        dir
    }

    /// Starts a node on `dir`, and returns whether it serves every row. Fails if the node gives a wrong answer or does not
    /// report the damage.
    async fn judge(&self, dir: &Path) -> Result<bool, String> {
        let (node, address) = start(dir);
        let (mut client, began) = (Client::connect(&address).await, Instant::now());
        let mut outcome = None;
        while outcome.is_none() && !node.has_ended() {
            outcome = self.read_all(&mut client).await.transpose();
            if outcome.is_none() && began.elapsed() > PATIENCE {
                outcome = Some(Err("reads fail, but the node reports no damage".to_owned()));
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        match (outcome, node.stop().await) {
            (Some(outcome), _) => outcome,
            (None, Err(_)) => Ok(false),
            (None, Ok(())) => Err("the node ended without an error".to_owned()),
        }
    }

    /// Returns whether the node serves every row, or `None` if reads fail although the node has not reported damage yet.
    async fn read_all(&self, client: &mut Client) -> Result<Option<bool>, String> {
        let Ok(status) = client
            .admin
            .status(StatusRequest {})
            .await
            .map(tonic::Response::into_inner)
        else {
            return Ok(None);
        };
        let mut serves_all = true;
        for (key, expected) in &self.rows {
            for level in [Level::Eventual, Level::Strong] {
                match client.get(key, level, &[]).await {
                    Ok(found) if found == *expected => {}
                    Ok(_) => return Err(format!("a {level:?} read of {key} is wrong")),
                    Err(_) => serves_all = false,
                }
            }
        }
        let reports = !status.damage.is_empty()
            || !status.lost_keyspaces.is_empty()
            || status.standing() == Standing::Lost;
        Ok((serves_all || reports).then_some(serves_all))
    }
}

async fn sweep(subject: Subject) {
    let intact = tempfile::tempdir().unwrap();
    copy(&subject.path("newer"), intact.path());
    assert_eq!(
        subject.judge(intact.path()).await,
        Ok(true),
        "without damage"
    );
    let mut cases = subject.cases();
    if std::env::var("HANSA_SWEEP").as_deref() != Ok("all") {
        cases.sort_by_key(|it| xxh3_64(format!("{it:?}").as_bytes()));
        cases.truncate(SAMPLE);
    }
    let (mut served, mut reported, mut violations) = (0, 0, Vec::new());
    for (file, damage) in cases {
        let dir = subject.damaged(&file, damage);
        match subject.judge(dir.path()).await {
            Ok(true) => served += 1,
            // A node must not delete anything because a file is missing, so putting the file back restores every row.
            Ok(false) if matches!(damage, Damage::Missing) => {
                fs::copy(subject.path("newer").join(&file), dir.path().join(&file)).unwrap();
                match subject.judge(dir.path()).await {
                    Ok(true) => reported += 1,
                    other => violations.push(format!("{} was put back: {other:?}", file.display())),
                }
            }
            Ok(false) => reported += 1,
            Err(violation) => {
                violations.push(format!("{} {damage:?}: {violation}", file.display()))
            }
        }
    }
    println!("{served} cases served every write, and {reported} reported the damage");
    assert_eq!(violations, Vec::<String>::new());
    assert!(reported > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_files_never_cause_a_silent_loss_after_a_clean_stop() {
    sweep(Subject::new(false).await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_files_never_cause_a_silent_loss_after_a_kill_with_several_journals() {
    let subject = Subject::new(true).await;
    // Count the journals by looking for the long runs of `x` that `fill_a_journal` wrote. Only journals store them uncompressed.
    let holds_ballast = |file: &PathBuf| {
        let content = fs::read(subject.path("newer").join(file)).unwrap();
        content
            .chunks(BLOCK as usize)
            .any(|block| block == [b'x'; BLOCK as usize])
    };
    assert!(
        files(&subject.path("newer"))
            .into_iter()
            .filter(holds_ballast)
            .count()
            > 1,
        "there is only one journal"
    );
    sweep(subject).await;
}
