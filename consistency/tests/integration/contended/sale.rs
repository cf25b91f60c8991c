//! A sale, in which buyers in three regions check out the same products. The cluster has the round trips of `hansa demo`.
//!
//! Run these tests with `--nocapture` to see the rates and latencies.

use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{NodeId, OpId, Row};
use hansa_consistency::mutants::Rules;
use hansa_consistency::record::RequestId;
use hansa_consistency::replica::Retention;
use hansa_consistency::request::{Answer, Command, Found, Level, Reason, Request};
use hansa_consistency::transaction::{
    Call, Committed, Condition, Failed, FunctionRun, Item, ItemChange,
};

use crate::support::Random;
use crate::support::cluster::{Cluster, topology};
use crate::support::words;

/// The default deadline of the SDKs.
const DEADLINE: Duration = Duration::from_secs(5);
const PLENTY: i64 = 100_000;

struct Buyer {
    node: NodeId,
    open: Option<Checkout>,
}

struct Checkout {
    id: OpId,
    started: Duration,
    products: Vec<usize>,
}

/// A client that reads the first product, and acts like an SDK's function.
struct Function {
    node: NodeId,
    started: Duration,
    /// Whether the function only writes a quote, instead of buying the product.
    is_quote: bool,
    /// The version that the current run has read.
    etag: Bytes,
    run: FunctionRun,
    run_ends: Duration,
    commit: Option<OpId>,
}

/// A checkout that has committed.
struct Purchase {
    node: NodeId,
    ended: Duration,
    took: Duration,
    attempts: usize,
}

/// Closed-loop buyers: each starts its next checkout within a millisecond of the previous reply.
struct Sale {
    cluster: Cluster,
    buyers: Vec<Buyer>,
    /// For each product, the stock that the replies imply.
    stock: Vec<i64>,
    purchases: Vec<Purchase>,
    failures: Vec<Reason>,
    is_open: bool,
    /// The values of the rows that each order adds.
    order: Vec<Bytes>,
    /// Whether half of the orders go to the keyspace that only two regions store.
    has_narrow_orders: bool,
    calls: u64,
    random: Random,
}

fn product(number: usize) -> Row {
    words::row(&format!("locks/product{number}"), None).unwrap()
}

fn item(row: Row, condition: Option<Condition>, change: ItemChange) -> Item {
    Item {
        row,
        condition,
        change: Some(change),
        ttl: None,
        keeps_ttl: false,
        read: false,
    }
}

impl Sale {
    fn new(buyers: u16, products: usize, stock: i64) -> Sale {
        let mut topology = topology(3, 1);
        topology.keyspaces[0].regions.truncate(2);
        let mut cluster = Cluster::keeping(Retention::default(), Rules::default(), topology);
        cluster.processes.uses_queues = true;
        for number in 0..products {
            let put = Command::Put(product(number), stock.to_string().into());
            let request = Request::new(put, Level::Strong, cluster.now + DEADLINE);
            cluster.ask(NodeId(0), request);
        }
        cluster.run_until(cluster.now + Duration::from_millis(500));
        let buyer = |number: u16| Buyer {
            node: NodeId(number % 3),
            open: None,
        };
        Sale {
            cluster,
            buyers: (0..buyers).map(buyer).collect(),
            stock: vec![stock; products],
            purchases: Vec::new(),
            failures: Vec::new(),
            is_open: true,
            order: vec!["order".into()],
            has_narrow_orders: false,
            calls: 0,
            random: Random(1),
        }
    }

    fn random_below(&mut self, limit: usize) -> usize {
        self.random.below(limit as u64) as usize
    }

    /// Starts a transaction that has these items and also writes a new order.
    fn transact(
        &mut self,
        node: NodeId,
        mut items: Vec<Item>,
        function: Option<FunctionRun>,
        deadline: Duration,
    ) -> OpId {
        self.calls += 1;
        let is_narrow = self.has_narrow_orders && node != NodeId(2) && self.random_below(2) == 0;
        let keyspace = if is_narrow { "registers" } else { "locks" };
        for (line, value) in self.order.iter().enumerate() {
            let row = words::row(&format!("{keyspace}/order{}-{line}", self.calls), None).unwrap();
            items.push(item(row, None, ItemChange::Put(value.clone())));
        }
        let mut call = Call {
            request_id: Some(RequestId {
                session: self.calls,
                seq: 1,
                issued: Hlc::from_ms(self.cluster.now_at(node).wall_ms),
            }),
            ..Call::new(items.iter().map(Item::target).collect(), deadline)
        };
        if let Some(run) = function {
            call.set_function(run, &items);
        }
        self.cluster.transact(node, call, items)
    }

