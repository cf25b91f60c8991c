//! Derives a cluster's health from the status replies of its nodes: the current problems, and the further failures that
//! the cluster can tolerate.
//!
//! A region is *up* if a majority of its nodes is up. Strong operations need a majority of the regions to be up. The
//! result reflects only what the queried nodes know. `hansa check` and `Cluster.Check`, which the web console shows, both
//! use this module.
//!
//! Read `health/membership.rs` first. It determines which nodes are members, and which members are *voters*, the nodes that count toward
//! quorums.
//!
//! `health/hub.rs` finds the problems of an edge site's link, which the site includes in its status. `health/domains.rs`
//! finds lost regions and zones. `health/durations.rs` formats the durations in messages about clocks.
//!
//! A rebalancing has three stages. In `learning`, only the old voters count. In `joint`, requests need a quorum of both the old and the new
//! voters. In `moved`, only the new voters count.

mod domains;
mod durations;
mod hub;
mod membership;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hansa_consistency::availability::ReplicaCount;
use hansa_consistency::quorum::majority;
use hansa_proto::v1::{KeyspaceStatus, Standing, StatusReply};

use self::membership::{NodesByName, reaches_majority};

pub use self::durations::{readable_difference, readable_duration};
pub(crate) use self::hub::{HubProblems, SITE_ID_PREFIX, is_site_id};
pub use self::membership::{Membership, Role};

/// The name or address of a queried node, and either its status or a description of why the query failed.
pub type Answer = (String, Result<StatusReply, String>);

/// The replication lag above which a check gives a warning by default.
pub const LAG_WARNING: Duration = Duration::from_secs(30);

/// How long a node counts as just started, in milliseconds.
const STARTUP_MS: u64 = 10_000;

/// The severity of a problem. The numbers are the exit codes of monitoring plugins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Severity {
    /// Nothing is wrong.
    Ok = 0,
    /// Clients are served, but the cluster needs attention.
    Warning = 1,
    /// Client requests are rejected.
    Critical = 2,
}

impl Severity {
    /// The name in upper case, as monitoring plugins print it.
    pub fn name(self) -> &'static str {
        match self {
            Severity::Ok => "OK",
            Severity::Warning => "WARNING",
            Severity::Critical => "CRITICAL",
        }
    }
}

/// A cluster's health, as far as the queried nodes know.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Health {
    /// The problems, the most severe first. A finding with [`Severity::Ok`] is only a note.
    pub findings: Vec<(Severity, String)>,
    /// The number of regions that have voters.
    pub regions: usize,
    /// The number of regions in which a majority of the voters is up.
    pub regions_up: usize,
    /// The keyspace that tolerates the fewest region failures.
    /// Holds the keyspace's name, the number of its voting regions, and the number of those regions that are up.
    narrowest: Option<(String, usize, usize)>,
    /// The number of voters.
    pub nodes: usize,
    /// The number of voters that are up: they are able to vote, and are not cut off from a majority of regions.
    pub nodes_up: usize,
    /// Whether the cluster is an edge site, whose single region means nothing to its operator.
    is_site: bool,
    /// Whether a responding node reaches a majority of regions. Regions can be up and still be cut off from each other.
    has_majority: bool,
    /// Whether every voter reports that its disk does not accept writes.
    rejects_all_writes: bool,
}

