//! Tests a `multi` row (a multi-value register) over generated histories of three nodes and their clients. The row keeps concurrent values
//! as *siblings*. The etag of a read contains a *context*, which identifies the siblings that the read returned. A write with that context
//! replaces those siblings, and a *blind* write, which has no context, replaces none.
//!
//! Each node receives another node's writes in order, at any time.

use std::collections::BTreeSet;

use bytes::Bytes;
use crdts::{CmRDT, MVReg};
use proptest::collection::vec;
use proptest::prelude::*;

use hansa_consistency::key::NodeId;
use hansa_consistency::limits::{SIBLINGS_BYTES_MAX, SIBLINGS_MAX};
use hansa_consistency::value::{Actor, Seen, Siblings, State, Unwritable};
use hansa_consistency::version::Origin;

const NODES: usize = 3;

/// Failing cases are printed instead of being saved in the source tree.
fn config() -> ProptestConfig {
    ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::default()
    }
}

fn actor(node: usize) -> Actor {
    Actor::Origin(Origin {
        node: NodeId(node as u16),
        incarnation: 7,
    })
}

/// A write's position in the whole history.
type Id = usize;

/// A write's change, and the writes that its client had seen, either directly or through the writes that replaced them.
#[derive(Clone)]
struct Write {
    change: State,
    knows: BTreeSet<Id>,
    value: Option<Bytes>,
}

struct Node {
    state: State,
    applied: BTreeSet<Id>,
    log: Vec<Id>,
    heard: [usize; NODES],
}

impl Node {
    fn new() -> Node {
        Node {
            state: State::Siblings(Siblings::default()),
            applied: BTreeSet::new(),
            log: Vec::new(),
            heard: [0; NODES],
        }
    }

    fn values(&self) -> BTreeSet<Bytes> {
        match &self.state {
            State::Siblings(siblings) => siblings.values().into_iter().collect(),
            _ => unreachable!(),
        }
    }
}

/// The result of a read: its etag, and the writes that the client has now seen.
type Read = (Bytes, BTreeSet<Id>);

#[derive(Default)]
struct History {
    nodes: Vec<Node>,
    writes: Vec<Write>,
    reads: Vec<Read>,
}

impl History {
    fn read(&mut self, at: usize) {
        let node = &self.nodes[at];
        let mut knows = node.applied.clone();
        for id in &node.applied {
            knows.extend(&self.writes[*id].knows);
        }
        let never = knows.is_empty();
        let etag = node.state.etag_of_read(Default::default());
        self.reads
            .push((if never { Bytes::new() } else { etag }, knows));
    }

    /// Writes at a node, with or without the context of a read.
    fn write(&mut self, at: usize, read: Option<usize>, deletes: bool) {
        let (etag, knows) = read
            .and_then(|read| self.reads.get(read % self.reads.len().max(1)).cloned())
            .unwrap_or_default();
        let id = self.writes.len();
        let value = (!deletes).then(|| Bytes::from(id.to_string()));
        let number = self.nodes[at].log.len() as u64 + 1;
        let seen = Seen::of_etag(&etag).unwrap();
        let change = Siblings::written((actor(at), number), value.clone(), &seen);
        self.writes.push(Write {
            change: State::Siblings(change),
            knows,
            value,
        });
        self.nodes[at].log.push(id);
        self.apply(at, id);
    }

    fn apply(&mut self, at: usize, id: Id) {
        self.nodes[at].state.merge(&self.writes[id].change);
        self.nodes[at].applied.insert(id);
    }

    fn hear(&mut self, at: usize, from: usize) -> bool {
        let next = self.nodes[from]
            .log
            .get(self.nodes[at].heard[from])
            .copied();
        let Some(id) = next.filter(|_| at != from) else {
            return false;
        };
        self.nodes[at].heard[from] += 1;
        self.apply(at, id);
        true
    }

    /// The values that must remain at a node. A value remains unless the node has applied a write whose client had seen that value.
    fn expected(&self, at: usize) -> BTreeSet<Bytes> {
        let applied = &self.nodes[at].applied;
        let known = |id: &Id| applied.iter().any(|it| self.writes[*it].knows.contains(id));
        let live = applied.iter().filter(|id| !known(id));
        live.filter_map(|id| self.writes[*id].value.clone())
            .collect()
    }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn a_value_remains_until_a_client_that_has_seen_it_writes(
        steps in vec((0..NODES, 0u8..8, 0usize..20), 0..80),
    ) {
        let mut history = History::default();
        history.nodes.extend((0..NODES).map(|_| Node::new()));
        for (at, what, number) in steps {
            match what {
                0..=2 => { history.hear(at, number % NODES); }
                3..=4 => history.read(at),
                5 => history.write(at, None, false),
                6 => history.write(at, Some(number), false),
                _ => history.write(at, Some(number), true),
            }
            prop_assert_eq!(history.nodes[at].values(), history.expected(at));
        }
        for (at, from) in (0..NODES * NODES).map(|pair| (pair / NODES, pair % NODES)) {
            while history.hear(at, from) {}
        }
        for node in &history.nodes {
            prop_assert_eq!(&node.state, &history.nodes[0].state);
        }
        prop_assert_eq!(history.nodes[0].values(), history.expected(0));
    }

