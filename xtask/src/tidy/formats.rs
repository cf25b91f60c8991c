//! Keeps the numbers of stored formats out of the product's features, which name a `Capability` instead.

use proc_macro2::TokenTree;
use quote::ToTokens;

use super::source::Sources;
use super::subsystems::{items_of, visit};
use super::violation::Violation;

const PRODUCT: [&str; 4] = ["consistency/src/", "node/", "client/cli/src/", "sink/src/"];

/// The code that defines, negotiates or stores formats.
const EXEMPT: [&str; 5] = [
    "consistency/src/configuration.rs",
    "consistency/src/capability.rs",
    "node/src/format.rs",
    "node/src/greeting.rs",
    "node/src/store/",
];

/// Reports each format number outside [`EXEMPT`], the modules named `migration`, and tests.
pub(crate) fn check(sources: &Sources) -> Vec<Violation> {
    let what = "this code uses the number of a stored format: name a `Capability`, and call `allows` or `is_in`";
    let mut violations = Vec::new();
    for file in &sources.files {
        let is_in = |paths: &[&str]| paths.iter().any(|it| file.path.starts_with(*it));
        let migrates = file.path.split(['/', '.']).any(|it| it == "migration");
        if file.is_test || migrates || !is_in(&PRODUCT) || is_in(&EXEMPT) {
            continue;
        }
        for item in items_of(file) {
            visit(item.to_token_stream(), &mut |tokens, at| {
                if starts_with_format_number(&tokens[at..]) {
                    let line = tokens[at].span().start().line;
                    violations.push(Violation::new(&file.path, line, "format-numbers", what));
                }
            });
        }
    }
    violations
}

/// Whether the tokens start with a constant such as `FORMAT_7`, or with a comparison such as `format >= 7`.
fn starts_with_format_number(tokens: &[TokenTree]) -> bool {
    let [TokenTree::Ident(name), rest @ ..] = tokens else {
        return false;
    };
    let name = name.to_string();
    if let Some(suffix) = name.strip_prefix("FORMAT_") {
        return suffix.parse::<u8>().is_ok();
    }
    match rest {
        [TokenTree::Punct(sign), TokenTree::Literal(_), ..]
        | [
            TokenTree::Punct(sign),
            TokenTree::Punct(_),
            TokenTree::Literal(_),
            ..,
        ] => name.ends_with("format") && matches!(sign.as_char(), '<' | '>'),
        _ => false,
    }
}