impl Health {
    /// Evaluates the answers. A node that lags more than `stale` behind a reachable peer causes a warning.
    pub fn of(answers: &[Answer], stale: Duration) -> Health {
        let replies = || {
            answers
                .iter()
                .filter_map(|(_, answer)| answer.as_ref().ok())
        };
        let membership = Membership::of(replies());
        let is_member =
            |it: &&StatusReply| !matches!(membership.role_of(it), Role::Removed | Role::Unlisted);
        let members: Vec<&StatusReply> = replies().filter(is_member).collect();
        let has_majority = members.iter().any(|it| reaches_majority(it));
        let domains = membership
            .newest
            .filter(|it| !it.waits_to_join)
            .into_iter()
            .flat_map(|it| domains::warnings(it, &members));
        let mut findings: Vec<(Severity, String)> =
            domains.map(|it| (Severity::Warning, it)).collect();
        for (url, answer) in answers {
            match answer {
                Ok(reply) => findings.extend(of_node(reply, membership.role_of(reply), stale)),
                Err(reason) => {
                    let what = format!("{url} is not responding: {reason}");
                    findings.push((Severity::Warning, what));
                }
            }
        }
        findings.extend(membership.newest.and_then(number_shortage));
        findings.extend(time_trouble(&members));
        let is_site = membership
            .newest
            .is_some_and(|it| is_site_id(&it.cluster_id));
        findings.extend(strong_outage(answers, is_site));
        let (current, next) = membership.voters();
        let keyspaces = membership
            .newest
            .filter(|_| !is_site)
            .map(|it| voting_regions(it, &members));
        let keyspaces = keyspaces.unwrap_or_default();
        // Without a majority of regions, one finding covers all keyspaces.
        for (keyspace, all, up) in keyspaces
            .iter()
            .filter(|(_, all, up)| has_majority && spare(*all, *up).is_none())
        {
            let what = format!(
                "keyspace {keyspace} has shards without a quorum: only {up} of its {all} voting regions are up for them"
            );
            findings.push((Severity::Critical, what));
        }
        findings.sort_by_key(|(severity, _)| std::cmp::Reverse(*severity));
        // Every node reports the problems of a unique index, a table, a restore or a dropped keyspace.
        let mut seen = BTreeSet::new();
        findings.retain(|it| seen.insert(it.clone()));
        // If rebalancing requires two quorums, report the set of voters that can lose fewer regions.
        let voters = next
            .as_ref()
            .filter(|it| spare_of(it) < spare_of(&current))
            .unwrap_or(&current);
        let (all, up) = count_regions(voters);
        let has_disk_trouble = |node: &str| {
            members
                .iter()
                .any(|it| it.node == node && !it.disk_trouble.is_empty())
        };
        // While rebalancing requires two quorums, both sets count, because weaker writes need only one of them.
        let all_voters = current.keys().chain(next.iter().flat_map(|it| it.keys()));
        Health {
            has_majority,
            rejects_all_writes: !current.is_empty() && all_voters.copied().all(has_disk_trouble),
            narrowest: keyspaces
                .into_iter()
                .min_by_key(|(_, all, up)| (spare(*all, *up), *all)),
            findings,
            is_site,
            regions: all,
            regions_up: up,
            nodes: voters.len(),
            nodes_up: voters.values().filter(|(_, is_up)| *is_up).count(),
        }
    }

    /// The severity of the most severe problem.
    pub fn severity(&self) -> Severity {
        let worst = self.findings.first();
        worst.map_or(Severity::Ok, |(severity, _)| *severity)
    }

    /// The number of regions that can fail before strong requests are rejected, or `None` if they are already rejected.
    pub fn spare_regions(&self) -> Option<usize> {
        // Regions that vote on no keyspace do not matter.
        let fewest = match &self.narrowest {
            Some((_, all, up)) => spare(*all, *up),
            None => spare(self.regions, self.regions_up),
        };
        fewest.filter(|_| self.has_majority)
    }

    /// Describes [`Health::spare_regions`] in one sentence.
    pub fn can_lose(&self) -> String {
        if self.is_site {
            let state = match self.nodes_up > 0 && self.has_majority {
                true => "is up",
                false => "is not fully available",
            };
            return format!("the edge site {state}");
        }
        if self.rejects_all_writes {
            return "no voting node can write to its disk: writes are refused at every level"
                .to_owned();
        }
        let (up, all) = (self.regions_up, self.regions);
        let mut there = format!("{up} of {all} regions are up");
        let mut requests = "strong requests";
        if !self.has_majority && spare(all, up).is_some() {
            there += ", but they cannot reach each other";
        } else if let Some((keyspace, all_voting, up_voting)) = &self.narrowest
            && self.spare_regions() != spare(all, up)
        {
            there += &format!(
                ", including {up_voting} of the {all_voting} voting regions of keyspace {keyspace}"
            );
            if self.spare_regions().is_none() {
                requests = "its strong requests";
            }
        }
        match self.spare_regions() {
            None if all == 0 => {
                "no quorum of regions is available: strong requests are refused".to_owned()
            }
            None => format!("{there}: {requests} are refused"),
            Some(0) => format!("{there}: {requests} will fail if one more region is lost"),
            Some(1) => format!("{there}: {requests} can tolerate the loss of one more region"),
            Some(spare) => {
                format!("{there}: {requests} can tolerate the loss of {spare} more regions")
            }
        }
    }
}

/// Returns each keyspace with the number of its voting regions, and the number of those that are up.
fn voting_regions(newest: &StatusReply, members: &[&StatusReply]) -> Vec<(String, usize, usize)> {
    // Ignore the nodes that are cut off from a keyspace's quorum, unless all are. Among the others, the worst view counts, because a broken
    // link between two regions makes both depend on a third.
    let rank = |count: &Option<(usize, usize)>| {
        count.map(|(all, up)| (spare(all, up).map(std::cmp::Reverse), up))
    };
    let mut best = BTreeMap::new();
    let current = members
        .iter()
        .filter(|it| it.configuration_version == newest.configuration_version);
    for keyspace in current.flat_map(|it| &it.keyspaces) {
        let count = keyspace
            .quorum
            .map(|it| (it.regions as usize, it.regions_up as usize));
        let known = best.entry(&keyspace.keyspace).or_insert(None);
        *known = std::cmp::max_by_key(count, *known, rank);
    }
    let count = |it: &KeyspaceStatus| {
        let (all, up) = (*best.get(&it.keyspace)?)?;
        Some((it.keyspace.clone(), all, up))
    };
    newest.keyspaces.iter().filter_map(count).collect()
}

