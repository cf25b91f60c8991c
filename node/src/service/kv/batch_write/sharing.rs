//! Sends the eventual and session items of a batch to the core, so that the puts to one shard share one log entry.
//!
//! The core accepts such puts all together or not at all. In the second case they are sent again separately, and each is forwarded,
//! rejected or answered as a retry like a single write.

use futures_util::future::join_all;
use hansa_consistency::limits::ATOMIC_CHANGES_MAX;
use hansa_consistency::request::{Applied, Command, Reason, Refusal, Reply, Request};

use super::reply::Results;
use crate::driver::Caller;
use crate::failure::Failure;
use crate::limits::SHARED_ENTRY_BYTES_MAX;
use crate::service::Service;

/// Items that are sent to the core together.
#[derive(PartialEq, Eq, Debug)]
struct Part {
    /// The positions of the items among the batch's requests. A part has at least one item.
    positions: Vec<usize>,
    /// Whether the items share a log entry. Their rows are then in ascending order.
    is_shared: bool,
}

/// The core's results for a part.
struct PartResults {
    /// Whether there is one result for all items, instead of one for each.
    is_shared: bool,
    results: Vec<Result<Reply, Refusal>>,
}

/// The size of a put's key and value, or `None` if the request cannot share an entry.
fn shareable_bytes(request: &Request) -> Option<usize> {
    match &request.command {
        Command::Put(row, value) if request.retry_of.is_none() && !request.keeps_ttl => {
            Some(row.as_bytes().len() + value.len())
        }
        _ => None,
    }
}

/// Whether two puts of a batch have the same shard and options. The options that are not compared are equal for all items of a level.
fn are_alike(one: &Request, other: &Request) -> bool {
    one.command.shard() == other.command.shard() && one.level == other.level && one.ttl == other.ttl
}

/// Divides a batch into the parts that share an entry, and one last part with all other items.
fn divide(requests: &[Request]) -> Vec<Part> {
    let (mut puts, mut separate) = (Vec::with_capacity(requests.len()), Vec::new());
    for (at, request) in requests.iter().enumerate() {
        match shareable_bytes(request) {
            Some(bytes) => puts.push((request.command.row(), at, bytes)),
            None => separate.push(at),
        }
    }
    // A row's key starts with its shard.
    puts.sort_unstable();
    let (mut parts, mut rest) = (Vec::new(), puts.as_slice());
    while let Some(&(_, first, _)) = rest.first() {
        let (mut positions, mut total) = (Vec::new(), 0);
        for &(_, at, bytes) in rest.iter().take(ATOMIC_CHANGES_MAX) {
            total += bytes;
            let fits =
                total <= SHARED_ENTRY_BYTES_MAX && are_alike(&requests[first], &requests[at]);
            if at != first && !fits {
                break;
            }
            positions.push(at);
        }
        rest = &rest[positions.len()..];
        match positions.len() {
            1 => separate.push(first),
            _ => parts.push(Part {
                positions,
                is_shared: true,
            }),
        }
    }
    if !separate.is_empty() {
        separate.sort_unstable();
        parts.push(Part {
            positions: separate,
            is_shared: false,
        });
    }
    parts
}

/// The one request for the puts of a shared part.
fn shared_request(requests: &[Request], positions: &[usize]) -> Option<Request> {
    let first = &requests[*positions.first()?];
    let puts = positions.iter().map(|at| requests[*at].command.clone());
    let session = |at: &usize| requests[*at].request_id.map_or(0, |it| it.session);
    Some(Request {
        command: Command::Atomic(first.command.row()?.clone(), puts.collect()),
        item_sessions: positions.iter().map(session).collect(),
        ..first.clone()
    })
}

