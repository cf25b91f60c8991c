//! Digests for the names of rows, and for the requests that markers record. They are part of the stored format.

use std::io;

use aws_lc_rs::digest::{Context, SHA256};
use hansa_node::cipher::hex;
use serde::Serialize;

use crate::error::{Error, Result};

/// The SHA-256 hash of the JSON of a list, which gets its members one at a time.
pub(crate) struct ListHash {
    context: Context,
    is_empty: bool,
}

impl ListHash {
    pub(crate) fn new() -> ListHash {
        let mut context = Context::new(&SHA256);
        context.update(b"[");
        ListHash {
            context,
            is_empty: true,
        }
    }

    pub(crate) fn push(&mut self, member: &impl Serialize) -> Result<()> {
        if !std::mem::take(&mut self.is_empty) {
            self.context.update(b",");
        }
        serde_json::to_writer(self, member).map_err(Error::internal)
    }

    /// Returns 64 hexadecimal digits.
    pub(crate) fn finish(mut self) -> String {
        self.context.update(b"]");
        hex(self.context.finish().as_ref())
    }
}

impl io::Write for ListHash {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.context.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The first 128 bits of a SHA-256 hash. Different lists of parts have different digests.
pub(crate) fn digest(parts: &[&[u8]]) -> u128 {
    let mut context = Context::new(&SHA256);
    for part in parts {
        context.update(&(part.len() as u64).to_be_bytes());
        context.update(part);
    }
    let hash = context.finish();
    let bytes = hash.as_ref().iter().take(16);
    bytes.fold(0, |all, byte| all << 8 | u128::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::digest;

    #[test]
    fn digest_is_stable_and_separates_its_parts() {
        assert_eq!(digest(&[]), 0xe3b0c44298fc1c149afbf4c8996fb924);
        assert_ne!(digest(&[b"a", b"bc"]), digest(&[b"ab", b"c"]));
    }
}
