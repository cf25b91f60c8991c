//! Receipts are accurate about the level, the serving node and durability (own definition;
//! `docs/reference/guarantees.md`, Receipts).
//!
//! - The achieved level is at least the requested level.
//! - The serving node and region are the ones that the client called.
//! - A strong operation was decided by a majority of regions. With several regions, it took a round trip between them.
//!   A strong read has no staleness.
//! - A weaker write is durable in the serving region and in the requested number of other regions. It took a round trip
//!   between regions only if it had to wait for them or for their shares of a quota.
//!
//! The regions and nodes are those that the history names. A history of the self-check names only a few, so its lines list the
//! `voting_regions`. For such a line, the level must be exactly the requested level, and the serving node is not checked, because
//! an address of a production cluster can pass to another node at any time.
//!
//! Missing fields are not checked. The `staleness` checker verifies the reported staleness.

use std::collections::{BTreeMap, BTreeSet};

use super::receipt::Receipt;
use super::{Verdict, Violation};
use crate::history::{History, Level, Op, Record, Status};

/// Name of the property.
pub const NAME: &str = "receipts";

/// Decides the property over every successful client operation with a receipt.
#[must_use]
pub fn check(history: &History) -> Verdict {
    let cluster = Cluster::of(history);
    let mut unknown = None;
    for (line, record) in history.records.iter().enumerate() {
        if !record.op.is_client() || record.status != Status::Ok {
            continue;
        }
        let fault = match Receipt::of(record) {
            Ok(None) => continue,
            Ok(Some(receipt)) => cluster.judge(record, &receipt),
            Err(why) => Err(why),
        };
        match fault {
            Ok(None) => {}
            Ok(Some(explanation)) => {
                return Violation::verdict(history, NAME, explanation, vec![line]);
            }
            Err(why) => unknown = unknown.or(Some(format!("line {}: {why}", line + 1))),
        }
    }
    unknown.map_or(Verdict::Ok, |why| Verdict::Unknown { why })
}

/// The cluster's topology, as derived from the history.
struct Cluster<'h> {
    regions: BTreeSet<&'h str>,
    /// Nodes and, where a line names both, their regions.
    nodes: BTreeMap<&'h str, Option<&'h str>>,
}

impl<'h> Cluster<'h> {
    fn of(history: &'h History) -> Self {
        let mut cluster = Self {
            regions: BTreeSet::new(),
            nodes: BTreeMap::new(),
        };
        for record in history.records.iter().filter(|r| r.op != Op::Nemesis) {
            let region = record.region.as_deref();
            cluster.regions.extend(region);
            if let Some(node) = record.node.as_deref() {
                let known = cluster.nodes.entry(node).or_default();
                *known = known.or(region);
            }
        }
        cluster
    }

