//! A model of the data at any time, built from the clients' requests and the replies.
//!
//! Each write has a lower and an upper bound for its timestamp. Both are readings of the clock of the node that the write was
//! sent to, so they hold however slow the machine is. At a given time, a write is *in*, *out* or *uncertain*. A write whose outcome
//! is unknown has no upper bound, and stays uncertain forever.
//!
//! The unit of the model is the partition key, which also shows whether atomic writes are whole. The writes to one partition
//! key either commute, or are made one after the other. In the second case, no write follows one with an unknown outcome. The model
//! can therefore apply the writes in the order in which they were recorded.

use std::collections::{BTreeMap, BTreeSet};

use hansa_client::{Row, Value};

/// Identifies a row within its partition key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct RowName {
    pub(super) sort: String,
    pub(super) field: String,
    pub(super) element: String,
}

/// The value of a row.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Content {
    Text(String),
    /// A register with a time to live that outlasts the test.
    ExpiringText(String),
    Total(i64),
    Member,
    Siblings(BTreeSet<String>),
    /// The items of a distinct count. A scan shows only their number.
    Items(BTreeSet<String>),
}

/// The effect of a write on one row.
#[derive(Clone, Debug)]
pub(super) enum Edit {
    Set(Content),
    Remove,
    Increment(i64),
    AddSibling(String),
    AddItem(String),
}

/// A write that was sent. It has no edits if it was definitely rejected.
#[derive(Clone, Debug)]
pub(super) struct Write {
    pub(super) region: &'static str,
    pub(super) keyspace: &'static str,
    pub(super) key: String,
    pub(super) edits: Vec<(RowName, Edit)>,
    /// The write's timestamp is not below this millisecond.
    pub(super) earliest_ms: u64,
    /// The write's timestamp is not above this millisecond. `None` if the outcome is unknown.
    pub(super) latest_ms: Option<u64>,
}

/// The rows of one partition key.
type Partition = BTreeMap<RowName, Content>;

impl Write {
    fn applied_to(&self, mut rows: Partition) -> Partition {
        for (name, edit) in &self.edits {
            let with = |mut all: BTreeSet<String>, one: &str| {
                all.insert(one.to_owned());
                all
            };
            let content = match (edit, rows.remove(name)) {
                (Edit::Set(content), _) => content.clone(),
                (Edit::Remove, _) => continue,
                (Edit::Increment(by), Some(Content::Total(total))) => Content::Total(total + by),
                (Edit::Increment(by), _) => Content::Total(*by),
                (Edit::AddSibling(one), Some(Content::Siblings(all))) => {
                    Content::Siblings(with(all, one))
                }
                (Edit::AddSibling(one), _) => Content::Siblings(with(BTreeSet::new(), one)),
                (Edit::AddItem(one), Some(Content::Items(all))) => Content::Items(with(all, one)),
                (Edit::AddItem(one), _) => Content::Items(with(BTreeSet::new(), one)),
            };
            rows.insert(name.clone(), content);
        }
        rows
    }
}

/// Returns every state that the writes can have left in one partition key at a time, as a scan would show it.
fn possible_states(writes: &[&Write], time_ms: u64) -> BTreeSet<Partition> {
    let mut states = BTreeSet::from([Partition::new()]);
    for write in writes.iter().filter(|it| it.earliest_ms <= time_ms) {
        let applied: BTreeSet<_> = states
            .iter()
            .map(|it| write.applied_to(it.clone()))
            .collect();
        if write.latest_ms.is_some_and(|it| it <= time_ms) {
            states.clear();
        }
        states.extend(applied);
    }
    let shown = |mut rows: Partition| {
        for content in rows.values_mut() {
            if let Content::Items(items) = content {
                *content = Content::Total(items.len() as i64);
            }
        }
        rows
    };
    states.into_iter().map(shown).collect()
}

/// Makes the writes of a region uncertain, unless they were acknowledged by this time.
pub(super) fn allow_missing(history: &mut [Write], region: &str, since_ms: u64) {
    for write in history.iter_mut().filter(|it| it.region == region) {
        write.latest_ms = write.latest_ms.filter(|it| *it <= since_ms);
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Describes each partition key whose rows cannot be the state of the keyspace at a time.
pub(super) fn differences(
    history: &[Write],
    keyspace: &str,
    time_ms: u64,
    rows: &[Row],
) -> Vec<String> {
    let mut keys: BTreeMap<String, (Vec<&Write>, Partition)> = BTreeMap::new();
    for write in history.iter().filter(|it| it.keyspace == keyspace) {
        keys.entry(write.key.clone()).or_default().0.push(write);
    }
    for row in rows {
        let name = RowName {
            sort: text(&row.key.sort),
            field: row
                .field
                .as_ref()
                .map(|it| text(it.parts().1))
                .unwrap_or_default(),
            element: row.element.as_deref().map(text).unwrap_or_default(),
        };
        let content = match &row.value {
            Value::Bytes(bytes) if row.expires_at.is_some() => Content::ExpiringText(text(bytes)),
            Value::Bytes(bytes) => Content::Text(text(bytes)),
            Value::Total(total) => Content::Total(*total),
            Value::Member => Content::Member,
            Value::Siblings(values) => {
                Content::Siblings(values.iter().map(|it| text(it)).collect())
            }
        };
        let partition = &mut keys.entry(text(&row.key.partition)).or_default().1;
        partition.insert(name, content);
    }
    let mut differences = Vec::new();
    for (key, (writes, found)) in keys {
        let possible = possible_states(&writes, time_ms);
        if !possible.contains(&found) {
            differences.push(format!(
                "{keyspace} {key} at {time_ms}\n  found: {found:?}\n  possible: {possible:?}\n  writes: {writes:?}"
            ));
        }
    }
    differences
}

#[test]
fn model_allows_only_writes_in_flight_and_unknown_outcomes_to_vary() {
    let increment = |by, earliest_ms, latest_ms| Write {
        region: "eu",
        keyspace: "counters",
        key: "k".to_owned(),
        edits: vec![(RowName::default(), Edit::Increment(by))],
        earliest_ms,
        latest_ms,
    };
    let writes = [
        increment(1, 10, Some(20)),
        increment(2, 20, Some(30)),
        increment(4, 30, None),
    ];
    let totals = |time_ms| -> Vec<Content> {
        let states = possible_states(&writes.each_ref(), time_ms).into_iter();
        states.flat_map(Partition::into_values).collect()
    };
    assert!(totals(9).is_empty());
    assert_eq!(totals(25), [1, 3].map(Content::Total));
    assert_eq!(totals(99), [3, 7].map(Content::Total));
}
