//! `Admin.ReadLog`: the change stream of a keyspace, in the form that a continuous backup stores. With `by_region`, the stream has
//! level `eventual`, so it needs no other node. Otherwise it returns only changes that every replica has.
//!
//! The call shares its cursors and its read path with `Kv.Changes`. It returns each change as it was logged, so values that are encrypted
//! per data subject (`security/encrypted.rs`) stay encrypted.

use std::sync::Arc;

use hansa_backup::log::LoggedChange;
use hansa_consistency::changes::RowChange;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::configuration::Stage;
use hansa_consistency::key::RegionId;
use hansa_consistency::request::Found;
use hansa_proto::v1;
use hansa_proto::v1::changes_request::From;

use super::{ChangesQuery, ReplyOptions, is_specific_to_node};
use crate::access::Principal;
use crate::failure::Failure;
use crate::service::Service;
use crate::service::kv::TransportTimeout;

/// The request for the change stream that serves a call.
fn stream_request(request: v1::ReadLogRequest) -> v1::ChangesRequest {
    let level = if request.by_region {
        v1::Level::Eventual
    } else {
        v1::Level::Stable
    };
    v1::ChangesRequest {
        keyspace: request.keyspace,
        from: Some(request.cursor)
            .filter(|it| !it.is_empty())
            .map(From::Cursor),
        options: Some(v1::RequestOptions {
            level: level.into(),
            ..v1::RequestOptions::default()
        }),
        ..v1::ChangesRequest::default()
    }
}

impl Service {
    /// Authorizes, audits and serves `Admin.ReadLog`.
    pub(crate) async fn serve_read_log(
        self: &Arc<Service>,
        principal: &Principal,
        request: v1::ReadLogRequest,
        within: TransportTimeout,
    ) -> Result<v1::ReadLogReply, Failure> {
        let id = self.may_back_up(principal, "read_log", &request.keyspace)?;
        let keep_days = (!request.is_unprotected).then_some(request.keep_days);
        let reply = self.read_log(request, within).await?;
        if let Some(days) = keep_days {
            self.note_backup_read(id, days);
        }
        // A backup polls continuously, so write only the calls that return data to the audit log.
        let Some(page) = &reply.changes else {
            return Ok(reply);
        };
        let about = format!("{} changes", page.rows);
        self.recorded(principal, "read_log", Some(id), about, async { Ok(reply) })
            .await
    }

    async fn read_log(
        &self,
        request: v1::ReadLogRequest,
        within: TransportTimeout,
    ) -> Result<v1::ReadLogReply, Failure> {
        let id = self.target(&request.keyspace)?.id;
        if self.names().holds_keys(id) {
            let message = "this keyspace holds the encryption keys of data subjects, which are \
                           excluded from backups";
            return Err(Failure::invalid("keyspace", message));
        }
        let by_region = request.by_region;
        let request = stream_request(request);
        let (reply_options, mut wanted) = self.parse_changes_request(&request, within)?;
        if wanted.start.reads_rows() {
            let message =
                "the cursor is reading the existing rows; use a cursor that ReadLog has returned";
            return Err(Failure::invalid("cursor", message));
        }
        wanted.is_log = true;
        if by_region {
            // The backup needs the present time also from an idle node that has no peers.
            self.driver.resolve_now();
        }
        let served = match self.read_here(&reply_options, wanted.clone()).await {
            Err(failure) if is_specific_to_node(&failure) => {
                Box::pin(self.gather(&request, &reply_options, &wanted, failure)).await
            }
            served => served,
        };
        self.count_if_stalled(&reply_options, &wanted.start, &served);
        let served = served?;
        let has_cursor = by_region && self.has_passed_changes(&reply_options, &wanted);
        let (names, page) = (self.names(), &served.page);
        let changes = page.changes.iter().map(logged_change);
        let changes: Vec<LoggedChange> = changes.collect::<Result<_, Failure>>()?;
        let tags = changes.iter().filter_map(|it| it.transaction);
        let last_transaction_ms = tags.map(|it| it.id.started.ms()).max().unwrap_or(0);
        // The stream is complete up to the oldest of the cursor's per-region timestamps. Consider only the regions that write the
        // keyspace now, because the timestamp of a former writer no longer advances. A new region starts to write after the first
        // rebalancing stage.
        let learning = names.under_way().filter(|it| it.stage == Stage::Learning);
        let topology = learning.map_or(names.topology(), |it| &it.from);
        let writers: Vec<_> = topology.voting_regions(id).collect();
        let time_of = |region: &RegionId| page.cursor.times.get(*region);
        let mut through = writers.iter().map(time_of).min().unwrap_or_default();
        if page.more && by_region {
            // The rest may include the last writes of a former writer.
            through = through.min(page.changes.last().map(|it| it.logged).unwrap_or_default());
        }
        // Further entries may follow within the same millisecond, so only the previous millisecond is complete.
        let complete_ms = |time: Hlc| time.ms().saturating_sub(1);
        let regions = writers
            .iter()
            .filter(|_| by_region)
            .map(|it| v1::RegionProgress {
                region: names.region_name(*it).to_owned(),
                through_ms: complete_ms(time_of(it)),
            });
        let earliest_ms = changes.iter().map(|it| it.logged.ms()).min();
        let waits_for = served.waits_for.iter();
        let lost = page.lost.iter().map(|(region, gap)| v1::LostWrites {
            region: names.region_name(*region).to_owned(),
            from_ms: gap.from.ms(),
            to_ms: gap.to.ms_rounded_up(),
        });
        Ok(v1::ReadLogReply {
            changes: (!changes.is_empty())
                .then(|| hansa_backup::log::page(names.cluster(), changes)),
            cursor: self.cursor_text(&reply_options, &page.cursor),
            more: page.more,
            through_ms: complete_ms(through),
            regions: regions.collect(),
            earliest_ms: earliest_ms.unwrap_or(0),
            has_cursor,
            last_transaction_ms,
            waits_for: waits_for
                .map(|it| names.node_name(*it).to_owned())
                .collect(),
            lost: lost.collect(),
        })
    }

    /// Whether the shards that this node serves have every change that the cursor has passed.
    fn has_passed_changes(&self, reply_options: &ReplyOptions, wanted: &ChangesQuery) -> bool {
        let (tip, _) = self.feed(reply_options).look(None);
        let tip = tip.and_then(Result::ok);
        tip.is_some_and(|tip| {
            wanted
                .start
                .cursor()
                .is_none_or(|it| it.is_covered(&tip.resolved))
        })
    }
}

fn logged_change(change: &RowChange) -> Result<LoggedChange, Failure> {
    let decoded = match &change.found {
        Found::Value(record) => LoggedChange::from_record(record).ok(),
        _ => None,
    };
    decoded.ok_or_else(|| Failure::internal("internal error: a logged change cannot be decoded"))
}
