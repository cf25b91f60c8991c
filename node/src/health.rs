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
//! `health/hub.rs` finds the problems of an edge site's link, which the site includes in its status.
//!
//! A rebalancing has three stages. In `learning`, only the old voters count. In `joint`, requests need a quorum of both the old and the new
//! voters. In `moved`, only the new voters count.

mod hub;
mod membership;

use std::collections::BTreeMap;
use std::time::Duration;

use hansa_proto::v1::{Standing, StatusReply};

use self::membership::NodesByName;

pub(crate) use self::hub::{HubProblems, SITE_ID_PREFIX, is_site_id};
pub use self::membership::{Membership, Role};

/// The name or address of a queried node, and either its status or a description of why the query failed.
pub type Answer = (String, Result<StatusReply, String>);

/// The replication lag above which a check gives a warning by default.
pub const LAG_WARNING: Duration = Duration::from_secs(30);

/// The severity of a problem. The numbers are the exit codes of monitoring plugins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[non_exhaustive]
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
#[non_exhaustive]
pub struct Health {
    /// The problems, the most severe first.
    pub findings: Vec<(Severity, String)>,
    /// The number of regions that have voters.
    pub regions: usize,
    /// The number of regions in which a majority of the voters is up.
    pub regions_up: usize,
    /// The keyspace that tolerates the fewest region failures, among the keyspaces for which some regions are read-only and do not vote.
    /// Holds the keyspace's name, the number of its voting regions, and the number of those regions that are up.
    narrowest: Option<(String, usize, usize)>,
    /// The number of voters.
    pub nodes: usize,
    /// The number of voters that are up: they are currently able to vote, and reach a majority of regions.
    pub nodes_up: usize,
    /// Whether the cluster is an edge site, whose single region means nothing to its operator.
    is_site: bool,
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
        let mut findings: Vec<(Severity, String)> = Vec::new();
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
        let is_site = membership
            .newest
            .is_some_and(|it| is_site_id(&it.cluster_id));
        let is_closed = |reply: &StatusReply| reply.drained || reply.witness;
        if !replies().any(|reply| reply.strong_available && !is_closed(reply)) {
            let what = match (replies().next(), replies().all(is_closed)) {
                (None, _) => "no node is responding",
                (_, true) if replies().any(|it| it.witness) => {
                    "every responding node is drained or is a witness"
                }
                (_, true) => "every responding node is drained",
                _ if is_site => "the site cannot serve strong requests",
                _ => "no responding node that serves clients can reach a majority of regions",
            };
            findings.push((Severity::Critical, what.to_owned()));
        }
        findings.sort_by_key(|(severity, _)| std::cmp::Reverse(*severity));
        findings.dedup();
        let (current, next) = membership.voters();
        let regions = regions_up(&current);
        let keyspaces = membership.newest.into_iter().flat_map(|it| &it.keyspaces);
        let counted = keyspaces
            .filter(|it| !it.voting_regions.is_empty())
            .map(|it| {
                let is_up = |region: &&String| regions.get(region.as_str()) == Some(&true);
                let up = it.voting_regions.iter().filter(is_up).count();
                (it.keyspace.clone(), it.voting_regions.len(), up)
            });
        // If rebalancing requires two quorums, report the set of voters that can lose fewer regions.
        let voters = next
            .as_ref()
            .filter(|it| spare_of(it) < spare_of(&current))
            .unwrap_or(&current);
        let (all, up) = count_regions(voters);
        Health {
            narrowest: counted.min_by_key(|(_, all, up)| spare(*all, *up)),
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
        let of_all = spare(self.regions, self.regions_up);
        let narrowest = self.narrowest.iter().map(|(_, all, up)| spare(*all, *up));
        narrowest.fold(of_all, Ord::min)
    }

