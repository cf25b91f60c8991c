//! The folders of the replica do not name each other's items, and the files beside them name none of a folder's.
//!
//! What two folders need stands beside them. Only `replica.rs`, which holds the state of all, names them.

use proc_macro2::{TokenStream, TokenTree};
use quote::ToTokens;

use super::source::{Sources, attributes, is_test_only};
use super::violation::Violation;

const RULE: &str = "wings";
const FOLDER: &str = "consistency/src/replica/";
const WINGS: [&str; 6] = [
    "eventual",
    "logs",
    "membership",
    "sessions",
    "strong",
    "upkeep",
];

/// Every path through a wing that stands outside of it.
pub(crate) fn check(sources: &Sources) -> Vec<Violation> {
    let mut violations = Vec::new();
    for file in sources.files.iter().filter(|it| !it.is_test) {
        let Some(within) = file.path.strip_prefix(FOLDER) else {
            continue;
        };
        let own = within.split(['/', '.']).next();
        let items = file.syntax.items.iter();
        let mut named = Vec::new();
        for item in items.filter(|it| !is_test_only(attributes(it))) {
            wings_in(item.to_token_stream(), &mut named);
        }
        for (wing, line) in named.into_iter().filter(|(it, _)| Some(*it) != own) {
            let what =
                format!("an item of `{wing}` is named outside of it: move it beside the folders");
            violations.push(Violation::new(&file.path, line, RULE, what));
        }
    }
    violations
}

/// Collects the wings that paths lead through, with their lines.
fn wings_in(tokens: TokenStream, named: &mut Vec<(&'static str, usize)>) {
    let tokens: Vec<TokenTree> = tokens.into_iter().collect();
    for (at, token) in tokens.iter().enumerate() {
        let is_colon =
            |at| matches!(tokens.get(at), Some(TokenTree::Punct(it)) if it.as_char() == ':');
        match token {
            TokenTree::Group(group) => wings_in(group.stream(), named),
            TokenTree::Ident(name) if is_colon(at + 1) && is_colon(at + 2) => {
                let wing = WINGS.into_iter().find(|it| name == it);
                named.extend(wing.map(|it| (it, name.span().start().line)));
            }
            _ => {}
        }
    }
}
