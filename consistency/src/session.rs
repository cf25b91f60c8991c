//! Session tokens: a compact record of the writes that a session has made or seen.
//!
//! A [`Context`] holds one hybrid clock value per region. [`SessionToken`] encodes it for clients, which send the token
//! with their next request. A replica may serve that request once it has applied, for every region, all of the region's
//! entries in the shard up to the token's value. `replica/sessions.rs` explains how a replica knows this, with an
//! example.
//!
//! In a region with several nodes, a context can also give some nodes a time of their own (`session/nodes.rs`), so that the session does
//! not wait for a failed node that it has not used. The size of a token never depends on the keys or shards that the session has used.
//! Two contexts merge by taking the maximum for each region, so services can pass tokens to each other. For example,
//! `{us: 100, eu: 70}` and `{eu: 90}` merge to `{us: 100, eu: 90}`.
//!
//! A context has four more parts:
//!
//! * The *moment* is a time at which the session saw that a value had expired. The next replica evaluates expiry at
//!   that time or later, so the value does not reappear. The moment is kept only while it is later than all regions'
//!   values.
//! * The *stage* ([`Context::stage`]) is the newest rebalancing stage known to a node that served the session. A node that has not
//!   reached that stage may not know all nodes that write to the shard, so it delays the request.
//! * The *loss mark* is the end of the newest [gap](crate::gap) against which the session has been checked. A gap is a time range in
//!   which a region may have lost acknowledged writes. A region's value can advance past a gap before any node that serves the session
//!   knows of that gap, so the value alone does not show whether the session has seen a lost write. Two tokens merge to the lower mark.
//! * The *weak mark* is the time of the newest write for which a strong request must wait even in a `strong_only` keyspace
//!   (`replica/sessions/weak.rs`).
//!
//! # Token format
//!
//! ```text
//! version   u8                  1; 2 if the token has a stage; 3 if it has a loss mark; 4 if it has nodes or a weak mark
//! cluster   u32                 the low bits of the cluster ID
//! count     u8                  the number of regions; only before version 3
//! regions   u8 per region       from version 3, one varint with a bit for each region
//! newest    u64                 the maximum of the regions' values and the moment
//! values    varint per region   newest minus the region's value
//! stage     varint              from version 2
//! mark      varint              from version 3; in version 4, the loss mark plus 1, or 0
//! weak      varint              only in version 4: newest minus the weak mark plus 1, or 0
//! nodes     varint, then pairs  only in version 4: a key for the region and node, and the region's value minus the time plus 1, or 0
//! check     u32                 a checksum, seeded with the cluster ID
//! ```
//!
//! A token takes at most [`TOKEN_BYTES_MAX`] bytes for [`REGIONS_MAX`] regions. The checksum detects damage and tokens
//! from other clusters. It is not a secret, and does not authenticate the token.

mod nodes;

use bytes::Bytes;

use crate::clock::{ClockAhead, ClockMap, Hlc, Now, check_ahead};
use crate::codec::{DecodeError, Decoded, Decoder, Encode, Encoder};
use crate::key::{ClusterId, RegionId};
use crate::limits::REGIONS_MAX;

pub(crate) use nodes::Writer;
use nodes::{NodeTimes, at_distance, distance};

/// The maximum size of a token, in bytes.
pub const TOKEN_BYTES_MAX: usize = 160;

/// The newest version, which tokens with nodes or a weak mark have.
const TOKEN_VERSION: u8 = 4;

/// The version of the other tokens with a loss mark.
const MARKED: u8 = 3;

/// The version of tokens that have a stage and no loss mark.
const STAGED: u8 = 2;

/// The version of tokens without a stage.
const UNSTAGED: u8 = 1;

/// The writes that a session has made or seen, as one clock value per region. Also holds the latest time at which the session has seen a
/// value expire.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Context {
    /// An absent region counts as zero.
    regions: ClockMap<RegionId>,
    nodes: NodeTimes,
    /// The weak mark, or zero.
    weak: Hlc,
    /// A time at which the session saw that a value had expired. It is zero unless it is above every region's value. An earlier moment is
    /// redundant, because expiry is also evaluated no earlier than the newest region value.
    moment: Hlc,
    /// The rebalancing stage. Session tokens and change stream cursors contain it, but the [`Encode`] form does not: released versions
    /// reject a record with an additional field. A message between nodes that needs the stage must carry it in a separate field.
    stage: u64,
    /// The loss mark. A node sets it in the context of a reply. Tokens contain it, but the [`Encode`] form does not.
    loss_mark: Option<Hlc>,
}