    /// Describes [`Health::spare_regions`] in one sentence.
    pub fn can_lose(&self) -> String {
        if self.is_site {
            let state = match self.nodes_up {
                0 => "is not fully available",
                _ => "is up",
            };
            return format!("the edge site {state}");
        }
        let (up, all) = (self.regions_up, self.regions);
        let mut there = format!("{up} of {all} regions are up");
        if let Some((keyspace, all_voting, up_voting)) = &self.narrowest
            && self.spare_regions() < spare(all, up)
        {
            there += &format!(
                ", including {up_voting} of the {all_voting} voting regions of keyspace {keyspace}"
            );
        }
        match self.spare_regions() {
            // Without a quorum, even running nodes count as down, so a count of zero would wrongly suggest that all nodes have stopped.
            None if up == 0 => {
                "no quorum of regions is available: strong requests are refused".to_owned()
            }
            None => format!("{there}: strong requests are refused"),
            Some(0) => format!("{there}: strong requests will fail if one more region is lost"),
            Some(1) => format!("{there}: strong requests can tolerate the loss of one more region"),
            Some(spare) => {
                format!("{there}: strong requests can tolerate the loss of {spare} more regions")
            }
        }
    }
}

/// The number of regions that can fail while a majority stays up, or `None` if no majority is up.
fn spare(all: usize, up: usize) -> Option<usize> {
    up.checked_sub(all / 2 + 1)
}

