//! Storage keys of everything but rows: part of the stored format.
//!
//! ```text
//! meta   clock | agreed | format | sequence | sure | lost | readmitted | remembers | late | origins | safe | seen/<node u16> | epoch/<shard> | logs/<shards><origin>
//!        snapshot/<shard> | forgotten/<shard> | evicted/<region u8> | renewed/<node u16>
//!        vouched | seals/<shard> | roster/<set> | fence/<set> | configuration | chain | stage | leaving/<shard> | history/<shard>
//!        unrecoverable/<shard>
//!        horizon
//! data   <row>
//! slot   <row> p (promised)        <row> a (accepted)        <row> 0x80..=0xff (pages of request IDs, format 3)
//! log    <shard><origin><seq u64>
//! ledger extent | c<number u64> (conflict) | r<hash of row and node u128> (number of the last one)
//! ```
//!
//! Numbers are big-endian, so that byte order is numeric order.

use std::ops::RangeInclusive;

use bytes::Bytes;

use crate::codec::shared_copy;
use crate::key::{KeyspaceId, NodeId, RegionId, Row, ShardId};
use crate::quorum::ReplicaSet;
use crate::version::{Origin, Seq};

/// Under which the clock's reserved bound stands.
pub const CLOCK: &[u8] = b"clock";
/// The latest time that a majority of regions had shown when the clock's bound was written.
pub const AGREED: &[u8] = b"agreed";
/// Under which stands the newest format that every node was heard to read.
pub const FORMAT: &[u8] = b"format";
/// Under which the newest configuration stands that is known to be chosen.
pub const CONFIGURATION: &[u8] = b"configuration";
/// Under which stand this store's name, and what it promised and accepted of the next configuration.
pub const CHAIN: &[u8] = b"chain";
/// Under which stands the newest stage of a move that this store has done.
pub const STAGE: &[u8] = b"stage";
/// First byte string of the keys of shards whose records are being deleted.
pub const LEAVING: &[u8] = b"leaving/";
/// First byte string of the keys under which stands where the history of a shard's logs begins.
pub const HISTORY: &[u8] = b"history/";
/// The key of the times before which a store that began empty has no change history. Written only in format 3.
pub(crate) const HORIZON: &[u8] = b"horizon";
/// The key prefix of the shards that this node could not recover after a data loss. Format 3.
pub(crate) const UNRECOVERABLE: &[u8] = b"unrecoverable/";
/// Under which the store sequence stands.
pub const SEQUENCE: &[u8] = b"sequence";
/// Under which stands up to where the store is known to have lost nothing.
pub const SURE: &[u8] = b"sure";
/// Under which stands that this store lost data, while it did and was not readmitted since.
pub const LOST: &[u8] = b"lost";
/// Under which stands the incarnation of which the store was when it was readmitted.
pub const READMITTED: &[u8] = b"readmitted";
/// Under which this node's own origins stand.
pub const ORIGINS: &[u8] = b"origins";
/// Under which stands up to when each peer's writes are applied.
pub const SAFE: &[u8] = b"safe";
/// Under which stands the same on the word of their neighbours.
pub const VOUCHED: &[u8] = b"vouched";
/// First byte string of the keys of seen peers.
pub const SEEN: &[u8] = b"seen/";
/// First byte string of the keys of shard epochs.
pub const EPOCH: &[u8] = b"epoch/";
/// First byte string of the keys under which stands how far a shard's rows are copied.
pub const SNAPSHOT: &[u8] = b"snapshot/";
/// First byte string of the keys of what stands in for forgotten rows.
pub const FORGOTTEN: &[u8] = b"forgotten/";
/// Under which stands that this store, which began after a loss, remembers what its region decided about logs.
pub const REMEMBERS: &[u8] = b"remembers";
/// Under which stands that what was written in an outdated store is not merged in yet.
pub const LATE: &[u8] = b"late";
/// First byte string of the keys of evicted regions.
pub const EVICTED: &[u8] = b"evicted/";
/// First byte string of the keys of the evictions after which stores began.
pub const RENEWED: &[u8] = b"renewed/";
/// First byte string of the keys of the seals of a shard's writers.
pub const SEALS: &[u8] = b"seals/";
/// First byte string of the keys of rosters.
pub const ROSTER: &[u8] = b"roster/";
/// First byte string of the keys of what this node promised of rosters.
pub const FENCE: &[u8] = b"fence/";
/// First byte string of the keys of log prefixes.
pub const LOGS: &[u8] = b"logs/";
/// Under which stands from where to where the conflict log goes.
pub const CONFLICT_LOG: &[u8] = b"extent";
#[doc(hidden)]
pub use CONFLICT_LOG as LEDGER;
/// First byte string of the keys of conflicts.
const CONFLICT: &[u8] = b"c";
/// So many shards that follow each other have the prefixes of one origin's logs in one record. Every write changes one,
/// and the engine takes as long for a small record as for a larger one.
pub(crate) const LOGS_TOGETHER: u16 = 16;

