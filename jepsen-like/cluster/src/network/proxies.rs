//! The stream-level network: one link proxy on loopback for every ordered pair of nodes.
//!
//! A node dials each of its peers itself, so a pair has two connections, one dialled by each. The state of one direction between
//! two nodes is set on both: forward on the link that the sender dials, and backward on the one that the receiver dials.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use hansa_jepsen_check::nemesis::{NodeIndex, Refused, Wire};
use hansa_linkproxy::{Bottleneck, Cut, Direction, DirectionSettings, Link, LinkSettings};

use super::{Delays, WireState, state_for};

/// [`WireState`] gives probabilities in thousandths.
const PERMILLE: u64 = 1000;

/// All links, keyed by the dialing node and the dialed node. Dropping them stops them.
pub(super) struct Proxies(BTreeMap<(NodeIndex, NodeIndex), Link>);

impl Proxies {
    /// Starts every link on a free port. All bytes from one group of nodes to another share a bottleneck.
    pub(super) async fn start(
        listen: &[SocketAddr],
        delays: &Delays,
        group_of: impl Fn(NodeIndex) -> usize,
    ) -> Result<Proxies> {
        let mut links = BTreeMap::new();
        let mut bottlenecks = BTreeMap::<_, Arc<Bottleneck>>::new();
        let mut between = |a, b| {
            bottlenecks
                .entry((group_of(a), group_of(b)))
                .or_default()
                .clone()
        };
        for (&(from, to), &delay) in delays {
            let settings = LinkSettings::symmetric(DirectionSettings::delayed(delay));
            let (own, forward, backward) = (
                (Ipv4Addr::LOCALHOST, 0).into(),
                between(from, to),
                between(to, from),
            );
            let link = Link::start_through(own, listen[to], settings, forward, backward).await;
            let link = link.context("cannot create a link between two nodes")?;
            links.insert((from, to), link);
        }
        Ok(Proxies(links))
    }

    /// Returns the address at which one node dials another, or `None` if both are the same node.
    pub(super) fn dial(&self, from: NodeIndex, to: NodeIndex) -> Option<SocketAddr> {
        self.0.get(&(from, to)).map(Link::local_addr)
    }

    /// Changes one direction between two different nodes.
    pub(super) fn set(
        &self,
        from: NodeIndex,
        to: NodeIndex,
        state: WireState,
    ) -> Result<(), Refused> {
        let settings = settings(state)?;
        self.0[&(from, to)].set(Direction::Forward, settings);
        self.0[&(to, from)].set(Direction::Backward, settings);
        Ok(())
    }

    /// Ends all links and frees their ports.
    pub(super) async fn stop(self) {
        for link in self.0.into_values() {
            link.shutdown().await;
        }
    }
}

/// Returns the link proxy settings for a wire, on a path whose fault-free delay is `base_delay`.
///
/// # Errors
/// Returns [`Refused::NotHere`] for a wire that duplicates packets.
pub fn settings_for(wire: Wire, base_delay: Duration) -> Result<DirectionSettings, Refused> {
    settings(state_for(wire, base_delay))
}

/// Converts a packet-level state to stream-level settings. A proxy can lose data only by dropping the connection, and at the full
/// loss rate no connection would survive its handshake. The loss rate per read is therefore a tenth of the packet loss rate,
/// rounded up. Total loss becomes a black hole.
fn settings(state: WireState) -> Result<DirectionSettings, Refused> {
    if state.duplication > 0 {
        let why = "a proxied connection has no packets that could arrive twice; duplication needs the WAN of network \
                   namespaces (root, /dev/net/tun, iproute2)";
        return Err(Refused::NotHere(why.to_owned()));
    }
    let (cut, loss) = match state.loss {
        PERMILLE.. => (Cut::Blackhole, 0),
        permille => (state.cut, permille.div_ceil(10) as u16),
    };
    Ok(DirectionSettings {
        delay: state.delay,
        jitter: state.jitter,
        cut,
        bandwidth: state.bandwidth,
        loss,
    })
}

#[cfg(test)]
mod tests {
    use hansa_jepsen_check::nemesis::Effect;

    use super::super::{Carrier, Network, round_trip};
    use super::*;

    const BASE: Duration = Duration::from_millis(40);

    const ALL: [Wire; 9] = [
        Wire::Open,
        Wire::Blackhole,
        Wire::Reset,
        Wire::HalfOpen,
        Wire::Delay(100),
        Wire::Jitter(50),
        Wire::Loss(15),
        Wire::Duplication(7),
        Wire::Bandwidth(2048),
    ];

    /// Starts links for two regions of two nodes each. No connections are made.
    async fn start() -> Network {
        let listen = [(Ipv4Addr::LOCALHOST, 0).into(); 4];
        let started = Network::proxies(&listen, |a, b| round_trip(a / 2, b / 2));
        started.await.unwrap()
    }

