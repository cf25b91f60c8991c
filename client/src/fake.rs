//! An in-process fake cluster for testing applications. Requires the `fake` feature.
//!
//! A fake node records every request. You can make it reject a request, delay the reply, hang, or
//! break the connection.
//!
//! The fake differs from a real cluster in these ways:
//!
//! * All nodes of a [`Cluster`] share one copy of the data, so reads at every level return the
//!   latest state.
//! * The keyspaces are fixed: `profiles` (register), `stock` and `counters` (counter), and `carts`
//!   (set). Their default level is strong.
//! * A node remembers request IDs at every level, even after a restart.
//! * Transactions never lock a row. Use [`Fault::Refuse`] to test `CONTENDED`.
//! * Only `Kv.Pipe` and `Admin` are served.
//! * A read with [`fields`](crate::Call::fields) fails with `NOT_SERVED`. So do the calls for
//!   indexes, and a scan with [`start_after`](crate::Call::start_after) or several slices.
//! * Nothing is replicated or stored on disk.
//!
//! Like a real node, a fake node rejects a retry that changes the level, or that goes to a
//! different node at a level other than strong. Test your application against real nodes as well.
//!
//! In the source, `fake/service.rs` implements the gRPC services and `fake/data.rs` stores the data.

mod data;
mod service;

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::time::Duration;

use bytes::Bytes;
use hansa_proto::v1::TopologyReply;
use tokio::net::TcpSocket;
use tokio::runtime::{Builder, Runtime};

use crate::consistency::Consistency;
use crate::error::Applied;

use data::FakeStore;
use service::Service;

/// A fault to inject into one request. Queue faults with [`Node::fault`]; each fault is used once.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Fault {
    /// Rejects the request without applying it, regardless of `applied`.
    Refuse {
        /// The error reason, such as `OVERLOADED`.
        reason: &'static str,
        /// The gRPC status code.
        code: i32,
        /// The outcome that the error reports.
        applied: Applied,
        /// The suggested retry delay in milliseconds, or 0 for none.
        retry_after_ms: u32,
    },
    /// Breaks the stream without executing the request.
    BreakBefore,
    /// Executes the request, then breaks the stream instead of replying.
    BreakAfter,
    /// Executes the request but never replies.
    Silence,
    /// Replies after this delay.
    Delay(Duration),
}

/// A request that a fake node received.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Seen {
    /// The name of the node that received the request.
    pub node: String,
    /// The operation: `get`, `put`, `delete`, `compare_and_set`, `update`, `atomic`, `scan`,
    /// `clear`, `transact`, `batch_get`, `members`, `query_index` or `indexes`.
    pub command: &'static str,
    /// The requested consistency level.
    pub level: Consistency,
    /// The session token sent with the request.
    pub token: Bytes,
    /// The session, sequence number and attempt number from the request ID.
    pub request_id: Option<(u64, u32, u32)>,
    /// The server clock value in the request ID, or 0 if there is no request ID.
    pub issued_hlc: u64,
    /// For a retry, the name of the node that received the first attempt.
    pub first_node: String,
    /// The deadline in milliseconds.
    pub deadline_ms: u32,
}

/// The state that the nodes share.
#[derive(Debug, Default)]
struct ClusterState {
    /// The names of all nodes.
    nodes: Vec<String>,
    /// The initial value of the fake server clock, which is the time of the start. Every write adds 1.
    first_hlc: u64,
    data: Mutex<FakeStore>,
    seen: Mutex<Vec<Seen>>,
    #[cfg(test)]
    function_runs: Mutex<Vec<hansa_proto::v1::FunctionRun>>,
    links: Mutex<Vec<(String, bool)>>,
    options: Mutex<TestOptions>,
    /// Each request that [`Fault::Silence`] keeps open holds a clone.
    unanswered: Arc<()>,
}