    /// Buys two products in a third of the checkouts, and otherwise one.
    fn start_checkout(&mut self, node: NodeId) -> Checkout {
        let (started, count) = (self.cluster.now, self.stock.len());
        let mut products = vec![self.random_below(count)];
        if count > 1 && self.random_below(3) == 0 {
            let second = (products[0] + 1 + self.random_below(count - 1)) % count;
            products.push(second);
        }
        let take = |it: &usize| {
            item(
                product(*it),
                Some(Condition::AtLeast(1)),
                ItemChange::Add(-1),
            )
        };
        let items = products.iter().map(take).collect();
        Checkout {
            id: self.transact(node, items, None, started + DEADLINE),
            started,
            products,
        }
    }

    fn take_reply(&mut self, id: OpId) -> Option<Result<Committed, Failed>> {
        self.cluster.processes.replies.remove(&id)
    }

    /// Returns the checkout if it is still running.
    fn poll(&mut self, node: NodeId, checkout: Checkout) -> Option<Checkout> {
        let (ended, took) = (self.cluster.now, self.cluster.now - checkout.started);
        match self.take_reply(checkout.id) {
            None => {
                assert!(took < DEADLINE * 2, "a checkout at {node:?} has no reply");
                return Some(checkout);
            }
            Some(Err(failed)) => self.failures.push(failed.refusal.reason),
            Some(Ok(_)) => {
                for product in checkout.products {
                    self.stock[product] -= 1;
                }
                self.purchases.push(Purchase {
                    node,
                    ended,
                    took,
                    attempts: self.cluster.processes.attempts[&checkout.id],
                });
            }
        }
        None
    }

    /// Advances time by a millisecond.
    fn step(&mut self) {
        for at in 0..self.buyers.len() {
            let (node, open) = (self.buyers[at].node, self.buyers[at].open.take());
            let open = open.and_then(|it| self.poll(node, it));
            let open = open.or_else(|| self.is_open.then(|| self.start_checkout(node)));
            self.buyers[at].open = open;
        }
        self.cluster
            .run_until(self.cluster.now + Duration::from_millis(1));
    }

    fn run(&mut self, time: Duration) {
        let end = self.cluster.now + time;
        while self.cluster.now < end {
            self.step();
        }
    }

    /// A product's value and etag.
    fn read(&mut self, node: NodeId, number: usize, level: Level) -> (Found, Bytes) {
        let end = self.cluster.now + DEADLINE;
        let id = self.cluster.ask(
            node,
            Request::new(Command::Get(product(number)), level, end),
        );
        self.cluster.run_until_answered(id, end);
        match self.cluster.outcomes.remove(&id).unwrap().1.unwrap().answer {
            Answer::Read { found, etag, .. } => (found, etag),
            other => panic!("{other:?} is not a value"),
        }
    }

    /// Waits for the running checkouts, and checks that the stored stock matches the replies.
    fn close(&mut self) {
        self.is_open = false;
        while self.buyers.iter().any(|it| it.open.is_some()) {
            self.step();
        }
        for number in 0..self.stock.len() {
            let expected = Found::Value(self.stock[number].to_string().into());
            let found = self.read(NodeId(0), number, Level::Strong).0;
            assert_eq!(found, expected, "failures: {:?}", self.failures);
        }
    }

    /// Runs the whole sale, and prints its figures. Returns each region's checkouts per second until the sale closed.
    fn measure(&mut self, time: Duration) -> [f64; 3] {
        self.run(time);
        let closed = self.cluster.now;
        self.close();
        let title = format!(
            "{} buyers of {} products",
            self.buyers.len(),
            self.stock.len()
        );
        let rates = [0, 1, 2].map(|region| {
            let own = self.purchases.iter().filter(|it| it.node == NodeId(region));
            let rate = own.clone().filter(|it| it.ended <= closed).count() as f64 / time.as_secs_f64();
            let attempts: usize = own.clone().map(|it| it.attempts).sum();
            let mut took: Vec<Duration> = own.map(|it| it.took).collect();
            took.sort_unstable();
            println!(
                "{title}, region {region}: {rate:.1}/s, median {:?}, longest {:?}, {:.2} attempts each",
                took.get(took.len() / 2).copied().unwrap_or_default(),
                took.last().copied().unwrap_or_default(),
                attempts as f64 / took.len().max(1) as f64,
            );
            rate
        });
        println!(
            "{title}: {:.1}/s, {} failures, {} recoveries",
            rates.iter().sum::<f64>(),
            self.failures.len(),
            self.cluster.processes.recoveries,
        );
        rates
    }

