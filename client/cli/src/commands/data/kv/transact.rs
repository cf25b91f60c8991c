//! `hansa kv transact`: sends a transaction that is written as JSON, and prints its rows.

mod request;

use std::path::Path;

use hansa_client::{Applied, Committed, Consistency, ItemRow};
use serde_json::{Value as Json, json};

use self::request::ParsedItem;
use super::KvContext;
use super::level::RequestedLevel;
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::interrupt::Interrupt;
use crate::terminal::items::{name_json, row_json};
use crate::terminal::output::receipt;

/// An absent value in a table. No value looks the same, because tables escape backslashes.
const ABSENT: &str = "\\absent";

pub(super) async fn run(work: &KvContext<'_>, path: &Path) -> Result<Code, Failure> {
    if !matches!(
        work.options.level,
        None | Some(RequestedLevel::One(
            Consistency::Strong | Consistency::REGIONAL
        ))
    ) {
        return Err(Failure::local(
            "a transaction runs at level strong or regional: remove --level, or unset HANSA_LEVEL",
        ));
    }
    let items = request::read(path, work.encoding)?;
    let mut call = match &work.stored {
        Some(stored) => stored.session.transact(),
        None => work.client.transact(),
    };
    call = call.items(items.iter().map(|it| it.item.clone()));
    if work.options.level == Some(RequestedLevel::One(Consistency::REGIONAL)) {
        call = call.regional();
    }
    if let Some(context) = &work.trace {
        call = call.traceparent(context);
    }
    if let Some(before) = &work.repeats {
        call = call.repeat(before);
    }
    let has_changes = items.iter().any(|it| it.has_change);
    let applied = if has_changes {
        Applied::Maybe
    } else {
        Applied::No
    };
    let mut interrupt = Interrupt::new()?;
    let reply = tokio::select! {
        reply = call.into_future() => reply?,
        () = interrupt.received() => return Err(Failure::Interrupted(applied, "")),
    };
    work.output.explain(work.options.explain, &reply.receipt);
    let mut printed = match work.output.is_json() {
        true => work.output.json(&reply_json(&items, &reply)),
        false => print_table(work, &items, &reply),
    };
    if has_changes {
        printed = printed.map_err(Failure::afterwards);
    }
    code_after_printing(printed, Code::Ok)
}

/// The row that an item has read and the version that it has written, as far as it has either.
fn results(reply: &Committed, index: usize) -> impl Iterator<Item = (&'static str, &ItemRow)> {
    let both = [
        ("read", reply.row(index)),
        ("written", reply.written(index)),
    ];
    both.into_iter()
        .filter_map(|(name, row)| Some((name, row.ok()?)))
}

fn reply_json(items: &[ParsedItem], reply: &Committed) -> Json {
    let mut shown = json!({"replayed": reply.replayed, "receipt": receipt(&reply.receipt)});
    if let Some(id) = &reply.transaction_id {
        shown["transaction_id"] = id.as_str().into();
    }
    if !reply.replayed {
        let item_json = |(index, item): (usize, &ParsedItem)| {
            let mut object = name_json(index, &item.keyspace, &item.key, item.field.as_ref());
            for (name, row) in results(reply, index) {
                object[name] = row_json(row);
            }
            object
        };
        shown["items"] = items.iter().enumerate().map(item_json).collect();
    }
    shown
}

fn print_table(
    work: &KvContext<'_>,
    items: &[ParsedItem],
    reply: &Committed,
) -> Result<(), Failure> {
    work.output.remark(&match &reply.transaction_id {
        _ if reply.replayed => {
            "an earlier attempt committed this transaction, so the reply has no values".to_owned()
        }
        Some(id) => format!("committed transaction {id}"),
        None => "ok; the transaction has no changes".to_owned(),
    });
    let show = |bytes: &[u8]| work.encoding.show(bytes);
    let mut lines = Vec::new();
    for (index, item) in items.iter().enumerate() {
        lines.extend(results(reply, index).map(|(result, row)| {
            vec![
                result.to_owned(),
                item.keyspace.clone(),
                show(&item.key.partition),
                show(&item.key.sort),
                item.field.as_deref().map(show).unwrap_or_default(),
                row.bytes().map_or(ABSENT.to_owned(), |value| show(value)),
                row.found.etag.to_string(),
            ]
        }));
    }
    if lines.is_empty() {
        return Ok(());
    }
    let head = [
        "result", "keyspace", "key", "sort", "field", "value", "etag",
    ];
    work.output.rows(&head, &lines)
}
