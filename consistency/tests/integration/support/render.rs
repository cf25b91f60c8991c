//! Formats replies and stored rows as the lines of text that script commands print.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::conflict::{Conflict, Decider};
use hansa_consistency::index::{IndexPage, IndexedRow, owner_range};
use hansa_consistency::key::{Field, FieldType, NodeId, RegionId, Row};
use hansa_consistency::record::Record;
use hansa_consistency::register::Bundle;
use hansa_consistency::request::{Answer, Applied, Found, Level, Refusal, Reply};
use hansa_consistency::session::Context;
use hansa_consistency::transaction::{Committed, Failed, Item, Observed};
use hansa_consistency::value::State;
use hansa_consistency::version::{Ballot, Stamp, Tag};

/// Formats a reply or an error, with the request's latency. `details` is the result of [`transaction`], or empty.
pub(crate) fn outcome(
    result: &Result<Reply, Refusal>,
    details: &str,
    took: Duration,
    asked: Level,
) -> String {
    match result {
        Ok(reply) => format!(
            "{}{details} | {}",
            answer(&reply.answer),
            receipt(reply, took, asked)
        ),
        Err(refusal) => {
            let applied = match refusal.applied {
                Applied::No => "no",
                Applied::Maybe => "maybe",
            };
            let reason = refusal.reason.name();
            let plan = match refusal.is_outdated_plan() {
                true => " outdated_plan",
                false => "",
            };
            format!(
                "refused {reason} applied={applied}{plan}{details} | took={}",
                time(took)
            )
        }
    }
}

/// Formats the reply to a touch, with the request's latency.
pub(super) fn touch(reply: &Reply, took: Duration, asked: Level) -> String {
    let found = match reply.answer.touched() {
        None => "nothing",
        Some(Hlc::ZERO) => "found",
        Some(_) => "found ends",
    };
    format!("{found} | {}", receipt(reply, took, asked))
}

/// Formats the values that a transaction read, or its failed items. Each is preceded by a space.
pub(super) fn transaction(items: &[Item], result: &Result<Committed, Failed>) -> String {
    let item = |at: usize, current: Option<&Observed>| {
        let name = row_name(&items[at].row);
        match current {
            Some(it) => format!(
                " {name}={}",
                it.value.as_ref().map_or("nothing".to_owned(), text)
            ),
            None => format!(" {name}"),
        }
    };
    match result {
        Ok(it) if it.replayed => " replayed".to_owned(),
        Ok(it) => (0..items.len())
            .filter(|at| items[*at].read)
            .map(|at| item(at, it.read.get(at)))
            .collect(),
        Err(it) => it
            .items
            .iter()
            .map(|it| item(it.index, it.current.as_ref()))
            .collect(),
    }
}

/// A row's partition key, `owner` for an owner row of a unique index, or `record` for the record of a transaction.
pub(super) fn row_name(row: &Row) -> String {
    match row.parts() {
        Some(parts) => text(&parts.partition),
        None if owner_range(row.shard(), 0..u32::MAX).contains(row.as_bytes()) => {
            "owner".to_owned()
        }
        None => "record".to_owned(),
    }
}

/// A row's partition key, followed by `@` and its sort key if it has one.
pub(super) fn key(row: &Row) -> String {
    match row.parts().filter(|it| !it.sort.is_empty()) {
        Some(parts) => format!("{}@{}", row_name(row), text(&parts.sort)),
        None => row_name(row),
    }
}

fn page(rows: impl Iterator<Item = String>, next: Option<&Bytes>) -> String {
    let more = if next.is_some() { " ..." } else { "" };
    format!("[{}{more}]", rows.collect::<Vec<_>>().join(" "))
}

fn answer(answer: &Answer) -> String {
    match answer {
        Answer::Read {
            found, expires_at, ..
        } => {
            let ends = if *expires_at > Hlc::ZERO { " ends" } else { "" };
            found_text(found) + ends
        }
        Answer::Written { total: 0, .. } => "written".to_owned(),
        Answer::Written { total, .. } => format!("written total={total}"),
        Answer::Intent(_) => "committed".to_owned(),
        Answer::Page { rows, next } => {
            let element = |row: &hansa_consistency::request::ScannedRow| {
                let parts = row.row.parts().expect("a row's name");
                if let Some(field) = row.row.field() {
                    return field_text(&field, &row.found);
                }
                if !parts.sort.is_empty() {
                    return format!("{}={}", text(&parts.sort), found_text(&row.found));
                }
                text(&parts.element.unwrap_or(parts.partition))
            };
            page(rows.iter().map(element), next.as_ref())
        }
        Answer::IndexPage(IndexPage { rows, next, .. }) => {
            let row = |IndexedRow { row, .. }: &IndexedRow| match &row.found {
                Found::Value(value) => format!("{}={}", key(&row.row), text(value)),
                other => panic!("an index returned {other:?}"),
            };
            page(rows.iter().map(row), next.as_ref())
        }
    }
}