    fn settings(network: &Network, from: usize, to: usize) -> [DirectionSettings; 2] {
        let Carrier::Proxies(Proxies(links)) = &network.carrier else {
            unreachable!("it was started with proxies")
        };
        let settings = links[&(from, to)].settings();
        [settings.forward, settings.backward]
    }

    #[tokio::test]
    async fn one_direction_is_cut_on_both_connections_and_nothing_else_is() {
        let mut network = start().await;
        assert_eq!(network.delays.len(), 12, "every ordered pair");
        assert_eq!(network.set(0, 3, Wire::Blackhole), Ok(Effect::Changed));
        assert_eq!(network.set(0, 3, Wire::Blackhole), Ok(Effect::Nothing));
        assert!(network.is_faulty());
        for &(from, to) in network.delays.keys() {
            let wanted = match (from, to) {
                (0, 3) => [Cut::Blackhole, Cut::Open],
                (3, 0) => [Cut::Open, Cut::Blackhole],
                _ => [Cut::Open, Cut::Open],
            };
            let cuts = settings(&network, from, to).map(|it| it.cut);
            assert_eq!(cuts, wanted, "{from} to {to}");
        }
        assert_eq!(network.heal(), Ok(Effect::Changed));
        assert!(!network.is_faulty());
        assert_eq!(settings(&network, 0, 3), settings(&network, 1, 2));
        assert_eq!(network.stop().await, None);
    }

    #[tokio::test]
    async fn faults_add_to_the_base_delay_and_heal_completely() {
        let mut network = start().await;
        let ms = Duration::from_millis;
        assert_eq!(settings(&network, 0, 1)[0].delay, ms(0), "one region");
        network.set(1, 2, Wire::Delay(100)).unwrap();
        assert_eq!(settings(&network, 1, 2)[0].delay, ms(145));
        network.set(1, 2, Wire::Jitter(30)).unwrap();
        let now = settings(&network, 1, 2)[0];
        assert_eq!((now.delay, now.jitter), (ms(45), ms(30)));
        network.set(1, 2, Wire::Loss(300)).unwrap();
        assert_eq!(settings(&network, 1, 2)[0].loss, 30, "a tenth a read");
        network.set(1, 2, Wire::Open).unwrap();
        assert_eq!(settings(&network, 1, 2), settings(&network, 2, 1));
        assert_eq!(network.set(1, 1, Wire::Blackhole), Ok(Effect::Nothing));
        let refused = network.set(1, 2, Wire::Duplication(5));
        assert!(matches!(refused, Err(Refused::NotHere(why)) if why.contains("arrive twice")));
        let nowhere = network.set(1, 4, Wire::Open);
        assert!(matches!(nowhere, Err(Refused::Failed(_))), "{nowhere:?}");
        assert!(!network.is_faulty(), "what was refused is not in force");
    }

    #[test]
    fn each_wire_has_distinct_settings_and_keeps_the_base_delay() {
        for (at, wire) in ALL.into_iter().enumerate() {
            let state = state_for(wire, BASE);
            assert!(state.delay >= BASE, "{wire:?}");
            for other in &ALL[..at] {
                assert_ne!(state, state_for(*other, BASE), "{wire:?}, {other:?}");
            }
            let Ok(settings) = settings_for(wire, BASE) else {
                assert_eq!(wire, Wire::Duplication(7));
                continue;
            };
            assert!(settings.delay >= BASE, "{wire:?}");
            assert_eq!(settings.cut, state.cut, "{wire:?}");
            assert_eq!(settings.bandwidth, state.bandwidth, "{wire:?}");
            for other in &ALL[..at] {
                assert_ne!(Ok(settings), settings_for(*other, BASE), "{wire:?}");
            }
        }
    }

    #[test]
    fn delays_add_up_and_loss_rates_apply_to_reads_or_packets() {
        let late = Duration::from_millis(140);
        assert_eq!(state_for(Wire::Delay(100), BASE).delay, late);
        assert_eq!(settings_for(Wire::Delay(100), BASE).unwrap().delay, late);
        assert_eq!(state_for(Wire::Loss(15), BASE).loss, 15);
        let loss = |permille| settings_for(Wire::Loss(permille), BASE).unwrap().loss;
        assert_eq!([loss(0), loss(1), loss(15), loss(999)], [0, 1, 2, 100]);
    }

    #[test]
    fn a_wire_that_carries_nothing_is_a_black_hole() {
        let cut = |wire| settings_for(wire, BASE).unwrap().cut;
        assert_eq!(cut(Wire::Bandwidth(0)), Cut::Blackhole);
        assert_eq!(cut(Wire::Loss(1000)), Cut::Blackhole);
        assert_eq!(state_for(Wire::Bandwidth(0), BASE).cut, Cut::Blackhole);
    }
}