/// The number of regions that can fail while a majority stays up, or `None` if no majority is up.
pub(crate) fn spare(all: usize, up: usize) -> Option<usize> {
    up.checked_sub(majority(all))
}

/// Returns the regions of these nodes, each with whether a majority of its nodes is up.
fn regions_up<'a>(nodes: &NodesByName<'a>) -> BTreeMap<&'a str, bool> {
    let mut counts: BTreeMap<&str, ReplicaCount> = BTreeMap::new();
    for &(region, is_up) in nodes.values() {
        let count = counts.entry(region).or_default();
        count.all += 1;
        count.up += usize::from(is_up);
    }
    let counts = counts.into_iter();
    counts
        .map(|(region, count)| (region, count.has_majority()))
        .collect()
}

/// Returns the number of regions of these nodes, and the number of regions that are up.
fn count_regions(nodes: &NodesByName<'_>) -> (usize, usize) {
    let regions = regions_up(nodes);
    (regions.len(), regions.values().filter(|it| **it).count())
}

/// Returns the number of regions that these voters can lose, or `None` if they have no quorum.
fn spare_of(voters: &NodesByName<'_>) -> Option<usize> {
    let (all, up) = count_regions(voters);
    spare(all, up)
}

/// Returns the warning that few numeric IDs are left for new nodes or keyspaces, if the reply has it. The warning concerns the whole
/// cluster, so one reply is enough.
fn number_shortage(reply: &StatusReply) -> Option<(Severity, String)> {
    let trouble = &reply.node_numbers_trouble;
    (!trouble.is_empty()).then(|| (Severity::Warning, trouble.clone()))
}

/// Returns the warning that cluster time differs from the clocks. It concerns the whole cluster, so it is taken from one reply. A node that
/// is cut off from a majority does not know the current clocks, and counts only if all nodes are cut off.
fn time_trouble(members: &[&StatusReply]) -> Option<(Severity, String)> {
    let aware = members.iter().filter(|it| it.time_lead_ms.is_some());
    let reply = aware.max_by_key(|it| (reaches_majority(it), !it.time_trouble.is_empty()))?;
    let trouble = &reply.time_trouble;
    (!trouble.is_empty()).then(|| (Severity::Warning, trouble.clone()))
}

/// Returns the finding for a cluster in which no responding node serves strong requests.
fn strong_outage(answers: &[Answer], is_site: bool) -> Option<(Severity, String)> {
    let replies = || {
        answers
            .iter()
            .filter_map(|(_, answer)| answer.as_ref().ok())
    };
    let is_closed = |reply: &StatusReply| reply.drained || reply.witness;
    if replies().any(|reply| reply.strong_available && !is_closed(reply) && !reply.waits_to_join) {
        return None;
    }
    let what = match (replies().next(), replies().all(is_closed)) {
        (None, _) => "no node is responding",
        _ if replies().all(|it| it.waits_to_join) => {
            "every responding node waits to join a cluster"
        }
        (_, true) if replies().any(|it| it.witness) => {
            "every responding node is drained or is a witness"
        }
        (_, true) => "every responding node is drained",
        _ if is_site => "the site cannot serve strong requests",
        _ if replies().any(|it| !is_closed(it) && reaches_majority(it)) => {
            "every responding node rejects strong requests for some keys"
        }
        _ => "no responding node that serves clients can reach a majority of regions",
    };
    Some((Severity::Critical, what.to_owned()))
}

