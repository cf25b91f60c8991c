//! A test client that executes workload operations through the SDK and records their results.
//!
//! `client/further.rs` handles quotas, siblings, bundles, distinct counts and atomic writes.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use hansa_client::{BatchItem, Error, Session, Unfinished};
use hansa_jepsen_check::history::{Datum, Membership, Op, Record, Swap};
use hansa_jepsen_check::nemesis::NodeIndex;
use hansa_jepsen_check::workload::{Intent, Tie, split_key};

use super::NodeClient;
use super::ask::{
    Answer, RequestOptions, WriteIdentity, addressed, batch, contained, counted, finish, got,
    key_of, level, stored, total, wanted, written,
};
use crate::target::{RunClock, TargetClient};

/// One in this many processes sends each put as a batch write of one item.
const BATCHING_EVERY: u64 = 4;

/// A client of a Hansa cluster. The SDK assigns request IDs where needed and retries automatically where that is safe.
/// All attempts of a call form one history line.
pub struct HansaClient {
    process: u64,
    seats: Arc<Vec<NodeClient>>,
    node: NodeIndex,
    session: Session,
    /// Whether the session is still attached to the previous node's client.
    moved: bool,
    /// When the last operation completed.
    last_ns: u64,
    /// The last operation, if it had a request ID and its outcome is unknown.
    unfinished: Option<(Intent, Unfinished)>,
}

/// Builds a call on either the client or its session.
macro_rules! call {
    ($this:expr, $tie:expr, $operation:ident ( $($argument:expr),* )) => {
        match $tie {
            Tie::None => $this.seats[$this.node].client.$operation($($argument),*),
            Tie::Keeps | Tie::Carries => $this.session.$operation($($argument),*),
        }
    };
}

mod further;

impl HansaClient {
    /// Creates a client with a new session. `node` must be an index into `seats`.
    pub(super) fn new(process: u64, seats: Arc<Vec<NodeClient>>, node: NodeIndex) -> HansaClient {
        HansaClient {
            process,
            session: seats[node].client.session(),
            seats,
            node,
            moved: false,
            last_ns: 0,
            unfinished: None,
        }
    }

    /// Moves the session to the current node.
    async fn arrive(&mut self) -> Result<(), Error> {
        if self.moved {
            let exported = self.session.export().await;
            self.resume(&exported)?;
        }
        Ok(())
    }

    /// Resumes an exported session at the current node. After a failure, the next operation tries again, so no operation
    /// goes to a different node than its history line states.
    fn resume(&mut self, exported: &str) -> Result<(), Error> {
        self.session = self.seats[self.node].client.resume(exported)?;
        self.moved = false;
        Ok(())
    }

    /// Returns the session token in history form, or `None` before the first reply.
    async fn token(&self) -> Option<String> {
        let token = self.session.token().await;
        (!token.is_empty()).then(|| STANDARD_NO_PAD.encode(token))
    }

    async fn run(
        &self,
        intent: &Intent,
        deadline: Duration,
        naming: WriteIdentity<'_>,
    ) -> Result<Answer, Error> {
        let (space, name) = intent.address();
        let (key, field) = addressed(&intent.key);
        let tie = intent.tie;
        let how = RequestOptions {
            level: level(intent.level),
            deadline,
            ack_regions: intent.ack_regions,
            field,
            naming,
        };
        match (intent.op, &intent.value) {
            (Op::Get, _) => how.ask(call!(self, tie, get(space, key)), got).await,
            (Op::Read, _) => how.ask(call!(self, tie, get(space, key)), total).await,
            (Op::Put, Some(Datum::Text(value)))
                if self.process % BATCHING_EVERY == 1 && how.suits_batch() =>
            {
                let item = BatchItem::put(key, stored(value));
                how.write_batch(call!(self, tie, batch_write(space, [item])))
                    .await
            }
            (Op::Put, Some(Datum::Text(value))) => {
                let call = call!(self, tie, put(space, key, stored(value)));
                how.write(call, written).await
            }
            (Op::Delete, _) => {
                how.write(call!(self, tie, delete(space, key)), written)
                    .await
            }
            (Op::Cas, Some(Datum::Swap(Swap { expect, new }))) => {
                let new = Some(stored(new));
                let call = call!(self, tie, cas(space, key, wanted(expect), new));
                how.write(call, written).await
            }
            (Op::Incr, Some(Datum::Integer(by))) => {
                how.write(call!(self, tie, increment(space, key, *by)), counted)
                    .await
            }
            (Op::Add, Some(Datum::Text(element))) => {
                let call = call!(self, tie, add(space, key, element.clone()));
                how.write(call, counted).await
            }
            (Op::Remove, Some(Datum::Text(element))) => {
                let call = call!(self, tie, remove(space, key, element.clone()));
                how.write(call, counted).await
            }
            (Op::Contains, Some(Datum::Membership(Membership { element, .. }))) => {
                let call = call!(self, tie, contains(space, key, element.clone()));
                how.ask(call, |it| contained(element, it)).await
            }
            (Op::BatchGet, Some(Datum::Rows(asked))) => {
                let keys = asked.keys().map(|key| key_of(split_key(key).1));
                how.ask(call!(self, tie, batch_get(space, keys)), |it| {
                    batch(asked, it)
                })
                .await
            }
            (Op::Scan, _) if name.contains('/') => {
                let call = call!(self, tie, scan_key(space, key));
                how.scan(call, &intent.key).await
            }
            (Op::Scan, _) => how.scan(call!(self, tie, scan(space)), &intent.key).await,
            (Op::Members, _) => how.all(call!(self, tie, members(space, key))).await,
            _ => self.run_further(intent, how).await,
        }
    }

