//! Follows the cluster's topology, and keeps a client for each node that serves the self-check's keyspace.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::try_join_all;
use hansa_client::admin::{KeyspaceInfo, NodeInfo, Standing, TopologyReply};
use hansa_client::{Builder, Client, FoundNode, split_endpoint};
use hansa_consistency::clock::Hlc;
use hansa_jepsen_check::history::History;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::probes::epoch_of;
use super::results::Results;
use super::{Options, Token};

pub(super) const REFRESH_EVERY: Duration = Duration::from_secs(10);

const CALL_WITHIN: Duration = Duration::from_secs(3);

/// A key must outlive its probe by far, and must not stay for long.
const TTL_MS: RangeInclusive<u64> = 5 * 60_000..=24 * 3_600_000;

/// A client that calls only one node.
#[derive(Clone)]
pub(super) struct Node {
    pub(super) name: String,
    pub(super) region: String,
    pub(super) client: Client,
    /// Whether a node of another cluster responds at this address. No request may be sent to it.
    pub(super) is_foreign: bool,
    url: String,
}

/// The cluster at one time.
pub(super) struct View {
    pub(super) taken: Instant,
    pub(super) nodes: Vec<Node>,
    /// The reason why no probe may run.
    pub(super) problem: Option<String>,
    /// The regions that vote on the keyspace.
    pub(super) voting_regions: Vec<String>,
    /// Whether some nodes may still use the quorums of the previous topology.
    is_rebalancing: bool,
    cluster_id: String,
    /// The addresses at which a node of another cluster has responded.
    foreign: BTreeSet<String>,
    epoch: u64,
    /// The incarnation of each node that has responded. It changes when the node starts without its data.
    incarnations: BTreeMap<String, u32>,
    ttl: Duration,
    /// The earliest and the latest time of the working nodes, in Unix milliseconds.
    clocks_ms: Option<(u64, u64)>,
}

/// Publishes a new view regularly.
pub(super) async fn follow(
    options: &Options,
    results: &Results,
    views: watch::Sender<Arc<View>>,
) -> Infallible {
    let mut reported = views.borrow().trouble();
    reported.iter().for_each(|it| results.log(it));
    loop {
        sleep(REFRESH_EVERY).await;
        let previous = Arc::clone(&views.borrow());
        let problem = match View::fetch(options, Some(&previous)).await {
            Ok(view) => {
                let problem = view.trouble();
                views.send_replace(Arc::new(view));
                problem
            }
            Err(error) => Some(format!("{error:#}")),
        };
        if problem != reported {
            results.log(
                problem
                    .as_deref()
                    .unwrap_or("all nodes and the keyspace are available again"),
            );
            reported = problem;
        }
    }
}

impl View {
    pub(super) async fn first(options: &Options) -> Result<View> {
        let view = View::fetch(options, None).await?;
        ensure!(
            view.foreign.is_empty(),
            "the endpoints belong to different clusters, and nothing was written: pass those of one cluster"
        );
        if let Some(problem) = &view.problem {
            bail!("nothing was written: {problem}");
        }
        // Also contact the other nodes, so that no probe goes to an address that belongs to another cluster.
        View::fetch(options, Some(&view)).await
    }