/// The pseudo-region under which the moment is encoded. It is above all region IDs.
const MOMENT: u64 = 1 << 8;

/// The pseudo-region under which the weak mark is encoded, from stored format 5 on.
const WEAK: u64 = MOMENT + 1;

/// The first pseudo-region under which the times of nodes are encoded, from stored format 5 on.
const NODES: u64 = 2 * MOMENT;

impl Context {
    /// Creates an empty context.
    pub const fn new() -> Context {
        Context {
            regions: ClockMap::new(),
            nodes: NodeTimes::new(),
            weak: Hlc::ZERO,
            moment: Hlc::ZERO,
            stage: 0,
            loss_mark: None,
        }
    }

    /// Creates a context that has seen one region's writes up to `hlc`.
    pub fn of(region: RegionId, hlc: Hlc) -> Context {
        let mut context = Context::new();
        context.regions.raise(region, hlc);
        context
    }

    /// Whether nothing was seen.
    pub fn is_empty(&self) -> bool {
        self.regions.is_empty() && self.moment == Hlc::ZERO
    }

    /// The value of one region.
    pub fn get(&self, region: RegionId) -> Hlc {
        self.regions.get(region)
    }

    /// Raises one region's value.
    pub fn raise(&mut self, region: RegionId, hlc: Hlc) {
        if self.listed(region).next().is_some() {
            self.raise_floor(region, hlc, &[]);
        }
        self.raise_value(region, hlc);
    }

    fn raise_value(&mut self, region: RegionId, hlc: Hlc) {
        if hlc != Hlc::ZERO {
            self.regions.raise(region, hlc);
        }
        if hlc >= self.moment {
            self.moment = Hlc::ZERO;
        }
    }

    /// Records that the session saw a value as expired at `moment`. Replicas use the moment to evaluate expiry, and never wait for it.
    pub fn pass(&mut self, moment: Hlc) {
        if moment > self.newest() {
            self.moment = moment;
        }
    }

    /// Takes the maximum of each value, and the lower loss mark.
    pub fn join(&mut self, other: &Context) {
        for (region, hlc) in other.iter() {
            match self.lists_nodes() || other.lists_nodes() {
                true => self.join_in(region, other),
                false => self.raise_value(region, hlc),
            }
        }
        self.pass(other.moment);
        self.mark_weak(other.weak);
        self.stage = self.stage.max(other.stage);
        self.loss_mark = self.loss_mark.into_iter().chain(other.loss_mark).min();
        debug_assert!(
            self.moment == Hlc::ZERO || self.regions.iter().all(|it| it.1 < self.moment),
            "a context keeps its moment only while it is later than every region's value"
        );
    }

    /// The newest rebalancing stage known to a node that served the session. A node at an earlier stage may not know all nodes that write
    /// to a shard.
    pub fn stage(&self) -> u64 {
        self.stage
    }

    /// Sets the stage, and returns the previous stage. 0 means no stage.
    pub fn set_stage(&mut self, stage: u64) -> u64 {
        std::mem::replace(&mut self.stage, stage)
    }

    /// The end of the newest gap against which the session has been checked, if its token records that.
    pub fn loss_mark(&self) -> Option<Hlc> {
        self.loss_mark
    }

    /// Sets the loss mark, and returns the previous mark.
    pub fn set_loss_mark(&mut self, mark: Option<Hlc>) -> Option<Hlc> {
        std::mem::replace(&mut self.loss_mark, mark)
    }

    /// The weak mark, or zero.
    pub(crate) fn weak_until(&self) -> Hlc {
        self.weak
    }

    /// Raises the weak mark.
    pub(crate) fn mark_weak(&mut self, hlc: Hlc) {
        self.weak = self.weak.max(hlc);
    }

    pub(crate) fn clear_weak(&mut self) {
        self.weak = Hlc::ZERO;
    }

    /// Returns a copy without the times of the regions that `is_kept` rejects.
    #[must_use]
    pub fn in_regions(&self, is_kept: impl Fn(RegionId) -> bool) -> Context {
        let times = self.map_times(|region, hlc| if is_kept(region) { hlc } else { Hlc::ZERO });
        Context {
            regions: times.regions,
            nodes: times.nodes,
            moment: Hlc::ZERO,
            ..*self
        }
    }

