//! An unset shell variable never widens a command.

use super::{World, code, err, out};

/// Splits a command line, in which `EMPTY` stands for an empty argument.
fn words(line: &str) -> Vec<&str> {
    let words = line.split(' ');
    words
        .map(|it| if it == "EMPTY" { "" } else { it })
        .collect()
}

#[test]
fn commands_reject_an_empty_key_prefix_or_lower_bound_before_sending() {
    let world = World::new();
    for line in [
        "kv scan profiles EMPTY",
        "kv scan profiles ada --prefix EMPTY",
        "kv scan profiles --key-prefix EMPTY",
        "kv scan profiles --start-after EMPTY",
        "kv scan profiles --fields EMPTY",
        "kv scan profiles --cluster EMPTY",
        "kv query profiles EMPTY",
        "kv query profiles ada --prefix EMPTY",
        "kv query profiles ada --gte EMPTY",
        "kv members carts ada --gt EMPTY",
        "kv fields profiles EMPTY",
        "kv clear profiles EMPTY",
        "watch profiles EMPTY",
        "watch profiles --key-prefix EMPTY",
        "changes profiles ada --sort-prefix EMPTY",
        "consumer create mails profiles --key-prefix EMPTY",
        "index create profiles by-town --match /town:string --key-prefix EMPTY",
        "index query profiles by-town Visby --prefix EMPTY",
        "index query profiles by-town Visby --gte EMPTY",
        "index list EMPTY",
        "conflicts list EMPTY",
        "conflicts list profiles --key EMPTY",
        "keys rotate EMPTY",
    ] {
        let output = world.run(&words(line));
        let said = err(&output);
        assert_eq!((code(&output), out(&output)), (2, ""), "{line}: {said}");
        assert!(said.contains("is empty"), "{line}: {said}");
    }
    assert!(world.cluster.seen().is_empty());
}

#[test]
fn commands_keep_the_narrow_meaning_of_an_empty_argument() {
    let world = World::new();
    let run = |line: &str| world.run(&words(line));
    assert_eq!(code(&run("kv put profiles ada old --sort EMPTY")), 0);
    assert_eq!(code(&run("kv cas profiles ada new --if-etag EMPTY")), 1);
    assert_eq!(code(&run("kv cas profiles ada new --if-value EMPTY")), 1);
    assert_eq!(out(&run("kv query profiles ada --lt EMPTY --count")), "0\n");
    assert_eq!(out(&run("kv get profiles ada")), "old");
}

#[test]
fn commands_do_not_replace_an_empty_token_or_user_with_root() {
    let world = World::new();
    for name in ["HANSA_TOKEN", "HANSA_USER"] {
        let mut command = world.command(&words("kv scan profiles --certs certs"));
        let output = command.env(name, "").output().unwrap();
        let said = err(&output);
        assert_eq!(code(&output), 2, "{said}");
        assert!(said.contains(&format!("{name} is empty")), "{said}");
    }
}