/// Behavior that only this crate's tests can select.
#[derive(Debug, Default)]
pub(crate) struct TestOptions {
    /// Replaces the version that the nodes report.
    version: Option<String>,
    /// Rejects every request as one that is newer than the node.
    pub(crate) knows_no_request: bool,
    /// The only token that is accepted. Without it, no token is needed.
    pub(crate) token: Option<String>,
    pub(crate) topology: Option<TopologyReply>,
    /// The residency rules that handshakes report.
    pub(crate) homes: Vec<hansa_proto::v1::Home>,
    /// Answers each request for changes with an empty page. The cursors count the pages.
    pub(crate) serves_changes: bool,
    /// The nodes whose pages of changes show that they are behind.
    pub(crate) behind: Vec<&'static str>,
    /// Reports a clock that is this many milliseconds ahead in handshakes.
    pub(crate) handshake_ahead_ms: u64,
    /// Replaces the cluster ID in handshakes.
    pub(crate) cluster_id: Option<&'static str>,
    /// The clusters from which handshakes say that this one was restored.
    pub(crate) predecessors: Vec<String>,
    /// Runs a request without a level at level regional.
    pub(crate) is_regional: bool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A group of fake nodes that share one copy of the data.
#[derive(Debug)]
pub struct Cluster {
    shared: Arc<ClusterState>,
    /// The nodes, in the order of the regions passed to [`Cluster::start`].
    pub nodes: Vec<Node>,
}

impl Cluster {
    /// Makes the nodes report this version from now on.
    #[doc(hidden)]
    pub fn set_version(&self, version: &str) {
        lock(&self.shared.options).version = Some(version.to_owned());
    }

    /// Starts one node for each entry in `regions`, on ports chosen by the operating system.
    ///
    /// A region's first node is named `REGION-1`. If the region is listed again, its second node is
    /// `REGION-2`.
    ///
    /// # Errors
    ///
    /// Fails if a port cannot be bound or a thread cannot be started.
    pub fn start(regions: &[&str]) -> io::Result<Cluster> {
        let name = |(index, region): (usize, &&str)| {
            let before = regions[..index].iter().filter(|other| *other == region);
            format!("{region}-{}", before.count() + 1)
        };
        let names: Vec<String> = regions.iter().enumerate().map(name).collect();
        let shared = Arc::new(ClusterState {
            nodes: names.clone(),
            first_hlc: data::now_ms() << 16,
            ..ClusterState::default()
        });
        let start = |(region, name): (&&str, String)| Node::start(region, name, shared.clone());
        let nodes = regions.iter().zip(names).map(start);
        Ok(Cluster {
            nodes: nodes.collect::<io::Result<_>>()?,
            shared,
        })
    }

    /// Returns all requests that the nodes have received, in order of arrival.
    pub fn seen(&self) -> Vec<Seen> {
        lock(&self.shared.seen).clone()
    }

    /// Sets a keyspace's time to live. Each row that is written afterward expires this long after
    /// its last update.
    pub fn set_ttl(&self, keyspace: &str, ttl: Duration) {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let mut data = lock(&self.shared.data);
        data.ttls_ms.insert(keyspace.to_owned(), ttl_ms);
    }

    /// Returns the number of writes executed. Deduplicated retries are not counted.
    pub fn executed(&self) -> u64 {
        lock(&self.shared.data).executed
    }

    /// Returns the number of requests that [`Fault::Silence`] has left unanswered, and that their
    /// clients have not cancelled.
    pub fn unanswered(&self) -> usize {
        Arc::strong_count(&self.shared.unanswered) - 1
    }

    #[cfg(test)]
    pub(crate) fn options(&self) -> MutexGuard<'_, TestOptions> {
        lock(&self.shared.options)
    }

    /// Returns the field `function` of all transactions that had it, in order of arrival.
    #[cfg(test)]
    pub(crate) fn function_runs(&self) -> Vec<hansa_proto::v1::FunctionRun> {
        lock(&self.shared.function_runs).clone()
    }

