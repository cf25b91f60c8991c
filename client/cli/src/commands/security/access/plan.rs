//! Formats access rules as a file, and lists the differences between two sets of rules.

use std::collections::BTreeSet;

use hansa_node::access::{Rules, User};
use hansa_node::audit::timestamp;
use serde_json::json;

use crate::terminal::exit::Failure;

fn without_tokens(user: &User) -> User {
    User {
        tokens: Vec::new(),
        keys: Vec::new(),
        ..user.clone()
    }
}

/// The contents of the rules, as one line per item.
fn lines(rules: &Rules) -> BTreeSet<String> {
    let mut lines: BTreeSet<String> = rules
        .denied
        .iter()
        .map(|it| format!("denied {it}"))
        .collect();
    for (name, grants) in &rules.roles {
        lines.extend(grants.iter().map(|it| format!("role {name} {}", json!(it))));
    }
    for (name, user) in &rules.users {
        lines.insert(format!("user {name} {}", json!(without_tokens(user))));
        lines.extend(
            user.tokens
                .iter()
                .map(|it| format!("token {} of {name}", it.id)),
        );
        lines.extend(
            user.keys
                .iter()
                .map(|it| format!("key {} of {name}", it.id)),
        );
    }
    lines
}

/// Lists the removed items, then the added items.
pub(super) fn changes(old: &Rules, new: &Rules) -> Vec<String> {
    let first = "These are the cluster's first access rules. Once they are applied, every user except \
         root needs a grant for every operation, including reading /metrics.";
    let first = (old.version == 0).then(|| first.to_owned());
    let (old, new) = (lines(old), lines(new));
    let gone = old.difference(&new).map(|it| format!("- {it}"));
    first
        .into_iter()
        .chain(gone)
        .chain(new.difference(&old).map(|it| format!("+ {it}")))
        .collect()
}

/// Formats the rules as an equivalent `access.toml`. The file states their version, so that it cannot undo later changes.
pub(super) fn as_file(rules: &Rules) -> Result<String, Failure> {
    let mut text = match rules.version {
        0 => "# No access rules are defined: every client that can connect has full access.\n"
            .to_owned(),
        _ => String::new(),
    };
    let mut bare = rules.without_empty_prefixes();
    for (name, user) in &mut bare.users {
        text.extend(user.keys.drain(..).map(|it| {
            format!(
                "# Access key {} of user {name} expires at {}.\n",
                it.id,
                timestamp(it.until)
            )
        }));
        text.extend(user.tokens.drain(..).map(|it| {
            format!(
                "# Token {} of user {name} expires at {}.\n",
                it.id,
                timestamp(it.until)
            )
        }));
    }
    let mut table =
        toml::Table::try_from(bare).map_err(|error| Failure::local(error.to_string()))?;
    table.retain(|field, _| field != "format");
    Ok(format!("{text}{table}"))
}