    async fn fetch(options: &Options, previous: Option<&View>) -> Result<View> {
        let taken = Instant::now();
        let known = previous.map_or(&[][..], |it| &it.nodes);
        let seeds = options
            .endpoints
            .iter()
            .map(|it| options.url(split_endpoint(it).1));
        let mut urls: BTreeSet<String> =
            seeds.chain(known.iter().map(|it| it.url.clone())).collect();
        urls.extend(previous.iter().flat_map(|it| it.foreign.iter().cloned()));
        let urls = Vec::from_iter(urls);
        let cluster_id = previous.map(|it| it.cluster_id.as_str());
        let builder = options
            .builder()
            .connect_timeout(CALL_WITHIN)
            .deadline(CALL_WITHIN);
        let found = builder.find_nodes(&urls, &[], cluster_id).await.context(
            "cannot read the status of any node; check --endpoint, --certs, and --token-file or --user",
        )?;
        let working = found.nodes.iter().map(|it| &it.status).filter(|it| {
            it.standing() == Standing::Voting && it.disk_trouble.is_empty() && !it.removed
        });
        let clocks: Vec<u64> = working.map(|it| Hlc(it.server_hlc).ms()).collect();
        let mut view = View {
            taken,
            nodes: Vec::new(),
            problem: None,
            voting_regions: Vec::new(),
            is_rebalancing: false,
            cluster_id: found.cluster_id.clone(),
            foreign: found.foreign.iter().map(|it| it.url.clone()).collect(),
            epoch: 0,
            incarnations: found
                .nodes
                .iter()
                .map(|it| (it.status.node.clone(), it.status.incarnation))
                .collect(),
            ttl: Duration::ZERO,
            clocks_ms: clocks
                .iter()
                .copied()
                .min()
                .zip(clocks.iter().copied().max()),
        };
        let Some(newest) = found.newest() else {
            view.problem = Some(
                "all responding nodes belong to another cluster; restart the self-check".to_owned(),
            );
            return Ok(view);
        };
        let topology = newest
            .admin
            .topology()
            .await
            .context("cannot read the topology")?;
        view.epoch = topology.epoch;
        let keyspace = suitable_keyspace(&topology, &options.keyspace);
        view.problem = keyspace.as_ref().err().map(ToString::to_string);
        view.ttl = Duration::from_millis(keyspace.as_ref().map_or(0, |it| it.ttl_ms));
        view.voting_regions = keyspace.as_ref().map_or(Vec::new(), |it| voters_of(it));
        view.is_rebalancing = topology.moving.is_some() || !topology.absent.is_empty();
        let restricted = keyspace.ok().filter(|it| it.restricted);
        let regions = topology.regions.iter().filter(|region| {
            !region.witness && restricted.is_none_or(|it| it.regions.contains(&region.name))
        });
        let nodes = regions.flat_map(|region| {
            region
                .nodes
                .iter()
                .map(|it| (&region.name, &it.name, options.url_of(it, &found.nodes)))
        });
        let nodes = nodes.map(async |(region, name, url)| {
            match known
                .iter()
                .find(|it| (&it.region, &it.name, &it.url) == (region, name, &url))
            {
                Some(node) => Ok(node.clone()),
                None => options.connect(region, name, url).await,
            }
        });
        view.nodes = try_join_all(nodes).await?;
        for node in &mut view.nodes {
            node.is_foreign = view.foreign.contains(&node.url);
        }
        Ok(view)
    }

    /// Describes what keeps the check from covering the whole cluster.
    fn trouble(&self) -> Option<String> {
        if let Some(problem) = &self.problem {
            return Some(format!("paused: {problem}"));
        }
        let missing = self
            .nodes
            .iter()
            .filter(|it| !self.incarnations.contains_key(&it.name));
        let describe = |it: &Node| {
            format!(
                "{} at {}{}",
                it.name,
                it.url,
                if it.is_foreign {
                    " (another cluster responds there)"
                } else {
                    ""
                }
            )
        };
        let missing = missing.map(describe).collect::<Vec<_>>().join(", ");
        (!missing.is_empty()).then(|| format!("no response from {missing}; if a node runs at another address, add that to --endpoint"))
    }

    /// The voting regions for a reply with this epoch. Empty if this view does not show them.
    pub(super) fn voters_at(&self, epoch: Option<u64>) -> &[String] {
        match epoch == Some(self.epoch) && !self.is_rebalancing {
            true => &self.voting_regions,
            false => &[],
        }
    }

    /// Returns a reason why a request that began in this view may have had other voting regions than its epoch suggests.
    pub(super) fn may_have_changed_voters(&self, later: &View) -> Option<&'static str> {
        (later.voting_regions != self.voting_regions)
            .then_some("the regions of the keyspace have changed")
    }

    /// Returns a reason why the staleness in receipts may not cover a write of this view, even if some replica still has the write.
    pub(super) fn may_have_lost_writer(&self, later: &View) -> Option<&'static str> {
        let has_lost_data = |(node, before): (&String, &u32)| {
            later.incarnations.get(node).is_some_and(|it| it != before)
        };
        let is_removed = |node: &Node| later.nodes.iter().all(|it| it.name != node.name);
        if self.incarnations.iter().any(has_lost_data) {
            Some("a node has lost its data")
        } else if self.nodes.iter().any(is_removed) {
            Some("a node was removed, possibly with its unreplicated writes")
        } else {
            None
        }
    }

    /// Returns a legitimate reason why the key of a probe that began in this view may have lost its value before a later view.
    pub(super) fn may_have_lost_key(&self, later: &View, probe: &History) -> Option<&'static str> {
        // Purging a keyspace and creating it again takes two changes. Replies with one epoch come from the same keyspace.
        let epochs: BTreeSet<u64> = probe.records.iter().filter_map(epoch_of).collect();
        let may_be_replaced =
            epochs.len() > 1 && !(self.epoch..=self.epoch + 1).contains(&later.epoch);
        let on_nodes = self
            .clocks_ms
            .zip(later.clocks_ms)
            .map(|(before, after)| Duration::from_millis(after.1.saturating_sub(before.0)));
        let kept = self
            .incarnations
            .iter()
            .filter_map(|(node, before)| Some(later.incarnations.get(node)? == before));
        if kept.max() == Some(false) || !later.foreign.is_subset(&self.foreign) {
            Some("the cluster has been replaced")
        } else if later.problem.is_some() || may_be_replaced {
            Some("the keyspace may have been changed or replaced")
        } else if self.taken.elapsed().max(on_nodes.unwrap_or_default())
            > self.ttl.min(later.ttl) / 2
        {
            Some(
                "the key may have expired, because the cluster's clock has jumped or this process was paused",
            )
        } else {
            None
        }
    }
}