/// Last byte of the key of a slot's promise.
pub const PROMISED: u8 = b'p';
/// Last byte of the key of a slot's accepted value.
pub const ACCEPTED: u8 = b'a';

/// Where stands what was seen of a peer.
pub fn seen(node: NodeId) -> Bytes {
    named(&[SEEN, &node.0.to_be_bytes()])
}

/// Where stands a shard's epoch.
pub fn epoch(shard: ShardId) -> Bytes {
    named(&[EPOCH, &shard.prefix()])
}

/// Where stand the seals of a shard's writers.
pub fn seals(shard: ShardId) -> Bytes {
    named(&[SEALS, &shard.prefix()])
}

/// The shard of a key made by [`seals`].
pub fn seals_of(key: &[u8]) -> Option<ShardId> {
    shard_of(key.strip_prefix(SEALS)?)
}

/// Where stands how far the copy of a shard's rows has come.
pub fn snapshot(shard: ShardId) -> Bytes {
    named(&[SNAPSHOT, &shard.prefix()])
}

/// Where stands what stands in for a shard's forgotten rows.
pub fn forgotten(shard: ShardId) -> Bytes {
    named(&[FORGOTTEN, &shard.prefix()])
}

/// Where stands that a shard's records are being deleted.
pub fn leaving(shard: ShardId) -> Bytes {
    named(&[LEAVING, &shard.prefix()])
}

/// Where stands where the history of a shard's logs begins.
pub fn history(shard: ShardId) -> Bytes {
    named(&[HISTORY, &shard.prefix()])
}

/// Where stands that a region was evicted.
pub fn evicted(region: RegionId) -> Bytes {
    named(&[EVICTED, &[region.0]])
}

/// Where stands after which eviction a node's store began.
pub fn renewed(node: NodeId) -> Bytes {
    named(&[RENEWED, &node.0.to_be_bytes()])
}

/// Where stands the newest roster of these replicas that is known to be chosen.
pub fn roster_of(of: &ReplicaSet) -> Bytes {
    named(&[ROSTER, &set(&of.nodes, of.generation)])
}

/// The same in the first generation.
pub fn roster(nodes: &[NodeId]) -> Bytes {
    named(&[ROSTER, &set(nodes, 0)])
}

/// Where stands what this node promised of the rosters of these replicas.
pub fn fence_of(of: &ReplicaSet) -> Bytes {
    named(&[FENCE, &set(&of.nodes, of.generation)])
}

/// The same in the first generation.
pub fn fence(nodes: &[NodeId]) -> Bytes {
    named(&[FENCE, &set(nodes, 0)])
}

/// Where stands how far an origin's logs of these shards are held.
pub fn log_states(shards: &RangeInclusive<ShardId>, origin: Origin) -> Bytes {
    named(&[LOGS, &log(*shards.start(), origin)])
}

/// The shards of whose logs the prefixes stand together with those of this one.
pub fn shards_with(shard: ShardId) -> RangeInclusive<ShardId> {
    let place = shard.index % LOGS_TOGETHER;
    let at = |index| ShardId { index, ..shard };
    at(shard.index - place)..=at(shard.index - place + (LOGS_TOGETHER - 1))
}

/// Where stands a log entry.
pub fn entry(shard: ShardId, origin: Origin, seq: Seq) -> Bytes {
    let mut key = [0; 18];
    key[..10].copy_from_slice(&log(shard, origin));
    key[10..].copy_from_slice(&seq.to_be_bytes());
    shared_copy(&key)
}

/// Where stands a conflict.
pub fn conflict(number: u64) -> Bytes {
    named(&[CONFLICT, &number.to_be_bytes()])
}

/// The number of a key made by [`conflict`].
pub fn conflict_number(key: &[u8]) -> Option<u64> {
    let number = key.strip_prefix(CONFLICT)?;
    Some(u64::from_be_bytes(number.try_into().ok()?))
}

/// Where stands the number of the last conflict that a node's write of a row lost.
pub fn conflict_of(row: &Row, loser: NodeId) -> Bytes {
    let name = [row.as_bytes(), &loser.0.to_be_bytes()[..]].concat();
    named(&[b"r", &xxhash_rust::xxh3::xxh3_128(&name).to_be_bytes()])
}

/// Where stands a part of a row's slot: [`PROMISED`] or [`ACCEPTED`].
pub fn slot(row: &Row, part: u8) -> Bytes {
    named(&[row.as_bytes(), &[part]])
}

/// The row and part of a slot key.
pub fn slot_row(key: &[u8]) -> Option<(Row, u8)> {
    let (part, row) = key.split_last()?;
    Some((Row::from_bytes(Bytes::copy_from_slice(row))?, *part))
}

/// The first shard and the origin of a key made by [`log_states`].
pub fn log_states_of(key: &[u8]) -> Option<(ShardId, Origin)> {
    Some(log_of(key.strip_prefix(LOGS)?.try_into().ok()?))
}

