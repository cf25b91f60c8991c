//! Document paths, such as `address.lines[0]`, and sets of them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use crate::item::{Item, Map, Value};

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Step {
    Name(Arc<str>),
    Index(usize),
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Path {
    pub(crate) attribute: Arc<str>,
    pub(super) steps: Vec<Step>,
}

impl Step {
    fn get<'a>(&self, parent: &'a Value) -> Option<&'a Value> {
        match (self, parent) {
            (Step::Name(name), Value::Map(map)) => map.get(name),
            (Step::Index(index), Value::List(list)) => list.get(*index),
            _ => None,
        }
    }

    pub(super) fn get_mut<'a>(&self, parent: &'a mut Value) -> Option<&'a mut Value> {
        match (self, parent) {
            (Step::Name(name), Value::Map(map)) => map.get_mut(name),
            (Step::Index(index), Value::List(list)) => list.get_mut(*index),
            _ => None,
        }
    }
}

impl Path {
    pub(crate) fn of(attribute: &str) -> Path {
        Path {
            attribute: attribute.into(),
            steps: Vec::new(),
        }
    }

    pub(crate) fn is_nested(&self) -> bool {
        !self.steps.is_empty()
    }

    pub(super) fn get<'a>(&self, item: &'a Item) -> Option<&'a Value> {
        self.steps
            .iter()
            .try_fold(item.get(&*self.attribute)?, |parent, step| step.get(parent))
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}", self.attribute)?;
        for step in &self.steps {
            match step {
                Step::Name(name) => write!(f, ", {name}")?,
                Step::Index(index) => write!(f, ", [{index}]")?,
            }
        }
        f.write_str("]")
    }
}

/// Describes two paths of which one contains the other, or which treat the same value as a map and as a list.
pub(super) fn find_clash<'a>(paths: impl Iterator<Item = &'a Path>) -> Option<String> {
    // If any two paths clash, so do two neighbors in sorted order.
    let mut sorted: Vec<(&Path, usize)> = paths.zip(0..).collect();
    sorted.sort_unstable();
    sorted.windows(2).find_map(|pair| {
        let first = usize::from(pair[1].1 < pair[0].1);
        let (one, two) = (pair[first].0, pair[1 - first].0);
        let verb = match one.steps.iter().zip(&two.steps).find(|(a, b)| a != b) {
            _ if one.attribute != two.attribute => return None,
            None => "overlap",
            Some((Step::Name(_), Step::Index(_)) | (Step::Index(_), Step::Name(_))) => "conflict",
            Some(_) => return None,
        };
        Some(format!("Two document paths {verb} with each other; must remove or rewrite one of these paths; path one: {one}, path two: {two}"))
    })
}

/// Paths that do not clash, as a tree. A node without children selects its whole value.
#[derive(Debug, Default)]
pub(crate) struct Projection(BTreeMap<Step, Projection>);

impl Projection {
    pub(super) fn of<'a>(paths: impl Iterator<Item = &'a Path>) -> Projection {
        let mut root = Projection::default();
        for path in paths {
            let mut node = root
                .0
                .entry(Step::Name(Arc::clone(&path.attribute)))
                .or_default();
            for step in &path.steps {
                node = node.0.entry(step.clone()).or_default();
            }
        }
        root
    }

    /// The names of the top-level attributes.
    pub(crate) fn attributes(&self) -> impl Iterator<Item = &str> {
        self.named().map(|it| it.0)
    }

    fn named(&self) -> impl Iterator<Item = (&str, &Projection)> {
        self.0.iter().filter_map(|(step, child)| match step {
            Step::Name(name) => Some((&**name, child)),
            Step::Index(_) => None,
        })
    }

    pub(crate) fn apply(&self, item: &Item) -> Item {
        self.members(|name| item.get(name)).into_iter().collect()
    }

    /// The selected parts of the members that `get` looks up.
    fn members<'a>(&self, get: impl Fn(&str) -> Option<&'a Value>) -> Vec<(String, Value)> {
        let selected = |(name, child): (&str, &Projection)| {
            child.select(get(name)?).map(|it| (name.to_owned(), it))
        };
        self.named().filter_map(selected).collect()
    }

    fn select(&self, value: &Value) -> Option<Value> {
        match value {
            _ if self.0.is_empty() => Some(value.clone()),
            Value::Map(map) => Some(Map::from(self.members(|name| map.get(name))))
                .filter(|it| !it.is_empty())
                .map(Value::Map),
            _ => {
                let elements: Vec<Value> = self
                    .0
                    .iter()
                    .filter_map(|(step, child)| child.select(step.get(value)?))
                    .collect();
                (!elements.is_empty()).then_some(Value::List(elements))
            }
        }
    }
}
