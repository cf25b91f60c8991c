//! Maps the list-append and bank workloads to rows and items.
//!
//! A transfer that empties an account deletes it. Some transfers also write or check a *memo*, which expires and gets eventual writes.

use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::key::{Field, FieldType, KeyspaceId, Row};
use hansa_consistency::transaction::{self, Condition, Item, ItemChange, Observed, Verdict};
use hansa_jepsen_check::random::Random;
use hansa_jepsen_check::transactions::{Access, BankWorkload, Body, ListWorkload, Transfer};

use super::Settings;
use super::unique::Action;

/// The number of appends after which a new key replaces a list.
const APPENDS_PER_KEY: u64 = 6;

/// The contents of a request.
#[derive(Clone, Debug)]
pub(super) struct Operation {
    /// The operation as the history has it. `None` for an opening, and under unique indexes.
    pub(super) body: Option<Body>,
    /// Present if the operation runs under unique indexes.
    pub(super) action: Option<Action>,
    pub(super) items: Vec<Item>,
}

impl Operation {
    pub(super) fn writes(&self) -> bool {
        self.items.iter().any(|it| it.change.is_some())
    }

    /// Computes the writes from the values of the items.
    pub(super) fn evaluate(&self, values: &[Observed]) -> Verdict {
        let mut verdict = transaction::evaluate(&self.items, values);
        let Verdict::Commit(writes) = &mut verdict else {
            return verdict;
        };
        if self.action == Some(Action::Swap) {
            for (write, other) in writes.iter_mut().flatten().zip(values.iter().rev()) {
                write.value.clone_from(&other.value);
            }
        }
        for (write, current) in writes.iter_mut().zip(values) {
            let Some(write) = write else { continue };
            write.value = match (&self.body, write.value.take()) {
                (Some(Body::Lists(_)), Some(element)) => {
                    Some(appended(current.value.as_ref(), &element))
                }
                (_, value) => value.filter(|it| it != "0"),
            };
        }
        verdict
    }
}

/// Appends an encoded element to an encoded list.
pub(super) fn appended(list: Option<&Bytes>, element: &[u8]) -> Bytes {
    match list {
        Some(list) => [list, &b","[..], element].concat().into(),
        None => Bytes::copy_from_slice(element),
    }
}

/// Decodes an account. A deleted account is empty.
pub(super) fn balance(value: Option<&Bytes>) -> Option<i64> {
    value.map_or(Some(0), |it| str::from_utf8(it).ok()?.parse().ok())
}

/// The generator that all clients share.
#[derive(Debug)]
pub(super) struct Workload {
    pub(super) lists: ListWorkload,
    pub(super) bank: BankWorkload,
    /// The balances in the latest replies, from which a transfer guesses the amount that empties an account.
    pub(super) balances: Vec<i64>,
    /// Whether the opening is known to have committed, or the workload has none.
    pub(super) is_open: bool,
    keyspaces: u64,
    shards: u16,
}

pub(super) fn read(row: Row) -> Item {
    Item {
        row,
        condition: None,
        change: None,
        ttl: None,
        keeps_ttl: false,
        read: true,
    }
}

/// A write that does not depend on the row's value.
fn put(row: Row, value: impl ToString) -> Item {
    Item {
        change: Some(ItemChange::Put(value.to_string().into())),
        read: false,
        ..read(row)
    }
}

impl Workload {
    pub(super) fn new(seed: u64, settings: &Settings, shards: u16) -> Workload {
        Workload {
            lists: ListWorkload::new(!seed, settings.keys, APPENDS_PER_KEY),
            bank: BankWorkload::new(!seed, settings.keys),
            balances: vec![BankWorkload::OPENING_BALANCE; settings.keys as usize],
            is_open: !settings.has_opening(),
            keyspaces: settings.keyspaces,
            shards,
        }
    }

    /// The row of a list or an account.
    pub(super) fn row(&self, key: u64) -> Row {
        self.named((key % self.keyspaces) as u16, &format!("t{key}"))
    }

    /// The row that an opening creates.
    pub(super) fn marker(&self) -> Row {
        self.named(0, "opened")
    }

    pub(super) fn memo(&self) -> Row {
        self.named(0, "memo")
    }

    pub(super) fn accounts(&self) -> impl Iterator<Item = Row> {
        (0..self.balances.len() as u64).map(|it| self.row(it))
    }

    /// A register in keyspace 0, or a map's register field in keyspace 1.
    fn named(&self, keyspace: u16, name: &str) -> Row {
        let field = Field {
            name: "value".into(),
            field_type: FieldType::Register,
            element: Bytes::new(),
        };
        let field = (keyspace == 1).then(|| field.encode());
        Row::new(
            KeyspaceId(keyspace),
            self.shards,
            name.as_bytes(),
            b"",
            field.as_deref(),
        )
        .unwrap_or_else(|error| unreachable!("the key {name} is within the limits: {error:?}"))
    }

    pub(super) fn on_lists(&self, accesses: Vec<Access>) -> Operation {
        let item = |access: &Access| match access.append {
            Some(element) => Item {
                read: true,
                ..put(self.row(access.key), element)
            },
            None => read(self.row(access.key)),
        };
        Operation {
            items: accesses.iter().map(item).collect(),
            body: Some(Body::Lists(accesses)),
            action: None,
        }
    }

    /// A transaction that appends to at least one list.
    pub(super) fn append(&mut self) -> Operation {
        loop {
            let accesses = self.lists.transaction();
            if accesses.iter().any(|it| it.append.is_some()) {
                return self.on_lists(accesses);
            }
        }
    }

    /// Writes the opening balances, unless another request has done so.
    pub(super) fn opening(&self) -> Operation {
        let accounts = self.accounts();
        self.opening_with(accounts.map(|it| put(it, BankWorkload::OPENING_BALANCE)))
    }

    /// Applies these items, unless another opening has committed.
    pub(super) fn opening_with(&self, items: impl Iterator<Item = Item>) -> Operation {
        let marker = Item {
            condition: Some(Condition::Found(false)),
            ..put(self.marker(), "yes")
        };
        Operation {
            body: None,
            action: None,
            items: items.chain([marker]).collect(),
        }
    }

    pub(super) fn snapshot(&self) -> Operation {
        Operation {
            body: Some(Body::Snapshot {
                total: self.bank.total(),
                balances: Vec::new(),
            }),
            action: None,
            items: self.accounts().map(read).collect(),
        }
    }

    pub(super) fn transfer(&mut self, random: &mut Random) -> Operation {
        let Transfer {
            from,
            to,
            mut amount,
        } = self.bank.transfer();
        if random.chance(400) {
            amount = self.balances[from as usize].max(1);
        }
        let add = |key, amount| Item {
            change: Some(ItemChange::Add(amount)),
            ..read(self.row(key))
        };
        let withdrawal = Item {
            condition: Some(Condition::AtLeast(amount)),
            ..add(from, -amount)
        };
        let mut items = vec![withdrawal, add(to, amount)];
        let ttl = Some(Duration::from_millis(random.between(1000, 2000)));
        match random.below(8) {
            0 => items.push(read(self.memo())),
            1 => items.push(Item {
                ttl,
                ..put(self.memo(), "transfer")
            }),
            _ => {}
        }
        Operation {
            body: Some(Body::Transfer(Transfer { from, to, amount })),
            action: None,
            items,
        }
    }
}