    /// Lets a function take its next step. Returns the time that it took, or its error, once it has ended.
    fn poll_function(&mut self, function: &mut Function) -> Option<Result<Duration, Reason>> {
        let timeout = DEADLINE * if function.is_quote { 5 } else { 1 };
        let (now, deadline) = (self.cluster.now, function.started + timeout);
        let Some(id) = function.commit else {
            if now >= deadline {
                return Some(Err(Reason::DeadlineExceeded));
            } else if now >= function.run_ends {
                let unchanged = Condition::Etag(function.etag.clone());
                let mut read = item(product(0), Some(unchanged), ItemChange::Add(-1));
                read.change.take_if(|_| function.is_quote);
                function.commit =
                    Some(self.transact(function.node, vec![read], Some(function.run), deadline));
            }
            return None;
        };
        assert!(now < deadline + DEADLINE, "a function has no reply");
        let Err(failed) = self.take_reply(id)? else {
            self.stock[0] -= i64::from(!function.is_quote);
            return Some(Ok(now - function.started));
        };
        if failed.refusal.reason != Reason::ConditionFailed {
            return Some(Err(failed.refusal.reason));
        }
        // The next run gets the row from the error.
        function.etag = failed.items[0].current.clone().unwrap().etag;
        function.run.earlier_runs += 1;
        (function.commit, function.run_ends) = (None, now + function.run.time);
        None
    }

    fn start_function(&mut self, node: NodeId, time: Duration) -> Function {
        self.calls += 1;
        Function {
            node,
            started: self.cluster.now,
            is_quote: false,
            etag: self.read(node, 0, Level::Eventual).1,
            run: FunctionRun {
                id: self.calls,
                earlier_runs: 0,
                time,
            },
            run_ends: self.cluster.now + time,
            commit: None,
        }
    }

    /// Runs functions that take `time` for each run, `count` in a row at each of these nodes. Returns their results.
    fn run_functions(
        &mut self,
        nodes: &[u16],
        time: Duration,
        count: usize,
    ) -> Vec<Result<Duration, Reason>> {
        let start = |it: &u16| (self.start_function(NodeId(*it), time), count);
        let mut running: Vec<_> = nodes.iter().map(start).collect();
        let mut results = Vec::new();
        while !running.is_empty() {
            self.step();
            running.retain_mut(|(function, left)| {
                if let Some(result) = self.poll_function(function) {
                    let (node, runs) = (function.node, function.run.earlier_runs + 1);
                    let buyers = self.buyers.len();
                    println!("function at {node:?} among {buyers} buyers: {result:?}, {runs} runs");
                    results.push(result);
                    *left -= 1;
                    if *left > 0 {
                        *function = self.start_function(node, time);
                    }
                }
                *left > 0
            });
        }
        results
    }

    /// Keeps this many quotes running for 30 seconds. Returns the number of quotes and of checkouts that have committed.
    fn run_quotes(&mut self, count: u16, time: Duration) -> (usize, usize) {
        let start = |sale: &mut Sale, node| Function {
            is_quote: true,
            ..sale.start_function(node, time)
        };
        let mut running: Vec<_> = (0..count).map(|it| start(self, NodeId(it % 3))).collect();
        let (end, before) = (self.cluster.now + 6 * DEADLINE, self.purchases.len());
        let mut quotes = 0;
        while self.cluster.now < end {
            self.step();
            for function in &mut running {
                if let Some(result) = self.poll_function(function) {
                    quotes += usize::from(result.is_ok());
                    *function = start(self, function.node);
                }
            }
        }
        (quotes, self.purchases.len() - before)
    }
}

#[test]
fn thirty_buyers_of_three_products_succeed_in_every_region() {
    let mut sale = Sale::new(30, 3, PLENTY);
    let rates = sale.measure(Duration::from_secs(15));
    let total: f64 = rates.iter().sum();
    assert!(sale.failures.is_empty(), "{:?}", sale.failures);
    assert!(total >= 25.0, "{rates:?}");
    assert!(rates.iter().all(|it| it * 5.0 >= total), "{rates:?}");
    assert_eq!(sale.cluster.processes.recoveries, 0);
}

