//! Keeps all of the replica's writes to the column family of rows in one module, which updates the index entries together with each row.

use proc_macro2::{TokenStream, TokenTree};
use quote::ToTokens;
use syn::Item;

use super::source::{Sources, attributes, is_test_only};
use super::violation::Violation;

const REPLICA: &str = "consistency/src/replica";

/// Reports each call of `store`, `put` or `delete` with `Family::Data` outside `replica/indexes` and tests.
pub(crate) fn check(sources: &Sources) -> Vec<Violation> {
    let mut violations = Vec::new();
    for source in sources.files.iter().filter(|it| !it.is_test) {
        let Some(path) = source.path.strip_prefix(REPLICA) else {
            continue;
        };
        if path == "/indexes.rs" || path.starts_with("/indexes/") {
            continue;
        }
        let mut lines = Vec::new();
        let is_product = |it: &&Item| !is_test_only(attributes(it));
        for item in source.syntax.items.iter().filter(is_product) {
            find_writes(item.to_token_stream(), &mut lines);
        }
        let what = "a direct write to `Family::Data` leaves the indexes outdated: call `Replica::store_row`";
        let violation = |line| Violation::new(&source.path, line, "row-writes", what);
        violations.extend(lines.into_iter().map(violation));
    }
    violations
}

fn find_writes(tokens: TokenStream, lines: &mut Vec<usize>) {
    let mut is_write = false;
    for token in tokens {
        if let TokenTree::Group(group) = &token {
            if is_write && starts_with_data_family(group.stream()) {
                lines.push(group.span().start().line);
            }
            find_writes(group.stream(), lines);
        }
        is_write = matches!(&token, TokenTree::Ident(it) if it == "store" || it == "put" || it == "delete");
    }
}

fn starts_with_data_family(arguments: TokenStream) -> bool {
    let words = arguments.into_iter().map(|it| it.to_string());
    let first: String = words.take_while(|it| it != ",").collect();
    first.ends_with("Family::Data")
}
