//! Random keys and values that are cheap in an unoptimized build, because they are slices of bytes that are generated once.

use std::cell::Cell;

use bytes::Bytes;
use hansa_jepsen_check::random::Random;

/// The size of the pool. It far exceeds a compressed block, so the slices in one block rarely overlap.
const POOL_BYTES: usize = 4 << 20;

pub(super) struct Pool {
    bytes: Bytes,
    letters: String,
    /// The number of keys so far.
    keys: Cell<u64>,
}

impl Pool {
    pub(super) fn new(random: &mut Random) -> Pool {
        let mut bytes = Vec::with_capacity(POOL_BYTES);
        while bytes.len() < POOL_BYTES {
            bytes.extend_from_slice(&random.below(u64::MAX).to_le_bytes());
        }
        Pool {
            letters: bytes.iter().map(|it| char::from(b'a' + it % 26)).collect(),
            bytes: bytes.into(),
            keys: Cell::new(0),
        }
    }

    /// Returns a value that does not compress.
    pub(super) fn value(&self, random: &mut Random, bytes: usize) -> Bytes {
        let start = random.below((POOL_BYTES - bytes) as u64) as usize;
        self.bytes.slice(start..start + bytes)
    }

    /// Returns a key that never repeats. It consists of random letters and a serial number.
    pub(super) fn new_key(&self, random: &mut Random, bytes: usize) -> String {
        let serial = self.keys.replace(self.keys.get() + 1).to_string();
        let start = random.below((POOL_BYTES - bytes) as u64) as usize;
        self.letters[start..start + bytes - serial.len()].to_owned() + &serial
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_gives_new_keys_and_varied_values_of_the_requested_size() {
        let pool = Pool::new(&mut Random::new(1));
        let [first, second] = [(); 2].map(|()| pool.new_key(&mut Random::new(2), 16));
        assert_eq!((first.len(), second.len()), (16, 16));
        assert_ne!(first, second);
        let random = &mut Random::new(3);
        let [first, second] = [(); 2].map(|()| pool.value(random, 1000));
        assert_eq!((first.len(), second.len()), (1000, 1000));
        assert_ne!(first, second);
    }
}
