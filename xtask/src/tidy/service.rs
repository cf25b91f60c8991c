//! Checks the layers of the node's service. Each layer is a directory in `node/src/service`, and `LAYERS` orders them.
//!
//! * A method of `Service` may be called only from its own layer or a higher layer.
//! * A path must not lead into a higher layer.
//!
//! `service.rs` belongs to the lowest layer. It may name every layer, because it holds their state.
//!
//! The check does not know types. It attributes a call to `Service` if the receiver is `service`, `Service`, or `self` in a method of
//! `Service`. With another receiver, the name must have several words, and no other type of the node may have a method with that name.

use std::collections::{BTreeMap, BTreeSet};

use proc_macro2::{TokenStream, TokenTree};
use quote::ToTokens;
use syn::{ImplItem, Item};

use super::modules::is_comma;
use super::source::{Source, Sources};
use super::subsystems::{Call, calls_in, is_separator, items_of, methods_of, place, visit};
use super::violation::Violation;

const RULE: &str = "service-layers";
const SERVICE: &str = "node/src/service";
const SERVICE_TYPE: &str = "Service";

/// The layers, from lowest to highest.
const LAYERS: [&str; 13] = [
    "base",
    "security",
    "proposals",
    "sites",
    "indexes",
    "restores",
    "kv",
    "transactions",
    "streams",
    "hub",
    "topology",
    "request",
    "admin",
];

/// The methods of `service.rs` that may call any layer. They start the tasks, and reroute a request under a unique index or at a site.
const ROOT_CALLERS: [&str; 3] = ["run_background_tasks", "execute", "execute_as_planned"];

/// The other permitted upward uses: a file or directory, and the method that it may call or the layer that it may name.
const EXCEPTIONS: [(&str, &str); 3] = [
    // The dependency is mutual by design: transactions keep values unique, and each transaction is planned under the unique indexes.
    ("node/src/service/indexes/unique/", "run_transaction"),
    // A site creates its linked keyspaces with an ordinary topology change, and each topology change is validated against the link.
    ("node/src/service/sites/link/keyspaces.rs", "decide"),
    // The file adds methods to the endpoint's `LocalNode`. They need the private state of the catalog, and call nothing in `request/`.
    ("node/src/service/indexes/endpoint.rs", "request"),
];

/// A method or a layer that a file uses.
struct Use {
    name: String,
    layer: usize,
    line: usize,
}

/// The names of the node's methods.
#[derive(Default)]
struct Methods {
    /// The layer of each method of `Service`.
    of_service: BTreeMap<String, usize>,
    of_other_types: BTreeSet<String>,
}

/// Reports every use of a higher layer, every file outside the layers, and every exception that is no longer needed.
pub(crate) fn check(sources: &Sources) -> Vec<Violation> {
    let files = place(sources, SERVICE, &LAYERS);
    let methods = Methods::of(sources);
    let (mut violations, mut needed) = (Vec::new(), BTreeSet::new());
    for &(file, own) in &files {
        let is_root = file.path.strip_suffix(".rs") == Some(SERVICE);
        let Some(own) = own.or(is_root.then_some(0)) else {
            let what = "this file is not in a layer: add its directory to `LAYERS` in xtask/src/tidy/service.rs";
            violations.push(Violation::new(&file.path, 1, RULE, what));
            continue;
        };
        let mut uses = methods.called_in(file, is_root);
        if !is_root {
            uses.extend(layers_named_in(file));
        }
        for used in uses.iter().filter(|it| it.layer > own) {
            let exception = EXCEPTIONS
                .iter()
                .position(|it| file.path.starts_with(it.0) && used.name == it.1);
            if let Some(index) = exception {
                needed.insert(index);
                continue;
            }
            let what = format!(
                "layer `{}` uses `{}` of the higher layer `{}`: pass the value as an argument, or move the code to a lower layer",
                LAYERS[own], used.name, LAYERS[used.layer]
            );
            violations.push(Violation::new(&file.path, used.line, RULE, what));
        }
    }
    for (index, (path, name)) in EXCEPTIONS.into_iter().enumerate() {
        if !needed.contains(&index) && files.iter().any(|it| it.0.path.starts_with(path)) {
            let what = format!(
                "the exception for `{name}` is not needed: remove it from xtask/src/tidy/service.rs"
            );
            violations.push(Violation::new(path, 1, RULE, what));
        }
    }
    violations
}

