//! Runs the lease protocol in virtual time, with seeded delays, failed and late writes, long pauses and restarts.
//!
//! The invariant: a node with a valid lease has every change whose announcement has returned.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::{LocalSet, spawn_local};

use super::*;
use crate::error::Error;

const SEEDS: u64 = 60;
const NODES: usize = 2;
const CHANGES: u64 = 200;

struct World {
    random: RefCell<StdRng>,
    mutant: Option<Mutant>,
    /// The number of changes that the stored definitions contain.
    definitions: Cell<u64>,
    announced: Cell<u64>,
    version: Cell<u64>,
    /// Each node's acknowledged version and the time of that write.
    rows: RefCell<BTreeMap<usize, (u64, Instant)>>,
    nodes: RefCell<BTreeMap<usize, Rc<Node>>>,
    checks: Cell<u64>,
    violations: Cell<u64>,
}

impl World {
    fn chance(&self, probability: f64) -> bool {
        self.random.borrow_mut().random_bool(probability)
    }

    fn up_to(&self, limit: Duration) -> Duration {
        limit.mul_f64(self.random.borrow_mut().random())
    }

    async fn travel(&self) {
        let limit = if self.chance(0.1) { LEASE } else { LEASE / 30 };
        sleep(self.up_to(limit)).await;
    }

    /// Sends a request. It still takes effect if its caller stops or times out.
    async fn call<T: 'static>(
        self: &Rc<World>,
        apply: impl FnOnce(&World) -> T + 'static,
    ) -> Result<T> {
        self.check();
        if self.chance(0.1) {
            return Err(Error::timed_out());
        }
        let world = Rc::clone(self);
        let reply = spawn_local(async move {
            world.travel().await;
            let result = apply(&world);
            world.travel().await;
            result
        });
        timeout(LEASE / 2, reply)
            .await
            .map(|it| it.unwrap())
            .map_err(|_| Error::timed_out())
    }

    fn check(&self) {
        for node in self
            .nodes
            .borrow()
            .values()
            .filter(|it| it.lease.is_valid())
        {
            self.checks.set(self.checks.get() + 1);
            if node.copy.get() < self.announced.get() {
                self.violations.set(self.violations.get() + 1);
            }
        }
    }

    fn start(self: &Rc<World>, id: usize) -> Rc<Node> {
        let node = Rc::new(Node {
            id,
            world: Rc::clone(self),
            lease: Lease::default(),
            copy: Cell::new(0),
        });
        self.nodes.borrow_mut().insert(id, Rc::clone(&node));
        node
    }
}

struct Node {
    id: usize,
    world: Rc<World>,
    lease: Lease,
    copy: Cell<u64>,
}

impl Host for Node {
    async fn version(&self) -> Result<u64> {
        self.world.call(|it| it.version.get()).await
    }

    async fn raise_version(&self) -> Result<u64> {
        self.world
            .call(|it| it.version.replace(it.version.get() + 1) + 1)
            .await
    }

    async fn reload(&self) -> Result<()> {
        self.copy
            .set(self.world.call(|it| it.definitions.get()).await?);
        Ok(())
    }

    async fn acknowledge(&self, version: u64) -> Result<()> {
        let id = self.id;
        let write = move |it: &World| it.rows.borrow_mut().insert(id, (version, Instant::now()));
        self.world.call(write).await.map(drop)
    }

    async fn acknowledgments(&self) -> Result<Vec<u64>> {
        let list = |world: &World| {
            let mut rows = world.rows.borrow_mut();
            rows.retain(|_, (_, at)| at.elapsed() < ACKNOWLEDGMENT_LASTS);
            rows.values().map(|it| it.0).collect()
        };
        self.world.call(list).await
    }

    fn is_broken(&self, mutant: Mutant) -> bool {
        self.world.mutant == Some(mutant)
    }
}

async fn run_node(world: Rc<World>, id: usize) {
    let mut node = world.start(id);
    loop {
        // A request can abandon its renewal at any point.
        let _ = timeout(world.up_to(2 * LEASE), node.lease.renew_if(&*node, || true)).await;
        world.check();
        sleep(world.up_to(2 * RENEW_EVERY)).await;
        if world.chance(0.01) {
            sleep(ACKNOWLEDGMENT_LASTS + LEASE).await;
        } else if world.chance(0.02) {
            node = world.start(id);
        }
    }
}

/// Returns the numbers of checked leases and of violations.
fn simulate(seed: u64, mutant: Option<Mutant>) -> (u64, u64) {
    let world = Rc::new(World {
        random: RefCell::new(StdRng::seed_from_u64(seed)),
        mutant,
        definitions: Cell::default(),
        announced: Cell::default(),
        version: Cell::default(),
        rows: RefCell::default(),
        nodes: RefCell::default(),
        checks: Cell::default(),
        violations: Cell::default(),
    });
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().unwrap();
    LocalSet::new().block_on(&runtime, async {
        for id in 0..NODES {
            spawn_local(run_node(Rc::clone(&world), id));
        }
        let announcer = world.start(NODES);
        for change in 1..=CHANGES {
            world.definitions.set(change);
            if announce(&*announcer).await.is_ok() {
                world.announced.set(change);
                world.check();
            }
            sleep(world.up_to(LEASE / 2)).await;
        }
    });
    world.nodes.take();
    (world.checks.get(), world.violations.get())
}

#[test]
fn no_lease_outlasts_an_announcement() {
    let mut all_checks = 0;
    for seed in 0..SEEDS {
        let (checks, violations) = simulate(seed, None);
        assert_eq!(violations, 0, "seed {seed}");
        all_checks += checks;
    }
    assert!(all_checks > SEEDS * CHANGES, "{all_checks}");
}

#[test]
fn every_mutant_violates_the_invariant() {
    for mutant in [
        Mutant::LeaseWithoutRow,
        Mutant::TrustsExpiredRow,
        Mutant::LeaseFromEndOfRead,
        Mutant::NewVersionNotLoaded,
        Mutant::AnnouncementEndsEarly,
    ] {
        assert!(
            (0..SEEDS).any(|seed| simulate(seed, Some(mutant)).1 > 0),
            "{mutant:?}"
        );
    }
}
