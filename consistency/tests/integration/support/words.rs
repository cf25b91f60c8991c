//! Parses command lines: names of nodes, keyspaces, durations and messages.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::key::{Field, FieldType, KeyError, KeyspaceId, NodeId, Row};
use hansa_consistency::register::Expect;
use hansa_consistency::request::Level;

use super::post::Pattern;

/// The keyspaces of the cluster, in the order of their IDs. Scripts can also use the name `nowhere`, which is not listed, to address a
/// keyspace that does not exist.
const KEYSPACES: [&str; 10] = [
    "registers",
    "counters",
    "sets",
    "locks",
    "leases",
    "visitors",
    "siblings",
    "maps",
    "quotas",
    "bundles",
];

/// The number of regions, and of nodes in each region.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterSize {
    pub(crate) regions: u8,
    pub(crate) per_region: u16,
}

/// A parsed command line: its positional words in order, and its `name=value` options.
pub(crate) struct Words<'a> {
    line: &'a str,
    plain: Vec<&'a str>,
    named: Vec<(&'a str, &'a str)>,
}

impl<'a> Words<'a> {
    pub(crate) fn new(line: &'a str) -> Words<'a> {
        let (named, plain): (Vec<&str>, Vec<&str>) =
            line.split_whitespace().partition(|word| word.contains('='));
        Words {
            line,
            plain,
            named: named.iter().filter_map(|w| w.split_once('=')).collect(),
        }
    }

    /// The positional word at this index.
    pub(crate) fn at(&self, position: usize) -> &'a str {
        let word = self.plain.get(position);
        word.unwrap_or_else(|| panic!("a word is missing: {}", self.line))
    }

    /// All positional words from this index on.
    pub(crate) fn from(&self, position: usize) -> &[&'a str] {
        self.plain.get(position..).unwrap_or(&[])
    }

    /// The value of a `name=value` option.
    pub(crate) fn named(&self, name: &str) -> Option<&'a str> {
        let found = self.named.iter().find(|(n, _)| *n == name);
        found.map(|(_, value)| *value)
    }

    /// The value of a `name=N` option.
    pub(crate) fn number(&self, name: &str) -> Option<usize> {
        self.named(name).map(|it| it.parse().expect("a number"))
    }

    /// The values of a `name=A,B` option. There are none if the option is absent.
    pub(crate) fn list(&self, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.named(name).into_iter().flat_map(|it| it.split(','))
    }

    /// Panics on any option that is not in `names`, so that a misspelled option fails the test.
    pub(crate) fn allow(&self, names: &[&str]) {
        for (name, _) in &self.named {
            assert!(names.contains(name), "unknown option {name}: {}", self.line);
        }
    }
}

/// Parses a duration such as `90ms`, `2s` or `10m`.
pub(crate) fn duration(word: &str) -> Duration {
    let digits = word.trim_end_matches(char::is_alphabetic);
    let number: u64 = digits.parse().unwrap_or_else(|_| panic!("no time: {word}"));
    match &word[digits.len()..] {
        "ms" => Duration::from_millis(number),
        "s" => Duration::from_secs(number),
        "m" => Duration::from_secs(60 * number),
        "h" => Duration::from_secs(3600 * number),
        _ => panic!("no time: {word}"),
    }
}

/// Parses `on` or `off`.
pub(crate) fn switch(word: &str) -> bool {
    assert!(matches!(word, "on" | "off"), "neither on nor off: {word}");
    word == "on"
}

/// Parses a node name: `a` to `c` with one node per region, or `a1` to `c3` with three.
pub(crate) fn node(word: &str, per_region: u16) -> NodeId {
    let mut letters = word.bytes();
    let region = match letters.next() {
        Some(letter @ b'a'..=b'e') => u16::from(letter - b'a'),
        _ => panic!("no node: {word}"),
    };
    let number = match (letters.next(), per_region) {
        (None, 1) => 0,
        (Some(digit @ b'1'..), 2..) if u16::from(digit - b'1') < per_region => {
            u16::from(digit - b'1')
        }
        _ => panic!("no node: {word}"),
    };
    NodeId(region * per_region + number)
}

/// Formats a node's name in the form that [`node`] parses.
pub(crate) fn node_name(node: NodeId, per_region: u16) -> String {
    let region = (b'a' + (node.0 / per_region) as u8) as char;
    match per_region {
        1 => region.to_string(),
        _ => format!("{region}{}", node.0 % per_region + 1),
    }
}