/// Returns the problems of a node's own disk, clock, certificates and data.
fn local_problems(reply: &StatusReply) -> Vec<String> {
    let (node, mut wrong) = (&reply.node, Vec::new());
    if reply.drained {
        wrong.push(format!("{node} is drained"));
    }
    if !reply.disk_trouble.is_empty() {
        wrong.push(format!(
            "{node} is not accepting writes: {}",
            reply.disk_trouble
        ));
    }
    if reply.slow_sync_ms > 0 {
        wrong.push(format!(
            "{node} has a slow disk, which takes {} ms for each sync: check the disk and its load, or stop the node",
            reply.slow_sync_ms
        ));
    }
    if !reply.clock_trouble.is_empty() {
        wrong.push(format!("{node}: {}", reply.clock_trouble));
    }
    if !reply.certs_trouble.is_empty() {
        wrong.push(format!("{node}: {}", reply.certs_trouble));
    }
    if !reply.damage.is_empty() {
        wrong.push(format!("{node} found damaged data: {}", reply.damage));
    }
    if !reply.healed.is_empty() {
        wrong.push(format!("{node} replaced damaged files: {}", reply.healed));
    }
    if !reply.stuck_keyspaces.is_empty() {
        wrong.push(format!(
            "{node} cannot recover an interrupted transaction, so rows stay locked in {}: search the node's log for \
             `cannot recover a transaction` to find the cause",
            reply.stuck_keyspaces.join(", ")
        ));
    }
    wrong
}

/// Returns the problems that a node has with its peers.
fn peer_problems(reply: &StatusReply, stale: Duration) -> Vec<String> {
    let (node, mut wrong) = (&reply.node, Vec::new());
    for peer in &reply.peers {
        let other = &peer.node;
        let late = peer.staleness_ms.map(Duration::from_millis);
        if peer.evicted {
            wrong.push(format!("{other} is evicted"));
        } else if !peer.reachable {
            wrong.push(format!("{node} cannot reach {other}"));
        } else if peer.clock_disputed {
            wrong.push(format!(
                "the clock skew between {node} and {other} is too large"
            ));
        } else if let Some(late) = late.filter(|late| *late > stale) {
            let late = late.as_secs();
            wrong.push(format!("{node} is {late} s behind {other}"));
        }
    }
    wrong
}

/// Returns the problems that a node reports about itself and its peers.
fn of_node(reply: &StatusReply, role: Role, stale: Duration) -> Vec<(Severity, String)> {
    let node = &reply.node;
    let mut wrong = Vec::new();
    if role == Role::Removed {
        let what = format!("{node} was removed from the cluster: stop it and remove its endpoint");
        return vec![(Severity::Warning, what)];
    }
    if role == Role::Unlisted {
        wrong.push(format!(
            "{node} is not in the cluster's topology: add it, or stop it and remove its endpoint"
        ));
    }
    let warning = |what| (Severity::Warning, what);
    // A waiting node has no links, so it knows nothing about its peers or the network.
    if reply.waits_to_join {
        wrong.push(format!("{node} is not voting: {}", reply.awaiting));
        wrong.extend(local_problems(reply));
        return wrong.into_iter().map(warning).collect();
    }
    let serves_regional = reply.levels.iter().any(|it| it == "regional");
    if !reply.strong_available && !is_site_id(&reply.cluster_id) {
        wrong.push(match reaches_majority(reply) {
            true => format!(
                "{node} cannot reach enough replicas of some shards, and rejects strong requests for them"
            ),
            false if serves_regional => {
                format!("{node} cannot reach a majority of regions, but serves level regional")
            }
            false => format!("{node} cannot reach a majority of regions"),
        });
    }
    // After a disk failure, a node reopens its replica, which then stays in its non-voting startup state. Only the disk problem is reported
    // in that case, unless `awaiting` reports that the node is also recovering lost data.
    if reply.standing() != Standing::Voting
        && (reply.disk_trouble.is_empty() || !reply.awaiting.is_empty())
    {
        let why = match reply.awaiting.as_str() {
            "" if reply.uptime_ms < STARTUP_MS && reply.damage.is_empty() => "it has just started",
            "" => "its peers have not yet confirmed that its data is complete",
            why => why,
        };
        wrong.push(match serves_regional {
            true => format!("{node} is voting only within its region: {why}"),
            false => format!("{node} is not voting: {why}"),
        });
    }
    wrong.extend(local_problems(reply));
    wrong.extend(peer_problems(reply, stale));
    let lost = reply.lost_keyspaces.iter();
    let lost = lost.map(|it| (Severity::Critical, it.message.clone()));
    let failures = reply.hub_failures.iter();
    let critical = lost.chain(failures.map(|it| (Severity::Critical, it.clone())));
    wrong.extend_from_slice(&reply.hub_warnings);
    wrong.extend_from_slice(&reply.index_warnings);
    wrong.extend_from_slice(&reply.table_warnings);
    wrong.extend_from_slice(&reply.restore_warnings);
    wrong.extend_from_slice(&reply.default_warnings);
    wrong.extend_from_slice(&reply.link_warnings);
    let notes = reply.link_notes.iter().map(|it| (Severity::Ok, it.clone()));
    let warnings = wrong.into_iter().map(warning);
    critical.chain(warnings).chain(notes).collect()
}

#[cfg(test)]
mod tests;
