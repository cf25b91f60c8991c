//! The catalog, which is the index of an archive. Every commit writes it completely. All times are Unix times in
//! milliseconds on the cluster's clock.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD as BASE64;
use hansa_backup::encryption::Key;
use hansa_backup::format::{Keyspace, TextFormat};
use hansa_backup::provider::Provider;
use hansa_client::admin::KeyspaceInfo;
use prost::Message as _;
use serde::{Deserialize, Serialize};

use super::anchor::Anchor;
use super::calendar::Calendar;
use super::coverage::{Hole, RegionTimes};
use super::keys::SavedKeys;
use super::policy::Policy;
use super::request::Answer;
use super::settings::Version;
use super::timeline::Timeline;
use crate::clock::format_time;

/// The version of the catalog, the layout and the segments. Format 2 adds the fields that have a default. A writer of format 1 would
/// drop those fields, so it must reject the catalog.
const FORMAT: u32 = 2;

/// The maximum size of a catalog, plan or manifest. A wrong file must not fill the memory.
pub(super) const TEXT_BYTES_MAX: u64 = 64 << 20;

const TEXT: TextFormat = TextFormat::new("archive", FORMAT);

/// The *incarnation* of each of some nodes: a random number that changes when the node loses its data.
pub(crate) type Incarnations = BTreeMap<String, u32>;

/// Whether some node has the same incarnation in both maps.
pub(crate) fn share_a_node(one: &Incarnations, other: &Incarnations) -> bool {
    one.iter().any(|(node, it)| other.get(node) == Some(it))
}

#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
pub(crate) struct Catalog {
    /// A random number that identifies the archive.
    pub(crate) id: u64,
    pub(crate) sequence: u64,
    /// The sequence number of the writer's first catalog.
    pub(crate) term: u64,
    /// A random number that tells apart two writers that compete for the same term.
    pub(crate) writer: u64,
    pub(crate) cluster_id: String,
    /// If pages are encrypted, their key as the provider wrapped it.
    pub(crate) key: Option<String>,
    /// The ID of the next chain or full backup.
    pub(crate) next_id: u64,
    /// Oldest first.
    pub(crate) chains: Vec<Chain>,
    /// `None` in a catalog of format 1, and before the first commit.
    #[serde(default)]
    pub(crate) policy: Option<Policy>,
    #[serde(default)]
    pub(crate) timeline: Timeline,
    /// Empty unless both the writer and the nodes have version 0.4.0 or later. An earlier writer drops it, which `dates.rs` allows for.
    #[serde(default)]
    pub(crate) calendar: Calendar,
    /// The answers to the latest requests, oldest first.
    #[serde(default)]
    pub(crate) answers: Vec<Answer>,
    /// `None` in a catalog of format 1, and before the first commit.
    #[serde(default)]
    pub(crate) reach: Option<Reach>,
    /// The nodes that are known to belong to the archive's cluster. See `capture/identity.rs`.
    #[serde(default)]
    pub(crate) nodes: Incarnations,
    /// The versions of the topology and of the access rules, oldest first.
    #[serde(default)]
    pub(crate) topologies: Vec<Version>,
    #[serde(default)]
    pub(crate) rules: Vec<Version>,
    /// The keyspaces of type `keys` that the key store holds.
    #[serde(default)]
    pub(crate) keys: BTreeMap<String, SavedKeys>,
}

/// How much of the cluster the writer reaches. A standby with a greater reach takes over.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Reach {
    /// Whether some responding node can reach a quorum.
    pub(crate) has_quorum: bool,
    /// The greatest number of regions that a responding node reaches, including its own.
    pub(crate) regions: usize,
}