    /// Executes an operation and returns its history line.
    async fn attempt(
        &mut self,
        intent: &Intent,
        naming: WriteIdentity<'_>,
        clock: RunClock,
        deadline: Duration,
    ) -> Record {
        let arrived = self.arrive().await;
        let token_in = match intent.tie {
            Tie::Carries => self.token().await,
            Tie::Keeps | Tie::None => None,
        };
        // A process invokes strictly after its last operation completed.
        let invoke_ns = clock.now_ns().max(self.last_ns + 1);
        let outcome = match arrived {
            Ok(()) => self.run(intent, deadline, naming).await,
            Err(error) => Err(error),
        };
        let complete_ns = clock.now_ns().max(invoke_ns);
        self.last_ns = complete_ns;
        let seat = &self.seats[self.node];
        let mut record = intent.record(self.process, &format!("s{}", self.process), invoke_ns);
        record.region = Some(seat.region.clone());
        record.node = Some(seat.name.clone());
        record.complete_ns = Some(complete_ns);
        record.token_in = token_in;
        // A failed eventual write does not update the session.
        if intent.tie == Tie::Carries || (intent.tie == Tie::Keeps && outcome.is_ok()) {
            record.token_out = self.token().await;
        }
        let unfinished = outcome.as_ref().err().and_then(Error::unfinished);
        self.unfinished = unfinished.map(|write| (intent.clone(), write.clone()));
        finish(&mut record, outcome);
        record
    }
}

impl TargetClient for HansaClient {
    fn move_to(&mut self, node: NodeIndex) {
        // Ignore a node that does not exist.
        if node < self.seats.len() && node != self.node {
            self.node = node;
            self.moved = true;
        }
    }

    async fn perform(&mut self, intent: &Intent, clock: RunClock, deadline: Duration) -> Record {
        let naming = match intent.identified {
            true => WriteIdentity::Fresh,
            false => WriteIdentity::Without,
        };
        self.attempt(intent, naming, clock, deadline).await
    }

    async fn repeat(&mut self, clock: RunClock, deadline: Duration) -> Option<Record> {
        let (intent, before) = self.unfinished.take()?;
        let again = WriteIdentity::Again(&before);
        Some(self.attempt(&intent, again, clock, deadline).await)
    }
}

#[cfg(test)]
mod tests {
    use super::super::seat;
    use super::*;

    #[tokio::test]
    async fn session_that_fails_to_resume_does_not_move() {
        // The test never connects to this address.
        let url = "http://127.0.0.1:9";
        let seats = vec![
            seat("eu", "eu-1", url, None).await.unwrap(),
            seat("us", "us-1", url, None).await.unwrap(),
        ];
        let mut client = HansaClient::new(1, Arc::new(seats), 0);
        client.arrive().await.unwrap();
        client.move_to(1);
        assert!(client.resume("damaged").is_err());
        assert!(client.moved, "the next operation tries again");
        client.arrive().await.unwrap();
        assert!(!client.moved);
    }
}
