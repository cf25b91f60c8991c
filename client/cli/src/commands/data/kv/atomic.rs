//! `hansa kv atomic`: writes several rows of one partition key. Either all of the writes take effect, or none does.

use std::path::Path;

use hansa_client::{Atomic, Bytes};

use super::args::AtomicArgs;
use super::import::file::ChangeReader;
use super::line::{Change, Write};
use super::write::{done, keeping_ttl, living};
use super::{KvContext, call};
use crate::terminal::exit::{Code, Failure};

pub(super) async fn run(work: &KvContext<'_>, args: AtomicArgs) -> Result<Code, Failure> {
    let (keyspace, changes) = match &args.file {
        Some(path) => from_file(path)?,
        None => from_arguments(work, &args)?,
    };
    let changes = conditional(work, &args, changes)?;
    let call = living(call!(work, atomic(keyspace, changes)), args.ttl);
    let call = keeping_ttl(call, args.keep_ttl);
    done(work, call.ack_regions(args.ack_regions)).await
}

fn from_arguments(work: &KvContext<'_>, args: &AtomicArgs) -> Result<(String, Atomic), Failure> {
    let valued = [&args.put, &args.add, &args.remove, &args.if_value];
    let values = valued
        .iter()
        .flat_map(|pairs| pairs.iter().skip(1).step_by(2));
    if values.filter(|value| *value == "-").count() > 1 {
        let advice = "only one value can be read from standard input: pass the other values as arguments, \
             or use --file";
        return Err(Failure::local(advice));
    }
    let name = |text: &str| work.encoding.decode(text);
    let pairs = |all: &[String]| -> Result<Vec<(Vec<u8>, Bytes)>, Failure> {
        let pairs = all.chunks_exact(2);
        pairs
            .map(|pair| Ok((name(&pair[0])?, work.bytes(&pair[1])?)))
            .collect()
    };
    let mut all = Atomic::of(name(args.key.as_deref().unwrap_or_default())?);
    for (sort, value) in pairs(&args.put)? {
        all = all.put(sort, value);
    }
    for sort in &args.delete {
        all = all.delete(name(sort)?);
    }
    for pair in args.incr.chunks_exact(2) {
        let by = pair[1].parse();
        let by = by.map_err(|_| {
            Failure::local(format!(
                "invalid amount for --incr: `{}` is not a 64-bit integer",
                pair[1]
            ))
        })?;
        all = all.increment(name(&pair[0])?, by);
    }
    for (sort, element) in pairs(&args.add)? {
        all = all.add(sort, element);
    }
    for (sort, element) in pairs(&args.remove)? {
        all = all.remove(sort, element);
    }
    Ok((args.keyspace.clone().unwrap_or_default(), all))
}

/// Adds the conditions from the arguments to the atomic write.
fn conditional(
    work: &KvContext<'_>,
    args: &AtomicArgs,
    mut all: Atomic,
) -> Result<Atomic, Failure> {
    for pair in args.if_value.chunks_exact(2) {
        all = all.if_value(work.encoding.decode(&pair[0])?, work.bytes(&pair[1])?);
    }
    for sort in &args.if_absent {
        all = all.if_absent(work.encoding.decode(sort)?);
    }
    Ok(match &args.if_etag {
        Some(etag) => all.if_etag(etag.clone()),
        None => all,
    })
}

/// Reads the writes from a file. They must all have the same partition key.
fn from_file(path: &Path) -> Result<(String, Atomic), Failure> {
    let changes = ChangeReader::open(path, None, None)?;
    let origin = changes.origin.clone();
    let mut all: Option<(String, Bytes, Atomic)> = None;
    for (number, write) in changes {
        let wrong = |what: &str| origin.wrong(number, &format!("{what}; nothing was sent"));
        let write = write.map_err(|what| wrong(&what))?;
        if write.expires_at.is_some() {
            return Err(wrong(
                "`expires_at_ms` is not supported because all values of an atomic write \
                     expire together: use --ttl",
            ));
        }
        if write.field.is_some() {
            return Err(wrong(
                "map fields cannot be written atomically: write each field separately",
            ));
        }
        let Write { keyspace, key, .. } = &write;
        let (of, partition, changes) = all.take().unwrap_or_else(|| {
            let changes = Atomic::of(&key.partition);
            (keyspace.clone(), key.partition.clone(), changes)
        });
        if (&of, &partition) != (keyspace, &key.partition) {
            return Err(wrong(
                "the keyspace or key differs from the earlier lines: an atomic write can \
                     only change rows of one partition key",
            ));
        }
        all = Some((of, partition, with(changes, write)));
    }
    let (keyspace, _, changes) = all
        .ok_or_else(|| Failure::local(format!("{}: the input contains no changes", origin.name)))?;
    Ok((keyspace, changes))
}

fn with(all: Atomic, write: Write) -> Atomic {
    let sort = write.key.sort;
    match write.change {
        Change::Put(value) => all.put(sort, value),
        Change::Delete => all.delete(sort),
        Change::Add(element) => all.add(sort, element),
        Change::Remove(element) => all.remove(sort, element),
        Change::Increment(by) => all.increment(sort, by),
        // `TurnOn` applies only to map fields, and lines with a field have already been rejected.
        Change::TurnOn => all,
    }
}
