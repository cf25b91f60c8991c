//! Checks that the replica's subsystems have no dependency cycles. This file calls a subsystem a *wing*. Each wing is a
//! folder in `consistency/src/replica`, and `WINGS` orders them from lowest to highest.
//!
//! * Code outside a wing must not name the wing's items. Only `dispatch` and `replica.rs` are exempt.
//! * A `Replica` method that can modify the replica or write may be called only from its own wing or a higher wing.

use std::collections::BTreeMap;

use proc_macro2::{TokenStream, TokenTree};
use quote::ToTokens;

use super::source::{Source, Sources};
use super::subsystems::{Placed, calls_in, is_separator, items_of, methods_of, place, visit};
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

/// Reports every path into a subsystem from outside it, and every call to a higher subsystem.
pub(crate) fn check(sources: &Sources) -> Vec<Violation> {
    let files = place(sources, REPLICA, &WINGS);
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

/// Returns the methods of `Replica` that take the replica or the current step by mutable reference.
fn changing_methods(file: &Source) -> Vec<String> {
    let mut names = Vec::new();
    for (_, method) in methods_of(file).into_iter().filter(|it| it.0 == "Replica") {
        let inputs = method.sig.inputs.to_token_stream().to_string();
        if inputs.contains("& mut self") || inputs.contains("& mut Step") {
            names.push(method.sig.ident.to_string());
        }
    }
    names
}

/// A reference to other code.
enum Use {
    /// A path into the subsystem with this index.
    Path(usize),
    /// A call of this method on `self` or on a `replica`.
    Call(String),
}

/// Collects the uses, with their lines.
fn uses_in(code: TokenStream, uses: &mut Vec<(Use, usize)>) {
    visit(code.clone(), &mut |tokens, at| {
        if let TokenTree::Ident(name) = &tokens[at]
            && is_separator(tokens, at + 1)
        {
            let wing = WINGS.iter().position(|it| name == it);
            uses.extend(wing.map(|it| (Use::Path(it), name.span().start().line)));
        }
    });
    for call in calls_in(code) {
        if call.receiver == "self" || call.receiver == "replica" {
            uses.push((Use::Call(call.name), call.line));
        }
    }
}
