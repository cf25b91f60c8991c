//! `Sites.Download`: a change stream of one prefix, in the form in which a site writes it.
//!
//! The stream reports a counter's value, but the site needs that value without its own part. The hub therefore reads each reported counter
//! again, at a replica that has all changes up to the cursor.

use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hansa_consistency::changes::{Kind, RowChange};
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{Row, partition_prefix};
use hansa_consistency::mutants::Rules;
use hansa_consistency::request::{Answer, Command, Found, Level, Reason, Request};
use hansa_consistency::session::Context;
use hansa_consistency::site_rows::SiteWriter;
use hansa_consistency::sites::{counter_content, counter_read_level};
use hansa_consistency::topology::ValueType;
use hansa_consistency::value::State;
use hansa_proto::v1;
use hansa_proto::v1::changes_request::From;
use hansa_proto::v1::site_row::Content;

use crate::access::grant::Verb;
use crate::access::{Credentials, Principal};
use crate::driver::{RequestMemory, plain};
use crate::failure::Failure;
use crate::limits::{MEMORY_WAIT_MAX, READ_CHARGE_BYTES_MAX};
use crate::service::Service;
use crate::service::sites::messages::Convert as _;
use crate::service::sites::{COUNTERS_MAX, ROWS_AT_ONCE, keyed};
use crate::wire::Target;

/// The time limit for reading a page, after the wait for its first change.
const READ_WITHIN: Duration = Duration::from_secs(10);

/// The memory for a page and its copy in the encoded reply.
fn charge_for(changes: &[RowChange]) -> usize {
    let size = |it: &RowChange| size_of::<RowChange>() + it.row.as_bytes().len() + it.found.size();
    (2 * changes.iter().map(size).sum::<usize>()).min(READ_CHARGE_BYTES_MAX)
}

/// Converts a change. A counter's value counts as the part of the others, which is right if the site cannot write the counter.
fn copy_of(change: &RowChange, previous: Option<&RowChange>) -> Result<v1::SiteRow, Failure> {
    let is_same_entry = |it: &RowChange| {
        it.logged == change.logged
            && partition_prefix(it.row.as_bytes()) == partition_prefix(change.row.as_bytes())
    };
    Ok(v1::SiteRow {
        content: match &change.found {
            Found::Value(value) => Some(Content::Value(value.clone())),
            Found::Member => Some(Content::Member(true)),
            Found::Total(total) => Some(Content::Counter(v1::SiteCounter {
                others: *total,
                ..v1::SiteCounter::default()
            })),
            Found::Nothing | Found::Siblings(_) => None,
        },
        expires_at_ms: change.expires_at.ms_rounded_up(),
        joins_previous: change.kind != Kind::Row
            && change.logged < Hlc(u64::MAX)
            && previous.is_some_and(is_same_entry),
        ..keyed(&change.row)?
    })
}

/// Validates the counters that a request names.
fn check_counters(target: Target, request: &v1::DownloadRequest) -> Result<(), Failure> {
    let is_foreign = request
        .counters
        .iter()
        .any(|it| !it.key.starts_with(&request.prefix));
    if target.policy.value_type != ValueType::Counter
        || request.counters.len() > COUNTERS_MAX
        || is_foreign
    {
        let message =
            format!("a request can name at most {COUNTERS_MAX} counters, all under its prefix");
        return Err(Failure::invalid("counters", message));
    }
    Ok(())
}

impl Service {
    /// Serves `Sites.Download`. The caller's permission is checked again before the reply is sent.
    pub(crate) async fn serve_download(
        &self,
        shown: &Credentials,
        request: &v1::DownloadRequest,
    ) -> Result<v1::DownloadReply, Failure> {
        let user = self.identify(shown).await;
        let served = async {
            let known = request.hub_keyspace_id;
            let keyspace = self.check_link(&user, &request.name, &request.keyspace, known)?;
            let target =
                self.linked_target(&user, Verb::Download, &request.keyspace, &request.prefix)?;
            let mut reply = self.download(&user, target, request).await?;
            reply.hub_keyspace_id = match keyspace {
                // The site has downloaded from this keyspace before its restore, so its cursor is valid. Another ID would make it reload.
                Some(it) if known != 0 && known == it.former_id => known,
                keyspace => keyspace.map_or(0, |it| it.id),
            };
            let user = self.identify(shown).await;
            self.linked_target(&user, Verb::Download, &request.keyspace, &request.prefix)?;
            Ok(reply)
        };
        let served: Result<_, Failure> = user.caller.scope(served).await;
        let keyspace = self.names().keyspace(&request.keyspace).map(|it| it.0);
        self.count(
            &user,
            "download",
            keyspace,
            served.as_ref().map_or_else(|it| it.reason, |_| "ok"),
        );
        served
    }