/// Returns the regions of these nodes, each with whether a majority of its nodes is up.
fn regions_up<'a>(nodes: &NodesByName<'a>) -> BTreeMap<&'a str, bool> {
    let mut counts: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
    for &(region, is_up) in nodes.values() {
        let (all, up) = counts.entry(region).or_default();
        (*all, *up) = (*all + 1, *up + usize::from(is_up));
    }
    let counts = counts.into_iter();
    counts
        .map(|(region, (all, up))| (region, up * 2 > all))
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
    if !reply.strong_available && !is_site_id(&reply.cluster_id) {
        wrong.push(format!("{node} cannot reach a majority of regions"));
    }
    // After a disk failure, a node reopens its replica, which then stays in its non-voting startup state. Only the disk problem is reported
    // in that case, unless `awaiting` reports that the node is also recovering lost data.
    if reply.standing() != Standing::Voting
        && (reply.disk_trouble.is_empty() || !reply.awaiting.is_empty())
    {
        let why = match reply.awaiting.as_str() {
            "" => "it has just started",
            why => why,
        };
        wrong.push(format!("{node} is not voting: {why}"));
    }
    if reply.drained {
        wrong.push(format!("{node} is drained"));
    }
    if !reply.disk_trouble.is_empty() {
        wrong.push(format!(
            "{node} is not accepting writes: {}",
            reply.disk_trouble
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
    let warning = |what| (Severity::Warning, what);
    let lost = reply.lost_keyspaces.iter();
    let lost = lost.map(|it| (Severity::Critical, it.message.clone()));
    let failures = reply.hub_failures.iter();
    let critical = lost.chain(failures.map(|it| (Severity::Critical, it.clone())));
    wrong.extend_from_slice(&reply.hub_warnings);
    critical.chain(wrong.into_iter().map(warning)).collect()
}

#[cfg(test)]
mod tests {
    use hansa_proto::v1::PeerStatus;

    use super::*;

    const STALE: Duration = LAG_WARNING;

    /// The status of node `own`, which reaches the nodes in `reached`. The cluster has three nodes, each in its own region.
    fn says(own: usize, reached: &[usize]) -> Answer {
        let name = |node: usize| (format!("node-{node}"), format!("region-{node}"));
        let peer = |other: usize| {
            let (node, region) = name(other);
            let there = reached.contains(&other);
            PeerStatus {
                node,
                region,
                reachable: there,
                votes: there,
                staleness_ms: Some(if there { 400 } else { 90_000 }),
                ..PeerStatus::default()
            }
        };
        let (node, region) = name(own);
        let reply = StatusReply {
            node,
            region,
            standing: Standing::Voting.into(),
            strong_available: !reached.is_empty(),
            peers: (0..3).filter(|other| *other != own).map(peer).collect(),
            ..StatusReply::default()
        };
        (format!("http://{own}"), Ok(reply))
    }

    fn health(answers: &[Answer]) -> (Severity, Option<usize>, usize) {
        let health = Health::of(answers, STALE);
        (health.severity(), health.spare_regions(), health.nodes_up)
    }

    #[test]
    fn a_healthy_cluster_can_lose_a_region() {
        let all = [says(0, &[1, 2]), says(1, &[0, 2]), says(2, &[0, 1])];
        assert_eq!(health(&all), (Severity::Ok, Some(1), 3));
        assert_eq!(health(&all[..1]), (Severity::Ok, Some(1), 3));
        let words = Health::of(&all, STALE).can_lose();
        assert_eq!(
            words,
            "3 of 3 regions are up: strong requests can tolerate the loss of one more region"
        );
    }

    #[test]
    fn a_wrong_clock_is_not_reported_as_a_disk_problem() {
        let (url, reply) = says(0, &[1, 2]);
        let reply = reply.map(|it| StatusReply {
            clock_trouble: "its clock is ahead".to_owned(),
            writable: false,
            ..it
        });
        let expected = (Severity::Warning, "node-0: its clock is ahead".to_owned());
        assert_eq!(Health::of(&[(url, reply)], STALE).findings, [expected]);
    }

    #[test]
    fn a_partitioned_region_counts_as_down_even_if_its_node_answers() {
        let cut = [says(0, &[1]), says(1, &[0]), says(2, &[])];
        assert_eq!(health(&cut), (Severity::Warning, Some(0), 2));
        let found = Health::of(&cut, STALE).findings;
        let expected = "node-2 cannot reach a majority of regions".to_owned();
        assert!(found.contains(&(Severity::Warning, expected)), "{found:?}");
    }

    #[test]
    fn an_unrecoverable_keyspace_is_critical_even_if_all_nodes_are_up() {
        let (url, reply) = says(0, &[1, 2]);
        let mut reply = reply.unwrap();
        let message = "keyspace drafts is lost".to_owned();
        reply.lost_keyspaces.push(Default::default());
        reply.lost_keyspaces[0].message.clone_from(&message);
        let health = Health::of(&[(url, Ok(reply))], STALE);
        assert_eq!(health.findings, [(Severity::Critical, message)]);
        assert_eq!(health.nodes_up, 3);
    }

    #[test]
    fn a_site_is_healthy_with_one_node_unless_its_link_has_a_problem() {
        let mut site = says(0, &[1]).1.unwrap();
        site.peers.clear();
        let severity = |site: &StatusReply| health(&[(String::new(), Ok(site.clone()))]).0;
        assert_eq!(severity(&site), Severity::Ok);
        site.hub_warnings.push("offline".to_owned());
        assert_eq!(severity(&site), Severity::Warning);
        site.hub_failures.push("full".to_owned());
        assert_eq!(severity(&site), Severity::Critical);
    }

    #[test]
    fn the_health_of_a_site_does_not_mention_regions() {
        for (reached, summary) in [(&[1][..], "is up"), (&[], "is not fully available")] {
            let mut site = says(0, reached).1.unwrap();
            (site.cluster_id, site.peers) = ("site-0123456789abcdef".to_owned(), Vec::new());
            let health = Health::of(&[(String::new(), Ok(site))], STALE);
            assert_eq!(health.can_lose(), format!("the edge site {summary}"));
            assert_eq!(health.severity() == Severity::Critical, reached.is_empty());
            assert!(health.findings.iter().all(|it| !it.1.contains("region")));
        }
    }

    #[test]
    fn a_shortage_of_node_numbers_is_reported_once() {
        let message = "only 9 more nodes can join the cluster".to_owned();
        let mut answers = [says(0, &[1, 2]), says(1, &[0, 2])];
        for (_, reply) in &mut answers {
            let reply = reply.as_mut().unwrap();
            reply.node_numbers_trouble.clone_from(&message);
        }
        let findings = Health::of(&answers, STALE).findings;
        assert_eq!(findings, [(Severity::Warning, message)]);
    }

    #[test]
    fn a_lost_majority_is_critical() {
        let alone = [says(0, &[])];
        assert_eq!(health(&alone), (Severity::Critical, None, 0));
        assert_eq!(
            Health::of(&alone, STALE).can_lose(),
            "no quorum of regions is available: strong requests are refused"
        );
        assert_eq!(health(&[]), (Severity::Critical, None, 0));
    }

    #[test]
    fn drained_nodes_serve_no_clients() {
        let drained = |own: usize, reached: &[usize]| {
            let (url, reply) = says(own, reached);
            let reply = reply.map(|it| StatusReply {
                drained: true,
                ..it
            });
            (url, reply)
        };
        let one = [drained(0, &[1, 2]), says(1, &[0, 2])];
        assert_eq!(health(&one), (Severity::Warning, Some(1), 3));
        let all = [drained(0, &[1, 2]), drained(1, &[0, 2])];
        assert_eq!(health(&all), (Severity::Critical, Some(1), 3));
    }

    /// The reply of `node-0` while rebalancing adds the unreachable `node-3`. `node-2` is down.
    fn adding(stage: &str, region: &str) -> Answer {
        let (url, reply) = says(0, &[1]);
        let mut reply = reply.unwrap();
        reply.peers.push(PeerStatus {
            node: "node-3".to_owned(),
            region: region.to_owned(),
            ..PeerStatus::default()
        });
        (reply.move_stage, reply.joining) = (stage.to_owned(), vec!["node-3".to_owned()]);
        (url, Ok(reply))
    }

    #[test]
    fn a_joining_node_counts_as_a_voter_from_the_joint_stage_on() {
        for region in ["region-0", "region-3"] {
            let learning = Health::of(&[adding("learning", region)], STALE);
            assert_eq!((learning.regions, learning.regions_up), (3, 2));
            assert_eq!((learning.nodes, learning.spare_regions()), (3, Some(0)));
            for stage in ["joint", "moved"] {
                let later = Health::of(&[adding(stage, region)], STALE);
                assert_eq!((later.nodes, later.spare_regions()), (4, None), "{stage}");
            }
        }
    }

    #[test]
    fn a_leaving_node_counts_as_a_voter_until_the_joint_stage_ends() {
        for (stage, regions) in [("learning", 3), ("joint", 3), ("moved", 2)] {
            let (url, reply) = says(0, &[1]);
            let mut reply = reply.unwrap();
            (reply.move_stage, reply.leaving) = (stage.to_owned(), vec!["node-2".to_owned()]);
            let health = Health::of(&[(url, Ok(reply))], STALE);
            assert_eq!((health.regions, health.regions_up), (regions, 2), "{stage}");
        }
    }

    #[test]
    fn a_removed_node_does_not_count_as_a_voter_even_if_it_is_unaware_of_its_removal() {
        let mut member = says(0, &[1]).1.unwrap();
        member.peers.truncate(1);
        member.epoch = 2;
        let unaware = says(2, &[]).1.unwrap();
        let released = StatusReply {
            epoch: 2,
            peers: Vec::new(),
            ..unaware.clone()
        };
        let aware = StatusReply {
            removed: true,
            ..released.clone()
        };
        for (reply, role) in [
            (aware, Role::Removed),
            (released, Role::Unlisted),
            (unaware, Role::Unlisted),
        ] {
            let membership = Membership::of([&member, &reply].into_iter());
            assert_eq!(membership.role_of(&reply), role);
            let answers = [member.clone(), reply].map(|it| (it.node.clone(), Ok(it)));
            let health = Health::of(&answers, STALE);
            assert_eq!((health.regions, health.regions_up, health.nodes), (2, 2, 2));
            assert_eq!(health.severity(), Severity::Warning);
        }
    }

    #[test]
    fn a_lagging_node_is_reported() {
        let (url, reply) = says(0, &[1, 2]);
        let mut reply = reply.unwrap();
        reply.peers[1].staleness_ms = Some(31_000);
        let health = Health::of(&[(url, Ok(reply))], STALE);
        let expected = (Severity::Warning, "node-0 is 31 s behind node-2".to_owned());
        assert_eq!(health.findings, [expected]);
    }
}
