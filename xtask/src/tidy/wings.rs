//! Checks that the replica's subsystems have no dependency cycles. This file calls a subsystem a *wing*. Each wing is a
//! folder in `consistency/src/replica`, and `WINGS` orders them from lowest to highest.
//!
//! * Code outside a wing must not name the wing's items. Only `dispatch` and `replica.rs` are exempt.
//! * A `Replica` method that can modify the replica or write may be called only from its own wing or a higher wing.

use std::collections::BTreeMap;

use proc_macro2::{TokenStream, TokenTree};
use quote::ToTokens;
use syn::{ImplItem, Item};

use super::source::{Source, Sources, attributes, is_test_only};
use super::violation::Violation;

const RULE: &str = "wings";
const REPLICA: &str = "consistency/src/replica";
const DISPATCH: &str = "dispatch";
/// The subsystems, from lowest to highest. Files outside any subsystem rank below all of them.
const WINGS: [&str; 7] = [
    "logs",
    "eventual",
    "sessions",
    "strong",
    "maintenance",
    "membership",
    DISPATCH,
];

/// A file of the replica, and the index of its subsystem in [`WINGS`].
type Placed<'a> = (&'a Source, Option<usize>);

/// Reports every path into a subsystem from outside it, and every call to a higher subsystem.
pub(crate) fn check(sources: &Sources) -> Vec<Violation> {
    let files = sources.files.iter().filter(|it| !it.is_test);
    let files: Vec<Placed> = files.filter_map(placed).collect();
    let changing = |(file, wing): &Placed| {
        let names = changing_methods(file).into_iter();
        names.map(|name| (name, *wing)).collect::<Vec<_>>()
    };
    let changing: BTreeMap<String, Option<usize>> = files.iter().flat_map(changing).collect();
    let mut violations = Vec::new();
    for (file, own) in files {
        let may_name = own.is_some_and(|it| WINGS[it] == DISPATCH)
            || file.path.strip_suffix(".rs") == Some(REPLICA);
        let mut uses = Vec::new();
        for item in items_of(file) {
            uses_in(item.to_token_stream(), &mut uses);
        }
        for (used, line) in uses {
            let what = match used {
                Use::Path(wing) if !may_name && Some(wing) != own => format!(
                    "an item of `{}` is used outside that subsystem: move the item to a shared module next to \
                     the subsystem directories",
                    WINGS[wing]
                ),
                Use::Call(name) if changing.get(&name).is_some_and(|wing| *wing > own) => format!(
                    "`{name}` can modify the replica and belongs to a higher subsystem: emit an internal event \
                     for it, or move it to a lower subsystem"
                ),
                _ => continue,
            };
            violations.push(Violation::new(&file.path, line, RULE, what));
        }
    }
    violations
}

fn placed(file: &Source) -> Option<Placed<'_>> {
    let within = file.path.strip_prefix(REPLICA)?;
    let first = within.split(['/', '.']).nth(1);
    Some((file, WINGS.iter().position(|it| Some(*it) == first)))
}

fn items_of(file: &Source) -> impl Iterator<Item = &Item> {
    let items = file.syntax.items.iter();
    items.filter(|it| !is_test_only(attributes(it)))
}

/// Returns the methods of `Replica` that take the replica or the current step by mutable reference.
fn changing_methods(file: &Source) -> Vec<String> {
    let of_replica = items_of(file).filter_map(|item| match item {
        Item::Impl(it) if it.self_ty.to_token_stream().to_string() == "Replica" => Some(&it.items),
        _ => None,
    });
    let changing = |item: &ImplItem| {
        let ImplItem::Fn(method) = item else {
            return None;
        };
        let inputs = method.sig.inputs.to_token_stream().to_string();
        let changes = inputs.contains("& mut self") || inputs.contains("& mut Turn");
        changes.then(|| method.sig.ident.to_string())
    };
    of_replica.flatten().filter_map(changing).collect()
}

/// A reference to other code.
enum Use {
    /// A path into the subsystem with this index.
    Path(usize),
    /// A call of this method on `self` or on a `replica`.
    Call(String),
}

/// Collects the uses, with their lines.
fn uses_in(tokens: TokenStream, uses: &mut Vec<(Use, usize)>) {
    let tokens: Vec<TokenTree> = tokens.into_iter().collect();
    for (at, token) in tokens.iter().enumerate() {
        let is =
            |at, sign| matches!(tokens.get(at), Some(TokenTree::Punct(it)) if it.as_char() == sign);
        match (token, tokens.get(at + 2), tokens.get(at + 3)) {
            (TokenTree::Group(group), ..) => uses_in(group.stream(), uses),
            (TokenTree::Ident(name), ..) if is(at + 1, ':') && is(at + 2, ':') => {
                let wing = WINGS.iter().position(|it| name == it);
                uses.extend(wing.map(|it| (Use::Path(it), name.span().start().line)));
            }
            (TokenTree::Ident(on), Some(TokenTree::Ident(name)), Some(TokenTree::Group(_)))
                if is(at + 1, '.') && (on == "self" || on == "replica") =>
            {
                uses.push((Use::Call(name.to_string()), name.span().start().line));
            }
            _ => {}
        }
    }
}
