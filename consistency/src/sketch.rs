//! Set reconciliation: finds the rows that differ between two replicas. The amount of data exchanged depends only on
//! the size of the difference. Repair uses it (`replica/maintenance/repair.rs`).
//!
//! Each row is represented by an [`Item`], a keyed hash of the row's key and state. A set of items defines an endless
//! stream of *coded symbols*, each of which is the sum of some of the items. This is a rateless invertible Bloom lookup
//! table (Yang, Gilad and Alizadeh, "Practical Rateless Set Reconciliation", 2024).
//!
//! When one set's symbols are subtracted from another's, the common items cancel out. The result can be decoded from
//! 1.35 to 1.7 symbols per differing item, regardless of the size of the sets. A symbol has 17 bytes, so 100 differing
//! items need about 2.5 kB.
//!
//! # Usage
//!
//! A comparison takes one round trip:
//!
//! 1. Replica A requests symbols from replica B.
//! 2. B sends its symbols in pieces that fit in messages ([`Symbols::pieces`]), until A tells it to stop.
//! 3. A subtracts its own symbols ([`Symbols::minus`]) and passes the result to a [`Difference`], which reports when it
//!    has decoded all items.
//!
//! A row that both replicas have in different states appears as two items, one on each side, with the same
//! [`Item::row`].
//!
//! Symbols are linear. An item can be removed ([`Symbols::remove`]), and the symbols of several sets can be added
//! ([`Symbols::merge`]). The items must be scanned again only if more symbols are needed ([`Symbols::following`]).
//!
//! All symbols of a stream must describe the same set. If rows change before such a second scan, the caller must undo
//! those changes in the new symbols, or start a new stream.
//!
//! # Reading order
//!
//! | File | Contents |
//! | --- | --- |
//! | `item.rs` | Items, and the symbols that each item belongs to |
//! | `symbols.rs` | Building, combining and encoding symbols |
//! | `difference.rs` | Decoding a difference |

mod difference;
mod item;
mod symbols;

pub use difference::{Difference, Differing, Undecodable};
pub use item::{Item, RowHash, Secret};
pub use symbols::{Symbols, guess};
