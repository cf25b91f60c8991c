//! The code that [`super::wings`] and [`super::service`] share. Both rules order the directories that add methods to one type. A call
//! through `self` needs no import, so they search the tokens for method calls.

use proc_macro2::{Delimiter, TokenStream, TokenTree};
use quote::ToTokens;
use syn::{ImplItem, ImplItemFn, Item};

use super::source::{Source, Sources, attributes, is_test_only};

/// A file, and the index of its subsystem in the order.
pub(super) type Placed<'a> = (&'a Source, Option<usize>);

/// Returns the files of the module at the path `root`, without tests.
pub(super) fn place<'a>(sources: &'a Sources, root: &str, order: &[&str]) -> Vec<Placed<'a>> {
    let mut placed = Vec::new();
    for file in sources.files.iter().filter(|it| !it.is_test) {
        if let Some(within) = file.path.strip_prefix(root) {
            let first = within.split(['/', '.']).nth(1);
            placed.push((file, order.iter().position(|it| Some(*it) == first)));
        }
    }
    placed
}

/// The items of a file, without tests.
pub(super) fn items_of(file: &Source) -> impl Iterator<Item = &Item> {
    let items = file.syntax.items.iter();
    items.filter(|it| !is_test_only(attributes(it)))
}

/// Returns the methods that a file defines, each with the name of its type.
pub(super) fn methods_of(file: &Source) -> Vec<(String, &ImplItemFn)> {
    let mut methods = Vec::new();
    for item in items_of(file) {
        let Item::Impl(block) = item else { continue };
        for member in &block.items {
            if let ImplItem::Fn(method) = member {
                methods.push((block.self_ty.to_token_stream().to_string(), method));
            }
        }
    }
    methods
}

/// A use of a method, as `receiver.name(..)` or as `Type::name`.
pub(super) struct Call {
    /// The variable, field or type before the name. Empty for any other expression.
    pub(super) receiver: String,
    pub(super) name: String,
    pub(super) line: usize,
}

/// Returns the uses of methods, including those in macro calls.
pub(super) fn calls_in(code: TokenStream) -> Vec<Call> {
    let mut calls = Vec::new();
    visit(code, &mut |tokens, at| {
        let receiver = match &tokens[at] {
            TokenTree::Ident(it) => it.to_string(),
            // The second dot of a range does not start a call.
            _ if is_sign(tokens, at, '.') => return,
            _ => String::new(),
        };
        let has_arguments = match tokens.get(at + 3) {
            Some(TokenTree::Group(it)) => it.delimiter() == Delimiter::Parenthesis,
            _ => is_separator(tokens, at + 3),
        };
        let name = if is_sign(tokens, at + 1, '.') && has_arguments {
            tokens.get(at + 2)
        } else if is_separator(tokens, at + 1) && receiver.starts_with(char::is_uppercase) {
            tokens.get(at + 3)
        } else {
            None
        };
        if let Some(TokenTree::Ident(name)) = name {
            calls.push(Call {
                receiver,
                name: name.to_string(),
                line: name.span().start().line,
            });
        }
    });
    calls
}

/// Calls `each` for every token, also in nested groups. The arguments are the tokens of the group, and the token's index.
pub(super) fn visit(code: TokenStream, each: &mut dyn FnMut(&[TokenTree], usize)) {
    let tokens: Vec<TokenTree> = code.into_iter().collect();
    for (at, token) in tokens.iter().enumerate() {
        each(&tokens, at);
        if let TokenTree::Group(group) = token {
            visit(group.stream(), each);
        }
    }
}

/// Whether `::` starts at this index.
pub(super) fn is_separator(tokens: &[TokenTree], at: usize) -> bool {
    is_sign(tokens, at, ':') && is_sign(tokens, at + 1, ':')
}

fn is_sign(tokens: &[TokenTree], at: usize, sign: char) -> bool {
    matches!(tokens.get(at), Some(TokenTree::Punct(it)) if it.as_char() == sign)
}