/// The shard, origin and seq of a key made by [`entry`].
pub fn entry_of(key: &[u8]) -> Option<(ShardId, Origin, Seq)> {
    let (log, seq) = key.split_first_chunk()?;
    let (shard, origin) = log_of(log);
    Some((shard, origin, Seq::from_be_bytes(seq.try_into().ok()?)))
}

/// The shard of a key made by [`epoch`].
pub fn epoch_of(key: &[u8]) -> Option<ShardId> {
    shard_of(key.strip_prefix(EPOCH)?)
}

/// The shard of a key made by [`snapshot`].
pub fn snapshot_of(key: &[u8]) -> Option<ShardId> {
    shard_of(key.strip_prefix(SNAPSHOT)?)
}

/// The shard of a key made by [`forgotten`].
pub fn forgotten_of(key: &[u8]) -> Option<ShardId> {
    shard_of(key.strip_prefix(FORGOTTEN)?)
}

/// The shard of a key made by [`leaving`].
pub fn leaving_of(key: &[u8]) -> Option<ShardId> {
    shard_of(key.strip_prefix(LEAVING)?)
}

/// The shard of a key made by [`history`].
pub fn history_of(key: &[u8]) -> Option<ShardId> {
    shard_of(key.strip_prefix(HISTORY)?)
}

/// The key that records a shard as unrecoverable.
pub(crate) fn unrecoverable(shard: ShardId) -> Bytes {
    named(&[UNRECOVERABLE, &shard.prefix()])
}

/// The shard of a key made by [`unrecoverable`].
pub(crate) fn unrecoverable_of(key: &[u8]) -> Option<ShardId> {
    shard_of(key.strip_prefix(UNRECOVERABLE)?)
}

fn shard_of(name: &[u8]) -> Option<ShardId> {
    let rest: &[u8; 4] = name.try_into().ok()?;
    Some(ShardId {
        keyspace: KeyspaceId(u16::from_be_bytes([rest[0], rest[1]])),
        index: u16::from_be_bytes([rest[2], rest[3]]),
    })
}

/// The node of a key made by [`seen`].
pub fn seen_of(key: &[u8]) -> Option<NodeId> {
    node_of(key.strip_prefix(SEEN)?)
}

/// The node of a key made by [`renewed`].
pub fn renewed_of(key: &[u8]) -> Option<NodeId> {
    node_of(key.strip_prefix(RENEWED)?)
}

fn node_of(name: &[u8]) -> Option<NodeId> {
    let rest: &[u8; 2] = name.try_into().ok()?;
    Some(NodeId(u16::from_be_bytes(*rest)))
}

/// The name of a set of nodes.
fn set(nodes: &[NodeId], generation: u64) -> Vec<u8> {
    let mut name: Vec<u8> = nodes.iter().flat_map(|it| it.0.to_be_bytes()).collect();
    if generation > 0 {
        // No node has this number.
        name.extend(u16::MAX.to_be_bytes());
        name.extend(generation.to_be_bytes());
    }
    name
}

/// A log's name: shard, node, incarnation.
fn log(shard: ShardId, origin: Origin) -> [u8; 10] {
    let [a, b, c, d] = shard.prefix();
    let [e, f] = origin.node.0.to_be_bytes();
    let [g, h, i, j] = origin.incarnation.to_be_bytes();
    [a, b, c, d, e, f, g, h, i, j]
}

/// What [`log`] named.
fn log_of(name: &[u8; 10]) -> (ShardId, Origin) {
    let at = |i: usize| u16::from_be_bytes([name[i], name[i + 1]]);
    let shard = ShardId {
        keyspace: KeyspaceId(at(0)),
        index: at(2),
    };
    let origin = Origin {
        node: NodeId(at(4)),
        incarnation: u32::from_be_bytes([name[6], name[7], name[8], name[9]]),
    };
    (shard, origin)
}

/// In memory of just its size: keys of what is pending are kept for a while.
fn named(parts: &[&[u8]]) -> Bytes {
    parts.concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_come_back() {
        let shard = ShardId {
            keyspace: KeyspaceId(7),
            index: 513,
        };
        let origin = Origin {
            node: NodeId(260),
            incarnation: 0x0102_0304,
        };
        let together = shards_with(shard);
        assert!(together.contains(&shard));
        assert_eq!(
            log_states_of(&log_states(&together, origin)),
            Some((*together.start(), origin))
        );
        assert_eq!(epoch_of(&epoch(shard)), Some(shard));
        assert_eq!(snapshot_of(&snapshot(shard)), Some(shard));
        assert_eq!(forgotten_of(&forgotten(shard)), Some(shard));
        assert_eq!(seen_of(&seen(NodeId(9))), Some(NodeId(9)));
        assert_eq!(renewed_of(&renewed(NodeId(9))), Some(NodeId(9)));
        assert_eq!(entry_of(&entry(shard, origin, 7)), Some((shard, origin, 7)));
        assert_eq!(conflict_number(&conflict(300)), Some(300));
        assert!(conflict_number(CONFLICT_LOG).is_none() && conflict(255) < conflict(256));
        assert!(entry(shard, origin, 255) < entry(shard, origin, 256));
    }
}
