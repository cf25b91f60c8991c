//! Scales each of three regions from three to five nodes and back, under a steady load of strong writes, in virtual time.

#[cfg(test)]
mod scaling {
    use std::time::Duration;

    use hansa_consistency::key::{KeyspaceId, NodeId, OpId, Row};
    use hansa_consistency::request::{Answer, Command, Level, Request};

    use crate::support::Play;

    const THREE: &str = "a1,a2,a3,b1,b2,b3,c1,c2,c3";
    const FIVE: &str = "a1,a2,a3,a4,a5,b1,b2,b3,b4,b5,c1,c2,c3,c4,c5";
    /// The IDs of the nodes in `THREE`. They are never removed, so clients send all requests to them.
    const ASKED: [u16; 9] = [0, 1, 2, 5, 6, 7, 10, 11, 12];
    const COUNTERS: KeyspaceId = KeyspaceId(1);
    const SHARDS: u16 = 8;
    const KEYS: usize = 200;
    /// The time between two writes.
    const PACE: Duration = Duration::from_millis(10);
    const DEADLINE: Duration = Duration::from_secs(5);
    /// A topology change must finish within this many writes.
    const WRITES_MAX: usize = 6000;

    struct Load {
        play: Play,
        written: usize,
    }

    /// The sorted write latencies, each with the index of its node in `ASKED`.
    struct Times(Vec<(Duration, usize)>);

    impl Times {
        /// The median, the 99th percentile and the maximum of the latencies.
        fn figures(&self) -> [Duration; 3] {
            [50, 99, 100].map(|percent| self.0[(self.0.len() - 1) * percent / 100].0)
        }

        /// The largest amount by which any write exceeded its node's usual latency, as a multiple of that latency. A node's usual latency
        /// is that of its fastest write in `before`.
        fn most_added_to(&self, before: &Times) -> f64 {
            let usual = |node| before.0.iter().find(|it| it.1 == node).unwrap().0;
            let added =
                |(took, node): &(Duration, usize)| took.div_duration_f64(usual(*node)) - 1.0;
            self.0.iter().map(added).fold(0.0, f64::max)
        }
    }

    impl Load {
        fn increment(&mut self, key: usize) -> (OpId, Duration) {
            let cluster = &mut self.play.cluster;
            let row = Row::new(COUNTERS, SHARDS, &key.to_be_bytes(), b"", None).unwrap();
            let request = Request::new(
                Command::Increment(row, 1),
                Level::Strong,
                cluster.now + DEADLINE,
            );
            let node = NodeId(ASKED[self.written % ASKED.len()]);
            let began = (cluster.ask(node, request), cluster.now);
            cluster.run_until(cluster.now + PACE);
            began
        }

        /// Writes until `is_over` returns `true`. No write may fail.
        fn until(&mut self, is_over: impl Fn(&mut Load) -> bool) -> Times {
            let mut asked = Vec::new();
            while !is_over(self) {
                assert!(asked.len() < WRITES_MAX, "{}", self.play.run("stages"));
                let node = self.written % ASKED.len();
                asked.push((node, self.increment(self.written % KEYS)));
                self.written += 1;
            }
            let took = |(node, (id, began))| (self.answer(id).0 - began, node);
            let mut times: Vec<_> = asked.into_iter().map(took).collect();
            times.sort();
            Times(times)
        }

        fn answer(&mut self, id: OpId) -> (Duration, Answer) {
            let cluster = &mut self.play.cluster;
            cluster.run_until_answered(id, cluster.now + DEADLINE);
            let (at, reply) = cluster.outcomes.remove(&id).unwrap();
            (at, reply.unwrap().answer)
        }

        /// Whether all nodes know that the rebalancing that began with configuration version `begun` has ended.
        fn has_moved(&self, begun: u64) -> bool {
            let machines = self.play.cluster.machines.values();
            let mut known = machines.map(|it| it.replica.as_ref().unwrap().configuration());
            known.all(|it| it.is_some_and(|it| it.version > begun && it.moves.under_way.is_none()))
        }

        fn version(&self) -> u64 {
            let first = self.play.cluster.machines[&NodeId(0)].replica.as_ref();
            first.unwrap().configuration().map_or(0, |it| it.version)
        }
    }

    #[test]
    fn no_strong_write_fails_or_takes_much_longer_while_nodes_come_and_go() {
        grow_and_shrink(1);
    }