    /// Continues a session with the token of a reply to one of its requests. Unlike a merge, this adopts the reply's loss mark.
    pub fn advance(&mut self, reply: &Context) {
        self.join(reply);
        self.loss_mark = reply.loss_mark.or(self.loss_mark);
    }

    /// The latest time that the session knows to have passed. A value that expired by then stays expired.
    pub fn newest(&self) -> Hlc {
        let values = self.regions.iter().map(|e| e.1);
        values.max().unwrap_or(Hlc::ZERO).max(self.moment)
    }

    /// The regions and their values, in order of regions.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (RegionId, Hlc)> + '_ {
        self.regions.iter()
    }
}

impl Encode for Context {
    fn encode(&self, out: &mut Encoder) {
        let marks = [(MOMENT, self.moment), (WEAK, self.weak)].into_iter();
        let marks = marks.filter(|it| it.1 != Hlc::ZERO);
        out.number((self.regions.len() + marks.clone().count() + self.listed_count()) as u64);
        let regions = self.regions.iter().map(|(r, h)| (u64::from(r.0), h));
        let nodes = self.nodes.items().iter().map(|(writer, hlc)| {
            let distance = distance(self.get(writer.region), *hlc);
            (NODES + writer.key(), Hlc(distance))
        });
        for (of, hlc) in regions.chain(marks).chain(nodes) {
            out.number(of);
            out.put(&hlc);
        }
    }
    fn decode(input: &mut Decoder) -> Decoded<Context> {
        let (mut context, mut nodes) = (Context::new(), Vec::new());
        input.pairs("context", |of, hlc: Hlc| {
            match of {
                ..MOMENT => context.regions.raise(RegionId(of as u8), hlc),
                MOMENT if hlc > context.newest() => context.moment = hlc,
                WEAK if hlc != Hlc::ZERO => context.weak = hlc,
                NODES.. => {
                    let time = |it: Writer| Some((it, at_distance(context.get(it.region), hlc.0)?));
                    let item = Writer::from_key(of - NODES).and_then(time);
                    nodes.extend(item);
                    return item.is_some();
                }
                _ => return false,
            }
            true
        })?;
        match context.adopt_list(nodes) {
            true => Ok(context),
            false => Err(DecodeError::Malformed { what: "context" }),
        }
    }
}

/// The reason why a token was rejected. The request was not applied.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum TokenError {
    /// The bytes are not a token, or were damaged.
    #[error("the session token is malformed or damaged")]
    Malformed,
    /// A newer version created the token.
    #[error(
        "the session token has version {found}, but this node reads versions up to {TOKEN_VERSION}"
    )]
    NewerVersion {
        /// The token's version.
        found: u8,
    },
    /// Another cluster created the token.
    #[error("the session token belongs to another cluster")]
    OtherCluster,
    /// The token has a timestamp in the future.
    #[error("the session token contains {0}")]
    FromFuture(#[from] ClockAhead),
}

/// The encoding of a context that clients carry.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SessionToken;

impl SessionToken {
    /// Encodes a context as a token. An empty context has an empty token.
    pub fn encode(cluster: ClusterId, context: &Context) -> Bytes {
        if let Some(token) = SessionToken::encode_exactly(cluster, context) {
            return token;
        }
        // Later times are safe, because they only make a replica wait longer.
        let mut context = context.clone();
        while context.shorten_list() {
            if let Some(token) = SessionToken::encode_exactly(cluster, &context) {
                return token;
            }
        }
        context.weak = context.newest();
        SessionToken::encode_unchecked(cluster, &context)
    }

    /// Encodes a context without raising the time of a node. Returns `None` if the token would be too long.
    pub(crate) fn encode_exactly(cluster: ClusterId, context: &Context) -> Option<Bytes> {
        // Each listed time takes at least two bytes.
        let may_fit = context.listed_count() <= TOKEN_BYTES_MAX / 2;
        let token = may_fit.then(|| SessionToken::encode_unchecked(cluster, context));
        token.filter(|it| it.len() <= TOKEN_BYTES_MAX)
    }