    async fn download(
        &self,
        user: &Principal,
        target: Target,
        request: &v1::DownloadRequest,
    ) -> Result<v1::DownloadReply, Failure> {
        let changes = v1::ChangesRequest {
            keyspace: self.names().keyspace_name(target.id).to_owned(),
            key_prefix: request.prefix.clone(),
            from: Some(match request.cursor.is_empty() {
                true => From::Rows(true),
                false => From::Cursor(request.cursor.clone()),
            }),
            wait_ms: request.wait_ms,
            current_only: true,
            order_by_key: true,
            options: Some(v1::RequestOptions {
                level: v1::Level::Eventual.into(),
                deadline_ms: request.wait_ms.min(crate::limits::CHANGES_WAIT_MAX_MS)
                    + READ_WITHIN.as_millis() as u32,
                ..v1::RequestOptions::default()
            }),
            ..v1::ChangesRequest::default()
        };
        let (mut reply, times) = if request.counters.is_empty() {
            self.download_page(changes).await?
        } else {
            check_counters(target, request)?;
            let reply = v1::DownloadReply {
                rows: request.counters.clone(),
                ..v1::DownloadReply::default()
            };
            (reply, self.cursor_times(&changes)?)
        };
        if target.policy.value_type == ValueType::Counter {
            let writer = SiteWriter::new(&user.name, request.site_id, request.instance);
            reply.rows = self
                .read_counters(target, writer, std::mem::take(&mut reply.rows), &times)
                .await?;
        }
        reply.server_ms = self.driver.now().wall_ms;
        Ok(reply)
    }

    /// Reads the next page of changes. Also returns the timestamps of its cursor.
    async fn download_page(
        &self,
        mut changes: v1::ChangesRequest,
    ) -> Result<(v1::DownloadReply, Context), Failure> {
        let began = self.driver.monotonic();
        let memory = RequestMemory::current();
        if let Some(memory) = &memory {
            memory.release_while_idle();
        }
        // A long poll cannot hold a charge for its page. A page that does not fit is dropped, and read again with its charge.
        let (served, cursor, rewound_cursor) = loop {
            let read = self.page_of_changes(&changes).await?;
            let bytes = charge_for(&read.0.page.changes);
            let Some(memory) = memory.as_ref().filter(|it| !it.try_hold(bytes)) else {
                break read;
            };
            drop(read);
            // The page may grow meanwhile.
            if !memory.reserve_results(2 * bytes, MEMORY_WAIT_MAX).await {
                return Err(self.out_of_memory());
            }
            changes.wait_ms = 0;
        };
        let (page, waited) = (served.page, self.driver.monotonic() - began);
        let previous = [None].into_iter().chain(page.changes.iter().map(Some));
        let rows = page
            .changes
            .iter()
            .zip(previous)
            .map(|(it, previous)| copy_of(it, previous));
        let staleness = served.staleness.filter(|_| !page.more);
        let reply = v1::DownloadReply {
            rows: rows.collect::<Result<_, _>>()?,
            cursor,
            rewound_cursor,
            more: page.more,
            listing: page.cursor.place.is_some(),
            lost: !page.lost.is_empty(),
            complete_after_ms: staleness
                .map(|it| waited.as_millis() as i64 - it.as_millis() as i64 - 1),
            ..v1::DownloadReply::default()
        };
        Ok((reply, page.cursor.times))
    }

    /// Reads counters again, and returns them in the form in which the site `writer` stores them.
    async fn read_counters(
        &self,
        target: Target,
        writer: SiteWriter,
        counters: Vec<v1::SiteRow>,
        times: &Context,
    ) -> Result<Vec<v1::SiteRow>, Failure> {
        let deadline = self.after(READ_WITHIN);
        let rows = stream::iter(counters).map(|it| async move {
            let row = target.any_row(&it.key, &it.sort, None)?;
            let (state, expires_at) = self.counter_state(row, times, deadline).await?;
            let Some(content) = counter_content(writer, state.as_ref(), Rules::default()) else {
                return Ok(None);
            };
            Ok::<_, Failure>(Some(v1::SiteRow {
                content: Some(content.convert()),
                expires_at_ms: expires_at.ms_rounded_up(),
                ..it
            }))
        });
        let rows: Vec<Option<v1::SiteRow>> = rows.buffered(ROWS_AT_ONCE).try_collect().await?;
        Ok(rows.into_iter().flatten().collect())
    }

    /// Reads a counter's state and expiry time at a replica that has all changes up to `times`.
    async fn counter_state(
        &self,
        row: Row,
        times: &Context,
        deadline: Duration,
    ) -> Result<(Option<State>, Hlc), Failure> {
        let eventual = plain(Command::GetState(row), Level::Eventual, 0, deadline);
        let session = Request {
            level: counter_read_level(Rules::default()),
            context: times.clone(),
            ..eventual.clone()
        };
        let reply = match self.execute(session).await {
            // No replica has some of those changes. The stream reports the loss, and the site then reloads.
            Err(failure) if failure.has_reason(Reason::SessionLost) => {
                self.execute(eventual).await?
            }
            reply => reply?,
        };
        let Answer::Read {
            found: Found::Value(state),
            expires_at,
            ..
        } = reply.answer
        else {
            return Ok((None, Hlc::ZERO));
        };
        let state =
            State::from_record(&state).map_err(|error| Failure::internal(error.to_string()))?;
        Ok((Some(state), expires_at))
    }
}
