//! Divides a list of checks into parts, so that successive runs can take turns.

use std::fmt;
use std::str::FromStr;

/// One of several parts of a list, written as `NUMBER/COUNT`. Each item belongs to exactly one part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    /// From 1 to `count`.
    number: usize,
    count: usize,
}

impl Part {
    /// The whole list.
    pub const WHOLE: Part = Part {
        number: 1,
        count: 1,
    };

    /// Returns the items of this part. Neighbors in the list belong to different parts.
    pub(crate) fn select<T>(self, items: Vec<T>) -> Vec<T> {
        let from_first = items.into_iter().skip(self.number - 1);
        from_first.step_by(self.count).collect()
    }
}

impl FromStr for Part {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Part, &'static str> {
        let parse = || {
            let (number, count) = text.split_once('/')?;
            let (number, count): (usize, usize) = (number.parse().ok()?, count.parse().ok()?);
            let is_valid = (1..=count).contains(&number);
            is_valid.then_some(Part { number, count })
        };
        parse().ok_or("expected NUMBER/COUNT with a number from 1 to the count, such as 2/4")
    }
}

impl fmt::Display for Part {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.number, self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_item_belongs_to_exactly_one_part() {
        let select = |text: &str| text.parse::<Part>().unwrap().select(vec![1, 2, 3, 4, 5]);
        assert_eq!(select("1/3"), [1, 4]);
        assert_eq!(select("2/3"), [2, 5]);
        assert_eq!(select("3/3"), [3]);
        assert_eq!(select("1/1"), [1, 2, 3, 4, 5]);
    }

    #[test]
    fn invalid_parts_are_rejected() {
        for text in ["", "2", "0/4", "5/4", "1/0", "0/0", "-1/4", "1/4/4", "a/b"] {
            assert!(text.parse::<Part>().is_err(), "{text}");
        }
    }
}
