//! Measures the default storage engine alone, with the batches that a node writes for puts: a row and a log entry for each.
//!
//! ```sh
//! cargo bench -p hansa-node --bench store -- ROWS VALUE_BYTES
//! ```
//!
//! It uses only the released API, so a copy of this file measures an earlier version. It needs Linux, and a temporary directory on a disk.

use std::error::Error;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{KeyspaceId, NodeId, RegionId, Row};
use hansa_consistency::layout;
use hansa_consistency::port::{Family, Write};
use hansa_consistency::record::{Change, Entry, Record};
use hansa_consistency::session::Context;
use hansa_consistency::value::State;
use hansa_consistency::version::{Ballot, Dot, Origin, Stamp, Tag};
use hansa_node::store::{self, Engine, Options, Store};
use xxhash_rust::xxh3::xxh3_64;

type Outcome<T> = Result<T, Box<dyn Error>>;

const SHARDS: u16 = 64;
const ROWS_PER_BATCH: u64 = 250;
const GETS: u64 = 100_000;
const ORIGIN: Origin = Origin {
    node: NodeId(0),
    incarnation: 1,
};

fn row(number: u64) -> Outcome<Row> {
    let key = xxh3_64(&number.to_be_bytes()).to_be_bytes();
    Ok(Row::new(KeyspaceId(0), SHARDS, &key, b"", None)?)
}

/// The row and the log entry of one put. `logged` holds the length of each shard's log.
fn put(number: u64, value: Bytes, logged: &mut [u64]) -> Outcome<[Write; 2]> {
    let row = row(number)?;
    let seq = &mut logged[usize::from(row.shard().index)];
    *seq += 1;
    let hlc = Hlc::from_ms(1_800_000_000_000 + number);
    let tag = Tag::Entry(Dot {
        origin: ORIGIN,
        seq: *seq,
    });
    let state = State::register(
        Stamp {
            strong_version: 0,
            hlc,
            tag,
        },
        Some(value),
    );
    let mut touched = Context::default();
    touched.raise(RegionId(0), hlc);
    let record = Record {
        state: state.clone(),
        deps: Context::default(),
        touched,
        chosen: Ballot::ZERO,
        retired: false,
    };
    let entry = Entry {
        hlc,
        deps: Context::default(),
        request: None,
        changes: vec![Change {
            row: row.clone(),
            state,
            chosen: Ballot::ZERO,
        }],
        extension: Bytes::new(),
    };
    let write = |family, key, value| Write {
        family,
        key,
        value: Some(value),
    };
    Ok([
        write(
            Family::Log,
            layout::entry(row.shard(), ORIGIN, *seq),
            entry.to_record(),
        ),
        write(Family::Data, row.as_bytes().clone(), record.to_record()),
    ])
}

fn load(store: &dyn Store, rows: u64, value_bytes: usize) -> Outcome<()> {
    let mut noise = vec![0; (16 << 20) + value_bytes];
    rand::fill(&mut noise[..]);
    let (noise, mut logged) = (Bytes::from(noise), vec![0; SHARDS.into()]);
    let mut cleaned_at = Instant::now();
    for first in (0..rows).step_by(ROWS_PER_BATCH as usize) {
        let mut batch = Vec::new();
        for number in first..rows.min(first + ROWS_PER_BATCH) {
            let at = (xxh3_64(&number.to_le_bytes()) >> 40) as usize;
            batch.extend(put(number, noise.slice(at..at + value_bytes), &mut logged)?);
        }
        store.apply(&batch)?;
        store.sync()?;
        if cleaned_at.elapsed() >= Duration::from_secs(1) {
            store.housekeep()?;
            cleaned_at = Instant::now();
        }
    }
    // Count the compactions that the load has caused.
    loop {
        let before = counter("io", "write_bytes:")?;
        std::thread::sleep(Duration::from_millis(500));
        if counter("io", "write_bytes:")? == before {
            return Ok(());
        }
    }
}

/// A number that the kernel reports for this process.
fn counter(file: &str, label: &str) -> Outcome<u64> {
    let text = std::fs::read_to_string(format!("/proc/self/{file}"))?;
    let line = text.lines().find_map(|it| it.strip_prefix(label));
    Ok(line
        .ok_or("the kernel does not report this counter")?
        .trim_end_matches("kB")
        .trim()
        .parse()?)
}

fn timed<T>(what: &str, work: impl FnOnce() -> Outcome<T>) -> Outcome<T> {
    let began = Instant::now();
    let result = work()?;
    println!("{what}: {:.3} s", began.elapsed().as_secs_f64());
    Ok(result)
}

fn main() -> Outcome<()> {
    let mut arguments = std::env::args().skip(1).filter(|it| it != "--bench");
    let rows: u64 = arguments.next().map_or(Ok(200_000), |it| it.parse())?;
    let value_bytes: usize = arguments.next().map_or(Ok(1000), |it| it.parse())?;
    let dir = tempfile::tempdir()?;
    let options = Options {
        cache_bytes: 256 << 20,
        ..Options::default()
    };
    let open = || Ok(store::open(Engine::Fjall, dir.path(), options)?);
    let store = timed("create", open)?;
    timed("load and compact", || load(&*store, rows, value_bytes))?;
    drop(store);
    let written = counter("io", "write_bytes:")? - counter("io", "cancelled_write_bytes:")?;
    println!(
        "bytes written per byte: {:.2}",
        written as f64 / (rows * (value_bytes as u64 + 8)) as f64
    );
    let store = timed("reopen", open)?;
    println!("disk space: {} MB", store.stats().disk_bytes / 1_000_000);
    timed("random gets", || {
        for number in 0..GETS.min(rows) {
            let row = row(xxh3_64(&number.to_le_bytes()) % rows)?;
            store
                .get(Family::Data, row.as_bytes())?
                .ok_or("a row is missing")?;
        }
        Ok(())
    })?;
    let mut entries = 0;
    timed("read all logs", || {
        Ok(store.scan(Family::Log, &[], None, &mut |_, _| {
            entries += 1;
            ControlFlow::Continue(())
        })?)
    })?;
    assert_eq!(entries, rows, "a log entry is missing");
    println!(
        "peak resident memory: {} MiB",
        counter("status", "VmHWM:")? >> 10
    );
    Ok(())
}
