//! Keeps the core's limits adjustable, so that the simulator can lower them.
//!
//! A *limit* is a constant of type `usize`, or a constant whose name ends in `_MAX` or `_AT_ONCE` and is not a time. The core may use a
//! limit as a default value. Any other use needs a reason in the table of fixed limits.

use std::collections::BTreeSet;

use proc_macro2::{TokenStream, TokenTree};
use quote::ToTokens;
use syn::Item;

use super::source::{Source, Sources, attributes, is_test_only};
use super::tree::Tree;
use super::violation::Violation;

const CORE: &str = "consistency/src/";
/// The files that declare the limits and their adjustable forms.
const LIMITS: &str = "consistency/src/limits";
/// The file with the table of fixed limits.
const FIXED: &str = "consistency/src/limits/fixed.rs";

/// A word of the code, with its line.
type Word = (String, usize);

/// Reports each direct use of a limit that the table does not list.
pub(crate) fn check(tree: &Tree, sources: &Sources) -> Vec<Violation> {
    let is_core = |it: &&Source| it.path.starts_with(CORE) && !it.is_test;
    let core = sources.files.iter().filter(is_core);
    let files: Vec<(&str, Vec<Word>)> = core.map(|it| (it.path.as_str(), words_of(it))).collect();
    let declarations = files.iter().flat_map(|it| it.1.windows(3));
    let limits: BTreeSet<&str> = declarations.filter_map(declared_limit).collect();
    let table = tree.file(FIXED).map_or("", |it| it.text.as_str());
    let mut violations = Vec::new();
    for (path, words) in files.iter().filter(|it| !it.0.starts_with(LIMITS)) {
        for (name, line) in words {
            if limits.contains(name.as_str()) && !table.contains(&format!("`{name}`")) {
                let what = format!(
                    "the simulator cannot lower `{name}`: read the limit from `BatchSizes` or `Caps`, or give a reason in {FIXED}"
                );
                violations.push(Violation::new(path, *line, "limits", what));
            }
        }
    }
    violations
}

/// The name of the limit that three consecutive words declare, as in `const ROWS: usize`.
fn declared_limit(words: &[Word]) -> Option<&str> {
    let [(keyword, _), (name, _), (kind, _)] = words else {
        return None;
    };
    let is_maximum = name.ends_with("_MAX") || name.ends_with("_AT_ONCE");
    let is_limit = kind == "usize" || (is_maximum && !name.contains("_MS"));
    // A name of one letter is a generic parameter.
    (keyword == "const" && is_limit && name.len() > 1).then_some(name.as_str())
}

/// The identifiers of a file, without its tests, imports and implementations of `Default`.
fn words_of(source: &Source) -> Vec<Word> {
    let mut words = Vec::new();
    for item in &source.syntax.items {
        let is_skipped = match item {
            Item::Use(_) => true,
            Item::Impl(it) => it
                .trait_
                .as_ref()
                .is_some_and(|of| of.0.is_ident("Default")),
            _ => false,
        };
        if !is_skipped && !is_test_only(attributes(item)) {
            collect_words(item.to_token_stream(), &mut words);
        }
    }
    words
}

fn collect_words(tokens: TokenStream, words: &mut Vec<Word>) {
    for token in tokens {
        match token {
            TokenTree::Group(group) => collect_words(group.stream(), words),
            TokenTree::Ident(name) => words.push((name.to_string(), name.span().start().line)),
            TokenTree::Punct(_) | TokenTree::Literal(_) => {}
        }
    }
}