    #[test]
    fn no_strong_write_fails_or_takes_much_longer_while_regions_of_three_replicas_scale() {
        grow_and_shrink(3);
    }

    fn grow_and_shrink(replicas: u16) {
        let mut play = Play::new();
        play.run("cluster nodes=5");
        play.run(&format!(
            "found {THREE} shards={SHARDS} replicas={replicas}"
        ));
        let mut load = Load { play, written: 0 };
        let before = load.until(|it| it.written == 2 * KEYS);

        load.play
            .run(&format!("move a1 {FIVE} replicas={replicas}"));
        load.until(|it| it.version() > 0);
        for node in FIVE.split(',').filter(|it| !THREE.contains(it)) {
            load.play.run(&format!("join {node}"));
        }
        let growing = load.until(|it| it.has_moved(1));

        let begun = load.version() + 1;
        load.play
            .run(&format!("move a1 {THREE} replicas={replicas}"));
        let shrinking = load.until(|it| it.has_moved(begun));
        let usual = before.figures();
        for times in [growing, shrinking] {
            let (figures, added) = (times.figures(), times.most_added_to(&before));
            let told = format!(
                "median, p99 and longest: {usual:?}, then {figures:?}; {added:.2} round trips more at most"
            );
            println!("{told}");
            assert!(figures[0] < usual[0] * 6 / 5, "{told}");
            assert!(figures[1] < usual[1] * 3 && added < 2.2, "{told}");
        }

        let asked: Vec<_> = (0..KEYS).map(|key| load.increment(key).0).collect();
        let totals = asked.into_iter().map(|id| match load.answer(id).1 {
            Answer::Written { total, .. } => total as usize,
            other => panic!("{other:?}"),
        });
        assert_eq!(totals.sum::<usize>(), load.written + KEYS);
    }
}

/// Tests of the bytes sent to new nodes. They model 512 MiB of data, 1 MiB pages, and links of 20 MB/s and 1 GB/s, with all sizes and
/// speeds divided by 16.
#[cfg(test)]
mod copying {
    use std::time::Duration;

    use hansa_consistency::key::{KeyspaceId, NodeId, Row};
    use hansa_consistency::request::{Command, Level, Request};

    use crate::support::Play;
    use crate::support::post::Inlet;

    const SHARDS: u16 = 16;
    const ROWS: usize = 4096;
    const VALUE_BYTES: usize = 8 << 10;
    const LINK_BYTES_PER_SECOND: f64 = 20e6 / 16.0;
    const LAN_BYTES_PER_SECOND: f64 = 1e9 / 16.0;

    fn row(key: usize) -> Row {
        Row::new(KeyspaceId(0), SHARDS, &key.to_be_bytes(), b"", None).unwrap()
    }

    /// A cluster of the given nodes that holds `ROWS` rows. The nodes are chosen from five regions of five nodes each. Every second row
    /// is written at the strong level.
    fn filled(nodes: &str, replicas: u16) -> Play {
        let mut play = Play::new();
        play.run("cluster regions=5 nodes=5 keep=100000 page=65536");
        play.run(&format!(
            "found {nodes} shards={SHARDS} replicas={replicas}"
        ));
        for key in 0..ROWS {
            let level = [Level::Eventual, Level::Strong][key % 2];
            let put = Command::Put(row(key), vec![key as u8; VALUE_BYTES].into());
            let deadline = play.cluster.now + Duration::from_secs(5);
            play.cluster
                .ask(NodeId(0), Request::new(put, level, deadline));
            play.run("tick 2ms");
        }
        play.run("tick 10s");
        assert!(play.cluster.outcomes.values().all(|(_, it)| it.is_ok()));
        play
    }

    fn inlet(behind: &[u16], bytes_per_second: f64) -> Inlet {
        Inlet {
            behind: behind.iter().copied().map(NodeId).collect(),
            bytes_per_second,
            carried: 0,
            busy_until: Duration::ZERO,
        }
    }

