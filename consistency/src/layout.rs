//! The storage keys of all records other than rows. They are part of the stored format. Each line below starts with a column family:
//!
//! ```text
//! meta   clock | agreed | format | sequence | sure | lost | readmitted | remembers | late | origins | safe | seen/<node u16> | epoch/<shard> | logs/<shards><origin>
//!        snapshot/<shard> | forgotten/<shard> | evicted/<region u8> | renewed/<node u16> | settled
//!        vouched | seals/<shard> | roster/<set> | fence/<set> | configuration | chain | stage | leaving/<shard> | history/<shard>
//!        unrecoverable/<shard> | missing-history/<shard> | unchecked/<keyspace u16><number u64>
//!        horizon | indexes | index/<keyspace u16><index u32> | index-contexts/<keyspace u16> | jump | mixing
//! data   <row>        <keyspace u16> ffff <index u32><hash u64><position> (index entry)
//! slot   <row> p (promised)        <row> a (accepted)        <row> 0x80..=0xff (pages of request IDs)
//! log    <shard><origin><seq u64>
//! ledger extent | c<number u64> (conflict) | r<hash of row and node u128> (number of the last one)
//! ```
//!
//! Numbers are big-endian, so that byte order is numeric order.
//!
//! An *origin* is the single writer of a log: a node and its *incarnation*, a random number that changes if the node may have lost data. A
//! *slot* is a replica's Paxos state for one row. A *seal* is a region's decision about where one writer's logs end. In stored format 1, a
//! *roster* records those decisions for all replicas in a region. The *stored format* is the version of the on-disk layout and the peer
//! protocol.
//!
//! A node that has lost data stops voting, and is *readmitted* once it has recovered its Paxos votes from its peers. An operator *evicts* a
//! region that is down for a long time. The stores of its nodes are then *outdated*, and must be replaced. The *change history* is the log
//! entries that a node retains for change streams.

use std::ops::RangeInclusive;

use bytes::Bytes;

use crate::codec::shared_copy;
use crate::key::{KeyspaceId, NodeId, RegionId, Row, ShardId};
use crate::quorum::ReplicaSet;
use crate::version::{Origin, Seq};

