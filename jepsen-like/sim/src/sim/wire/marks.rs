//! The highest value that a node has announced, for the rules that forbid going back.

use std::collections::BTreeMap;

use super::senders::Sent;

/// The highest value of each key, with the first message that announced it.
#[derive(Debug)]
pub(super) struct Marks<K, T>(BTreeMap<K, (T, Sent)>);

impl<K, T> Default for Marks<K, T> {
    fn default() -> Marks<K, T> {
        Marks(BTreeMap::new())
    }
}

impl<K: Ord + Clone, T: Ord + Copy> Marks<K, T> {
    /// Returns the mark of a key if the current message `contradicts` it and it still `binds` the node. Drops a contradicted mark that
    /// does not bind, so that it cannot hide the marks that follow. Exceptions are thus evaluated only for a contradiction.
    pub(super) fn contradicted(
        &mut self,
        key: &K,
        contradicts: impl FnOnce(T, &Sent) -> bool,
        binds: impl FnOnce(&Sent) -> bool,
    ) -> Option<(T, Sent)> {
        let (value, sent) = *self.0.get(key).filter(|it| contradicts(it.0, &it.1))?;
        if binds(&sent) {
            return Some((value, sent));
        }
        self.0.remove(key);
        None
    }

    /// Sets the mark of a key, unless it is already at least as high.
    pub(super) fn raise(&mut self, key: &K, value: T, sent: Sent) {
        if self.0.get(key).is_none_or(|it| it.0 < value) {
            self.0.insert(key.clone(), (value, sent));
        }
    }
}
