//! Maps and sets as sorted slices. Most of them are small, and a B-tree would reserve room for eleven members in each.

use std::mem::take;
use std::ops::Deref;

use super::{Scalar, Value};

/// The members of a nested map, sorted by their distinct names.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Map(Box<[(String, Value)]>);

/// Distinct elements in ascending order.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Set(Box<[Scalar]>);

impl Map {
    fn position(&self, name: &str) -> Result<usize, usize> {
        self.0.binary_search_by(|it| it.0.as_str().cmp(name))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Value> {
        self.position(name).ok().map(|at| &self.0[at].1)
    }

    pub(crate) fn get_mut(&mut self, name: &str) -> Option<&mut Value> {
        let at = self.position(name).ok()?;
        Some(&mut self.0[at].1)
    }

    /// Sets or removes a member. This takes linear time, but an update has only as many nested paths as fit in its expression.
    pub(crate) fn store(&mut self, name: &str, value: Option<Value>) {
        let (position, mut members) = (self.position(name), take(&mut self.0).into_vec());
        match (position, value) {
            (Ok(at), Some(value)) => members[at].1 = value,
            (Ok(at), None) => drop(members.remove(at)),
            (Err(at), Some(value)) => {
                members.reserve_exact(1);
                members.insert(at, (name.to_owned(), value));
            }
            (Err(_), None) => {}
        }
        self.0 = members.into();
    }
}

/// The last of several members with the same name counts.
impl From<Vec<(String, Value)>> for Map {
    fn from(mut members: Vec<(String, Value)>) -> Map {
        if !members.is_sorted_by(|a, b| a.0 < b.0) {
            members.reverse();
            members.sort_by(|a, b| a.0.cmp(&b.0));
            members.dedup_by(|a, b| a.0 == b.0);
        }
        Map(members.into())
    }
}

impl Deref for Map {
    type Target = [(String, Value)];

    fn deref(&self) -> &[(String, Value)] {
        &self.0
    }
}

impl Set {
    pub(crate) fn contains(&self, element: &Scalar) -> bool {
        self.0.binary_search(element).is_ok()
    }

    pub(crate) fn union(&self, other: &Set) -> Set {
        self.iter().chain(other.iter()).cloned().collect()
    }

    pub(crate) fn difference(&self, other: &Set) -> Set {
        self.iter()
            .filter(|it| !other.contains(it))
            .cloned()
            .collect()
    }
}

impl FromIterator<Scalar> for Set {
    fn from_iter<I: IntoIterator<Item = Scalar>>(elements: I) -> Set {
        let mut elements = Vec::from_iter(elements);
        elements.sort_unstable();
        elements.dedup();
        Set(elements.into())
    }
}

impl Deref for Set {
    type Target = [Scalar];

    fn deref(&self) -> &[Scalar] {
        &self.0
    }
}
