//! Applies the memory budget (`driver/budget.rs`) to requests for data, and repeats a read whose results did not fit.

use std::sync::Arc;
use std::time::{Duration, Instant};

use hansa_consistency::request::Reason;
use hansa_proto::v1;
use hansa_proto::v1::pipe_reply::Body as Reply;
use hansa_proto::v1::pipe_request::Body as RequestBody;
use prost::Message as _;

use super::command::Command;
use super::repeated;
use super::serve::{Call, spend};
use crate::driver::{Awaited, RemotePlace, RemotePlaces, RequestMemory};
use crate::failure::Failure;
use crate::limits::{MEMORY_WAIT_MAX, READ_CHARGE_BYTES_MAX, SHORT_PAGE_ROWS};
use crate::service::Service;
use crate::service::kv::TransportTimeout;
use crate::wire;

/// A read whose results are charged, with the information to run it again.
pub(super) struct ChargedRead {
    memory: Arc<RequestMemory>,
    needed_max: usize,
    /// Boxed, so that it does not enlarge the future of every request.
    body: Box<RequestBody>,
    began: Instant,
}

impl ChargedRead {
    /// Prepares the memory of the current request. Returns `None` unless the request is a read that can be repeated.
    pub(super) fn begin(command: Command, body: &RequestBody) -> Option<ChargedRead> {
        if command.waits()
            && let Some(memory) = RequestMemory::current()
        {
            memory.release_while_idle();
        }
        let (needed_max, memory) = (command.results_bytes_max()?, RequestMemory::current()?);
        memory.charge_results(needed_max);
        Some(ChargedRead {
            memory,
            needed_max,
            body: Box::new(body.clone()),
            began: Instant::now(),
        })
    }

    /// If an attempt lacked memory, returns the bytes that it needed.
    pub(super) fn shortfall(&self, result: &Result<Reply, Failure>) -> Option<usize> {
        match result {
            // Changes do not come from the driver, so they have not been charged yet.
            Ok(Reply::Changes(page)) => {
                self.memory.add_result(page.encoded_len());
            }
            Err(failure) if !failure.has_reason(Reason::Overloaded) => return None,
            _ => {}
        }
        self.memory.shortfall()
    }

    /// Makes the request ask for a short page. Returns false if it has no page size, or its page is already short.
    fn shorten_page(&mut self) -> bool {
        let rows = match &mut *self.body {
            RequestBody::Scan(it) => &mut it.page_size,
            RequestBody::Members(it) => &mut it.page_size,
            RequestBody::QueryIndex(it) => &mut it.page_size,
            _ => return false,
        };
        let is_long = *rows == 0 || *rows > SHORT_PAGE_ROWS;
        *rows = SHORT_PAGE_ROWS;
        is_long
    }
}

/// Gives `wait` half of the request's time, and counts what it took against the request's deadline.
async fn wait_within_deadline<F: Future>(
    options: &mut Option<v1::RequestOptions>,
    within: &mut TransportTimeout,
    wait: impl FnOnce(Duration) -> F,
) -> Result<F::Output, Failure> {
    let deadline_ms = options.as_ref().map_or(0, |it| it.deadline_ms);
    let (time, began) = (wire::budget(deadline_ms, *within)?, Instant::now());
    let outcome = wait(time / 2).await;
    within.get_or_insert(time);
    spend(began.elapsed(), options, within);
    Ok(outcome)
}

impl Service {
    /// Waits for a place among the requests of a Pipe that wait for other nodes.
    pub(super) async fn wait_for_place<'a>(
        &self,
        places: &'a RemotePlaces,
        options: &mut Option<v1::RequestOptions>,
        within: &mut TransportTimeout,
    ) -> Result<RemotePlace<'a>, Failure> {
        let lacks_peer = || self.driver.status().peers.iter().any(|it| !it.reachable);
        let wait = |patience| places.take(patience, lacks_peer);
        let why = "too many requests on this connection are waiting for other nodes, so this request was not applied; retry later";
        (wait_within_deadline(options, within, wait).await?)
            .ok_or_else(|| Failure::rejected(Reason::Overloaded, why))
    }

    /// Waits until a request fits among those that wait for other nodes. An isolated node does not wait for its requests to other regions,
    /// because they would not finish.
    pub(super) async fn wait_to_set_aside(
        &self,
        memory: &RequestMemory,
        awaited: Awaited,
        options: &mut Option<v1::RequestOptions>,
        within: &mut TransportTimeout,
    ) -> Result<(), Failure> {
        let is_isolated = awaited == Awaited::Regions && !self.driver.status().strong_available;
        let longest = match is_isolated {
            true => Duration::ZERO,
            false => MEMORY_WAIT_MAX,
        };
        let wait = |patience| memory.set_aside(awaited, longest.min(patience));
        match wait_within_deadline(options, within, wait).await? {
            true => Ok(()),
            false => Err(self.out_of_memory()),
        }
    }

    /// Waits for the memory that a read needed, and runs the read again. It waits only in the first half of the request's time. After
    /// that, it tries a short page.
    pub(super) async fn repeat_read(
        self: &Arc<Service>,
        call: &Call<'_>,
        mut read: ChargedRead,
        needed: usize,
        within: TransportTimeout,
    ) -> Result<Reply, Failure> {
        if let RequestBody::Changes(request) = &mut *read.body {
            request.wait_ms = 0;
        }
        let deadline_ms = repeated::options(&mut read.body)
            .as_ref()
            .map_or(0, |it| it.deadline_ms);
        let time = wire::budget(deadline_ms, within)?;
        let patience = time.saturating_sub(read.began.elapsed()) / 2;
        let (give_up, mut bytes) = (Instant::now() + patience, needed);
        loop {
            let left = give_up.saturating_duration_since(Instant::now());
            let is_reserved = !left.is_zero()
                && read
                    .memory
                    .reserve_results(bytes.min(READ_CHARGE_BYTES_MAX), left)
                    .await;
            if !is_reserved && !read.shorten_page() {
                return Err(self.out_of_memory());
            }
            let (mut body, mut within) = (RequestBody::clone(&read.body), within);
            // The default deadline must also count from the first attempt.
            within.get_or_insert(time);
            spend(
                read.began.elapsed(),
                repeated::options(&mut body),
                &mut within,
            );
            read.memory.charge_results(read.needed_max);
            let result = self.run_call(call, body, within).await;
            match read.shortfall(&result) {
                None => return result,
                Some(_) if bytes >= READ_CHARGE_BYTES_MAX && is_reserved => {
                    return Err(self.out_of_memory());
                }
                // An attempt ends at its first discarded result, so the read may need more than it has shown.
                Some(needed) => bytes = needed.max(2 * bytes),
            }
        }
    }
}
