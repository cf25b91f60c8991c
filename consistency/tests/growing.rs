//! Three, five and three nodes in each of three regions under a steady load of strong writes, in virtual time.

#[cfg(test)]
mod support;

#[cfg(test)]
mod growing {
    use std::time::Duration;

    use hansa_consistency::key::{KeyspaceId, NodeId, OpId, Row};
    use hansa_consistency::request::{Answer, Command, Level, Request};
    use hansa_consistency::rules::Rules;
    use hansa_consistency::session::Context;

    use super::support::Play;

    const THREE: &str = "a1,a2,a3,b1,b2,b3,c1,c2,c3";
    const FIVE: &str = "a1,a2,a3,a4,a5,b1,b2,b3,b4,b5,c1,c2,c3,c4,c5";
    /// The numbers of the nodes that stay, which are the ones that clients ask.
    const ASKED: [u16; 9] = [0, 1, 2, 5, 6, 7, 10, 11, 12];
    const COUNTERS: KeyspaceId = KeyspaceId(1);
    const SHARDS: u16 = 8;
    const KEYS: usize = 200;
    /// Between two writes.
    const PACE: Duration = Duration::from_millis(10);
    const DEADLINE: Duration = Duration::from_secs(5);
    /// A change ends within so many writes.
    const WRITES_MAX: usize = 6000;

    struct Load {
        play: Play,
        written: usize,
    }

    impl Load {
        fn increment(&mut self, key: usize) -> (OpId, Duration) {
            let cluster = &mut self.play.cluster;
            let row = Row::new(COUNTERS, SHARDS, &key.to_be_bytes(), b"", None).unwrap();
            let request = Request {
                command: Command::Increment(row, 1),
                level: Level::Strong,
                context: Context::new(),
                request_id: None,
                retry_of: None,
                ttl: None,
                max_staleness: None,
                ack_regions: 0,
                deadline: cluster.now + DEADLINE,
            };
            let node = NodeId(ASKED[self.written % ASKED.len()]);
            let began = (cluster.ask(node, request), cluster.now);
            cluster.run_until(cluster.now + PACE);
            began
        }

        /// Writes until it is over, none of which may fail; the 99th percentile of their times.
        fn until(&mut self, is_over: impl Fn(&mut Load) -> bool) -> Duration {
            let mut asked = Vec::new();
            while !is_over(self) {
                assert!(asked.len() < WRITES_MAX, "{}", self.play.run("stages"));
                asked.push(self.increment(self.written % KEYS));
                self.written += 1;
            }
            let mut times: Vec<Duration> = asked
                .into_iter()
                .map(|(id, began)| self.answer(id).0 - began)
                .collect();
            times.sort();
            times[times.len() * 99 / 100]
        }

        fn answer(&mut self, id: OpId) -> (Duration, Answer) {
            let cluster = &mut self.play.cluster;
            cluster.run_until_answered(id, cluster.now + DEADLINE);
            let (at, reply) = cluster.outcomes.remove(&id).unwrap();
            (at, reply.unwrap().answer)
        }

        /// Whether all nodes know the end of the change that began with this version.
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
    fn nor_with_three_replicas_in_each_region() {
        grow_and_shrink(3);
    }

    fn grow_and_shrink(replicas: u16) {
        let mut play = Play::new(Rules::default());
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
        let told = format!("p99 before {before:?}, growing {growing:?}, shrinking {shrinking:?}");
        println!("{told}, {} writes", load.written);
        assert!(growing.max(shrinking) < 3 * before, "{told}");

        let asked: Vec<_> = (0..KEYS).map(|key| load.increment(key).0).collect();
        let totals = asked.into_iter().map(|id| match load.answer(id).1 {
            Answer::Written { total, .. } => total as usize,
            other => panic!("{other:?}"),
        });
        assert_eq!(totals.sum::<usize>(), load.written + KEYS);
    }
}
