//! Decides whether a series of samples has leveled off.
//!
//! The first third of a run is its warm-up. A leak raises both the median and the troughs of the last third above those of the middle
//! third. The sawtooth of compactions and the peaks of backups rarely raise both.

/// The relative growth that is allowed, as a divisor: 5%.
const TOLERANCE_DIVISOR: u64 = 20;

/// The level of one third of the samples.
#[derive(Clone, Copy, Debug)]
pub(super) struct Level {
    /// The lowest decile.
    trough: u64,
    pub(super) median: u64,
}

impl Level {
    fn of(samples: &[u64]) -> Option<Level> {
        let mut sorted = samples.to_vec();
        sorted.sort_unstable();
        Some(Level {
            trough: *sorted.get(sorted.len() / 10)?,
            median: *sorted.get(sorted.len() / 2)?,
        })
    }
}

#[derive(Debug)]
pub(super) struct Trend {
    pub(super) middle: Level,
    pub(super) last: Level,
    pub(super) allowed: Level,
    pub(super) peak: u64,
}

impl Trend {
    /// `slack` is the absolute growth that is allowed in addition to the relative growth. Returns `None` for fewer than three samples.
    pub(super) fn of(samples: &[u64], slack: u64) -> Option<Trend> {
        let third = samples.len() / 3;
        let middle = Level::of(&samples[third..2 * third])?;
        let allow = |it: u64| it + it / TOLERANCE_DIVISOR + slack;
        Some(Trend {
            middle,
            last: Level::of(&samples[2 * third..])?,
            allowed: Level {
                trough: allow(middle.trough),
                median: allow(middle.median),
            },
            peak: *samples.iter().max()?,
        })
    }

    pub(super) fn is_growing(&self) -> bool {
        self.last.trough > self.allowed.trough && self.last.median > self.allowed.median
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_growing(sample: impl Fn(u64) -> u64) -> bool {
        let samples = Vec::from_iter((0..360).map(sample));
        Trend::of(&samples, 10).unwrap().is_growing()
    }

    #[test]
    fn leak_is_detected_also_under_a_sawtooth() {
        assert!(is_growing(|time| 1000 + time));
        assert!(is_growing(|time| 1000 + time + time % 20 * 20));
    }

    #[test]
    fn warm_up_sawtooth_and_peaks_are_not_growth() {
        assert!(!is_growing(|time| 10 * time.min(120)));
        assert!(!is_growing(|time| 1000 + time % 50 * 20));
        assert!(!is_growing(|time| if time > 330 { 5000 } else { 1000 }));
    }

    #[test]
    fn too_few_samples_have_no_trend() {
        assert!(Trend::of(&[1, 2], 0).is_none());
    }
}