fn voters_of(keyspace: &KeyspaceInfo) -> Vec<String> {
    let mut regions = keyspace.regions.clone();
    regions.retain(|it| !keyspace.read_only.contains(it));
    regions
}

fn suitable_keyspace<'a>(topology: &'a TopologyReply, name: &str) -> Result<&'a KeyspaceInfo> {
    let Some(keyspace) = topology.keyspaces.iter().find(|it| it.name == name) else {
        bail!(
            "keyspace {name:?} does not exist; create it with `hansa keyspace create {name} --type map --ttl 1h`"
        );
    };
    let problem = match keyspace {
        it if it.r#type != "map" => "is not of type map",
        it if !TTL_MS.contains(&it.ttl_ms) => "does not have a TTL between 5 minutes and 1 day",
        it if it.regional || it.mixing == "strong_only" => {
            "does not offer all of the levels eventual, session and strong"
        }
        it if !it.part_of.is_empty() || !it.encrypted_by.is_empty() => {
            "depends on another keyspace"
        }
        it => return Ok(it),
    };
    bail!(
        "keyspace {name:?} {problem}; give the self-check its own, as in `hansa keyspace create NAME --type map --ttl 1h`"
    )
}

impl Options {
    fn url(&self, address: &str) -> String {
        match (address.contains("://"), self.certs.is_some()) {
            (true, _) => address.to_owned(),
            (false, true) => format!("https://{address}"),
            (false, false) => format!("http://{address}"),
        }
    }

    /// A node's address in the topology, unless the node has responded only at another URL.
    fn url_of(&self, node: &NodeInfo, contacts: &[FoundNode]) -> String {
        let listed = self.url(&node.client_address);
        let urls = contacts
            .iter()
            .filter(|it| it.status.node == node.name)
            .map(|it| &it.url);
        urls.max_by_key(|it| **it == listed)
            .cloned()
            .unwrap_or(listed)
    }

    /// A builder with the credentials.
    fn builder(&self) -> Builder {
        let builder = self
            .certs
            .iter()
            .cloned()
            .fold(Client::builder(), Builder::certs);
        match &self.token {
            Some(Token::File(path)) => builder.token_file(path),
            Some(Token::Text(text)) => builder.token(text),
            None => builder,
        }
    }

    async fn connect(&self, region: &str, name: &str, url: String) -> Result<Node> {
        let builder = self
            .builder()
            .region(region)
            .stay_in_region()
            .endpoint(region, &url);
        Ok(Node {
            name: name.to_owned(),
            region: region.to_owned(),
            client: builder.build().await?,
            is_foreign: false,
            url,
        })
    }
}

#[cfg(test)]
mod tests {
    use hansa_jepsen_check::history::{Level, Op, Record};

    use super::super::probes::{Kind, Probe};
    use super::*;

    fn view(minute: u64) -> View {
        View {
            taken: Instant::now(),
            nodes: Vec::new(),
            problem: None,
            voting_regions: vec!["eu".to_owned(), "us".to_owned()],
            is_rebalancing: false,
            cluster_id: String::new(),
            foreign: BTreeSet::new(),
            epoch: 5,
            incarnations: [("a".to_owned(), 1), ("b".to_owned(), 1)].into(),
            ttl: Duration::from_secs(3600),
            clocks_ms: Some((minute * 60_000, minute * 60_000)),
        }
    }

    /// A history whose receipts have these epochs.
    fn replies(epochs: [u64; 2]) -> History {
        let reply = |epoch: u64| Record {
            receipt: Some(serde_json::json!({ "epoch": epoch })),
            ..Record::invoked(0, Op::Get, "k/a", Level::Strong, 0)
        };
        History {
            records: epochs.map(reply).into(),
        }
    }

