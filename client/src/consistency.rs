//! Consistency levels and ranked preferences.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Serialize, Serializer};

/// The consistency level of a request.
///
/// Each request chooses its own level, and requests at different levels can use the same key.
/// `docs/reference/guarantees.md` in the repository lists the guarantees for each combination of
/// write level and read level.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Hash)]
pub enum Consistency {
    /// The default level configured for the keyspace.
    #[default]
    KeyspaceDefault,
    /// The local region serves the request without waiting for other regions, even during a network
    /// partition. Replicas converge over time.
    Eventual,
    /// An eventual read with a staleness bound: the result includes every write that any region
    /// acknowledged longer ago than this duration. For reads only.
    ///
    /// The bound can range from 1 ms to one day, in whole milliseconds. The node waits for missing
    /// writes and returns `TOO_STALE` if it cannot meet the bound. It can never meet a bound
    /// shorter than the round trip to the farthest region.
    ///
    /// In a receipt, the duration is the staleness bound that the node actually proved.
    Bounded(Duration),
    /// Like eventual, but the request also sees everything that the [`Session`](crate::Session) has
    /// seen. This provides read-your-writes, monotonic reads, monotonic writes and
    /// writes-follow-reads in any region.
    Session,
    /// The request is linearizable and needs a majority of regions. It fails with
    /// `QUORUM_UNREACHABLE` if no majority is reachable, immediately if the node already knows
    /// this.
    Strong,
}

impl Consistency {
    /// The request is linearizable among the requests to one region, and needs no other region.
    /// Across regions, the last writer wins. A keyspace with `quorum = "region"` offers this level
    /// in place of [`Strong`](Consistency::Strong).
    ///
    /// The request never fails over to another region. It goes to the client's
    /// [home region](crate::Builder::region), or else to the region of the client's first regional
    /// request.
    ///
    /// This enum cannot gain a variant, so the constant is a reserved value of
    /// [`Bounded`](Consistency::Bounded). In a `match`, list it before `Bounded(_)`.
    pub const REGIONAL: Consistency = Consistency::Bounded(Duration::new(u64::MAX, 1));

    /// Whether a quorum decides a request at this level.
    pub(crate) fn needs_quorum(self) -> bool {
        matches!(self, Consistency::Strong | Consistency::REGIONAL)
    }

    /// Returns the level's name as used in the protocol, metrics, CLI and documentation.
    /// [`Consistency::KeyspaceDefault`] is named `default`.
    pub fn name(self) -> &'static str {
        match self {
            Consistency::KeyspaceDefault => "default",
            Consistency::Eventual => "eventual",
            Consistency::REGIONAL => "regional",
            Consistency::Bounded(_) => "bounded",
            Consistency::Session => "session",
            Consistency::Strong => "strong",
        }
    }

    /// Returns the weaker of two levels that replies have reached.
    pub(crate) fn weaker(self, other: Consistency) -> Consistency {
        let strength = |level| match level {
            Consistency::KeyspaceDefault => 0,
            Consistency::Eventual => 1,
            Consistency::REGIONAL => 4,
            Consistency::Bounded(_) => 2,
            Consistency::Session => 3,
            Consistency::Strong => 5,
        };
        let has_regional = [self, other].contains(&Consistency::REGIONAL);
        if let (Consistency::Bounded(one), Consistency::Bounded(other)) = (self, other)
            && !has_regional
        {
            return Consistency::Bounded(one.max(other));
        }
        std::cmp::min_by_key(self, other, |level| strength(*level))
    }
}

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Serialize for Consistency {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// One entry in a read's ranked list of consistency preferences. See
/// [`Call::wishes`](crate::Call::wishes).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Wish {
    /// The requested level. It must not be [`Consistency::KeyspaceDefault`].
    pub level: Consistency,
    /// The time limit for this level, measured at the serving node in whole milliseconds. `None`
    /// allows the call's whole deadline.
    pub within: Option<Duration>,
}

impl Wish {
    /// Creates a wish for this level with no time limit of its own.
    pub fn new(level: Consistency) -> Wish {
        let within = None;
        Wish { level, within }
    }

    /// Sets a time limit. If the node cannot serve the level in this time, it falls back to the
    /// next wish.
    #[must_use]
    pub fn within(self, time: Duration) -> Wish {
        let within = Some(time);
        Wish { within, ..self }
    }
}

/// The error returned when a string is not the name of a consistency level.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("`{0}` is not a consistency level: use eventual, session, regional, strong or default")]
pub struct UnknownLevel(pub String);

/// Parses `default`, `eventual`, `session`, `regional` or `strong`. `bounded` is not accepted because it needs
/// a duration.
impl FromStr for Consistency {
    type Err = UnknownLevel;

    fn from_str(word: &str) -> Result<Consistency, UnknownLevel> {
        [
            Consistency::KeyspaceDefault,
            Consistency::Eventual,
            Consistency::Session,
            Consistency::REGIONAL,
            Consistency::Strong,
        ]
        .into_iter()
        .find(|level| level.name() == word)
        .ok_or_else(|| UnknownLevel(word.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn level_names_round_trip() {
        for word in ["default", "eventual", "session", "regional", "strong"] {
            assert_eq!(word.parse::<Consistency>().unwrap().name(), word);
        }
        assert!("quorum".parse::<Consistency>().is_err());
    }
}
