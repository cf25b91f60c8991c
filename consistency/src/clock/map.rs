//! A small sorted map of clock values.
//!
//! Every request, reply, log entry and row carries one or more of these maps. Most have at most three keys, and those need no
//! allocation.

use super::Hlc;

/// The number of keys that fit without an allocation. A higher number would enlarge every request, reply and error.
const INLINE_KEYS: usize = 3;

/// One clock value for each of a few regions or nodes, in the order of the keys.
#[derive(Clone)]
pub(crate) struct ClockMap<K>(Pairs<K>);

#[derive(Clone)]
enum Pairs<K> {
    Empty,
    /// Separate arrays need less padding than an array of pairs.
    Inline {
        len: u8,
        keys: [K; INLINE_KEYS],
        values: [Hlc; INLINE_KEYS],
    },
    Allocated(Vec<(K, Hlc)>),
}

impl<K> ClockMap<K> {
    pub(crate) const fn new() -> ClockMap<K> {
        ClockMap(Pairs::Empty)
    }
}

impl<K: Copy + Ord> ClockMap<K> {
    pub(crate) fn len(&self) -> usize {
        match &self.0 {
            Pairs::Empty => 0,
            Pairs::Inline { len, .. } => usize::from(*len),
            Pairs::Allocated(pairs) => pairs.len(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (K, Hlc)> + '_ {
        (0..self.len()).map(move |at| match &self.0 {
            Pairs::Empty => unreachable!("an empty map has no pairs"),
            Pairs::Inline { keys, values, .. } => (keys[at], values[at]),
            Pairs::Allocated(pairs) => pairs[at],
        })
    }

    /// The value of a key, or zero if the key is absent.
    pub(crate) fn get(&self, key: K) -> Hlc {
        let found = self.iter().find(|it| it.0 == key);
        found.map_or(Hlc::ZERO, |it| it.1)
    }

    /// Raises the value of a key. An absent key is inserted, even if `hlc` is zero.
    pub(crate) fn raise(&mut self, key: K, hlc: Hlc) {
        match &mut self.0 {
            Pairs::Empty => {
                self.0 = Pairs::Inline {
                    len: 1,
                    keys: [key; INLINE_KEYS],
                    values: [hlc; INLINE_KEYS],
                };
            }
            Pairs::Inline { len, keys, values } => {
                let used = usize::from(*len);
                match keys[..used].binary_search(&key) {
                    Ok(at) => values[at] = values[at].max(hlc),
                    Err(at) if used < INLINE_KEYS => {
                        for from in (at..used).rev() {
                            keys[from + 1] = keys[from];
                            values[from + 1] = values[from];
                        }
                        keys[at] = key;
                        values[at] = hlc;
                        *len += 1;
                    }
                    Err(at) => {
                        let mut pairs = Vec::with_capacity(2 * INLINE_KEYS + 2);
                        pairs.extend(keys.iter().copied().zip(*values));
                        pairs.insert(at, (key, hlc));
                        self.0 = Pairs::Allocated(pairs);
                    }
                }
            }
            Pairs::Allocated(pairs) => match pairs.binary_search_by_key(&key, |it| it.0) {
                Ok(at) => pairs[at].1 = pairs[at].1.max(hlc),
                Err(at) => pairs.insert(at, (key, hlc)),
            },
        }
    }
}

impl<K> Default for ClockMap<K> {
    fn default() -> ClockMap<K> {
        ClockMap::new()
    }
}

impl<K: Copy + Ord> PartialEq for ClockMap<K> {
    fn eq(&self, other: &ClockMap<K>) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<K: Copy + Ord> Eq for ClockMap<K> {}

impl<K: Copy + Ord + std::fmt::Debug> std::fmt::Debug for ClockMap<K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn clock_map_is_sorted_and_allocates_only_for_many_keys(
            raises in proptest::collection::vec((0_u8..6, 0_u64..4), 0..12),
        ) {
            let mut map = ClockMap::new();
            let mut expected: BTreeMap<u8, Hlc> = BTreeMap::new();
            for (key, value) in raises {
                map.raise(key, Hlc(value));
                let known = expected.entry(key).or_default();
                *known = Hlc(value.max(known.0));
                prop_assert_eq!(map.get(key), *known);
                prop_assert!(map.iter().eq(expected.clone()));
                let is_allocated = matches!(map.0, Pairs::Allocated(_));
                prop_assert_eq!(is_allocated, expected.len() > INLINE_KEYS);
            }
        }
    }
}