/// An unbroken stretch of one keyspace's changes.
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug, Default)]
pub(crate) struct Chain {
    pub(crate) id: u64,
    pub(crate) keyspace: Keyspace,
    /// The keyspace's latest `KeyspaceInfo`, as protobuf in base64.
    definition: String,
    /// The position in the change stream after the last segment.
    pub(crate) cursor: String,
    /// The segments contain the changes of all regions up to and including this time.
    pub(crate) through_ms: u64,
    /// No region is behind `through_ms`. Empty if only nodes of version 0.2.0 have served the chain, whose cursor is then at level `stable`.
    #[serde(default)]
    pub(crate) regions: RegionTimes,
    /// The newest time that the other regions have reached while a region was missing. See `archive/coverage.rs`.
    #[serde(default)]
    pub(crate) reached_ms: u64,
    /// The writes that the segments lack, and that only later full backups contain. Oldest first.
    #[serde(default)]
    pub(crate) holes: Vec<Hole>,
    /// A strong write can be logged late, and a transaction counts at its start. No change is this far or further before the `through_ms` of
    /// an earlier segment.
    #[serde(default)]
    pub(crate) late_ms: u64,
    /// The start of the latest transaction in the chain's changes, or 0 if there was none.
    #[serde(default)]
    pub(crate) last_transaction_ms: u64,
    /// An earlier position that every region should have, and the position that will replace it. See `archive/anchor.rs`.
    #[serde(default)]
    pub(crate) anchor: Option<Anchor>,
    #[serde(default)]
    pub(crate) next_anchor: Option<Anchor>,
    /// The reason why the chain cannot be continued.
    pub(crate) ended: Option<String>,
    /// The chain has the segments `first_segment..next_segment`.
    pub(crate) first_segment: u64,
    pub(crate) next_segment: u64,
    /// The terms that wrote those segments, oldest first.
    pub(crate) terms: Vec<Term>,
    /// Oldest first.
    pub(crate) fulls: Vec<Full>,
    /// The full backup that is being written. It ends with the term, so it is not stored.
    #[serde(skip)]
    pub(crate) unfinished: Option<Full>,
    /// Full backups with a lower ID may contain writes that the cluster has lost, so another full backup is due.
    pub(crate) outdated_before: u64,
    pub(crate) lost_writes: Vec<LostWrites>,
    /// A command has requested a full backup with a higher ID than this.
    #[serde(default)]
    pub(crate) requested_after: u64,
    /// The key store has the keys of data subjects for the rows up to this time. `None` if the keyspace is not erasable, or if the backup
    /// has no key store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) keys_ms: Option<u64>,
}

/// A term wrote the segments from this index up to the first segment of the next term.
#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Debug)]
pub(crate) struct Term {
    pub(crate) term: u64,
    pub(crate) first_segment: u64,
}

/// A full backup of one keyspace.
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug, Default)]
pub(crate) struct Full {
    pub(crate) id: u64,
    pub(crate) term: u64,
    /// The random ID in the backup's files.
    pub(crate) plan_id: u64,
    /// The time at which the backup was begun, for the schedule.
    pub(crate) scheduled_ms: u64,
    /// The backup contains every change up to this time, except for those that were logged late.
    pub(crate) started_ms: u64,
    /// The segments before `first_segment` contain no change after this time. 0 if the nodes did not report regions.
    #[serde(default)]
    pub(crate) passed_ms: u64,
    /// The backup contains no change after this time.
    pub(crate) complete_ms: u64,
    /// The first segment with changes that the backup may lack.
    pub(crate) first_segment: u64,
    pub(crate) rows: u64,
    pub(crate) bytes: u64,
    /// The backup does not expire before the timeline has this running time. See `capture/admission.rs`.
    #[serde(default)]
    pub(crate) held_until_running_ms: u64,
}

/// A period in which a node acknowledged writes that the cluster then lacked. The nodes report a disk loss and an eviction in the same way,
/// although an evicted node merges its writes afterwards.
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
pub(crate) struct LostWrites {
    pub(crate) region: String,
    /// 0 if it is unknown.
    pub(crate) from_ms: u64,
    pub(crate) to_ms: u64,
    /// The full backups with a lower ID began before the loss was reported. 0 in a catalog of format 1.
    #[serde(default)]
    pub(crate) outdated_before: u64,
}

/// The times after `from_ms` and before `to_ms`, which cannot be restored.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct Gap {
    pub(crate) from_ms: u64,
    /// `None` until a later time can be restored.
    pub(crate) to_ms: Option<u64>,
    pub(crate) reason: String,
}

/// Everything that is needed to restore a keyspace to one time.
#[derive(Clone, Debug)]
pub(crate) struct RestorePoint {
    pub(crate) chain: Chain,
    pub(crate) full: Full,
    pub(crate) time_ms: u64,
}

impl Catalog {
    /// Creates the catalog of a new archive, before its first commit.
    pub(crate) fn new(cluster_id: String, key: Option<String>) -> Catalog {
        Catalog {
            id: fastrand::u64(..),
            sequence: 0,
            term: 0,
            writer: 0,
            cluster_id,
            key,
            next_id: 1,
            chains: Vec::new(),
            policy: None,
            timeline: Timeline::default(),
            calendar: Calendar::default(),
            answers: Vec::new(),
            reach: None,
            nodes: Incarnations::new(),
            topologies: Vec::new(),
            rules: Vec::new(),
            keys: BTreeMap::new(),
        }
    }