    fn encode_unchecked(cluster: ClusterId, context: &Context) -> Bytes {
        if context.is_empty() {
            return Bytes::new();
        }
        // `newest` is the context's moment if that is above all regions' values.
        let newest = context.newest();
        let latest = context.iter().map(|(_, hlc)| hlc).max();
        // With the maximum number of regions, a token has no space for a separate moment. The highest region value is raised to the
        // moment instead. This is safe, because a value that is too high can only make a replica wait longer.
        let full = context.regions.len() == REGIONS_MAX && !context.lists_nodes();
        let mut out = Encoder::default();
        let bit = |(region, _): (RegionId, Hlc)| 1u64.checked_shl(region.0.into());
        let regions: Option<u64> = context.iter().map(bit).sum();
        let version = match (regions, context.loss_mark, context.stage) {
            (Some(_), ..) if context.lists_nodes() || context.weak != Hlc::ZERO => TOKEN_VERSION,
            (Some(_), Some(_), _) => MARKED,
            (.., 0) => UNSTAGED,
            _ => STAGED,
        };
        out.u8(version);
        fixed(&mut out, cluster.0, 4);
        if let Some(regions) = regions.filter(|_| version >= MARKED) {
            out.number(regions);
        } else {
            out.u8(context.regions.len() as u8);
            context.iter().for_each(|(region, _)| out.u8(region.0));
        }
        fixed(&mut out, newest.0, 8);
        for (_, hlc) in context.iter() {
            let value = if full && Some(hlc) == latest {
                newest
            } else {
                hlc
            };
            out.number(newest.0 - value.0);
        }
        if version >= STAGED {
            out.number(context.stage);
        }
        if version == TOKEN_VERSION {
            out.number(context.loss_mark.map_or(0, |it| it.0.saturating_add(1)));
            out.number(distance(newest, context.weak));
            context.encode_list(&mut out);
        } else if let Some(mark) = context.loss_mark.filter(|_| version == MARKED) {
            out.number(mark.0);
        }
        let body = out.finish();
        let mut token = body.to_vec();
        token.extend_from_slice(&check(cluster, &body));
        Bytes::from(token)
    }

    /// Decodes a client's token.
    ///
    /// # Errors
    /// [`TokenError`] if the token is damaged, has a newer version, belongs to another cluster, or is from the future.
    pub fn decode(cluster: ClusterId, now: Now, token: &Bytes) -> Result<Context, TokenError> {
        if token.is_empty() {
            return Ok(Context::new());
        }
        match token[0] {
            UNSTAGED..=TOKEN_VERSION => {}
            found if found > TOKEN_VERSION && found < 0x20 => {
                return Err(TokenError::NewerVersion { found });
            }
            _ => return Err(TokenError::Malformed),
        }
        if token.len() < 5 + 4 || token.len() > TOKEN_BYTES_MAX {
            return Err(TokenError::Malformed);
        }
        if token[1..5] != cluster.0.to_be_bytes()[4..] {
            return Err(TokenError::OtherCluster);
        }
        let body = token.slice(..token.len() - 4);
        if token[token.len() - 4..] != check(cluster, &body) {
            return Err(TokenError::Malformed);
        }
        let mut context = fields(body.slice(5..), token[0]).ok_or(TokenError::Malformed)?;
        // A moment far in the future comes from a wrong clock, which made a value expire too early. Drop the moment instead of
        // rejecting the token.
        if check_ahead(now, context.moment).is_err() {
            context.moment = Hlc::ZERO;
        }
        check_ahead(now, context.newest())?;
        Ok(context)
    }

    /// The newest timestamp in a token, without checking that the token is valid.
    pub(crate) fn time_of(token: &[u8]) -> Option<Hlc> {
        let body = token.get(5..token.len().checked_sub(4)?)?;
        fields(Bytes::copy_from_slice(body), token[0]).map(|it| it.newest())
    }
}

fn fields(body: Bytes, version: u8) -> Option<Context> {
    let mut input = Decoder::new(&body);
    let regions: Vec<u8> = if version >= MARKED {
        let bits = input.number("regions").ok()?;
        (0..64).filter(|region| bits >> region & 1 == 1).collect()
    } else {
        let count = input.u8("count").ok()?;
        let regions = (0..count).map(|_| input.u8("region").ok());
        regions.collect::<Option<_>>()?
    };
    if regions.len() > REGIONS_MAX {
        return None;
    }
    let mut newest = 0;
    for _ in 0..8 {
        newest = newest << 8 | u64::from(input.u8("value").ok()?);
    }
    let mut context = Context::new();
    for region in regions {
        let behind = input.number("value").ok()?;
        context.raise(RegionId(region), Hlc(newest.checked_sub(behind)?));
    }
    context.pass(Hlc(newest));
    if version >= STAGED {
        context.stage = input.number("stage").ok()?;
    }
    if version == TOKEN_VERSION {
        context.loss_mark = input.number("loss mark").ok()?.checked_sub(1).map(Hlc);
        context.weak = at_distance(Hlc(newest), input.number("weak mark").ok()?)?;
        context.decode_list(&mut input)?;
    } else if version == MARKED {
        context.loss_mark = Some(Hlc(input.number("loss mark").ok()?));
    }
    input.is_empty().then_some(context)
}