/// The key of the upper bound on the timestamps that this node has issued. The clock resumes there after a restart.
pub const CLOCK: &[u8] = b"clock";
/// The key of the *agreed time*: the latest cluster time that this node knows to be established. It is written together with [`CLOCK`].
pub(crate) const AGREED: &[u8] = b"agreed";
/// The key of the milliseconds by which this node's wall clock has jumped ahead of cluster time.
pub(crate) const WALL_LEAD: &[u8] = b"wall-lead";
/// The key of the schedule for adopting a jump of the wall clocks.
pub(crate) const JUMP: &[u8] = b"jump";
/// The key of how far the peers have followed the changes of the keyspaces' `mixing`.
pub(crate) const MIXING: &[u8] = b"mixing";
/// The key of the last start number that had to be raised above one that peers knew.
pub(crate) const RAISED_START: &[u8] = b"raised-start";
/// The key of the newest stored format that all nodes have reported that they can read.
pub const FORMAT: &[u8] = b"format";
/// The key of the newest configuration that is known to be chosen.
pub const CONFIGURATION: &[u8] = b"configuration";
/// The key of this store's ID and its votes on the next configuration.
pub(crate) const CHAIN: &[u8] = b"chain";
/// The key of the newest rebalancing stage that this store has completed.
pub const STAGE: &[u8] = b"stage";
/// The key prefix of the shards whose records are being deleted.
pub const LEAVING: &[u8] = b"leaving/";
/// The key prefix of the positions at which each shard's change history starts.
pub const HISTORY: &[u8] = b"history/";
/// The key prefix of the shards whose change history this node has yet to recover after a data loss.
pub(crate) const MISSING_HISTORY: &[u8] = b"missing-history/";
/// The key of the *horizons*: the times before which a store that started empty has no change history.
pub(crate) const HORIZON: &[u8] = b"horizon";
/// The key prefix of the shards that this node could not recover after a data loss.
pub(crate) const UNRECOVERABLE: &[u8] = b"unrecoverable/";
/// The key of the *store sequence*, a counter that increases as the node writes. Peers remember it, so that they can detect a disk that
/// was emptied or rolled back.
pub const SEQUENCE: &[u8] = b"sequence";
/// The key of the store sequence (see `SEQUENCE`) up to which peers have confirmed that the store has lost nothing.
pub(crate) const SURE: &[u8] = b"sure";
/// The key of the record of the starts in which only some peers have confirmed the store.
pub(crate) const UNCONFIRMED: &[u8] = b"unconfirmed";
/// The key that exists from the detection of a data loss until readmission.
pub const LOST: &[u8] = b"lost";
/// The key that exists alongside [`LOST`] if the node lost only shards that have other voters.
pub(crate) const PARTIAL_LOSS: &[u8] = b"partial-loss";
/// The key of the incarnation that the store had when it was readmitted.
pub const READMITTED: &[u8] = b"readmitted";
/// The key of the origins under which this node has written logs.
pub(crate) const ORIGINS: &[u8] = b"origins";
/// The key of the closed timestamps: the times up to which each peer's writes are applied.
pub(crate) const SAFE: &[u8] = b"safe";
/// The key of the closed timestamps of unresponsive writers. Other replicas in such a writer's region *vouch* for it: they state that
/// it has written nothing beyond its seal.
pub(crate) const VOUCHED: &[u8] = b"vouched";
/// The key prefix of the start numbers and store sequences seen from each peer. A *start number* increases with each restart.
pub const SEEN: &[u8] = b"seen/";
/// The key prefix of shard epochs. A shard's *epoch* changes when one of its replicas recovers lost votes.
pub const EPOCH: &[u8] = b"epoch/";
/// The key prefix of the records that track how far each shard's rows have been copied from another replica.
pub const SNAPSHOT: &[u8] = b"snapshot/";
/// The key prefix of each shard's *watermarks*: upper bounds on the ballots and timestamps of its garbage-collected rows.
pub const FORGOTTEN: &[u8] = b"forgotten/";
/// The key that exists if this store replaced an intact store after an eviction. Such a store has no rows at first, but still knows
/// where its region decided that logs end.
pub(crate) const REMEMBERS: &[u8] = b"remembers";
/// The key that exists until the node has merged the *late writes* of its outdated store: the writes that the node acknowledged and that no
/// other region received.
pub const LATE: &[u8] = b"late";
/// The last own writes of the store that this store replaced after an eviction. It exists until the node votes again.
pub(crate) const LAST_WRITES: &[u8] = b"last-writes";
/// The key prefix of evicted regions.
pub const EVICTED: &[u8] = b"evicted/";
/// The key prefix of each node's renewal: the time of the eviction after which the node replaced its store.
pub const RENEWED: &[u8] = b"renewed/";
/// The key of the evicted nodes whose entries all replicas have.
pub(crate) const SETTLED: &[u8] = b"settled";
/// The key prefix of the seals of each shard's writers.
pub const SEALS: &[u8] = b"seals/";
/// The key prefix of rosters.
pub(crate) const ROSTER: &[u8] = b"roster/";
/// The key prefix of this node's votes on rosters.
pub(crate) const FENCE: &[u8] = b"fence/";
/// The common prefix of the next three keys.
pub(crate) const INDEX_METADATA: &[u8] = b"index";
/// The key of the configuration version that has last changed the list of indexes.
pub(crate) const INDEXES_VERSION: &[u8] = b"indexes";
/// The key prefix of each index's definition and progress.
pub(crate) const INDEX: &[u8] = b"index/";
/// The key prefix of each indexed keyspace's upper bound for the writes that have removed a row from an index.
pub(crate) const INDEX_CONTEXTS: &[u8] = b"index-contexts/";
/// The key prefix of the rows that a unique index has yet to check.
pub(crate) const UNCHECKED: &[u8] = b"unchecked/";
/// The key prefix of log positions.
pub const LOGS: &[u8] = b"logs/";
/// The key of the start and end of the *conflict log*, which keeps the values that lost to concurrent writes.
pub const CONFLICT_LOG: &[u8] = b"extent";
/// The key prefix of conflicts.
const CONFLICT: &[u8] = b"c";
/// The number of consecutive shards whose log positions share one record per origin. Every write changes a position, and a small record
/// costs the storage engine as much time as a larger record.
pub(crate) const LOGS_TOGETHER: u16 = 16;

