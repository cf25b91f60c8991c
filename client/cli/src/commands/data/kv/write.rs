//! `hansa kv put`, `delete`, `cas`, `incr`, `add` and `remove`: single writes.

use std::time::Duration;

use hansa_client::{Applied, Call, Etag, Expect, Fenced, Field, Written};
use serde_json::json;

use super::args::{ElementArgs, FieldKind, KeyArgs, ValueArgs};
use super::{KvContext, call};
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output::{receipt, whole};

/// Builds a put. A keyspace of type `multi` keeps concurrent values side by side. In such a keyspace, `context` is the *etag* (version)
/// from an earlier read, and the put replaces the values that the read returned.
pub(super) fn put(
    work: &KvContext<'_>,
    args: &KeyArgs,
    value: &ValueArgs,
    context: Option<Etag>,
) -> Result<Call<Written>, Failure> {
    let (key, value) = (work.key(args)?, work.value(value)?);
    let call = call!(work, put(&args.keyspace, key, value));
    work.on_field(replacing(call, context), args, Field::Register)
}

/// Adds the etag from an earlier read, if there is one, so that the write replaces the values that the read returned.
fn replacing(call: Call<Written>, context: Option<Etag>) -> Call<Written> {
    match context {
        Some(read) => call.context(read),
        None => call,
    }
}

/// Adds a time to live to a write.
pub(super) fn living(call: Call<Written>, ttl: Option<Duration>) -> Call<Written> {
    match ttl {
        Some(ttl) => call.ttl(ttl),
        None => call,
    }
}

/// Makes a write keep the expiration time of the value that it replaces, if `keep_ttl` is set.
pub(super) fn keeping_ttl(call: Call<Written>, keep_ttl: bool) -> Call<Written> {
    match keep_ttl {
        true => call.keep_ttl(),
        false => call,
    }
}

pub(super) async fn delete(
    work: &KvContext<'_>,
    args: KeyArgs,
    kind: Option<FieldKind>,
    context: Option<Etag>,
) -> Result<Code, Failure> {
    let key = work.key(&args)?;
    let call = replacing(call!(work, delete(&args.keyspace, key)), context);
    let call = work.on_field(call, &args, kind.unwrap_or_default().of())?;
    done(work, call).await
}

/// The condition of a compare-and-set that writes `new`.
pub(super) fn expect(
    work: &KvContext<'_>,
    new: &ValueArgs,
    absent: bool,
    etag: Option<Etag>,
    value: Option<String>,
) -> Result<Expect, Failure> {
    if new.value.as_deref() == Some("-") && value.as_deref() == Some("-") {
        let advice = "only one value can be read from standard input: pass the other value as an \
             argument, or use --file";
        return Err(Failure::local(advice));
    }
    match (absent, etag, value) {
        (true, None, None) => Ok(Expect::Absent),
        (false, Some(etag), None) => Ok(Expect::Etag(etag)),
        (false, None, Some(value)) => Ok(Expect::Value(work.bytes(&value)?)),
        _ => Err(Failure::local(
            "specify exactly one condition: --if-absent, --if-etag or --if-value",
        )),
    }
}

pub(super) async fn cas(
    work: &KvContext<'_>,
    args: KeyArgs,
    value: ValueArgs,
    delete: bool,
    expect: Expect,
    ttl: Option<Duration>,
    keep_ttl: bool,
) -> Result<Code, Failure> {
    let key = work.key(&args)?;
    let value = if delete {
        None
    } else {
        Some(work.value(&value)?)
    };
    let call = call!(work, cas(&args.keyspace, key, expect, value));
    let call = keeping_ttl(living(call, ttl), keep_ttl);
    let call = work.on_field(call, &args, Field::Register)?;
    done(work, call).await
}

pub(super) async fn increment(
    work: &KvContext<'_>,
    args: KeyArgs,
    by: i64,
) -> Result<Code, Failure> {
    let key = work.key(&args)?;
    let call = call!(work, increment(&args.keyspace, key, by));
    done(work, work.on_field(call, &args, Field::Counter)?).await
}

pub(super) async fn add(work: &KvContext<'_>, args: ElementArgs) -> Result<Code, Failure> {
    let (key, element) = (work.key(&args.key)?, work.bytes(&args.element)?);
    let call = call!(work, add(&args.key.keyspace, key, element));
    done(work, work.on_field(call, &args.key, Field::Set)?).await
}

pub(super) async fn remove(work: &KvContext<'_>, args: ElementArgs) -> Result<Code, Failure> {
    let (key, element) = (work.key(&args.key)?, work.bytes(&args.element)?);
    let call = call!(work, remove(&args.key.keyspace, key, element));
    done(work, work.on_field(call, &args.key, Field::Set)?).await
}

pub(super) async fn turn(work: &KvContext<'_>, args: KeyArgs, on: bool) -> Result<Code, Failure> {
    let key = work.key(&args)?;
    let call = call!(work, turn(&args.keyspace, key, on));
    done(work, work.on_field(call, &args, Field::Flag)?).await
}

/// Runs a write, and prints the counter's new value or the row's new version. Prints neither if several rows were written.
pub(super) async fn done(work: &KvContext<'_>, call: Call<Written>) -> Result<Code, Failure> {
    let call = match &work.repeats {
        Some(before) => call.repeat(before),
        None => call,
    };
    let mut interrupt = Interrupt::new()?;
    let Fenced {
        reply: written,
        fence,
        ..
    } = tokio::select! {
        written = call.fenced().into_future() => written?,
        () = interrupt.received() => return Err(Failure::Interrupted(Applied::Maybe, "")),
    };
    work.output.explain(work.options.explain, &written.receipt);
    work.output.explain_fence(work.options.explain, fence);
    let printed = if work.output.is_json() {
        let mut shown = json!({"receipt": receipt(&written.receipt)});
        if !written.etag.is_empty() {
            shown["etag"] = written.etag.to_string().into();
        }
        if let Some(total) = written.total {
            shown["total"] = whole(total);
        }
        if let Some(fence) = fence {
            shown["fence"] = fence.into();
        }
        work.output.json(&shown)
    } else {
        let line = match written.total {
            Some(total) => format!("{total}\n"),
            None if written.etag.is_empty() => "ok\n".to_owned(),
            None => format!("ok {}\n", written.etag),
        };
        work.output.value(line.as_bytes())
    };
    code_after_printing(printed.map_err(Failure::afterwards), Code::Ok)
}
