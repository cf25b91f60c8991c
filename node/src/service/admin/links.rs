//! Describes the links on which this node's messages wait, for `hansa check`.

use std::cmp::Reverse;
use std::time::Instant;

use hansa_consistency::flow::Class;
use hansa_consistency::replica::PeerStatus;

use crate::metrics::LinkLoad;
use crate::service::Service;

/// The most links that a node describes. Links to one region usually share a bottleneck, so more would only repeat the finding.
const LINKS_SHOWN: usize = 3;

/// The most keyspaces that the description of a link names.
const KEYSPACES_SHOWN: usize = 3;

/// A shorter wait of bulk data can come from single large entries on a mostly empty link. In milliseconds.
const BULK_WAIT_SHOWN_MS: u128 = 100;

impl Service {
    /// Returns the warnings about saturated links, and the notes about links on which only bulk data waits.
    pub(super) fn link_findings(&self, peers: &[PeerStatus]) -> (Vec<String>, Vec<String>) {
        let (names, now) = (self.names(), Instant::now());
        let named = |node| {
            let region = names.region_name(names.region_of(node));
            format!("{} ({region})", names.node_name(node))
        };
        let loads = peers.iter().filter(|it| it.reachable);
        let mut loads = Vec::from_iter(loads.map(|it| (it.node, self.metrics.link_load(it, now))));
        loads.sort_by_key(|(_, it)| Reverse((it.is_saturated, it.lags.into_iter().max())));
        let (mut warnings, mut notes) = (Vec::new(), Vec::new());
        for (peer, load) in loads.into_iter().take(LINKS_SHOWN) {
            let finding = describe(&named(self.node), &named(peer), &load);
            match load.is_saturated {
                true => warnings.extend(finding),
                false => notes.extend(finding),
            }
        }
        (warnings, notes)
    }
}

/// Describes a link, unless nothing waits for it.
fn describe(from: &str, to: &str, load: &LinkLoad) -> Option<String> {
    let [urgent, value, bulk] = load.lags.map(|it| it.as_millis());
    let (state, advice) = if load.is_saturated {
        (
            format!(
                "is saturated: small requests wait {urgent} ms, large requests {value} ms and bulk data {bulk} ms"
            ),
            "write fewer bytes per second, or add bandwidth (see HansaLinkSaturated in docs/operate/runbooks.md)",
        )
    } else if bulk > urgent.max(value).max(BULK_WAIT_SHOWN_MS) {
        (
            format!("is full of bulk data, which waits {bulk} ms while requests pass it"),
            "no action is needed unless the replication lag keeps growing",
        )
    } else {
        return None;
    };
    let rate = |name: &str, bytes: u64| format!("{name} {} kB/s", bytes.div_ceil(1000));
    let classes = Class::ALL.map(|it| rate(it.name(), load.class_rates[it as usize]));
    let mut traffic = format!("by class: {}", classes.join(", "));
    let keyspaces = load.keyspace_rates.iter().take(KEYSPACES_SHOWN);
    let keyspaces = Vec::from_iter(keyspaces.map(|(name, bytes)| rate(name, *bytes)));
    if !keyspaces.is_empty() {
        traffic += &format!("; top keyspaces: {}", keyspaces.join(", "));
    }
    Some(format!(
        "the link from {from} to {to} {state}; {traffic}; {advice}"
    ))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn text(is_saturated: bool, lags_ms: [u64; 3]) -> Option<String> {
        let keyspaces = [("w", 800_000), ("x", 300_000), ("y", 1), ("z", 1)];
        let load = LinkLoad {
            is_saturated,
            lags: lags_ms.map(Duration::from_millis),
            class_rates: [20_000, 900_000, 300_000],
            keyspace_rates: keyspaces.map(|(name, rate)| (name.into(), rate)).into(),
        };
        describe("a (us)", "b (eu)", &load)
    }

    #[test]
    fn a_saturated_link_is_described_with_its_waits_and_its_traffic() {
        let expected = "the link from a (us) to b (eu) is saturated: small requests wait 30 ms, large requests 400 ms and bulk data \
            2000 ms; by class: urgent 20 kB/s, value 900 kB/s, bulk 300 kB/s; top keyspaces: w 800 kB/s, x 300 kB/s, y 1 kB/s; write \
            fewer bytes per second, or add bandwidth (see HansaLinkSaturated in docs/operate/runbooks.md)";
        assert_eq!(text(true, [30, 400, 2000]).unwrap(), expected);
    }

    #[test]
    fn another_link_is_described_only_if_bulk_data_has_a_backlog() {
        let note = text(false, [30, 30, 2000]).unwrap();
        assert!(note.contains("bulk data, which waits 2000 ms"), "{note}");
        assert_eq!(text(false, [30, 30, 30]), None);
        assert_eq!(text(false, [0, 0, 30]), None);
    }
}