/// Last byte of the key of a slot's promise.
pub const PROMISED: u8 = b'p';
/// Last byte of the key of a slot's accepted value.
pub const ACCEPTED: u8 = b'a';
/// Last byte of the key of a slot's first page of request IDs. Pages sort after the accepted value, so a deletion in key order never leaves
/// a value without its pages.
pub(crate) const FIRST_PAGE: u8 = 0x80;

/// The key of the start number and store sequence seen from a peer. See `SEEN` and `SEQUENCE`.
pub fn seen(node: NodeId) -> Bytes {
    named(&[SEEN, &node.0.to_be_bytes()])
}

/// The key of a shard's epoch.
pub fn epoch(shard: ShardId) -> Bytes {
    named(&[EPOCH, &shard.prefix()])
}

/// The key of the seals of a shard's writers.
pub fn seals(shard: ShardId) -> Bytes {
    named(&[SEALS, &shard.prefix()])
}

/// The shard of a key made by [`seals`].
pub(crate) fn seals_of(key: &[u8]) -> Option<ShardId> {
    shard_of(key.strip_prefix(SEALS)?)
}

/// The key of the record that tracks how far a shard's rows have been copied from another replica.
pub fn snapshot(shard: ShardId) -> Bytes {
    named(&[SNAPSHOT, &shard.prefix()])
}

/// The key of a shard's watermarks. See `FORGOTTEN`.
pub fn forgotten(shard: ShardId) -> Bytes {
    named(&[FORGOTTEN, &shard.prefix()])
}

/// The key that marks a shard whose records are being deleted.
pub fn leaving(shard: ShardId) -> Bytes {
    named(&[LEAVING, &shard.prefix()])
}

/// The key of the positions at which a shard's change history starts.
pub fn history(shard: ShardId) -> Bytes {
    named(&[HISTORY, &shard.prefix()])
}

/// The key of an index's definition and progress.
pub(crate) fn index(keyspace: KeyspaceId, number: u32) -> Bytes {
    named(&[INDEX, &keyspace.0.to_be_bytes(), &number.to_be_bytes()])
}

/// The key of a keyspace's record under [`INDEX_CONTEXTS`].
pub(crate) fn index_contexts(keyspace: KeyspaceId) -> Bytes {
    named(&[INDEX_CONTEXTS, &keyspace.0.to_be_bytes()])
}

/// The key prefix of a keyspace's records under [`UNCHECKED`].
pub(crate) fn unchecked_in(keyspace: KeyspaceId) -> Bytes {
    named(&[UNCHECKED, &keyspace.0.to_be_bytes()])
}

/// The key of a row in a keyspace's queue of unchecked rows.
pub(crate) fn unchecked(keyspace: KeyspaceId, number: u64) -> Bytes {
    named(&[UNCHECKED, &keyspace.0.to_be_bytes(), &number.to_be_bytes()])
}

/// The keyspace and number of a key made by [`unchecked`].
pub(crate) fn unchecked_of(key: &[u8]) -> Option<(KeyspaceId, u64)> {
    let (keyspace, number) = key.strip_prefix(UNCHECKED)?.split_first_chunk()?;
    let number = u64::from_be_bytes(number.try_into().ok()?);
    Some((KeyspaceId(u16::from_be_bytes(*keyspace)), number))
}

/// The key of a region's eviction.
pub fn evicted(region: RegionId) -> Bytes {
    named(&[EVICTED, &[region.0]])
}

/// The key of a node's renewal. See [`RENEWED`].
pub fn renewed(node: NodeId) -> Bytes {
    named(&[RENEWED, &node.0.to_be_bytes()])
}

/// The key of a replica set's newest roster that is known to be chosen.
pub fn roster_of(of: &ReplicaSet) -> Bytes {
    named(&[ROSTER, &set(&of.nodes, of.generation)])
}

/// The key of this node's votes on a replica set's rosters.
pub fn fence_of(of: &ReplicaSet) -> Bytes {
    named(&[FENCE, &set(&of.nodes, of.generation)])
}

/// The key of the record that holds the positions of one origin's logs in these shards.
pub fn log_states(shards: &RangeInclusive<ShardId>, origin: Origin) -> Bytes {
    named(&[LOGS, &log(*shards.start(), origin)])
}

/// The shards whose log positions share a record with those of this shard.
pub fn shards_with(shard: ShardId) -> RangeInclusive<ShardId> {
    let place = shard.index % LOGS_TOGETHER;
    let at = |index| ShardId { index, ..shard };
    at(shard.index - place)..=at(shard.index - place + (LOGS_TOGETHER - 1))
}