#[test]
fn three_hundred_buyers_of_one_product_reach_150_checkouts_a_second() {
    let mut sale = Sale::new(300, 1, PLENTY);
    let rates = sale.measure(Duration::from_secs(4));
    assert!(sale.failures.is_empty(), "{:?}", sale.failures);
    assert!(rates.iter().sum::<f64>() >= 150.0, "{rates:?}");
    assert_eq!(sale.cluster.processes.recoveries, 0);
}

#[test]
fn a_product_sells_out_exactly() {
    let mut sale = Sale::new(60, 1, 25);
    sale.step();
    sale.close();
    assert_eq!(sale.stock, [0]);
    assert_eq!(sale.failures, [Reason::ConditionFailed; 35]);
}

#[test]
fn a_full_group_leaves_its_other_members_to_the_next_group() {
    // Each node's buyers exceed the members, the rows or the bytes of a group.
    for (buyers, lines, bytes) in [(420, 1, 5), (150, 12, 5), (30, 1, 40_000)] {
        let mut sale = Sale::new(buyers, 1, i64::from(buyers) - 7);
        sale.order = vec![vec![b'x'; bytes].into(); lines];
        sale.step();
        sale.close();
        assert_eq!(sale.stock, [0], "{buyers} buyers");
        assert_eq!(sale.failures, [Reason::ConditionFailed; 7]);
    }
}

#[test]
fn a_slow_function_commits_among_faster_buyers() {
    for (buyers, products, node) in [(30, 3, 0), (30, 3, 1), (30, 3, 2), (300, 1, 2)] {
        let mut sale = Sale::new(buyers, products, PLENTY);
        sale.run(Duration::from_millis(500));
        let results = sale.run_functions(&[node], Duration::from_millis(400), 1);
        assert!(results[0].is_ok_and(|it| it < DEADLINE), "{results:?}");
        sale.close();
        assert!(sale.failures.is_empty(), "{:?}", sale.failures);
    }
}

#[test]
fn functions_in_every_region_do_not_make_other_buyers_fail() {
    for ms in [400, 2] {
        let mut sale = Sale::new(12, 1, PLENTY);
        sale.run(Duration::from_millis(500));
        let results = sale.run_functions(&[0, 1, 2], Duration::from_millis(ms), 2);
        sale.close();
        assert!(results.iter().all(Result::is_ok), "{results:?}");
        assert!(sale.failures.is_empty(), "{:?}", sale.failures);
    }
}

#[test]
fn functions_that_only_read_a_product_leave_its_buyers_a_third_of_their_rate() {
    let alone = Sale::new(6, 1, PLENTY).run_quotes(0, Duration::ZERO).1;
    for (count, ms) in [(1, 1000), (6, 1000), (15, 1000), (6, 400)] {
        let mut sale = Sale::new(6, 1, PLENTY);
        let (quotes, checkouts) = sale.run_quotes(count, Duration::from_millis(ms));
        sale.close();
        let figures = format!(
            "{count} functions of {ms} ms: {quotes} quotes, {checkouts} of {alone} checkouts, {} failures",
            sale.failures.len()
        );
        println!("{figures}");
        assert!(quotes >= 3 && checkouts * 3 >= alone, "{figures}");
        assert!(sale.failures.is_empty(), "{figures}");
    }
}

#[test]
fn buyers_with_different_quorums_form_groups_of_their_own() {
    let mut sale = Sale::new(30, 1, PLENTY);
    sale.has_narrow_orders = true;
    let rates = sale.measure(Duration::from_secs(8));
    assert!(sale.failures.is_empty(), "{:?}", sale.failures);
    assert!(rates.iter().sum::<f64>() >= 20.0, "{rates:?}");
}

/// This is the rate of an owner, to which the other nodes forward their checkouts.
#[test]
fn one_node_commits_a_group_of_checkouts_in_each_round_trip() {
    for (buyers, products, least) in [(30, 3, 130.0), (30, 1, 150.0), (6, 3, 25.0)] {
        let mut sale = Sale::new(buyers, products, PLENTY);
        sale.buyers.iter_mut().for_each(|it| it.node = NodeId(0));
        let [rate, ..] = sale.measure(Duration::from_secs(10));
        assert_eq!(
            (sale.failures.len(), sale.cluster.processes.recoveries),
            (0, 0)
        );
        assert!(rate >= least, "{rate}");
    }
}