impl Methods {
    fn of(sources: &Sources) -> Methods {
        let mut methods = Methods::default();
        for (file, layer) in place(sources, SERVICE, &LAYERS) {
            for (_, method) in methods_of(file)
                .into_iter()
                .filter(|it| it.0 == SERVICE_TYPE)
            {
                let name = method.sig.ident.to_string();
                methods.of_service.insert(name, layer.unwrap_or(0));
            }
        }
        for (file, _) in place(sources, "node/src/", &[]) {
            for (_, method) in methods_of(file)
                .into_iter()
                .filter(|it| it.0 != SERVICE_TYPE)
            {
                methods.of_other_types.insert(method.sig.ident.to_string());
            }
        }
        methods
    }

    /// Returns the calls of methods of `Service` in a file.
    fn called_in(&self, file: &Source, is_root: bool) -> Vec<Use> {
        let mut uses = Vec::new();
        let mut add = |code: TokenStream, is_in_service: bool| {
            let calls = calls_in(code).into_iter();
            uses.extend(calls.filter_map(|it| self.resolve(it, is_in_service)));
        };
        for item in items_of(file) {
            let Item::Impl(block) = item else {
                add(item.to_token_stream(), false);
                continue;
            };
            let is_in_service = block.self_ty.to_token_stream().to_string() == SERVICE_TYPE;
            for member in &block.items {
                let may_call_upward = is_root
                    && matches!(member, ImplItem::Fn(it) if ROOT_CALLERS.iter().any(|name| it.sig.ident == name));
                if !may_call_upward {
                    add(member.to_token_stream(), is_in_service);
                }
            }
        }
        uses
    }

    /// Returns `None` unless the call is of a method of `Service`.
    fn resolve(&self, call: Call, is_in_service: bool) -> Option<Use> {
        let layer = *self.of_service.get(&call.name)?;
        let is_service = match call.receiver.as_str() {
            "service" | SERVICE_TYPE => true,
            "self" | "Self" => is_in_service,
            // The standard library and other crates also have methods such as `get` and `join`.
            _ => call.name.contains('_') && !self.of_other_types.contains(&call.name),
        };
        is_service.then_some(Use {
            name: call.name,
            layer,
            line: call.line,
        })
    }
}

/// Returns the layers that a file reaches with paths from `crate` or `super`.
fn layers_named_in(file: &Source) -> Vec<Use> {
    let (module, mut uses) = (file.module.clone().unwrap_or_default(), Vec::new());
    for item in items_of(file) {
        visit(item.to_token_stream(), &mut |tokens, at| {
            let is_start =
                matches!(&tokens[at], TokenTree::Ident(it) if it == "crate" || it == "super");
            if is_start && (at < 2 || !is_separator(tokens, at - 2)) {
                follow(&tokens[at..], module.clone(), &mut uses);
            }
        });
    }
    uses
}

/// Follows the path at the start of `tokens`, from `module` to the layers that it names.
fn follow(tokens: &[TokenTree], mut module: Vec<String>, uses: &mut Vec<Use>) {
    match tokens.first() {
        Some(TokenTree::Ident(name)) if name == "crate" => module.clear(),
        Some(TokenTree::Ident(name)) if name == "super" => {
            module.pop();
        }
        Some(TokenTree::Ident(name)) if module == ["service"] => {
            let layer = LAYERS.iter().position(|it| name == it);
            uses.extend(layer.map(|layer| Use {
                name: name.to_string(),
                layer,
                line: name.span().start().line,
            }));
            return;
        }
        Some(TokenTree::Ident(name)) => module.push(name.to_string()),
        Some(TokenTree::Group(group)) => {
            let inside: Vec<TokenTree> = group.stream().into_iter().collect();
            for element in inside.split(is_comma) {
                follow(element, module.clone(), uses);
            }
            return;
        }
        _ => return,
    }
    if is_separator(tokens, 1) {
        follow(&tokens[3..], module, uses);
    }
}
