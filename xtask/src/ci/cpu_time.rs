//! Measures the CPU time that the gates use.

use std::fs;
use std::time::Duration;

/// The unit of the times in `/proc`, which is fixed on all supported architectures.
const TICK_MS: u64 = 10;

/// The user and system time of this process and of all finished descendants. `None` if `/proc` is not available.
pub(super) fn used() -> Option<Duration> {
    parse(&fs::read_to_string("/proc/self/stat").ok()?)
}

/// Adds up `utime`, `stime`, `cutime` and `cstime`, which are the fields 14 to 17.
fn parse(stat: &str) -> Option<Duration> {
    // Field 2 is the program's name in parentheses, which may contain spaces.
    let (_, from_third) = stat.rsplit_once(')')?;
    let mut fields = from_third.split_whitespace().skip(11);
    let mut ticks = 0;
    for _ in 0..4 {
        ticks += fields.next()?.parse::<u64>().ok()?;
    }
    Some(Duration::from_millis(ticks * TICK_MS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_children_is_included() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194304 90 80 70 60 1 20 300 4000 20 0 1 0";
        assert_eq!(parse(stat), Some(Duration::from_millis(43_210)));
        assert_eq!(parse("7 (a) S 1"), None);
        assert!(used().is_some());
    }
}
