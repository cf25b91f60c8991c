//! The writes of one step, sorted by column family and key.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::port::{Family, Write};

/// A step that writes more keys than this out of order keeps its writes in a tree, because inserting into a sorted list takes linear time.
const UNORDERED_MAX: usize = 16;

/// The last write to each key. The writes are either all in the list or all in the tree.
///
/// Most steps write a few records, and a shard transfer writes many in ascending order. Their list becomes the step's `Effect::Persist`
/// without a copy.
#[derive(Default)]
pub(super) struct Writes {
    list: Vec<Write>,
    /// The number of writes whose insertion has moved more than one other write. The ascending rows of a log entry do not count, because
    /// each moves only the entry.
    unordered: usize,
    tree: BTreeMap<(Family, Bytes), Option<Bytes>>,
}

impl Writes {
    pub(super) fn is_empty(&self) -> bool {
        self.list.is_empty() && self.tree.is_empty()
    }

    /// The written value of a key, which is `None` for a deletion.
    pub(super) fn get(&self, family: Family, key: &Bytes) -> Option<&Option<Bytes>> {
        if !self.tree.is_empty() {
            return self.tree.get(&(family, key.clone()));
        }
        let at = self.search(family, key).ok()?;
        Some(&self.list[at].value)
    }

    pub(super) fn insert(&mut self, write: Write) {
        if self.unordered < UNORDERED_MAX {
            let precedes = |last: &Write| (last.family, &last.key) < (write.family, &write.key);
            if self.list.last().is_none_or(precedes) {
                return self.list.push(write);
            }
            match self.search(write.family, &write.key) {
                Ok(at) => self.list[at] = write,
                Err(at) => {
                    self.unordered += usize::from(self.list.len() - at > 1);
                    self.list.insert(at, write);
                }
            }
            return;
        }
        for write in self.list.drain(..).chain([write]) {
            self.tree.insert((write.family, write.key), write.value);
        }
    }

    /// The keys in the range `from..to`, with their values. `from` must be less than `to`.
    pub(super) fn range<'a>(
        &'a self,
        family: Family,
        from: &Bytes,
        to: &Bytes,
    ) -> impl DoubleEndedIterator<Item = (&'a Bytes, &'a Option<Bytes>)> + use<'a> {
        let position = |key: &Bytes| self.search(family, key).unwrap_or_else(|at| at);
        let listed = self.list[position(from)..position(to)].iter();
        let keys = (family, from.clone())..(family, to.clone());
        let in_tree = self.tree.range(keys).map(|((_, key), value)| (key, value));
        listed.map(|it| (&it.key, &it.value)).chain(in_tree)
    }

    pub(super) fn into_list(mut self) -> Vec<Write> {
        if !self.tree.is_empty() {
            let writes = self.tree.into_iter();
            self.list
                .extend(writes.map(|((family, key), value)| Write { family, key, value }));
        }
        self.list
    }

    fn search(&self, family: Family, key: &Bytes) -> Result<usize, usize> {
        self.list
            .binary_search_by(|it| it.family.cmp(&family).then_with(|| it.key.cmp(key)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn step_writes_behave_like_a_sorted_map_at_any_size(
            inserted in proptest::collection::vec((0_usize..3, 0_u8..20, any::<Option<u8>>()), 0..4 * UNORDERED_MAX),
        ) {
            let bytes = |byte: u8| Bytes::from(vec![byte]);
            let mut writes = Writes::default();
            let mut expected: BTreeMap<(Family, Bytes), Option<Bytes>> = BTreeMap::new();
            for (family, key, value) in inserted {
                let (family, key, value) = (Family::ALL[family], bytes(key), value.map(bytes));
                prop_assert_eq!(writes.get(family, &key), expected.get(&(family, key.clone())));
                expected.insert((family, key.clone()), value.clone());
                writes.insert(Write { family, key, value });
            }
            let range = expected.range((Family::Data, bytes(5))..(Family::Data, bytes(15)));
            let range = range.map(|((_, key), value)| (key, value));
            prop_assert!(writes.range(Family::Data, &bytes(5), &bytes(15)).eq(range));
            let listed = writes.into_list().into_iter();
            prop_assert!(listed.map(|it| ((it.family, it.key), it.value)).eq(expected));
        }
    }
}