    pub(crate) fn encode(&self) -> anyhow::Result<String> {
        let text = TEXT.encode(FORMAT, self)?;
        ensure!(
            text.len() as u64 <= TEXT_BYTES_MAX,
            "the catalog would exceed {TEXT_BYTES_MAX} bytes and be unreadable, so nothing was committed: lower `keep`, or raise \
             `full_every`"
        );
        Ok(text)
    }

    pub(crate) fn decode(bytes: &[u8]) -> anyhow::Result<Catalog> {
        TEXT.decode("catalog", bytes).map_err(anyhow::Error::msg)
    }

    /// Returns the key of the archive's pages. `setting` is the option or setting that names the provider.
    pub(crate) fn unwrap_key(
        &self,
        provider: Option<&Provider>,
        setting: &str,
    ) -> anyhow::Result<Key> {
        match (&self.key, provider) {
            (None, None) => Ok(Key::default()),
            (None, Some(_)) => bail!(
                "the backup at this location is not encrypted: omit {setting}, or use another location"
            ),
            (Some(_), None) => bail!(
                "the backup at this location is encrypted: specify its key provider with {setting}"
            ),
            (Some(key), Some(provider)) => {
                Key::unwrapped(key, provider).map_err(anyhow::Error::msg)
            }
        }
    }

    pub(crate) fn take_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id - 1
    }

    /// The newest time that any chain has reached.
    pub(crate) fn newest_ms(&self) -> u64 {
        let times = self.chains.iter().map(Chain::end_ms);
        times.max().unwrap_or(0)
    }

    /// The names of all keyspaces and parts, sorted.
    pub(crate) fn keyspaces(&self) -> Vec<&str> {
        let names = self.chains.iter().map(|it| it.keyspace.name.as_str());
        names.collect::<BTreeSet<_>>().into_iter().collect()
    }

    pub(crate) fn chains_of(&self, keyspace: &str) -> Vec<&Chain> {
        self.chains
            .iter()
            .filter(|it| it.keyspace.name == keyspace)
            .collect()
    }

    /// The times to which a keyspace can be restored, in ascending order.
    pub(crate) fn ranges(&self, keyspace: &str) -> Vec<RangeInclusive<u64>> {
        self.chains_of(keyspace)
            .into_iter()
            .filter_map(Chain::range)
            .collect()
    }

    /// Like [`Catalog::ranges`], but ends each range where the saved keys of data subjects end.
    pub(crate) fn ranges_with_keys(&self, keyspace: &str) -> Vec<RangeInclusive<u64>> {
        self.chains_of(keyspace)
            .into_iter()
            .filter_map(Chain::range_with_keys)
            .collect()
    }

    /// The gaps after the oldest restorable time of a keyspace, in ascending order.
    pub(crate) fn gaps(&self, keyspace: &str) -> Vec<Gap> {
        let mut gaps: Vec<Gap> = Vec::new();
        for chain in self.chains_of(keyspace) {
            let Some(range) = chain.range() else {
                continue;
            };
            if let Some(gap) = gaps.last_mut() {
                gap.to_ms = Some(*range.start());
            }
            gaps.extend(chain.ended.clone().map(|reason| Gap {
                from_ms: *range.end(),
                to_ms: None,
                reason,
            }));
        }
        gaps
    }

    pub(crate) fn point(&self, keyspace: &str, time_ms: u64) -> anyhow::Result<RestorePoint> {
        let chains = self.chains_of(keyspace);
        if chains.is_empty() {
            bail!(
                "the backup does not contain keyspace `{keyspace}`: `hansa-sink backup list` shows its keyspaces"
            );
        }
        for chain in chains.into_iter().rev().filter(|it| time_ms <= it.end_ms()) {
            if let Some(full) = chain.fulls.iter().rfind(|it| it.complete_ms <= time_ms) {
                return Ok(RestorePoint {
                    chain: chain.clone(),
                    full: full.clone(),
                    time_ms,
                });
            }
        }
        let problem = format!(
            "keyspace `{keyspace}` cannot be restored to {}",
            self.calendar.format(time_ms)
        );
        let gaps = self.gaps(keyspace);
        let contains_time =
            |it: &&Gap| it.from_ms < time_ms && it.to_ms.is_none_or(|to| time_ms < to);
        if let Some(gap) = gaps.iter().find(contains_time) {
            bail!("{problem}: the backup has a {}", gap.dated(&self.calendar));
        }
        let format = |it: &RangeInclusive<u64>| format_range(it, &self.calendar);
        let ranges: Vec<String> = self.ranges(keyspace).iter().map(format).collect();
        if ranges.is_empty() {
            bail!(
                "{problem}: the backup has not completed its first full backup and the changes during it"
            );
        }
        let choices = ranges.join(", or ");
        let newest = self.ranges(keyspace).pop();
        if newest.is_some_and(|it| *it.end() < time_ms) {
            bail!(
                "{problem}, because the backup is behind that time: check `hansa-sink backup list` and the log of `hansa-sink run`, \
                 or choose a time {choices}"
            );
        }
        bail!("{problem}: choose a time {choices}")
    }
}

