//! Released items that have a successor in [`crate::unstable`]. They only convert and delegate, and no other code may use them.
//!
//! A released type cannot represent what was added later, so the conversions to it have a wildcard arm and the conversions from it
//! start with a default. Adding a variant or a field to a successor therefore needs no change here. That loses nothing, because a
//! replica that is driven through these types stays in stored format 3, like a node of version 0.2.0, and so it sends no newer message.
//!
//! A conversion to a released type is a `TryFrom` whose error means that the type has no such value.

#![deprecated(since = "0.3.0", note = "use the client SDK or the gRPC API")]
#![allow(missing_docs, reason = "the successors are documented")]
#![allow(
    unreachable_patterns,
    clippy::needless_update,
    reason = "successors can grow"
)]

/// Declares a released enum, and its conversions from and to its successor of the same name. The first variants have equal fields in both
/// enums. The `other` variants are converted by the given match arms.
macro_rules! released_enum {
    (
        $(#[$attribute:meta])*
        $name:ident {
            $($variant:ident $(($($item:ident: $item_type:ty),+))? $({ $($field:ident: $field_type:ty),+ })?,)*
        }
        other { $($other:tt)* }
        to_successor { $($released:pat => $to_successor:expr,)* }
        to_released { $($successor:pat => $to_released:expr,)* }
    ) => {
        #[derive(Clone, PartialEq, Eq, Debug)]
        $(#[$attribute])*
        pub enum $name {
            $($variant $(($($item_type),+))? $({ $($field: $field_type),+ })?,)*
            $($other)*
        }

        impl From<$name> for new::$name {
            fn from(value: $name) -> new::$name {
                match value {
                    $($name::$variant $(($($item),+))? $({ $($field),+ })? => {
                        new::$name::$variant $(($($item),+))? $({ $($field),+ })?
                    })*
                    $($released => $to_successor,)*
                }
            }
        }

        impl TryFrom<new::$name> for $name {
            type Error = ();

            fn try_from(value: new::$name) -> Result<$name, ()> {
                Ok(match value {
                    $(new::$name::$variant $(($($item),+))? $({ $($field),+ })? => {
                        $name::$variant $(($($item),+))? $({ $($field),+ })?
                    })*
                    $($successor => $to_released,)*
                    _ => return Err(()),
                })
            }
        }
    };
}

mod changes;
pub mod clear;
mod message;
pub(crate) mod register;
mod replica;
mod request;

pub use crate::unstable::{DetachedRequestIds, RequestIdDecoder, RequestIdEncoder};
pub use message::{Envelope, Message};
pub use register::{Delegate, Delegated};
pub use replica::Effect;
pub use request::{Answer, Command, Reason, Refusal, Reply, Request, Scan};

pub mod event {
    pub use super::replica::Event;
}