    /// Compares siblings with `MVReg` of the `crdts` crate. `MVReg` has no blind writes, so each write here replaces all values at its
    /// node.
    #[test]
    fn siblings_agree_with_mvreg(steps in vec((0..NODES, 0..=NODES), 0..60)) {
        let mut ours: Vec<Node> = (0..NODES).map(|_| Node::new()).collect();
        let mut oracle = vec![MVReg::<Bytes, usize>::new(); NODES];
        let mut logs = vec![Vec::new(); NODES];
        for (at, from) in steps {
            if from == NODES {
                let State::Siblings(here) = &ours[at].state else { unreachable!() };
                let value = Bytes::from(format!("{at}/{}", logs[at].len()));
                let number = logs[at].len() as u64 + 1;
                let change = Siblings::written((actor(at), number), Some(value.clone()), &here.seen());
                let change = State::Siblings(change);
                let op = oracle[at].write(value, oracle[at].read_ctx().derive_add_ctx(at));
                ours[at].state.merge(&change);
                oracle[at].apply(op.clone());
                logs[at].push((change, op));
            } else if let Some((change, op)) = logs[from].get(ours[at].heard[from]).filter(|_| from != at).cloned() {
                ours[at].heard[from] += 1;
                ours[at].state.merge(&change);
                oracle[at].apply(op);
            }
            let theirs: BTreeSet<Bytes> = oracle[at].read().val.into_iter().collect();
            prop_assert_eq!(ours[at].values(), theirs);
        }
    }

    #[test]
    fn parsing_random_bytes_as_a_context_never_panics(noise in vec(any::<u8>(), 0..64)) {
        let _ = Seen::of_etag(&Bytes::from(noise));
    }
}

fn written(before: &State, number: u64, bytes: usize, seen: &Seen) -> Result<State, Unwritable> {
    let value = vec![number as u8; bytes];
    let change = Siblings::change(Some(before), (actor(0), number), Some(value.into()), seen)?;
    let mut after = before.clone();
    after.merge(&change);
    Ok(after)
}

fn seen(state: &State) -> Seen {
    Seen::of_etag(&state.etag_of_read(Default::default())).unwrap()
}

#[test]
fn a_row_at_its_sibling_limit_accepts_only_writes_that_replace_siblings() {
    let mut state = State::Siblings(Siblings::default());
    for number in 1..=SIBLINGS_MAX as u64 {
        state = written(&state, number, 1, &Seen::default()).unwrap();
    }
    let next = SIBLINGS_MAX as u64 + 1;
    let more = written(&state, next, 1, &Seen::default());
    assert_eq!(more, Err(Unwritable::TooMany));
    let mended = written(&state, next, 1, &seen(&state)).unwrap();
    assert_eq!(mended.bytes().unwrap().len(), 1);

    let large = written(&mended, next + 1, SIBLINGS_BYTES_MAX, &Seen::default());
    assert_eq!(large, Err(Unwritable::TooMany));
    assert!(written(&mended, next + 1, SIBLINGS_BYTES_MAX, &seen(&mended)).is_ok());
}

#[test]
fn a_context_that_covers_future_writes_is_rejected() {
    let state = written(
        &State::Siblings(Siblings::default()),
        9,
        1,
        &Seen::default(),
    )
    .unwrap();
    let ahead = seen(&state);
    let empty = State::Siblings(Siblings::default());
    assert_eq!(written(&empty, 5, 1, &ahead), Err(Unwritable::FalseContext));
}

#[test]
fn only_the_etag_of_a_read_contains_a_context() {
    let state = written(
        &State::Siblings(Siblings::default()),
        1,
        1,
        &Seen::default(),
    )
    .unwrap();
    assert_eq!(Seen::of_etag(&state.etag()), None);
    assert!(state.has_etag(&state.etag(), Default::default()));
    assert!(state.has_etag(&state.etag_of_read(Default::default()), Default::default()));
    assert_eq!(Seen::of_etag(&Bytes::new()), Some(Seen::default()));
}
