//! The probes of users who share rows and fail over.
//!
//! In each attempt, a *user* writes a common row. A *visitor* then starts a new session, reads that row, and writes its own cart. During a
//! fault, the user has *moved*: her token covers the last writes of the failed nodes. Her requests do not wait for the token, so they must
//! succeed. The visitor has not used the failed nodes, so it must not wait for them either.
//!
//! The guarantees allow a wait in two cases, which the probes avoid:
//!
//! - A session reads a write from the last second of a failed node. The probes therefore switch to new common rows when a fault begins.
//! - A moved user writes before the nodes have detected the failure. The users therefore move only after [`DETECTION_TIME`].

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::Result;
use futures_util::future::join_all;
use hansa_client::Consistency::{Eventual, Strong};
use hansa_client::{Error, Session};
use hansa_consistency::availability::Feature;
use hansa_jepsen_check::nemesis::{Layout, NodeIndex};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{
    COMMON, NAMES, Place, Probes, SHARDS, STOCK, Task, connect_places, key_in_shard, value,
};
use crate::features::clients::spawn;
use crate::features::runner::{Control, Op, Stage, Step};

/// The delay before the users move. It exceeds the 3.5 s of silence after which a node counts as unreachable. It is shorter than the
/// hold time of a case, so the users have moved before a round counts as progress.
const DETECTION_TIME: Duration = Duration::from_millis(4500);

/// The pause between two writes of a user whose nodes are about to fail.
const WRITE_PAUSE: Duration = Duration::from_millis(20);

/// The deadline of these writes. It exceeds the round trip of a slow link.
const WRITE_DEADLINE: Duration = Duration::from_millis(1500);

/// The deadline of a visitor's request. A visitor from before the fault may wait, and must leave enough time for the next attempt.
const VISIT_DEADLINE: Duration = Duration::from_secs(5);

pub(super) struct SharedRows {
    /// The clients in every region.
    places: Vec<Place>,
    /// The number in the keys of the current common rows.
    generation: Cell<u32>,
    /// The users of the failing nodes, each with the task that sends her writes.
    writers: RefCell<Vec<(Session, JoinSet<()>)>>,
    /// The sessions of the users who have moved in this step.
    moved: RefCell<Vec<Session>>,
}

impl SharedRows {
    pub(super) async fn connect(stage: &Stage) -> Result<SharedRows> {
        Ok(SharedRows {
            places: connect_places(stage, 0..stage.layout().regions).await?,
            generation: Cell::default(),
            writers: RefCell::default(),
            moved: RefCell::default(),
        })
    }

    /// Starts a user in each region in which the step makes nodes unreachable. She uses only those nodes.
    pub(super) async fn start_writers(&self, stage: &Stage, step: &Step) -> Result<()> {
        let (layout, mut writers) = (stage.layout(), Vec::new());
        for region in 0..layout.regions {
            let nodes = failing_nodes(layout, region, &step.ops);
            if !nodes.is_empty() {
                let session = stage.connect(region, nodes).await?.session();
                writers.push((session.clone(), spawn(write_until_failure(session))));
            }
        }
        self.writers.replace(writers);
        Ok(())
    }

    /// Switches to new common rows, and moves the users once the nodes have detected the fault.
    pub(super) async fn fail_over(&self) {
        self.generation.set(self.generation.get() + 1);
        let writers = self.writers.take();
        if !writers.is_empty() {
            sleep(DETECTION_TIME).await;
            let sessions = writers.into_iter().map(|(session, _task)| session);
            self.moved.replace(sessions.collect());
        }
    }

    fn key(&self, name: &str) -> String {
        format!("{name}-{}", self.generation.get())
    }

    /// Returns a session with the token of a moved user. Returns a new session if no user has moved, or the task's region is cut off.
    async fn user(&self, task: Task<'_>) -> Result<Session> {
        let moved = self.moved.borrow().clone();
        if moved.is_empty() || task.control.situation().is_cut(task.place.region) {
            return Ok(task.client.session());
        }
        let token = moved[task.draw as usize % moved.len()].token().await;
        let user = task.client.session_from(token)?;
        send(user.get(COMMON, self.key("comment")).level(Eventual)).await?;
        Ok(user)
    }
}

/// Returns the nodes of a region that the operations make unreachable. Returns none if a disk of the region also fails, because a
/// session may wait for a node that is reachable but does not work.
fn failing_nodes(layout: Layout, region: usize, ops: &[Op]) -> Vec<NodeIndex> {
    let has_disk_fault = layout
        .nodes_of(region)
        .any(|it| ops.contains(&Op::LoseDisk(it)) || ops.contains(&Op::FillDisk(it)));
    let fails = |node: &NodeIndex| {
        let faults = [
            Op::Kill(*node),
            Op::Pause(*node),
            Op::Cut(region),
            Op::Evict(region),
        ];
        !has_disk_fault && faults.iter().any(|it| ops.contains(it))
    };
    layout.nodes_of(region).filter(fails).collect()
}

