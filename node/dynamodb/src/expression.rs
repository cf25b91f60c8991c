//! Condition, update and projection expressions. Everything here is a pure function.
//!
//! | File | Contents |
//! | --- | --- |
//! | `expression/path.rs` | Document paths and projections |
//! | `expression/condition.rs`, `expression/update.rs` | The syntax trees and their evaluation |
//! | `expression/placeholders.rs` | The `#names` and `:values` of a request |
//! | `expression/parser.rs` | Tokens, paths and function calls, which all grammars share |
//! | `expression/parse_condition.rs`, `expression/parse_update.rs` | The two larger grammars |
//! | `expression/parameters.rs` | The parameters that preceded expressions, converted to the same trees |

mod condition;
pub(crate) mod parameters;
mod parse_condition;
mod parse_update;
mod parser;
mod path;
mod placeholders;
#[cfg(test)]
mod tests;
mod update;

pub(crate) use self::condition::{Comparator, Condition, Operand};
pub(crate) use self::path::{Path, Projection};
pub(crate) use self::placeholders::{
    Names, Placeholders, bounded_names, bounded_values, check_styles,
};
pub(crate) use self::update::Update;
