//! Finds the local rows under a prefix that may differ from the hub's after a reload.
//!
//! The search needs no list of received rows, so it can simply start again after a crash.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use hansa_consistency::clock::Hlc;
use hansa_consistency::codec::Encode as _;
use hansa_consistency::key::{Row, ShardId, key_prefix, prefix_end};
use hansa_consistency::mutants::Rules;
use hansa_consistency::port::Family;
use hansa_consistency::record::Record;
use hansa_consistency::sites::may_differ;

use crate::failure::Failure;
use crate::limits::SWEEP_BYTES_MAX;
use crate::service::Service;
use crate::service::sites::COUNTERS_MAX;
use crate::store::View;
use crate::wire::Target;

/// The most bytes of keys in one batch, so that a request for its counters stays small.
const KEY_BYTES_MAX: usize = 64 << 10;

/// The position of a search.
#[derive(Clone)]
pub(super) struct Sweep {
    target: Target,
    prefix: Bytes,
    began: Hlc,
    shard: u16,
    /// The storage key at which the search continues within the shard.
    from: Option<Bytes>,
}

impl Sweep {
    /// Searches for the rows that have not changed after the time `began`.
    pub(super) fn new(target: Target, prefix: Bytes, began: Hlc) -> Sweep {
        Sweep {
            target,
            prefix,
            began,
            shard: 0,
            from: None,
        }
    }

    /// Returns the next batch of rows, which may be empty, or `None` at the end.
    pub(super) async fn next(
        &mut self,
        service: &Arc<Service>,
    ) -> Result<Option<Vec<Row>>, Failure> {
        if self.shard >= self.target.policy.shards {
            return Ok(None);
        }
        let view = service.driver.durable_view().await;
        let view = view.map_err(|it| Failure::from_refusal(service.names().cluster(), it))?;
        let mut sweep = self.clone();
        let (sweep, rows) = service
            .blocking(move |_| sweep.read(&*view).map(|rows| (sweep, rows)))
            .await?
            .map_err(Failure::internal)?;
        *self = sweep;
        Ok(Some(rows))
    }

    fn read(&mut self, view: &dyn View) -> Result<Vec<Row>, String> {
        let shard = ShardId {
            keyspace: self.target.id,
            index: self.shard,
        };
        let start = key_prefix(shard, &self.prefix);
        let (end, from) = (prefix_end(&start), self.from.take().unwrap_or(start));
        let from = from.max(shard.internal_rows_end());
        let (mut rows, mut bytes, mut examined, mut damage) = (Vec::new(), 0, 0, None);
        let scanned = view.scan(Family::Data, &from, end.as_deref(), &mut |key, stored| {
            if rows.len() >= COUNTERS_MAX || bytes >= KEY_BYTES_MAX || examined >= SWEEP_BYTES_MAX {
                self.from = Some(Bytes::copy_from_slice(key));
                return ControlFlow::Break(());
            }
            examined += key.len() + stored.len();
            match Record::from_record(&stored) {
                Ok(record) if self.may_differ(&record) => {
                    bytes += key.len();
                    rows.extend(Row::from_bytes(Bytes::copy_from_slice(key)));
                }
                Ok(_) => {}
                Err(error) => damage = Some(error.to_string()),
            }
            ControlFlow::Continue(())
        });
        scanned.map_err(|it| it.to_string())?;
        self.shard += u16::from(self.from.is_none());
        damage.map_or(Ok(rows), Err)
    }

    fn may_differ(&self, record: &Record) -> bool {
        may_differ(
            &record.state,
            record.touched.newest(),
            self.began,
            Rules::default(),
        )
    }
}