/// Parses a set of nodes: one node, all nodes of a region (such as `a`), or `*` for all nodes.
pub(crate) fn nodes(word: &str, size: ClusterSize) -> BTreeSet<NodeId> {
    let ClusterSize {
        regions,
        per_region,
    } = size;
    let region = |letter: u8| {
        let first = u16::from(letter - b'a') * per_region;
        (first..first + per_region).map(NodeId)
    };
    match word.as_bytes() {
        [b'*'] => (b'a'..b'a' + regions).flat_map(region).collect(),
        [letter @ b'a'..=b'e'] => region(*letter).collect(),
        _ => BTreeSet::from([node(word, per_region)]),
    }
}

/// Parses a message pattern. `kinds` is a list of message names, such as `append,accept`, or `any`. `ends` gives the senders and receivers,
/// such as `a>b`.
pub(crate) fn pattern(kinds: &str, ends: &str, size: ClusterSize) -> Pattern {
    let (from, to) = ends.split_once('>').expect("FROM>TO");
    let kinds = kinds.split(',').filter(|kind| *kind != "any");
    Pattern {
        kinds: kinds.map(str::to_owned).collect(),
        from: nodes(from, size),
        to: nodes(to, size),
    }
}

/// Parses a consistency level.
pub(crate) fn level(word: &str) -> Level {
    [Level::Eventual, Level::Session, Level::Strong]
        .into_iter()
        .find(|level| level.name() == word)
        .unwrap_or_else(|| panic!("no level: {word}"))
}

/// Parses `KEYSPACE/PARTITION` or `KEYSPACE/PARTITION@SORT` as a row. The row is in shard 0, unless `KEYSPACE.SHARD` names another
/// shard.
pub(crate) fn row(word: &str, element: Option<&[u8]>) -> Result<Row, KeyError> {
    let (name, key) = word.split_once('/').expect("KEYSPACE/KEY");
    let (name, shard) = name.split_once('.').unwrap_or((name, "0"));
    let id = keyspace(name);
    let (partition, sort) = key.split_once('@').unwrap_or((key, ""));
    let row = Row::new(id, 1, &bytes(partition), &bytes(sort), element)?;
    let mut in_shard = row.shard();
    in_shard.index = shard.parse().expect("a shard number");
    let prefix = in_shard.prefix();
    let key = [&prefix[..], &row.as_bytes()[prefix.len()..]].concat();
    Ok(Row::from_bytes(key.into()).expect("a row"))
}

/// Parses `TYPE:NAME` as a field of a map. `element` selects the element of a set field.
pub(crate) fn field(word: &str, element: &[u8]) -> Bytes {
    let (kind, name) = word.split_once(':').expect("TYPE:NAME");
    let field_type = match kind {
        "register" => FieldType::Register,
        "counter" => FieldType::Counter,
        "set" => FieldType::Set,
        "flag" => FieldType::Flag,
        _ => panic!("no type: {word}"),
    };
    let field = Field {
        name: bytes(name),
        field_type,
        element: Bytes::copy_from_slice(element),
    };
    field.encode()
}

/// Parses the name of a keyspace.
pub(crate) fn keyspace(word: &str) -> KeyspaceId {
    let id = KEYSPACES.iter().position(|name| *name == word);
    assert!(id.is_some() || word == "nowhere", "no keyspace: {word}");
    KeyspaceId(id.unwrap_or(KEYSPACES.len()) as u16)
}

/// The name of a keyspace.
pub(crate) fn keyspace_name(id: KeyspaceId) -> &'static str {
    KEYSPACES[usize::from(id.0)]
}

/// Converts a word to bytes. `x*9` stands for `x` repeated nine times.
pub(crate) fn bytes(word: &str) -> Bytes {
    match word.split_once('*') {
        Some((unit, times)) => Bytes::from(unit.repeat(times.parse().expect("a number of times"))),
        None => Bytes::copy_from_slice(word.as_bytes()),
    }
}

/// Parses the expectation of a compare-and-set: `absent`, `value:V` or `etag:NAME`. The function `etag` looks up a saved etag by name.
pub(crate) fn expect(word: &str, etag: impl Fn(&str) -> Bytes) -> Expect {
    match word.split_once(':') {
        None if word == "absent" => Expect::Absent,
        Some(("value", value)) => Expect::Value(bytes(value)),
        Some(("etag", name)) => Expect::Etag(etag(name)),
        _ => panic!("no expectation: {word}"),
    }
}