impl Service {
    /// Executes requests below level strong.
    pub(super) async fn submit_items(&self, requests: &[Request]) -> Results {
        let parts = divide(requests);
        // Each part runs separately, so that a shard that waits for its replicas does not delay the second attempt of another part.
        let mut running = Vec::with_capacity(parts.len());
        for part in &parts {
            running.push(self.submit_part(requests, part));
        }
        let finished = join_all(running).await;
        let (cluster, mut results) = (self.names().cluster(), Results::new(requests.len()));
        for (part, of_part) in parts.iter().zip(finished) {
            for (result, at) in of_part.results.into_iter().zip(&part.positions) {
                let keyspace = requests[*at].command.shard().keyspace;
                let result = result.map_err(|it| {
                    Failure::from_refusal(cluster, self.name_lost_keyspace(keyspace, it))
                });
                match of_part.is_shared {
                    true => results.set_shared(&part.positions, result),
                    false => results.set(*at, result),
                }
            }
        }
        results
    }

    async fn submit_part(&self, requests: &[Request], part: &Part) -> PartResults {
        let caller = Caller::current();
        if part.is_shared
            && let Some(request) = shared_request(requests, &part.positions)
        {
            let results = self.driver.submit_admitted(caller, vec![request]).await;
            let is_declined = matches!(results.as_slice(), [Err(it)] if it.reason == Reason::NotHere && it.applied == Applied::No);
            if !is_declined {
                return PartResults {
                    is_shared: true,
                    results,
                };
            }
        }
        let items: Vec<Request> = part
            .positions
            .iter()
            .map(|at| requests[*at].clone())
            .collect();
        let results = self.driver.submit_admitted(caller, items).await;
        PartResults {
            is_shared: false,
            results,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hansa_consistency::key::{KeyspaceId, NodeId, Row};
    use hansa_consistency::request::Level;

    use super::*;

    /// A put to the only shard of a keyspace.
    fn put(keyspace: u16, key: usize, bytes: usize) -> Request {
        let row = Row::new(KeyspaceId(keyspace), 1, &key.to_be_bytes(), b"", None).unwrap();
        let command = Command::Put(row, vec![7; bytes].into());
        Request::new(command, Level::Eventual, Duration::ZERO)
    }

    fn part(positions: &[usize], is_shared: bool) -> Part {
        let positions = positions.to_vec();
        Part {
            positions,
            is_shared,
        }
    }

    #[test]
    fn only_first_attempts_of_puts_with_the_same_shard_and_options_share_an_entry() {
        let row = put(0, 5, 1).command.row().unwrap().clone();
        let requests = [
            put(1, 2, 1),
            put(0, 2, 1),
            put(1, 1, 1),
            put(0, 1, 1),
            put(2, 1, 1),
            Request {
                ttl: Some(Duration::from_secs(9)),
                ..put(0, 3, 1)
            },
            Request {
                retry_of: Some((NodeId(0), Level::Eventual)),
                ..put(0, 4, 1)
            },
            Request::new(Command::Delete(row), Level::Eventual, Duration::ZERO),
        ];
        let expected = [
            part(&[3, 1], true),
            part(&[2, 0], true),
            part(&[4, 5, 6, 7], false),
        ];
        assert_eq!(divide(&requests), expected);
    }

    #[test]
    fn a_shared_entry_is_limited_in_puts_and_in_bytes() {
        let sizes = |count: usize, bytes: usize| -> Vec<(usize, bool)> {
            let requests: Vec<Request> = (0..count).map(|key| put(0, key, bytes)).collect();
            let parts = divide(&requests).into_iter();
            parts.map(|it| (it.positions.len(), it.is_shared)).collect()
        };
        assert_eq!(
            sizes(ATOMIC_CHANGES_MAX + 2, 1),
            [(ATOMIC_CHANGES_MAX, true), (2, true)]
        );
        assert_eq!(
            sizes(5, SHARED_ENTRY_BYTES_MAX / 3),
            [(2, true), (2, true), (1, false)]
        );
        assert_eq!(sizes(2, SHARED_ENTRY_BYTES_MAX), [(2, false)]);
    }
}