fn fixed(out: &mut Encoder, value: u64, bytes: usize) {
    for byte in &value.to_be_bytes()[8 - bytes..] {
        out.u8(*byte);
    }
}

fn check(cluster: ClusterId, body: &[u8]) -> [u8; 4] {
    (xxhash_rust::xxh3::xxh3_64_with_seed(body, cluster.0) as u32).to_be_bytes()
}

#[cfg(test)]
crate::codec::round_trip::round_trip_tests!(Context);

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const HERE: ClusterId = ClusterId(77);

    fn contexts() -> impl Strategy<Value = Context> {
        // Clock values that cover the next centuries.
        let hlc = || 1u64..1 << 56;
        let pairs = proptest::collection::vec((0u8..16, hlc()), 0..16);
        (pairs, proptest::option::of(hlc())).prop_map(|(pairs, moment)| {
            let mut context = Context::new();
            for (region, hlc) in pairs {
                context.raise(RegionId(region), Hlc(hlc));
            }
            context.pass(Hlc(moment.unwrap_or_default()));
            context
        })
    }

    fn late() -> Now {
        Now {
            wall_ms: 1 << 60,
            ..Now::default()
        }
    }

    proptest! {
        #[test]
        fn tokens_round_trip_and_are_small(context in contexts()) {
            let token = SessionToken::encode(HERE, &context);
            prop_assert!(token.len() <= TOKEN_BYTES_MAX);
            prop_assert_eq!(SessionToken::decode(HERE, late(), &token), Ok(context.clone()));
            prop_assert_eq!(Context::from_record(&context.to_record()), Ok(context));
        }

        #[test]
        fn a_token_keeps_its_loss_mark_and_stays_small(mut context in contexts(), mark in 0u64..1 << 60, stage: u32) {
            prop_assume!(!context.is_empty());
            context.set_loss_mark(Some(Hlc(mark)));
            context.set_stage(stage.into());
            let token = SessionToken::encode(HERE, &context);
            prop_assert!(token.len() <= TOKEN_BYTES_MAX);
            prop_assert_eq!(SessionToken::decode(HERE, late(), &token), Ok(context));
        }

        #[test]
        fn join_is_a_least_upper_bound(a in contexts(), b in contexts(), c in contexts()) {
            let join = |x: &Context, y: &Context| { let mut j = x.clone(); j.join(y); j };
            prop_assert_eq!(join(&a, &b), join(&b, &a));
            prop_assert_eq!(join(&join(&a, &b), &c), join(&a, &join(&b, &c)));
            prop_assert_eq!(join(&a, &a), a);
        }

        #[test]
        fn a_damaged_token_is_detected(context in contexts(), at in any::<usize>(), bit in 0u8..8) {
            prop_assume!(!context.is_empty());
            let mut token = SessionToken::encode(HERE, &context).to_vec();
            let at = at % token.len();
            token[at] ^= 1 << bit;
            prop_assert!(SessionToken::decode(HERE, late(), &Bytes::from(token)).is_err());
        }

        #[test]
        fn decoding_a_token_of_random_bytes_never_panics(bytes in proptest::collection::vec(any::<u8>(), 1..200)) {
            let _ = SessionToken::decode(HERE, late(), &Bytes::from(bytes));
        }
    }

    #[test]
    fn merging_contexts_keeps_the_lower_loss_mark_and_ignores_a_missing_mark() {
        let marked = |value, mark: Option<u64>| {
            let mut context = Context::of(RegionId(0), Hlc(value));
            context.set_loss_mark(mark.map(Hlc));
            context
        };
        let mut session = marked(5, Some(0));
        session.join(&marked(9, Some(7)));
        assert_eq!(session, marked(9, Some(0)));
        session.advance(&marked(9, Some(7)));
        session.join(&marked(11, None));
        assert_eq!(session, marked(11, Some(7)));
    }

    #[test]
    fn a_token_with_the_largest_values_and_a_loss_mark_stays_within_its_size_limit() {
        let mut all = Context::new();
        for region in 0..REGIONS_MAX {
            all.raise(RegionId(region as u8), Hlc(1 + region as u64));
        }
        all.pass(Hlc((1 << 56) - 1));
        all.set_stage(u32::MAX.into());
        all.set_loss_mark(Some(Hlc(u64::MAX)));
        assert!(SessionToken::encode(HERE, &all).len() <= TOKEN_BYTES_MAX);
        all.mark_weak(Hlc(1));
        let token = SessionToken::encode(HERE, &all);
        assert!(SessionToken::decode(HERE, late(), &token).is_ok_and(|it| it.weak >= Hlc(1)));
    }

    #[test]
    fn a_token_with_all_regions_keeps_its_stage_and_stays_within_its_size_limit() {
        let (cluster, wall_ms) = (ClusterId(1), 1_800_000_000_000);
        let mut context = Context::of(RegionId(0), Hlc::from_ms(wall_ms));
        for region in 1..REGIONS_MAX as u8 {
            context.raise(RegionId(region), Hlc::from_ms(wall_ms - 1_000_000_000));
        }
        assert_eq!(SessionToken::encode(cluster, &context)[0], UNSTAGED);
        context.set_stage(u32::MAX.into());
        let token = SessionToken::encode(cluster, &context);
        let now = Now {
            wall_ms,
            monotonic: std::time::Duration::ZERO,
        };
        assert_eq!(SessionToken::decode(cluster, now, &token), Ok(context));
    }

    #[test]
    fn context_keeps_its_moment_until_a_region_value_reaches_it_and_its_token_stays_small() {
        let mut context = Context::of(RegionId(0), Hlc(5));
        context.pass(Hlc(4));
        assert_eq!(context, Context::of(RegionId(0), Hlc(5)));
        context.pass(Hlc(9));
        assert_eq!(
            (context.newest(), context.get(RegionId(0))),
            (Hlc(9), Hlc(5))
        );
        context.raise(RegionId(1), Hlc(9));
        let mut same = Context::of(RegionId(0), Hlc(5));
        same.raise(RegionId(1), Hlc(9));
        assert_eq!(context, same);

        let mut all = Context::new();
        for region in 0..REGIONS_MAX {
            all.raise(RegionId(region as u8), Hlc(1 + region as u64));
        }
        all.pass(Hlc((1 << 56) - 1));
        let token = SessionToken::encode(HERE, &all);
        assert!(token.len() <= TOKEN_BYTES_MAX, "{}", token.len());
        let back = SessionToken::decode(HERE, late(), &token).unwrap();
        assert_eq!(back.newest(), all.newest());
        assert!(all.iter().all(|(region, hlc)| back.get(region) >= hlc));
    }

    #[test]
    fn only_the_canonical_encoding_of_a_context_is_accepted() {
        let encoded = |pairs: &[(u64, u64)]| {
            let mut out = Encoder::record();
            out.list(pairs.iter().map(|(region, hlc)| (*region, Hlc(*hlc))));
            Context::from_record(&out.finish())
        };
        assert!(encoded(&[(1, 5), (2, 3)]).is_ok());
        assert!(encoded(&[(1, 5), (256, 6)]).is_ok());
        for wrong in [
            [(1, 5), (258, 6)],
            // A floor without a node, and a node that is behind its region's value although the floor is zero.
            [(1, 5), (513, 1)],
            [(1, 5), (769, 2)],
            [(1, 5), (256, 5)],
            [(2, 3), (1, 5)],
            [(1, 3), (1, 5)],
        ] {
            assert!(encoded(&wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn tokens_from_other_clusters_or_the_future_are_rejected() {
        let context = Context::of(RegionId(1), Hlc::from_ms(700_000));
        let token = SessionToken::encode(HERE, &context);
        assert_eq!(
            SessionToken::decode(ClusterId(78), late(), &token),
            Err(TokenError::OtherCluster)
        );
        let early = Now {
            wall_ms: 100_000,
            ..Now::default()
        };
        assert_eq!(
            SessionToken::decode(HERE, early, &token),
            Err(TokenError::FromFuture(ClockAhead { ahead_ms: 600_000 }))
        );
    }

    #[test]
    fn the_stored_encoding_of_a_context_matches_released_versions() {
        let mut context = Context::of(RegionId(2), Hlc(5));
        context.pass(Hlc(9));
        let released = Bytes::from_static(&[1, 2, 2, 5, 0x80, 2, 9]);
        assert_eq!(Context::from_record(&released), Ok(context.clone()));
        context.set_stage(7);
        assert_eq!(context.to_record(), released);
    }
}