    /// Adds the nodes `new` to the cluster. All data for them passes through one link, which fails `breaks` times. Returns the bytes that
    /// the link carried.
    fn grow(
        play: &mut Play,
        nodes: &str,
        replicas: u16,
        new: &[u16],
        speed: f64,
        breaks: u32,
    ) -> usize {
        let old: Vec<NodeId> = play.cluster.machines.keys().copied().collect();
        play.cluster.post.inlet = Some(inlet(new, speed));
        play.run(&format!("move a1 {nodes} replicas={replicas}"));
        play.run("tick 1s");
        for number in new {
            play.run(&format!(
                "join {}{}",
                char::from(b'a' + (number / 5) as u8),
                number % 5 + 1
            ));
        }
        for _ in 0..breaks {
            play.run("tick 2s");
            for (old, new) in old
                .iter()
                .flat_map(|old| new.iter().map(move |new| (*old, NodeId(*new))))
            {
                play.cluster.disconnect(old, new);
            }
            play.run("tick 500ms");
            play.run("heal");
        }
        assert!(
            play.run("stages").contains("a1=learning"),
            "the breaks came too late"
        );
        let has_ended = (0..10).any(|_| play.run("until a1 none").is_empty());
        assert!(has_ended, "{}", play.run("stages"));
        play.cluster.post.inlet.as_ref().unwrap().carried
    }

    #[track_caller]
    fn is_at_most(bar: f64, carried: usize, rows: usize) {
        let times = carried as f64 / (rows * VALUE_BYTES) as f64;
        println!("{times:.3} times the values of {rows} rows");
        assert!((1.0..bar).contains(&times), "{times}");
    }

    #[test]
    fn a_region_is_added_over_a_link_that_breaks_ten_times() {
        let mut play = filled("a1,b1,c1", 1);
        let carried = grow(
            &mut play,
            "a1,b1,c1,d1",
            1,
            &[15],
            LINK_BYTES_PER_SECOND,
            10,
        );
        is_at_most(1.05, carried, ROWS);
    }

    #[test]
    fn a_new_region_with_three_replicas_receives_the_data_over_the_wan_only_once() {
        let old = "a1,a2,a3,b1,b2,b3";
        let mut play = filled(old, 3);
        let all = format!("{old},d1,d2,d3");
        let carried = grow(&mut play, &all, 3, &[15, 16, 17], LINK_BYTES_PER_SECOND, 0);
        is_at_most(1.1, carried, ROWS);
    }

    #[test]
    fn copying_shards_to_a_new_node_obeys_the_most_recent_rate_limit() {
        let mut play = filled("a1,b1,c1", 1);
        play.cluster.post.inlet = Some(inlet(&[15], LAN_BYTES_PER_SECOND));
        play.run("move a1 a1,b1,c1,d1 rate=1");
        play.run("tick 1s");
        play.run("join d1");
        play.run("tick 5s");
        for rate in [200_000, 2_000_000] {
            let carried = |play: &Play| play.cluster.post.inlet.as_ref().unwrap().carried;
            play.run(&format!("move a1 a1,b1,c1,d1 rate={rate}"));
            play.run("tick 1s");
            let before = carried(&play);
            play.run("tick 10s");
            let times = (carried(&play) - before) as f64 / 10.0 / f64::from(rate);
            assert!((0.75..1.25).contains(&times), "{rate}: {times}");
        }
    }

    #[test]
    fn an_initial_copy_finishes_even_if_clients_write_faster_than_the_copy_rate() {
        let mut play = Play::new();
        play.run("cluster nodes=2");
        play.run("found a1,b1,c1");
        play.run("move a1 a2,b1,c1 rate=400000");
        play.run("tick 1s");
        // Write one megabyte per second, so that the new node always lacks more data than a single response can carry.
        let write = |play: &mut Play, number: usize| {
            play.run(&format!(
                "a1 put registers/k{} {}",
                number % 40,
                "v".repeat(100_000)
            ));
            play.run("tick 100ms");
        };
        (0..40).for_each(|it| write(&mut play, it));
        play.run("join a2");
        let has_copied = (0..400).any(|it| {
            write(&mut play, it);
            !play.run("stages").contains("learning")
        });
        assert!(has_copied);
    }

    #[test]
    fn two_added_nodes_receive_only_the_data_of_their_own_shards() {
        let mut play = filled("a1,a2,a3,b1,c1", 1);
        let carried = grow(
            &mut play,
            "a1,a2,a3,a4,a5,b1,c1",
            1,
            &[3, 4],
            LAN_BYTES_PER_SECOND,
            0,
        );
        let first = play.cluster.machines[&NodeId(0)].replica.as_ref().unwrap();
        let topology = &first.configuration().unwrap().topology;
        let has_moved = |key: &usize| {
            let voters = topology.voters(row(*key).shard());
            voters.contains(NodeId(3)) || voters.contains(NodeId(4))
        };
        is_at_most(1.1, carried, (0..ROWS).filter(has_moved).count());
    }
}
