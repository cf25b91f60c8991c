//! Seeded round-trip tests of the access rules. The generators name every field, so a new field does not compile until it is tested.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::grant::{Grant, GrantLevel, Verb};
use super::rules::{Rules, Token, User};

const VERBS: [Verb; 17] = [
    Verb::Get,
    Verb::Scan,
    Verb::Overlap,
    Verb::Put,
    Verb::Update,
    Verb::Delete,
    Verb::Read,
    Verb::Write,
    Verb::Status,
    Verb::Metrics,
    Verb::Operate,
    Verb::Backup,
    Verb::Erase,
    Verb::Audit,
    Verb::Access,
    Verb::Download,
    Verb::Upload,
];

const LEVELS: [GrantLevel; 3] = [
    GrantLevel::Eventual,
    GrantLevel::Session,
    GrantLevel::Strong,
];

/// Characters that JSON or TOML must escape, and some that they need not escape.
const CHARACTERS: [char; 8] = ['a', '7', '.', '/', '"', '\\', '\n', '\u{e4}'];

fn one_of<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
    let index: usize = random.random_range(0..choices.len());
    choices[index]
}

/// Up to three items. Empty lists matter: in a grant, an empty list allows nothing, but an absent list allows everything.
fn several<T, C: FromIterator<T>>(random: &mut StdRng, item: impl Fn(&mut StdRng) -> T) -> C {
    let count = random.random_range(0..4_u8);
    (0..count).map(|_| item(random)).collect()
}

fn optional<T>(random: &mut StdRng, value: impl Fn(&mut StdRng) -> T) -> Option<T> {
    random.random::<bool>().then(|| value(random))
}

fn text(random: &mut StdRng) -> String {
    several(random, |it| one_of(it, &CHARACTERS))
}

fn grant(random: &mut StdRng) -> Grant {
    Grant {
        may: several(random, |it| one_of(it, &VERBS)),
        keyspace: optional(random, text),
        prefix: optional(random, text),
        levels: optional(random, |it| several(it, |it| one_of(it, &LEVELS))),
        from: optional(random, |it| several(it, text)),
        held_in: optional(random, |it| several(it, text)),
        at_least: optional(random, |it| it.random_range(0..1000)),
        fields: optional(random, |it| several(it, text)),
    }
}

fn token(random: &mut StdRng) -> Token {
    Token {
        id: text(random),
        sha256: text(random),
        // TOML integers are signed.
        until: random.random::<u64>() >> 1,
    }
}

fn user(random: &mut StdRng) -> User {
    User {
        roles: several(random, text),
        region: optional(random, text),
        rate: optional(random, |it| it.random_range(0..1000)),
        offline: optional(random, text),
        purpose: optional(random, text),
        tokens: several(random, token),
        keys: Vec::new(),
    }
}

fn rules(random: &mut StdRng) -> Rules {
    Rules {
        format: Rules::default().format,
        version: random.random::<u64>() >> 1,
        denied: several(random, text),
        roles: several(random, |it| (text(it), several::<_, Vec<_>>(it, grant))),
        users: several(random, |it| (text(it), user(it))),
    }
}

#[test]
fn access_rules_round_trip_through_json_and_toml() {
    let mut random = StdRng::seed_from_u64(1);
    for _ in 0..128 {
        let rules = rules(&mut random);
        let stored = rules.to_json();
        assert_eq!(Rules::from_json(stored.as_bytes()).unwrap(), rules);
        let file = toml::Table::try_from(&rules).unwrap().to_string();
        assert_eq!(toml::from_str::<Rules>(&file).unwrap(), rules, "{file}");
    }
}
