//! The time at which a node checks the dates of certificates.
//!
//! A node that rejects its peers' certificates cannot learn the right time from those peers. It therefore has three candidates: cluster
//! time, calendar time and its own wall clock. It passes over a candidate at which its own certificate chain is not valid.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hansa_certs::chain::Validity;
use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;

use crate::dates::Dates;
use crate::driver::DriverHandle;

pub(super) struct CertificateClock {
    /// `None` until the node's driver has started.
    pub(super) driver: Option<DriverHandle>,
    /// The validity of the node's own chain.
    pub(super) validity: Validity,
}

impl CertificateClock {
    pub(super) fn now(&self) -> SystemTime {
        let wall = SystemTime::now();
        let Some(dates) = self.driver.as_ref().map(Dates::of) else {
            return wall;
        };
        let time = |ms| UNIX_EPOCH + Duration::from_millis(ms);
        let candidates = [time(dates.earlier_ms()), time(dates.later_ms()), wall];
        first_plausible(candidates, |it| self.validity.check(it).is_ok())
    }
}

/// If no candidate is plausible, the node's own chain is at fault, and the first candidate applies.
fn first_plausible<T: Copy>(candidates: [T; 3], is_plausible: impl Fn(T) -> bool) -> T {
    let found = candidates.into_iter().find(|it| is_plausible(*it));
    found.unwrap_or(candidates[0])
}

impl TimeProvider for CertificateClock {
    fn current_time(&self) -> Option<UnixTime> {
        let since_epoch = self.now().duration_since(UNIX_EPOCH).ok()?;
        Some(UnixTime::since_unix_epoch(since_epoch))
    }
}

impl fmt::Debug for CertificateClock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CertificateClock").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::first_plausible;

    #[test]
    fn certificate_clock_passes_over_times_at_which_its_own_chain_is_invalid() {
        for (case, years, chosen) in [
            ("only this clock is ahead", [2027, 2027, 2028], 2027),
            ("only this clock is behind", [2027, 2027, 2026], 2027),
            ("all clocks jump ahead", [2027, 2040, 2040], 2027),
            ("all clocks jump back", [1970, 2027, 1970], 2027),
            ("the cluster is in the future", [2027, 2040, 2027], 2027),
            ("a restart with a corrected clock", [2040, 2040, 2027], 2027),
            ("the chain has expired", [2030, 2031, 2031], 2030),
        ] {
            let is_valid = |year: u32| (2026..=2028).contains(&year);
            assert_eq!(first_plausible(years, is_valid), chosen, "{case}");
        }
    }
}
