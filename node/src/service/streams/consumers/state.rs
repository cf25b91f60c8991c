//! Named consumers: cursors that the cluster keeps, and changes that are handed out until somebody says that they are done.
//!
//! A consumer is one strong register. The nodes that are pulled from are its *members*: each holds some of its *slices* under a lease,
//! reads their changes, and saves by compare-and-set the cursor before the oldest one that is not done. Safety rests on that, and on no
//! clock: for a moment two nodes may hand out the same change, and none is left out.
//!
//! The changes of failing keys are *parked*: they are copied into a snapshot that the register refers to, so that the cursor can move
//! past them and does not fall out of the change history.
//!
//! Nothing here waits, or reads a clock or a disk: the parent module does.

mod parked;
mod stored;
#[cfg(test)]
mod tests;
mod window;

pub(crate) use parked::{Manifest, Parked, Usage};
pub(crate) use stored::{Progress, ResumePoint, Slice, Spec, Stored};
pub(crate) use window::{DeadLetterWrite, Handle, Parking, Window};