    fn region_of(&self, node: &str) -> Option<&'h str> {
        self.nodes.get(node).copied().flatten()
    }

    /// Explains the first false statement in a receipt.
    fn judge(&self, record: &Record, receipt: &Receipt<'_>) -> Result<Option<String>, String> {
        let reached = receipt.level()?;
        let lists_voters = record.voting_regions().is_some();
        if let (Some(reached), Some(asked)) = (reached, record.level)
            && (reached < asked || (lists_voters && reached != asked))
        {
            let text =
                format!("the receipt reports level {reached:?}, but {asked:?} was requested");
            return Ok(Some(text.to_lowercase()));
        }
        let fault = self
            .server(record, receipt)
            .or_else(|| self.participants(receipt))
            .filter(|_| !lists_voters);
        let fault = fault.or_else(|| match record.level == Some(Level::Strong) {
            true => self.strong(record, receipt),
            false => self.weak(record, receipt),
        });
        Ok(fault)
    }

    /// Checks that the serving node and region are the ones that the client called.
    fn server(&self, record: &Record, receipt: &Receipt<'_>) -> Option<String> {
        if let Some(served_by) = receipt.served_by {
            match record.node.as_deref() {
                Some(node) if node != served_by => {
                    return Some(format!(
                        "{served_by} served the request, but it was sent to {node}"
                    ));
                }
                None if !self.nodes.is_empty() && !self.nodes.contains_key(served_by) => {
                    return Some(format!(
                        "{served_by} served the request, but is not a node in this run"
                    ));
                }
                _ => {}
            }
        }
        let (served_in, region) = (receipt.served_in?, record.region.as_deref()?);
        (served_in != region)
            .then(|| format!("the request was served in {served_in}, but it was sent to {region}"))
    }

    /// Finds regions in the receipt that do not exist.
    fn participants(&self, receipt: &Receipt<'_>) -> Option<String> {
        let regions = receipt.regions.as_deref()?;
        let durable = receipt.durable_regions.iter().flatten();
        let mut named = regions.iter().chain(durable);
        let alien = named.find(|region| !self.regions.contains(**region))?;
        Some(format!(
            "the receipt lists {alien}, which is not a region in this run"
        ))
    }

    fn strong(&self, record: &Record, receipt: &Receipt<'_>) -> Option<String> {
        let voters: BTreeSet<&str> = match record.voting_regions() {
            Some(regions) => regions.into_iter().collect(),
            None => self.regions.clone(),
        };
        let writes = record.op.is_write().then_some(&receipt.durable_regions);
        let lists = [
            ("was decided in", Some(&receipt.regions)),
            ("is durable in", writes),
        ];
        for (what, list) in lists {
            let Some(Some(list)) = list else { continue };
            let named = voters.iter().filter(|it| list.contains(*it)).count();
            if !voters.is_empty() && named <= voters.len() / 2 {
                return Some(format!(
                    "a strong operation {what} {named} of {} regions",
                    voters.len()
                ));
            }
        }
        if let (Some(regions), Some(replicas)) = (&receipt.regions, &receipt.replicas) {
            // The converse does not hold, because one voter is not a majority of its region.
            let voted: BTreeSet<&str> = replicas.iter().filter_map(|r| self.region_of(r)).collect();
            let known = replicas.iter().all(|r| self.region_of(r).is_some());
            let silent = regions.iter().find(|region| !voted.contains(**region));
            if let Some(region) = silent.filter(|_| known) {
                return Some(format!(
                    "{region} took part, but the receipt lists none of its nodes"
                ));
            }
        }
        if voters.len() > 1 && receipt.wan_round_trips == Some(0) {
            return Some("a strong operation reports no round trip between regions".to_owned());
        }
        match receipt.staleness_ms {
            Some(0) => None,
            _ if record.op.is_write() => None,
            Some(stale) => Some(format!("a strong read is {stale} ms stale")),
            None => Some("a strong read does not report its staleness".to_owned()),
        }
    }

    fn weak(&self, record: &Record, receipt: &Receipt<'_>) -> Option<String> {
        let asked = u64::from(record.ack_regions.unwrap_or(0));
        if receipt.forwarded_to.is_none() && record.level == Some(Level::Eventual) {
            match receipt.wan_round_trips {
                Some(trips) if trips > 0 && asked == 0 && !record.takes() => {
                    return Some(format!(
                        "{trips} round trips are reported for a purely local operation"
                    ));
                }
                Some(0) if asked > 0 => {
                    return Some(format!(
                        "the operation waited for {asked} regions, but reports no round trip"
                    ));
                }
                _ => {}
            }
        }
        if !record.op.is_write() {
            return None;
        }
        let durable = receipt.durable_regions.as_deref()?;
        let served = match receipt.forwarded_to.or(receipt.served_by) {
            Some(node) => self.region_of(node),
            None => receipt.served_in,
        };
        if let Some(region) = served.filter(|region| !durable.contains(region)) {
            return Some(format!("a write that {region} served is not durable there"));
        }
        let named: BTreeSet<&str> = durable.iter().copied().collect();
        (named.len() as u64 <= asked).then(|| {
            format!(
                "a write is durable in {} regions, but {asked} besides the local region were requested",
                named.len()
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::checker::testing::*;

    /// A receipt as real runs record it, with some fields changed.
    fn receipt(level: &str, changed: Value) -> Value {
        let strong = level == "strong";
        let regions = if strong {
            json!(["eu", "us"])
        } else {
            json!(["eu"])
        };
        let mut receipt = json!({
            "level": level,
            "staleness_ms": if strong { 0 } else { 7 },
            "served_by": "eu-1",
            "served_in": "eu",
            "replicas": if strong { json!(["eu-1", "us-1"]) } else { json!(["eu-1"]) },
            "regions": regions,
            "durable_regions": regions,
            "wan_round_trips": u8::from(strong),
            "absorbed": false,
            "merged": false,
            "forwarded_to": null,
            "epoch": 1,
            "attempts": 1,
            "elapsed_us": 900,
        });
        for (name, value) in changed.as_object().unwrap() {
            receipt[name] = value.clone();
        }
        receipt
    }

    fn asked(what: Op, level: Level, changed: Value) -> Record {
        let name = serde_json::to_value(level).unwrap();
        Record {
            node: Some("eu-1".into()),
            region: Some("eu".into()),
            receipt: Some(receipt(name.as_str().unwrap(), changed)),
            ..op(1, what, level, 10, 20)
        }
    }

    fn judged(record: Record) -> Verdict {
        let end = |node: &str| Record {
            node: Some(format!("{node}-1")),
            ..last(node, None)
        };
        check(&history([record, end("eu"), end("us"), end("ap")]))
    }

    #[track_caller]
    fn lies(record: Record, part: &str) {
        assert_violation(&judged(record), part, &[0]);
    }

    #[test]
    fn true_receipts_pass() {
        for level in [Eventual, Session, Strong] {
            for what in [Op::Get, Op::Put] {
                assert_eq!(judged(asked(what, level, json!({}))), Verdict::Ok);
            }
        }
        let more =
            json!({"durable_regions": ["eu", "ap"], "regions": ["eu", "ap"], "wan_round_trips": 1});
        let mut acked = asked(Op::Put, Eventual, more);
        acked.ack_regions = Some(1);
        assert_eq!(judged(acked), Verdict::Ok);
        let forwarded = json!({
            "forwarded_to": "us-1", "replicas": ["us-1"], "regions": ["us"], "durable_regions": ["us"],
            "wan_round_trips": 1, "staleness_ms": null,
        });
        assert_eq!(judged(asked(Op::Put, Session, forwarded)), Verdict::Ok);
        // A stronger level than requested is valid, and so is a partial receipt.
        let mut better = asked(Op::Get, Strong, json!({}));
        better.level = Some(Eventual);
        better.receipt.as_mut().unwrap()["wan_round_trips"] = json!(0);
        assert_eq!(judged(better), Verdict::Ok);
        let mut other = asked(Op::Get, Strong, json!({}));
        other.receipt = Some(json!({"level": "strong", "staleness_ms": 0, "revision": 5}));
        assert_eq!(judged(other), Verdict::Ok);
    }

    #[test]
    fn level_and_server_must_match_the_request() {
        lies(
            asked(Op::Get, Strong, json!({"level": "session"})),
            "reports level session, but strong was requested",
        );
        lies(
            asked(Op::Get, Eventual, json!({"served_by": "us-1"})),
            "us-1 served the request, but it was sent to eu-1",
        );
        lies(
            asked(Op::Get, Eventual, json!({"served_in": "us"})),
            "the request was served in us, but it was sent to eu",
        );
        let mut alone = asked(Op::Get, Eventual, json!({"served_by": "xx-1"}));
        alone.node = None;
        lies(
            alone,
            "xx-1 served the request, but is not a node in this run",
        );
        lies(
            asked(Op::Get, Session, json!({"regions": ["eu", "mars"]})),
            "the receipt lists mars",
        );
    }

    #[test]
    fn strong_receipts_report_a_majority_and_a_round_trip() {
        let few = json!({"regions": ["eu"], "replicas": ["eu-1"]});
        lies(asked(Op::Get, Strong, few), "decided in 1 of 3 regions");
        let twice = json!({"durable_regions": ["eu", "eu"]});
        lies(asked(Op::Put, Strong, twice), "durable in 1 of 3 regions");
        lies(
            asked(Op::Put, Strong, json!({"replicas": ["eu-1", "ap-1"]})),
            "us took part, but the receipt lists none of its nodes",
        );
        // A replica may vote in a region that did not reach a majority.
        let one_more = json!({"replicas": ["eu-1", "us-1", "ap-1"]});
        assert_eq!(judged(asked(Op::Put, Strong, one_more)), Verdict::Ok);
        lies(
            asked(Op::Put, Strong, json!({"wan_round_trips": 0})),
            "reports no round trip between regions",
        );
        lies(
            asked(Op::Get, Strong, json!({"staleness_ms": 3})),
            "a strong read is 3 ms stale",
        );
        lies(
            asked(Op::Get, Strong, json!({"staleness_ms": null})),
            "does not report its staleness",
        );
    }

    #[test]
    fn weak_writes_are_durable_in_the_serving_and_requested_regions() {
        lies(
            asked(Op::Put, Eventual, json!({"durable_regions": []})),
            "a write that eu served is not durable there",
        );
        let elsewhere = json!({"forwarded_to": "us-1", "wan_round_trips": 1});
        lies(
            asked(Op::Put, Session, elsewhere),
            "a write that us served is not durable there",
        );
        let mut acked = asked(Op::Add, Eventual, json!({"wan_round_trips": 1}));
        acked.ack_regions = Some(1);
        lies(
            acked.clone(),
            "durable in 1 regions, but 1 besides the local region",
        );
        acked.receipt.as_mut().unwrap()["wan_round_trips"] = json!(0);
        lies(acked, "waited for 1 regions, but reports no round trip");
        lies(
            asked(Op::Get, Eventual, json!({"wan_round_trips": 1})),
            "1 round trips are reported for a purely local",
        );
    }

    #[test]
    fn malformed_receipts_are_unknown_and_failed_operations_are_skipped() {
        let strange = asked(Op::Get, Eventual, json!({"level": "sturdy"}));
        assert_unknown(
            &judged(strange),
            "line 1: the receipt has the unknown level",
        );
        let broken = asked(Op::Get, Eventual, json!({"regions": 5}));
        assert_unknown(&judged(broken), "line 1: the receipt cannot be parsed");
        let failed = asked(Op::Get, Eventual, json!({"served_by": "us-1"})).failed();
        assert_eq!(judged(failed), Verdict::Ok);
    }
}