/// The key of a log entry.
pub fn entry(shard: ShardId, origin: Origin, seq: Seq) -> Bytes {
    let mut key = [0; 18];
    key[..10].copy_from_slice(&log(shard, origin));
    key[10..].copy_from_slice(&seq.to_be_bytes());
    shared_copy(&key)
}

/// The key of a conflict.
pub fn conflict(number: u64) -> Bytes {
    named(&[CONFLICT, &number.to_be_bytes()])
}

/// The number of a key made by [`conflict`].
pub fn conflict_number(key: &[u8]) -> Option<u64> {
    let number = key.strip_prefix(CONFLICT)?;
    Some(u64::from_be_bytes(number.try_into().ok()?))
}

/// The key of the index record that points to the last conflict in which node `loser` lost a write to `row`.
pub(crate) fn conflict_of(row: &Row, loser: NodeId) -> Bytes {
    let name = [row.as_bytes(), &loser.0.to_be_bytes()[..]].concat();
    named(&[b"r", &xxhash_rust::xxh3::xxh3_128(&name).to_be_bytes()])
}

/// The key of one part of a row's slot: [`PROMISED`] or [`ACCEPTED`].
pub fn slot(row: &Row, part: u8) -> Bytes {
    named(&[row.as_bytes(), &[part]])
}

/// Whether a slot key belongs to a page of request IDs.
pub fn is_request_id_page(key: &[u8]) -> bool {
    key.last().is_some_and(|part| *part >= FIRST_PAGE)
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

/// The shard, origin and sequence number of a key made by [`entry`].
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
pub(crate) fn snapshot_of(key: &[u8]) -> Option<ShardId> {
    shard_of(key.strip_prefix(SNAPSHOT)?)
}

/// The shard of a key made by [`forgotten`].
pub(crate) fn forgotten_of(key: &[u8]) -> Option<ShardId> {
    shard_of(key.strip_prefix(FORGOTTEN)?)
}

/// The shard of a key made by [`leaving`].
pub fn leaving_of(key: &[u8]) -> Option<ShardId> {
    shard_of(key.strip_prefix(LEAVING)?)
}

/// The shard of a key made by [`history`].
pub(crate) fn history_of(key: &[u8]) -> Option<ShardId> {
    shard_of(key.strip_prefix(HISTORY)?)
}

/// The key that marks a shard whose change history is being recovered.
pub(crate) fn missing_history(shard: ShardId) -> Bytes {
    named(&[MISSING_HISTORY, &shard.prefix()])
}

/// The shard of a key made by [`missing_history`].
pub(crate) fn missing_history_of(key: &[u8]) -> Option<ShardId> {
    shard_of(key.strip_prefix(MISSING_HISTORY)?)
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
pub(crate) fn seen_of(key: &[u8]) -> Option<NodeId> {
    node_of(key.strip_prefix(SEEN)?)
}

/// The node of a key made by [`renewed`].
pub(crate) fn renewed_of(key: &[u8]) -> Option<NodeId> {
    node_of(key.strip_prefix(RENEWED)?)
}

fn node_of(name: &[u8]) -> Option<NodeId> {
    let rest: &[u8; 2] = name.try_into().ok()?;
    Some(NodeId(u16::from_be_bytes(*rest)))
}

/// Encodes a replica set as part of a key.
fn set(nodes: &[NodeId], generation: u64) -> Vec<u8> {
    let mut name: Vec<u8> = nodes.iter().flat_map(|it| it.0.to_be_bytes()).collect();
    if generation > 0 {
        // The separator cannot be mistaken for a node, because no node has this number.
        name.extend(u16::MAX.to_be_bytes());
        name.extend(generation.to_be_bytes());
    }
    name
}

/// Encodes a log's shard, node and incarnation as part of a key.
fn log(shard: ShardId, origin: Origin) -> [u8; 10] {
    let [a, b, c, d] = shard.prefix();
    let [e, f] = origin.node.0.to_be_bytes();
    let [g, h, i, j] = origin.incarnation.to_be_bytes();
    [a, b, c, d, e, f, g, h, i, j]
}

/// Decodes the result of [`log`].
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

/// Concatenates the parts without spare capacity, because the keys of pending writes stay in memory for a while.
fn named(parts: &[&[u8]]) -> Bytes {
    parts.concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn storage_keys_round_trip() {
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
