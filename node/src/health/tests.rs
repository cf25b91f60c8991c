//! Tests of the health verdict.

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
fn a_saturated_link_is_a_warning_but_a_bulk_transfer_is_only_a_note() {
    let (url, reply) = says(0, &[1, 2]);
    let mut reply = reply.unwrap();
    let check = |reply: &StatusReply| Health::of(&[(url.clone(), Ok(reply.clone()))], STALE);
    reply.link_notes.push("bulk".to_owned());
    assert_eq!(check(&reply).severity(), Severity::Ok);
    reply.link_warnings.push("saturated".to_owned());
    let expected = [(Severity::Warning, "saturated"), (Severity::Ok, "bulk")];
    let expected = expected.map(|(severity, what)| (severity, what.to_owned()));
    assert_eq!(check(&reply).findings, expected);
}

#[test]
fn a_slow_disk_is_named_with_its_sync_time() {
    let reply = StatusReply {
        node: "n1".to_owned(),
        slow_sync_ms: 650,
        ..StatusReply::default()
    };
    let problems = local_problems(&reply);
    assert!(
        problems[0].starts_with("n1 has a slow disk, which takes 650 ms"),
        "{problems:?}"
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
fn a_problem_of_cluster_time_is_reported_once_and_by_a_node_with_a_majority() {
    let timed = |(url, reply): Answer, trouble: &str| -> Answer {
        let reply = reply.map(|it| StatusReply {
            time_lead_ms: Some(0),
            time_trouble: trouble.to_owned(),
            ..it
        });
        (url, reply)
    };
    let jumped = [
        timed(says(0, &[1, 2]), "jumped, 59 minutes left"),
        timed(says(1, &[0, 2]), "jumped, 58 minutes left"),
        says(2, &[0, 1]),
    ];
    let expected = (Severity::Warning, "jumped, 58 minutes left".to_owned());
    assert_eq!(Health::of(&jumped, STALE).findings, [expected]);

    let reports_jump = |answers: &[Answer]| {
        let found = Health::of(answers, STALE).findings;
        found.iter().any(|(_, what)| what == "jumped")
    };
    let cut = [timed(says(0, &[1]), ""), timed(says(2, &[]), "jumped")];
    assert!(!reports_jump(&cut));
    assert!(reports_jump(&cut[1..]));
}

#[test]
fn a_restarted_node_in_an_isolated_region_is_reported_as_serving_regional() {
    let (url, reply) = says(2, &[]);
    let reply = reply.map(|it| StatusReply {
        standing: Standing::Asking.into(),
        levels: ["eventual", "session", "regional"]
            .map(str::to_owned)
            .into(),
        ..it
    });
    let found = Health::of(&[(url, reply)], STALE).findings;
    for expected in [
        "node-2 cannot reach a majority of regions, but serves level regional",
        "node-2 is voting only within its region: it has just started",
    ] {
        assert!(found.iter().any(|it| it.1 == expected), "{found:?}");
    }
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
    assert_eq!(health(&alone), (Severity::Critical, None, 1));
    assert_eq!(
        Health::of(&alone, STALE).can_lose(),
        "1 of 3 regions are up: strong requests are refused"
    );
    let apart = Health::of(&[says(0, &[]), says(1, &[]), says(2, &[])], STALE);
    assert_eq!(
        apart.can_lose(),
        "3 of 3 regions are up, but they cannot reach each other: strong requests are refused"
    );
    assert_eq!(health(&[]), (Severity::Critical, None, 0));
}

#[test]
fn a_lost_home_region_is_not_reported_as_a_total_outage() {
    let mut answers = [says(0, &[1]), says(1, &[0])];
    for (_, reply) in &mut answers {
        let reply = reply.as_mut().unwrap();
        reply.strong_available = false;
        reply.keyspaces.push(KeyspaceStatus {
            keyspace: "home".to_owned(),
            quorum: Some(hansa_proto::v1::KeyspaceQuorum {
                regions: 1,
                regions_up: 0,
            }),
            ..KeyspaceStatus::default()
        });
    }
    let health = Health::of(&answers, STALE);
    assert_eq!(
        health.can_lose(),
        "2 of 3 regions are up, including 0 of the 1 voting regions of keyspace home: its strong requests are refused"
    );
    assert!(
        health
            .findings
            .iter()
            .all(|it| !it.1.contains("majority of regions"))
    );
    assert!(
        health
            .findings
            .iter()
            .any(|it| it.1 == "region region-2 is down or unreachable")
    );
}

#[test]
fn a_node_with_a_failed_disk_is_down_and_has_not_just_started() {
    for standing in [Standing::Asking, Standing::Voting] {
        let mut failed = says(0, &[1, 2]).1.unwrap();
        (failed.standing, failed.disk_trouble) = (standing.into(), "a sync failed".to_owned());
        let health = Health::of(&[(String::new(), Ok(failed)), says(1, &[0, 2])], STALE);
        let expected = (
            Severity::Warning,
            "node-0 is not accepting writes: a sync failed".to_owned(),
        );
        assert_eq!((health.findings, health.regions_up), (vec![expected], 2));
    }
}

#[test]
fn summary_reports_that_writes_are_refused_only_if_every_disk_is_full() {
    let mut full = says(0, &[1, 2]).1.unwrap();
    full.disk_trouble = "the disk is full".to_owned();
    let summary = |reply| Health::of(&[(String::new(), Ok(reply))], STALE).can_lose();
    assert!(summary(full.clone()).starts_with("2 of 3 regions are up"));
    full.peers.clear();
    assert_eq!(
        summary(full),
        "no voting node can write to its disk: writes are refused at every level"
    );
}

#[test]
fn summary_counts_the_disk_of_a_leaving_node_only_while_that_node_votes() {
    // Only node 0 stays, and its disk is full.
    let mut full = says(0, &[1, 2]).1.unwrap();
    full.disk_trouble = "the disk is full".to_owned();
    full.leaving = vec!["node-1".to_owned(), "node-2".to_owned()];
    for (stage, refuses) in [("learning", false), ("joint", false), ("moved", true)] {
        full.move_stage = stage.to_owned();
        let summary = Health::of(&[(String::new(), Ok(full.clone()))], STALE).can_lose();
        let expected = "no voting node can write";
        assert_eq!(summary.starts_with(expected), refuses, "{stage}: {summary}");
    }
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
    let aware = StatusReply {
        epoch: 2,
        peers: Vec::new(),
        removed: true,
        ..unaware.clone()
    };
    for (reply, role) in [(aware, Role::Removed), (unaware, Role::Unlisted)] {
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

#[test]
fn tolerance_follows_the_voting_regions_and_the_links_between_them() {
    let seeing = |(url, reply): Answer, regions, regions_up| {
        let quorum = Some(hansa_proto::v1::KeyspaceQuorum {
            regions,
            regions_up,
        });
        let keyspaces = vec![KeyspaceStatus {
            quorum,
            ..KeyspaceStatus::default()
        }];
        (
            url,
            reply.map(|it| StatusReply {
                keyspaces,
                strong_available: regions_up * 2 > regions,
                ..it
            }),
        )
    };
    let one_link_cut = [seeing(says(0, &[1]), 3, 2), seeing(says(1, &[0, 2]), 3, 3)];
    assert_eq!(health(&one_link_cut), (Severity::Warning, Some(0), 3));
    let isolated = [seeing(says(0, &[1]), 3, 2), seeing(says(2, &[]), 3, 1)];
    assert_eq!(health(&isolated), (Severity::Warning, Some(0), 2));
    let read_only_regions_down = [seeing(says(0, &[]), 1, 1)];
    assert_eq!(
        health(&read_only_regions_down),
        (Severity::Warning, Some(0), 1)
    );
}

#[test]
fn a_node_that_waits_to_join_reports_only_that_and_not_the_network() {
    let mut waiting = says(0, &[]).1.unwrap();
    waiting.standing = Standing::Asking.into();
    waiting.waits_to_join = true;
    waiting.awaiting = "any text".to_owned();
    let health = Health::of(&[(String::new(), Ok(waiting))], STALE);
    let expected = [
        (
            Severity::Critical,
            "every responding node waits to join a cluster".to_owned(),
        ),
        (
            Severity::Warning,
            "node-0 is not voting: any text".to_owned(),
        ),
    ];
    assert_eq!(health.findings, expected);
}
