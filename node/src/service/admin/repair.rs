//! `Admin.Repair`: starts a comparison of the node's rows with the rows of its peers, and reports the progress.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use hansa_consistency::key::{Field, NodeId, Row};
use hansa_consistency::replica::PairProgress;
use hansa_proto::v1;

use crate::access::Principal;
use crate::access::grant::{Need, Verb};
use crate::failure::Failure;
use crate::limits::REPAIR_BEGINS_WITHIN;
use crate::service::Service;

impl Service {
    /// Starts a repair if one is requested, and reports the progress.
    pub(crate) async fn repair(
        self: &Arc<Service>,
        principal: &Principal,
        request: &v1::RepairRequest,
    ) -> Result<v1::RepairReply, Failure> {
        let start = v1::RepairStart::try_from(request.start)
            .map_err(|_| Failure::invalid("start", "the value is not a known repair mode"))?;
        if start != v1::RepairStart::Unspecified {
            self.require(principal, "repair", Need::to(Verb::Operate))?;
            let begin = async {
                self.begin_repair(start).await;
                Ok(())
            };
            self.recorded(
                principal,
                "repair",
                None,
                start.as_str_name().to_owned(),
                begin,
            )
            .await?;
        }
        let mut reply = self.repair_reply();
        for pair in &mut reply.pairs {
            pair.rows.retain(|it| self.shows_row(principal, it));
        }
        Ok(reply)
    }

    /// Whether the caller may see a row's name. In a map, the element contains the field's name.
    fn shows_row(&self, principal: &Principal, row: &v1::RepairRow) -> bool {
        let fields = self.shown_fields(principal, &row.keyspace, &row.key);
        let is_visible =
            |element: &[u8]| Field::decode(element).is_some_and(|it| fields.includes(&it.name));
        self.shows(principal, &row.keyspace, &row.key)
            && (!fields.is_limited() || row.element.as_deref().is_none_or(is_visible))
    }

    /// Starts a repair, and returns when the driver's status shows it.
    async fn begin_repair(&self, start: v1::RepairStart) {
        let mut driver = self.driver.clone();
        let before = driver.status().repair.begun;
        self.admin
            .last_repair_start
            .store(start.into(), Ordering::SeqCst);
        driver.repair(start == v1::RepairStart::Mend);
        let told =
            async { while driver.status().repair.begun == before && driver.next_status().await {} };
        // An unresponsive disk blocks the driver, so limit the wait. After a timeout, the reply reports that no repair is running yet.
        let _ = tokio::time::timeout(REPAIR_BEGINS_WITHIN, told).await;
    }

    fn repair_reply(&self) -> v1::RepairReply {
        let repair = &self.driver.status().repair;
        v1::RepairReply {
            node: self.names().node_name(self.node).to_owned(),
            running: repair.running,
            ended_ms: repair.ended.map(|ago| ago.as_millis() as u64),
            damaged_rows: repair.damaged as u64,
            pairs: repair.pairs.iter().map(|pair| self.pair(pair)).collect(),
            last_start: self.admin.last_repair_start.load(Ordering::SeqCst),
        }
    }

    fn pair(&self, (peer, pair): (&NodeId, &PairProgress)) -> v1::RepairPair {
        let names = self.names();
        let region = names.node_names(*peer).map(|node| node.region);
        v1::RepairPair {
            peer: names.node_name(*peer).to_owned(),
            peer_region: region.map_or("", |it| names.region_name(it)).to_owned(),
            shards: pair.shards as u64,
            shards_compared: pair.compared as u64,
            rows_differing: pair.differing,
            rows: pair
                .rows
                .iter()
                .filter_map(|row| self.row_name(row))
                .collect(),
            rows_mended: pair.mended,
            bytes: pair.bytes,
        }
    }

    fn row_name(&self, row: &Row) -> Option<v1::RepairRow> {
        let keyspace = usize::from(row.shard().keyspace.0);
        let parts = row.parts()?;
        Some(v1::RepairRow {
            keyspace: self.names().keyspaces().get(keyspace)?.name.clone(),
            key: parts.partition,
            sort: parts.sort,
            element: parts.element,
        })
    }
}
