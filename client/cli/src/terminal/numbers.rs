//! Lists of number ranges, such as `4,7-9,1301-`.

use std::fmt;
use std::str::FromStr;

/// A set of positive integers, stored as ranges. The last range may be unbounded.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct NumberRanges(Vec<(u64, u64)>);

impl NumberRanges {
    /// The set of `numbers`, which must be ascending, and all numbers from `rest` upward.
    pub(crate) fn and_all_from(numbers: &[u64], rest: u64) -> NumberRanges {
        let mut ranges: Vec<(u64, u64)> = Vec::new();
        let rest = (rest, u64::MAX);
        for (first, last) in numbers.iter().map(|it| (*it, *it)).chain([rest]) {
            match ranges.last_mut() {
                Some((_, end)) if *end + 1 == first => *end = last,
                _ => ranges.push((first, last)),
            }
        }
        NumberRanges(ranges)
    }

    pub(crate) fn contain(&self, number: u64) -> bool {
        let holds = |(first, last): &(u64, u64)| (*first..=*last).contains(&number);
        self.0.iter().any(holds)
    }

    /// The highest number in the set.
    pub(crate) fn last(&self) -> u64 {
        self.0
            .iter()
            .map(|(_, last)| *last)
            .max()
            .unwrap_or_default()
    }
}

impl fmt::Display for NumberRanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (first, last)) in self.0.iter().enumerate() {
            let comma = if at > 0 { "," } else { "" };
            match *last {
                u64::MAX => write!(f, "{comma}{first}-")?,
                last if last == *first => write!(f, "{comma}{first}")?,
                last => write!(f, "{comma}{first}-{last}")?,
            }
        }
        Ok(())
    }
}

impl FromStr for NumberRanges {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<NumberRanges, &'static str> {
        let number = |text: &str| text.parse::<u64>().ok().filter(|it| *it > 0);
        let range = |text: &str| match text.split_once('-') {
            None => Some((number(text)?, number(text)?)),
            Some((first, "")) => Some((number(first)?, u64::MAX)),
            Some((first, last)) => Some((number(first)?, number(last)?)).filter(|it| it.0 <= it.1),
        };
        let ranges: Option<Vec<_>> = text.split(',').map(|it| range(it.trim())).collect();
        let advice = "expected a comma-separated list of numbers and ranges, counted from 1, such as \
             4,7-9,1301-";
        ranges.map(NumberRanges).ok_or(advice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_numbers_print_and_parse() {
        let rest = NumberRanges::and_all_from(&[4, 7, 8, 9, 20], 21);
        assert_eq!(rest.to_string(), "4,7-9,20-");
        assert_eq!("4, 7-9,20-".parse(), Ok(rest.clone()));
        let held = (1..=22).filter(|number| rest.contain(*number));
        assert_eq!(held.collect::<Vec<_>>(), [4, 7, 8, 9, 20, 21, 22]);
        assert_eq!("3,1-2".parse::<NumberRanges>().unwrap().last(), 3);
        for wrong in ["", "0", "3-1", "-3", "a", "1,,2"] {
            assert!(wrong.parse::<NumberRanges>().is_err(), "{wrong}");
        }
    }
}