    /// Returns the `Admin.SetLink` requests received. Each entry has the region and whether its
    /// links were to be cut.
    pub fn links(&self) -> Vec<(String, bool)> {
        lock(&self.shared.links).clone()
    }
}

/// A fake node. It stops when it is dropped.
#[derive(Debug)]
pub struct Node {
    /// The node's name.
    pub name: String,
    /// The node's region.
    pub region: String,
    address: SocketAddr,
    faults: Arc<Mutex<VecDeque<Fault>>>,
    shared: Arc<ClusterState>,
    /// Dropping it closes every connection at once; `None` while stopped.
    runtime: Option<Runtime>,
    /// The node's only thread is blocked until this sender is dropped.
    paused: Option<mpsc::Sender<()>>,
    /// A socket that is bound to the node's port but does not listen. Without it, another test's node could take the
    /// port while this node is stopped, and receive requests from this node's clients.
    _reserved: Option<TcpSocket>,
}

impl Node {
    fn start(region: &str, name: String, shared: Arc<ClusterState>) -> io::Result<Node> {
        let mut address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        // On Linux, a listener can share its port with a socket that is only bound, if both set `SO_REUSEADDR`; see
        // socket(7).
        let reserved = cfg!(target_os = "linux")
            .then(TcpSocket::new_v4)
            .transpose()?;
        if let Some(socket) = &reserved {
            socket.set_reuseaddr(true)?;
            socket.bind(address)?;
            address = socket.local_addr()?;
        }
        let mut node = Node {
            name,
            region: region.to_owned(),
            address,
            faults: Arc::default(),
            shared,
            runtime: None,
            paused: None,
            _reserved: reserved,
        };
        node.restart()?;
        Ok(node)
    }

    /// Returns the node's URL, `http://127.0.0.1:PORT`. The URL stays the same after a restart.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Queues a fault. Each incoming request consumes the oldest queued fault.
    pub fn fault(&self, fault: Fault) {
        lock(&self.faults).push_back(fault);
    }

    /// Simulates a hung process: the port and all connections stay open, but the node sends nothing
    /// until [`resume`](Node::resume).
    pub fn pause(&mut self) {
        let (Some(runtime), None) = (&self.runtime, &self.paused) else {
            return;
        };
        let ((resume, resumed), (block, blocked)) = (mpsc::channel::<()>(), mpsc::channel::<()>());
        // Each `recv` returns when its sender is dropped.
        runtime.spawn(async move {
            drop(block);
            let _ = resumed.recv();
        });
        let _ = blocked.recv();
        self.paused = Some(resume);
    }

    /// Ends a [`pause`](Node::pause).
    pub fn resume(&mut self) {
        self.paused = None;
    }

    /// Simulates a crash: closes the port and breaks every connection.
    pub fn stop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
        self.resume();
    }

    /// Restarts the node on the same port. The cluster's data is kept.
    ///
    /// # Errors
    ///
    /// Fails if the port is in use.
    pub fn restart(&mut self) -> io::Result<()> {
        self.stop();
        let listener = self.listen()?;
        self.address = listener.local_addr()?;
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()?;
        let service = Service {
            node: self.name.clone(),
            region: self.region.clone(),
            faults: self.faults.clone(),
            shared: self.shared.clone(),
        };
        let listener = {
            let _inside = runtime.enter();
            listener.set_nonblocking(true)?;
            tokio::net::TcpListener::from_std(listener)?
        };
        runtime.spawn(service.serve(listener));
        self.runtime = Some(runtime);
        Ok(())
    }

    /// The old runtime closes its sockets in the background, so its port may need a moment.
    fn listen(&self) -> io::Result<TcpListener> {
        const PATIENCE: u32 = 200;
        let mut tries = 0;
        loop {
            match TcpListener::bind(self.address) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse && tries < PATIENCE => {
                    tries += 1;
                    std::thread::sleep(Duration::from_millis(10));
                }
                result => return result,
            }
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop();
    }
}