/// Writes to every shard in turn until a write does not reach a second region. A region that is cut off then accepts one more write,
/// which no other region has.
async fn write_until_failure(session: Session) {
    let put = |shard: u16| {
        let key = key_in_shard("draft".to_owned(), shard);
        session.put(COMMON, key, "text").deadline(WRITE_DEADLINE)
    };
    let mut shard = 0;
    while put(shard).ack_regions(1).await.is_ok() {
        shard = (shard + 1) % SHARDS;
        sleep(WRITE_PAUSE).await;
    }
    // This write fails if the nodes are down.
    let _ = put(shard).await;
}

/// Sends a request of a session, and repeats it after `SESSION_LOST`. A session can get that error once after a lost disk or an eviction.
async fn send<T>(call: impl IntoFuture<Output = Result<T, Error>> + Clone) -> Result<T> {
    match call.clone().await {
        Err(error) if error.reason() == "SESSION_LOST" => Ok(call.await?),
        reply => Ok(reply?),
    }
}

impl Probes {
    pub(super) async fn probe_shared_rows(&self, control: &Control) {
        use Feature::StrongInSession;
        self.shared_rows.moved.borrow_mut().clear();
        let places = self.shared_rows.places.iter().map(async |place| {
            tokio::join!(
                self.probe(
                    control,
                    place,
                    (Feature::Session, "shared rows with eventual puts", 1),
                    async |it| self.share_comment(it).await
                ),
                self.probe(
                    control,
                    place,
                    (StrongInSession, "shared rows with strong puts", 1),
                    async |it| self.share_seat(it).await
                ),
                self.probe(
                    control,
                    place,
                    (StrongInSession, "shared rows with transactions", 1),
                    async |it| self.share_tickets(it).await
                ),
                self.probe(
                    control,
                    place,
                    (StrongInSession, "shared rows with unique values", 1),
                    async |it| self.share_name(it).await
                ),
            );
        });
        join_all(places).await;
    }

    /// The visitor also writes the common row, so the row collects the dependencies of sessions in all regions.
    async fn share_comment(&self, task: Task<'_>) -> Result<()> {
        let key = self.shared_rows.key("comment");
        let user = self.shared_rows.user(task).await?;
        send(user.put(COMMON, key.as_str(), "question").level(Eventual)).await?;
        let visitor = self.visit(task, COMMON, &key).await?;
        let answer = visitor.put(COMMON, key, "answer");
        send(answer.deadline(VISIT_DEADLINE)).await.map(drop)
    }

    async fn share_seat(&self, task: Task<'_>) -> Result<()> {
        let key = self.shared_rows.key("seat");
        let user = self.shared_rows.user(task).await?;
        send(user.get(STOCK, key.as_str()).level(Strong)).await?;
        send(user.put(STOCK, key.as_str(), "taken").level(Strong)).await?;
        self.visit(task, STOCK, &key).await.map(drop)
    }

    async fn share_tickets(&self, task: Task<'_>) -> Result<()> {
        let [left, sold] = ["tickets-left", "tickets-sold"].map(|it| self.shared_rows.key(it));
        let user = self.shared_rows.user(task).await?;
        let sale = user.transact().add(STOCK, left.as_str(), -1);
        send(sale.add(STOCK, sold, 1)).await?;
        self.visit(task, STOCK, &left).await.map(drop)
    }

    async fn share_name(&self, task: Task<'_>) -> Result<()> {
        let user = self.shared_rows.user(task).await?;
        let put = |key: &str| user.put(NAMES, key, value(key));
        let key = self
            .write(task, (NAMES, task.rotating_shard), Strong, put)
            .await?;
        self.visit(task, NAMES, &key).await.map(drop)
    }

    /// Starts a session that reads a row, and then writes a cart in every shard. A session waits only at the shards of a failed node.
    async fn visit(&self, task: Task<'_>, keyspace: &str, key: &str) -> Result<Session> {
        let visitor = task.client.session();
        send(visitor.get(keyspace, key).deadline(VISIT_DEADLINE)).await?;
        for shard in 0..self.shards {
            let cart = key_in_shard(format!("cart-{:x}-", task.draw), shard);
            send(visitor.put(COMMON, cart, "pen").deadline(VISIT_DEADLINE)).await?;
        }
        Ok(visitor)
    }
}
