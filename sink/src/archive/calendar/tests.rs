//! Tests of the translation, with a model of a cluster's two times.

use super::*;

const START_MS: u64 = 1_000_000_000_000;
const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// The time between two readings.
const EVERY_MS: u64 = 10_000;

struct Model {
    calendar: Calendar,
    cluster_ms: u64,
    date_ms: u64,
    /// What the writer knows about the time between two readings.
    passed_ms: Option<u64>,
}

impl Model {
    fn new(lead_ms: u64) -> Model {
        Model {
            calendar: Calendar::default(),
            cluster_ms: START_MS + lead_ms,
            date_ms: START_MS,
            passed_ms: Some(EVERY_MS),
        }
    }

    fn lead_ms(&self) -> i64 {
        self.cluster_ms as i64 - self.date_ms as i64
    }

    /// Lets time pass. Returns the date and the cluster time halfway through.
    fn run(&mut self, length_ms: u64) -> (u64, u64) {
        let (steps, mut middle) = (length_ms / EVERY_MS, (0, 0));
        for step in 0..steps {
            let most_ms = EVERY_MS as i64 / SLEW;
            let slew_ms = match self.lead_ms() {
                lead_ms if lead_ms < -JUMP_MS => 0,
                lead_ms => lead_ms.clamp(-most_ms, most_ms),
            };
            self.date_ms += EVERY_MS;
            self.cluster_ms += EVERY_MS.saturating_add_signed(-slew_ms);
            let reading = Reading {
                cluster_ms: self.cluster_ms,
                lead_ms: self.lead_ms(),
            };
            self.calendar.record(reading, self.passed_ms);
            if step == steps / 2 {
                middle = (self.date_ms, self.cluster_ms);
            }
        }
        middle
    }

    #[track_caller]
    fn check(&self, (date_ms, cluster_ms): (u64, u64)) {
        assert_eq!(self.calendar.look_up(date_ms), Lookup::Found(cluster_ms));
        assert_eq!(self.calendar.format(cluster_ms), format_time(date_ms));
    }

    #[track_caller]
    fn check_uncertain(&self, date_ms: u64, candidates: usize) {
        let found = self.calendar.look_up(date_ms);
        let is_expected = matches!(&found, Lookup::Uncertain(it) if it.len() == candidates);
        assert!(is_expected, "{found:?}");
    }
}

#[test]
fn dates_equal_cluster_times_with_right_clocks() {
    let mut calendar = Calendar::default();
    for (day, lead_ms) in (0..).zip([3, -400, 0, 499]) {
        let reading = Reading {
            cluster_ms: START_MS + day * DAY_MS,
            lead_ms,
        };
        calendar.record(reading, None);
    }
    assert_eq!(calendar.periods.len(), 1);
    for time_ms in [START_MS, START_MS + DAY_MS + 1, START_MS + 9 * DAY_MS] {
        assert_eq!(calendar.look_up(time_ms), Lookup::Found(time_ms));
    }
    assert_eq!(calendar.look_up(START_MS - 1), Lookup::Unrecorded);
}

#[test]
fn shrinking_lead_needs_one_period() {
    for lead_ms in [MINUTE_MS, DAY_MS, 365 * DAY_MS] {
        let mut model = Model::new(lead_ms);
        let moments = [model.run(HOUR_MS), model.run(DAY_MS)];
        assert_eq!(model.calendar.periods.len(), 1);
        for moment in moments {
            model.check(moment);
        }
    }
}

#[test]
fn short_jump_leaves_no_trace() {
    for jump_ms in [DAY_MS as i64, -(DAY_MS as i64), 6000] {
        let mut model = Model::new(0);
        let before = model.run(HOUR_MS);
        model.date_ms = model.date_ms.saturating_add_signed(jump_ms);
        model.run(EVERY_MS);
        model.date_ms = model.date_ms.saturating_add_signed(-jump_ms);
        let after = model.run(HOUR_MS);
        assert_eq!(model.calendar.periods.len(), 1);
        model.check(before);
        model.check(after);
    }
}

#[test]
fn cluster_time_is_the_date_during_an_ignored_jump() {
    for before_ms in [0, HOUR_MS] {
        let mut model = Model::new(0);
        model.run(before_ms);
        let jumped_ms = model.cluster_ms;
        model.date_ms += DAY_MS;
        let (shown_ms, cluster_ms) = model.run(10 * MINUTE_MS);
        for time_ms in [jumped_ms + EVERY_MS, cluster_ms, model.cluster_ms + 1] {
            model.check((time_ms, time_ms));
        }
        assert_eq!(model.calendar.look_up(shown_ms), Lookup::Found(cluster_ms));
        model.check_uncertain(START_MS + 12 * HOUR_MS, 0);
    }
}

#[test]
fn dates_around_an_adopted_jump_are_translated_or_rejected() {
    for passed_ms in [Some(EVERY_MS), None] {
        let mut model = Model {
            passed_ms,
            ..Model::new(0)
        };
        let before = model.run(HOUR_MS);
        model.date_ms += DAY_MS;
        let ignored = model.run(HOUR_MS);
        model.cluster_ms += DAY_MS;
        let adopted = model.run(HOUR_MS);
        for moment in [before, ignored, adopted] {
            model.check(moment);
        }
        model.check_uncertain(START_MS + 12 * HOUR_MS, 0);

        // The clocks were wrong after all. A day later, they show the same dates again.
        model.date_ms -= DAY_MS;
        let corrected = model.run(HOUR_MS);
        model.run(DAY_MS);
        model.check(before);
        model.check(corrected);
        model.check_uncertain(adopted.0 - DAY_MS, 1);
        model.check_uncertain(adopted.0, 2);
        let shown = model.calendar.format(adopted.1);
        assert_eq!(shown, format_cluster_time(adopted.1));
        let recent = model.calendar.look_up_recent(adopted.0);
        assert!(matches!(recent, Lookup::Found(it) if it > corrected.1));

        model.calendar.expire(corrected.1);
        assert_eq!(model.calendar.periods.len(), 1);
        model.check(corrected);
    }
}

#[test]
fn dates_that_a_confirmed_jump_has_skipped_are_rejected() {
    let mut model = Model::new(0);
    model.run(HOUR_MS);
    model.date_ms += DAY_MS;
    model.cluster_ms += DAY_MS;
    let after = model.run(HOUR_MS);
    model.check(after);
    model.check_uncertain(START_MS + 12 * HOUR_MS, 0);
}
