//! The writes and reads of a sequence (D1). Each put has a row of its own, so a read must only find the row.

use std::time::Duration;

use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{KeyspaceId, NodeId, RegionId, Row};
use hansa_consistency::request::{Answer, Command, Found, Level, Reason, Refusal, Reply, Request};
use hansa_consistency::session::Context;

use super::Checked;
use super::driver::Driver;
use crate::sim::clients::REGISTERS;
use crate::sim::sdk::update_session;

/// The number of keys after which the search for a row on a given node fails.
const KEYS_MAX: usize = 1000;

/// A session, and a row that it must be able to read.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) context: Context,
    pub(super) row: Row,
}

impl Session {
    pub(super) fn new(row: Row) -> Session {
        let context = Context::new();
        Session { context, row }
    }
}

/// An acknowledged put.
#[derive(Debug)]
pub(super) struct Acknowledged {
    pub(super) row: Row,
    pub(super) region: RegionId,
    pub(super) hlc: Hlc,
}

impl Driver<'_> {
    /// An unused row of which this node is a replica.
    pub(super) fn new_row(&mut self, node: NodeId, keyspace: KeyspaceId) -> Checked<Row> {
        for _ in 0..KEYS_MAX {
            self.keys += 1;
            let key = format!("sequence-{}", self.keys);
            if let Ok(row) = Row::new(keyspace, self.world.shards(), key.as_bytes(), b"", None)
                && self.world.should_hold(node, row.shard())
            {
                return Ok(row);
            }
        }
        Err(format!("node {} holds no shard of {keyspace:?}", node.0))
    }

    /// Sends one request of a session. Returns `None` if the node does not reply.
    fn call(
        &mut self,
        node: NodeId,
        session: &mut Session,
        command: Command,
        level: Level,
    ) -> Option<Result<Reply, Refusal>> {
        let mut request = Request::new(command, level, Duration::ZERO);
        request.context = session.context.clone();
        let result = self.world.call(node, request)?;
        update_session(&mut session.context, &result);
        Some(result)
    }

    /// Repeats a request until it succeeds.
    pub(super) fn request(
        &mut self,
        node: NodeId,
        session: &mut Session,
        command: &Command,
        level: Level,
    ) -> Checked {
        let goal = format!("{command:?} at {level:?} through node {}", node.0);
        self.require(&goal, |driver| {
            let result = driver.call(node, session, command.clone(), level);
            Ok(matches!(result, Some(Ok(_))))
        })
    }

    /// Starts a session with a put at level `session`.
    pub(super) fn put(&mut self, node: NodeId) -> Checked<Session> {
        let (mut session, command) = self.new_put(node)?;
        self.request(node, &mut session, &command, Level::Session)?;
        self.note_acknowledged(&session)?;
        Ok(session)
    }

    /// Sends a put once. Returns the region that has acknowledged it, if any.
    pub(super) fn try_put(&mut self, node: NodeId) -> Checked<Option<RegionId>> {
        let (mut session, command) = self.new_put(node)?;
        match self.call(node, &mut session, command, Level::Session) {
            Some(Ok(_)) => self.note_acknowledged(&session).map(Some),
            Some(Err(_)) | None => Ok(None),
        }
    }

    fn new_put(&mut self, node: NodeId) -> Checked<(Session, Command)> {
        let row = self.new_row(node, REGISTERS)?;
        Ok((Session::new(row.clone()), Command::Put(row, "value".into())))
    }

    /// Records the put of a new session, and returns the region that has acknowledged it.
    fn note_acknowledged(&mut self, session: &Session) -> Checked<RegionId> {
        let row = session.row.clone();
        // A node can forward the write to another region. The write has the newest timestamp of its session.
        let newest = session.context.iter().max_by_key(|it| it.1);
        let (region, hlc) = newest.ok_or_else(|| format!("D1: the put of {row:?} has no token"))?;
        self.acknowledged.push(Acknowledged { row, region, hlc });
        Ok(region)
    }

    /// Reads a session's row once. Returns whether the session has found the row, or has been notified of a real loss.
    pub(super) fn try_read(
        &mut self,
        node: NodeId,
        session: &mut Session,
        level: Level,
    ) -> Checked<bool> {
        let (command, sent) = (Command::Get(session.row.clone()), session.context.clone());
        match self.call(node, session, command, level) {
            Some(Ok(Reply {
                answer:
                    Answer::Read {
                        found: Found::Value(_),
                        ..
                    },
                ..
            })) => Ok(true),
            Some(Ok(reply)) => Err(format!(
                "D1: at {} ms, a read at {level:?} through node {} misses its session's write to {:?}\ntoken: {sent:?}\n{reply:?}",
                self.world.now_us / 1000,
                node.0,
                session.row
            )),
            Some(Err(refusal)) => {
                Ok(refusal.reason == Reason::SessionLost && self.world.drawn.lost_data)
            }
            None => Ok(false),
        }
    }

    /// Repeats the read of a session's row until it has a result.
    pub(super) fn read(&mut self, node: NodeId, session: &mut Session, level: Level) -> Checked {
        let goal = format!("a read at {level:?} of {session:?} through node {}", node.0);
        self.require(&goal, |driver| driver.try_read(node, session, level))
    }
}