pub(super) fn format_range(range: &RangeInclusive<u64>, calendar: &Calendar) -> String {
    format!(
        "from {} to {}",
        calendar.format(*range.start()),
        calendar.format(*range.end())
    )
}

impl LostWrites {
    /// The same loss with dates instead of cluster times, for output.
    pub(crate) fn dated(&self, calendar: &Calendar) -> LostWrites {
        LostWrites {
            from_ms: calendar.date_ms(self.from_ms),
            to_ms: calendar.date_ms(self.to_ms),
            ..self.clone()
        }
    }
}

impl Gap {
    /// The same gap with dates instead of cluster times, for output.
    pub(crate) fn dated(&self, calendar: &Calendar) -> Gap {
        Gap {
            from_ms: calendar.date_ms(self.from_ms),
            to_ms: self.to_ms.map(|it| calendar.date_ms(it)),
            reason: self.reason.clone(),
        }
    }
}

impl std::fmt::Display for LostWrites {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (region, to) = (&self.region, format_time(self.to_ms));
        match self.from_ms {
            0 => write!(
                f,
                "region {region} may have lost writes that it acknowledged before {to}"
            ),
            _ => write!(
                f,
                "a node of region {region} replaced its store at {to} (its unreplicated writes are merged after an eviction, \
                 and lost after a disk loss)"
            ),
        }
    }
}

impl std::fmt::Display for Gap {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (from, reason) = (format_time(self.from_ms), &self.reason);
        match self.to_ms.map(format_time) {
            Some(to) => write!(f, "gap between {from} and {to}, because {reason}"),
            None => write!(f, "gap after {from}, because {reason}"),
        }
    }
}

impl Chain {
    /// Creates a chain that has no position yet.
    pub(crate) fn new(id: u64) -> Chain {
        Chain {
            id,
            ..Chain::default()
        }
    }

    pub(crate) fn define(&mut self, info: &KeyspaceInfo) {
        self.keyspace = Keyspace::of(info);
        self.definition = BASE64.encode(info.encode_to_vec());
    }

    /// The keyspace's latest definition.
    pub(crate) fn info(&self) -> anyhow::Result<KeyspaceInfo> {
        let bytes = BASE64.decode(&self.definition).ok();
        let info = bytes.and_then(|it| KeyspaceInfo::decode(it.as_slice()).ok());
        info.context("the catalog contains an invalid keyspace definition")
    }

    /// The times that can be restored from this chain, including the incomplete times.
    pub(crate) fn range(&self) -> Option<RangeInclusive<u64>> {
        let oldest = self.fulls.iter().map(|it| it.complete_ms).min()?;
        (oldest <= self.end_ms()).then_some(oldest..=self.end_ms())
    }

    /// Like [`Chain::range`], but ends where the saved keys of data subjects end. Later times can be restored only into a cluster that has
    /// the keys.
    pub(crate) fn range_with_keys(&self) -> Option<RangeInclusive<u64>> {
        let (from_ms, to_ms) = self.range()?.into_inner();
        let to_ms = to_ms.min(self.keys_ms.unwrap_or(u64::MAX));
        (from_ms <= to_ms).then_some(from_ms..=to_ms)
    }

    /// Whether the keyspace's values are encrypted with the keys of data subjects.
    pub(crate) fn is_erasable(&self) -> bool {
        !self.keyspace.encrypted_by.is_empty()
    }

    /// Appends a segment that this term has written.
    pub(crate) fn add_segment(&mut self, term: u64) {
        if self.terms.last().is_none_or(|it| it.term != term) {
            self.terms.push(Term {
                term,
                first_segment: self.next_segment,
            });
        }
        self.next_segment += 1;
    }

    /// The term that wrote one of the chain's segments.
    pub(crate) fn term_of(&self, segment: u64) -> u64 {
        let term = self.terms.iter().rfind(|it| it.first_segment <= segment);
        term.map_or(0, |it| it.term)
    }
}