fn field_text(field: &Field, found: &Found) -> String {
    let name = text(&field.name);
    let element = match field.field_type {
        FieldType::Set => format!("/{}", text(&field.element)),
        _ => String::new(),
    };
    format!(
        "{:?}:{name}{element}={}",
        field.field_type,
        found_text(found)
    )
    .replace(' ', "_")
}

fn found_text(found: &Found) -> String {
    match found {
        Found::Nothing => "nothing".to_owned(),
        Found::Value(value) => match Bundle::of(Some(value)) {
            Ok(bundle) => {
                let registers = bundle.registers();
                let registers = registers.map(|(sort, it)| format!("{}={}", text(sort), text(it)));
                format!("bundle {}", registers.collect::<Vec<_>>().join(" "))
            }
            Err(_) => format!("value {}", text(value)),
        },
        Found::Total(total) => format!("total {total}"),
        Found::Member => "member".to_owned(),
        Found::Siblings(values) => {
            let mut values: Vec<String> = values.iter().map(text).collect();
            values.sort();
            format!("siblings {}", values.join(" "))
        }
    }
}

fn receipt(reply: &Reply, took: Duration, asked: Level) -> String {
    assert_eq!(reply.level, asked, "a reply is of the level asked for");
    let receipt = &reply.receipt;
    let mut words = vec![
        reply.level.name().to_owned(),
        format!("regions={}", regions(&receipt.regions)),
        format!("trips={}", receipt.wan_round_trips),
        format!("took={}", time(took)),
    ];
    if !receipt.durable_regions.is_empty() {
        words.push(format!("durable={}", regions(&receipt.durable_regions)));
    }
    if receipt.absorbed {
        words.push("absorbed".to_owned());
    }
    if receipt.forwarded_to.is_some() {
        words.push("forwarded".to_owned());
    }
    words.join(" ")
}

/// Formats a conflict: the losing value, its writer, the winner and the reason.
pub(crate) fn conflict(conflict: &Conflict, name: &dyn Fn(NodeId) -> String) -> String {
    let side = |stamp: &Stamp| match stamp.tag {
        Tag::Entry(dot) => name(dot.origin.node),
        Tag::Strong(ballot, _) => format!("{} (strong)", name(ballot.origin.node)),
    };
    let parts = conflict.row.parts().expect("a row's name");
    let lost = conflict.loser.stamp().expect("a register's");
    let what = conflict.loser.bytes().map_or("the delete".to_owned(), text);
    let by = match conflict.decider() {
        Decider::StrongVersion => "strong version",
        Decider::Clock => "clock",
        Decider::Tie => "tie",
    };
    let winner = &conflict.winner;
    let deletes = if winner.deletes { "the delete of " } else { "" };
    format!(
        "{}: {what} of {} lost to {deletes}{} by {by}",
        text(&parts.partition),
        side(lost),
        side(&winner.stamp),
    )
}

/// Formats a row's stored record.
pub(crate) fn record(record: Option<&Record>) -> String {
    let Some(record) = record else {
        return "never written".to_owned();
    };
    let found = match &record.state {
        State::Register(_) => record.state.bytes().cloned().map(Found::Value),
        State::Counter(_) | State::Quota(_) | State::Distinct(_) => {
            record.state.total().ok().map(Found::Total)
        }
        State::Element(_) => record.state.present().then_some(Found::Member),
        State::Siblings(siblings) if siblings.is_empty() => None,
        State::Siblings(siblings) => Some(Found::Siblings(siblings.values())),
    };
    let chosen = if record.chosen > Ballot::ZERO {
        "yes"
    } else {
        "no"
    };
    format!(
        "{} | chosen={chosen} touched={} deps={}{}",
        found_text(&found.unwrap_or(Found::Nothing)),
        context(&record.touched),
        context(&record.deps),
        if record.retired { " retired" } else { "" },
    )
}

fn context(context: &Context) -> String {
    let named: Vec<RegionId> = context.iter().map(|(region, _)| region).collect();
    if named.is_empty() {
        "-".to_owned()
    } else {
        regions(&named)
    }
}

/// Formats regions as a sorted list of their letters, such as `a,c`.
pub(crate) fn regions(regions: &[RegionId]) -> String {
    let ordered: BTreeSet<&RegionId> = regions.iter().collect();
    let letters = ordered.iter().map(|r| ((b'a' + r.0) as char).to_string());
    letters.collect::<Vec<_>>().join(",")
}

/// Formats a duration in milliseconds, with decimals only if it is not a whole number.
pub(crate) fn time(time: Duration) -> String {
    let micros = time.as_micros();
    match micros % 1000 {
        0 => format!("{}ms", micros / 1000),
        rest => format!("{}.{rest:03}ms", micros / 1000),
    }
}

fn text(bytes: &Bytes) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