    #[tokio::test]
    async fn node_of_another_cluster_is_named_and_counts_as_unavailable() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let client = Client::builder()
            .endpoint("eu", &url)
            .connect_timeout(Duration::from_millis(1))
            .build()
            .await
            .unwrap();
        let node = Node {
            name: "eu-1".to_owned(),
            region: "eu".to_owned(),
            client,
            is_foreign: true,
            url: url.clone(),
        };
        let view = View {
            nodes: vec![node],
            ..view(0)
        };
        assert!(
            view.trouble()
                .unwrap()
                .contains(&format!("eu-1 at {url} (another cluster"))
        );
        let mut probe = Probe::new(&view, "k", "a".to_owned()).unwrap();
        probe.run(Kind::Strong, &view).await;
        let errors: Vec<_> = probe
            .history
            .records
            .iter()
            .map(|it| it.error.as_deref())
            .collect();
        assert_eq!(errors, [Some("WRONG_ENDPOINT"); 2]);
    }

    #[test]
    fn voters_exclude_read_only_regions_and_are_unknown_during_a_topology_change() {
        let keyspace = KeyspaceInfo {
            regions: vec!["eu".to_owned(), "us".to_owned()],
            read_only: vec!["us".to_owned()],
            ..KeyspaceInfo::default()
        };
        let smaller = View {
            voting_regions: voters_of(&keyspace),
            ..view(0)
        };
        assert_eq!(smaller.voters_at(Some(5)), ["eu"]);
        assert!(smaller.voters_at(Some(6)).is_empty());
        let rebalancing = View {
            is_rebalancing: true,
            ..view(0)
        };
        assert!(rebalancing.voters_at(Some(5)).is_empty());
        assert!(view(0).may_have_changed_voters(&smaller).is_some());
        assert_eq!(view(0).may_have_changed_voters(&rebalancing), None);
    }

    #[test]
    fn lost_disk_explains_a_wrong_staleness_but_a_silent_node_does_not() {
        let explanation = |incarnation| {
            view(0).may_have_lost_writer(&View {
                incarnations: [("a".to_owned(), incarnation)].into(),
                ..view(0)
            })
        };
        assert_eq!(explanation(1), None);
        assert_eq!(explanation(2), Some("a node has lost its data"));
    }

    #[test]
    fn topology_changes_do_not_explain_replies_from_one_epoch() {
        let later = View {
            epoch: 7,
            ..view(1)
        };
        assert_eq!(view(0).may_have_lost_key(&later, &replies([6, 6])), None);
    }

    #[test]
    fn keyspace_must_be_an_ordinary_map_with_a_moderate_ttl() {
        let problem = |change: fn(&mut KeyspaceInfo)| {
            let mut keyspace = KeyspaceInfo {
                name: "k".to_owned(),
                r#type: "map".to_owned(),
                ttl_ms: 3_600_000,
                ..KeyspaceInfo::default()
            };
            change(&mut keyspace);
            let topology = TopologyReply {
                keyspaces: vec![keyspace],
                ..TopologyReply::default()
            };
            suitable_keyspace(&topology, "k")
                .err()
                .map(|it| it.to_string())
                .unwrap_or_default()
        };
        assert_eq!(problem(|_| {}), "");
        assert!(problem(|it| it.name.clear()).contains("does not exist"));
        assert!(problem(|it| it.r#type = "register".to_owned()).contains("not of type map"));
        assert!(problem(|it| it.ttl_ms = 0).contains("TTL"));
        assert!(problem(|it| it.ttl_ms = 10_000).contains("TTL"));
        assert!(problem(|it| it.regional = true).contains("levels"));
    }

    #[test]
    fn clock_jump_or_replaced_keyspace_or_cluster_explains_a_missing_key() {
        let is_excused = |epoch, [a, b]: [u32; 2]| {
            let incarnations = [("a".to_owned(), a), ("b".to_owned(), b)].into();
            view(0)
                .may_have_lost_key(
                    &View {
                        epoch,
                        incarnations,
                        ..view(1)
                    },
                    &replies([5, epoch]),
                )
                .is_some()
        };
        assert!(!is_excused(5, [1, 1]) && !is_excused(6, [1, 1]) && !is_excused(5, [1, 2]));
        assert!(is_excused(7, [1, 1]) && is_excused(4, [1, 1]) && is_excused(5, [2, 2]));
        assert!(
            view(0)
                .may_have_lost_key(&view(61), &replies([5, 5]))
                .unwrap()
                .contains("expired")
        );
        assert!(
            view(0)
                .may_have_lost_key(
                    &View {
                        problem: Some(String::new()),
                        ..view(1)
                    },
                    &replies([5, 5])
                )
                .unwrap()
                .contains("replaced")
        );
    }
}
