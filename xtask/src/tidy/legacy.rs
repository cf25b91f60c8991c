//! Keeps released items that have a successor out of the product's own code.
//!
//! Those items live in the `legacy` modules and are deprecated, so the compiler warns about every use. This rule lets only `legacy`
//! itself, its tests and public re-exports silence that warning.

use proc_macro2::{TokenStream, TokenTree};
use quote::ToTokens;
use syn::{Item, Visibility};

use super::source::Sources;
use super::violation::Violation;

/// Reports each other place that allows the `deprecated` lint.
pub(crate) fn check(sources: &Sources) -> Vec<Violation> {
    let mut violations = Vec::new();
    for source in sources
        .files
        .iter()
        .filter(|it| !it.path.contains("/legacy"))
    {
        let mut lines = Vec::new();
        for attribute in &source.syntax.attrs {
            in_tokens(attribute.to_token_stream(), &mut lines);
        }
        in_items(&source.syntax.items, &mut lines);
        let what = "allow(deprecated): use the item's successor instead";
        violations.extend(
            lines
                .into_iter()
                .map(|line| Violation::new(&source.path, line, "legacy", what)),
        );
    }
    violations
}

fn in_items(items: &[Item], lines: &mut Vec<usize>) {
    for item in items {
        match item {
            Item::Use(it) if matches!(it.vis, Visibility::Public(_)) => {}
            Item::Mod(module) => {
                for attribute in &module.attrs {
                    in_tokens(attribute.to_token_stream(), lines);
                }
                if let Some((_, items)) = &module.content {
                    in_items(items, lines);
                }
            }
            other => in_tokens(other.to_token_stream(), lines),
        }
    }
}

fn in_tokens(tokens: TokenStream, lines: &mut Vec<usize>) {
    let mut is_allow = false;
    for token in tokens {
        if let TokenTree::Group(group) = &token {
            let is_deprecated = |it: TokenTree| it.to_string() == "deprecated";
            if is_allow && group.stream().into_iter().any(is_deprecated) {
                lines.push(group.span().start().line);
            }
            in_tokens(group.stream(), lines);
        }
        is_allow = matches!(&token, TokenTree::Ident(name) if name == "allow" || name == "expect");
    }
}
