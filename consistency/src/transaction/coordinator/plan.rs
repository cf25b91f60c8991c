//! Evaluates the members of a group in order. Each member sees the writes of the members before it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::errors::{out_of_time, too_old};
use super::reader::{Reader, Wanted};
use super::{Coordinator, Participant};
use crate::clock::Hlc;
use crate::key::Row;
use crate::limits::transactions::{GROUP_BYTES_MAX, GROUP_READ_BYTES_MAX, GROUP_ROWS_MAX};
use crate::request::{Reason, Refusal};
use crate::transaction::{Call, Host, Member, Observed, Target, TransactionId, Verdict, Write};

/// The evaluations of all members, and their combined effect on each row.
#[derive(Default)]
pub(super) struct Plan {
    /// One entry for each member, in order.
    pub(super) evaluations: Vec<Evaluation>,
    /// The rows in the order of their first use, without the records.
    pub(super) rows: Vec<PlannedRow>,
    positions: BTreeMap<Row, usize>,
    /// The values from the nearest replicas.
    stored: BTreeMap<Row, Observed>,
    /// The etag of a value that a member writes, until its prepare has given it one. No client can know it.
    provisional_etag: Bytes,
    /// The size of all written values.
    pub(super) written_bytes: usize,
    /// The attempt that has tried to commit the plan.
    pub(super) attempt: Option<TransactionId>,
}

/// A row of a plan.
pub(super) struct PlannedRow {
    pub(super) row: Row,
    /// The stored value, if a member depends on it.
    pub(super) read: Option<Observed>,
    /// Whether a member depends on the row's expiry, which an earlier member may have kept from the stored value.
    reads_expiry: bool,
    pub(super) writes: Vec<PlannedWrite>,
    /// The members that use the row. There is at least one.
    pub(super) users: Vec<usize>,
    /// The etag of the last write. It is empty until the row is prepared, or if the reply to the prepare was lost.
    pub(super) etag: Bytes,
}

/// One member's write to a row.
pub(super) struct PlannedWrite {
    pub(super) member: usize,
    pub(super) write: Write,
    pub(super) expiry: Expiry,
}

/// When a written value expires.
#[derive(Clone, Copy)]
pub(super) enum Expiry {
    /// At this time, or never for [`Hlc::ZERO`].
    At(Hlc),
    /// This long after its prepare.
    After(Duration),
}

impl Expiry {
    pub(super) fn time(self, prepared_at: Hlc) -> Hlc {
        match self {
            Expiry::At(time) => time,
            Expiry::After(ttl) => prepared_at.plus_ms(ttl.as_millis() as u64),
        }
    }
}

/// The values that a member has read, and their verdict.
pub(super) struct Evaluation {
    /// One entry for each of the call's targets, followed by those that unique indexes have added.
    pub(super) values: Vec<Observed>,
    pub(super) verdict: Verdict,
    /// The name of the unique index that has failed the verdict, if it is known.
    pub(super) violated: Option<String>,
    /// How the member uses each target's row.
    pub(super) uses: Vec<RowUse>,
    /// Whether the outcome is final only once the member's record has it, because another attempt could commit.
    pub(super) must_record: bool,
    /// The transaction's ID in the attempt, if it has an outcome to record.
    pub(super) id: Option<TransactionId>,
}

/// A target's place in a plan.
#[derive(Clone, Copy)]
pub(super) struct RowUse {
    /// The position of the row.
    pub(super) at: usize,
    /// The number of writes to the row before this member.
    pub(super) earlier_writes: usize,
    pub(super) reads: bool,
}

impl Evaluation {
    pub(super) fn writes(&self) -> &[Option<Write>] {
        match &self.verdict {
            Verdict::Commit(writes) => writes,
            Verdict::Fail(_) => &[],
        }
    }

    pub(super) fn has_writes(&self) -> bool {
        self.writes().iter().any(Option::is_some)
    }

    /// Whether the verdict fails because of the target at this position. The error then shows the row.
    fn fails_at(&self, index: usize) -> bool {
        matches!(&self.verdict, Verdict::Fail(failed) if failed.iter().any(|it| it.0 == index))
    }

    fn written_bytes(&self) -> usize {
        let writes = self.writes().iter().flatten();
        writes.flat_map(|it| &it.value).map(Bytes::len).sum()
    }
}

impl PlannedRow {
    pub(super) fn read_etag(&self) -> Bytes {
        self.read
            .as_ref()
            .map(|it| it.etag.clone())
            .unwrap_or_default()
    }

    /// The stored value's expiry, if a member depends on it and a touch can change it.
    pub(super) fn read_expiry(&self) -> Option<Hlc> {
        let read = self.read.as_ref().filter(|_| self.reads_expiry)?;
        (read.value.is_some() && read.expires_at != Hlc::ZERO).then_some(read.expires_at)
    }
}

impl Plan {
    pub(super) fn needs_attempt(&self) -> bool {
        self.evaluations
            .iter()
            .any(|it| it.has_writes() || it.must_record)
    }

    /// The failed targets of the first member whose conditions fail.
    pub(super) fn failure(&self) -> Option<&[(usize, Reason)]> {
        self.evaluations.iter().find_map(|it| match &it.verdict {
            Verdict::Commit(_) => None,
            Verdict::Fail(failed) => Some(&failed[..]),
        })
    }

    /// The rows on whose stored values the plan depends.
    pub(super) fn read_rows(&self) -> Vec<Row> {
        let read = self.rows.iter().filter(|it| it.read.is_some());
        read.map(|it| it.row.clone()).collect()
    }

    fn last_write(&self, row: &Row) -> Option<&PlannedWrite> {
        self.rows[*self.positions.get(row)?].writes.last()
    }

    /// Whether a further member still fits.
    fn has_room_for(&self, evaluation: &Evaluation) -> bool {
        let rows = self.rows.len() + self.evaluations.len() + evaluation.values.len();
        self.evaluations.is_empty()
            || (rows < GROUP_ROWS_MAX
                && self.written_bytes + evaluation.written_bytes() <= GROUP_BYTES_MAX)
    }

    /// Appends a member. `targets` has one entry for each of its values.
    fn add(&mut self, call: &Call, targets: &[Target], mut evaluation: Evaluation) {
        let member = self.evaluations.len();
        for (index, target) in targets.iter().enumerate() {
            let (row, reads) = (&target.row, target.reads);
            let at = *self.positions.entry(row.clone()).or_insert(self.rows.len());
            if at == self.rows.len() {
                self.rows.push(PlannedRow {
                    row: row.clone(),
                    read: None,
                    reads_expiry: false,
                    writes: Vec::new(),
                    users: Vec::new(),
                    etag: Bytes::new(),
                });
            }
            let (planned, value) = (&mut self.rows[at], &evaluation.values[index]);
            let earlier_writes = planned.writes.len();
            planned.reads_expiry |= target.reads_expiry || evaluation.fails_at(index);
            if reads && earlier_writes == 0 {
                planned.read = Some(value.clone());
            }
            if let Some(Some(write)) = evaluation.writes().get(index) {
                let keyspace = call.keyspaces.get(&row.shard().keyspace);
                let default = keyspace
                    .filter(|_| !row.is_internal())
                    .and_then(|it| it.default_ttl);
                let expiry = match (&write.value, planned.writes.last()) {
                    (None, _) => Expiry::At(Hlc::ZERO),
                    (_, earlier) if write.keeps_ttl && value.value.is_some() => {
                        earlier.map_or(Expiry::At(value.expires_at), |it| it.expiry)
                    }
                    _ => write
                        .ttl
                        .or(default)
                        .map_or(Expiry::At(Hlc::ZERO), Expiry::After),
                };
                let write = write.clone();
                planned.writes.push(PlannedWrite {
                    member,
                    write,
                    expiry,
                });
            }
            planned.users.push(member);
            evaluation.uses.push(RowUse {
                at,
                earlier_writes,
                reads,
            });
        }
        self.written_bytes += evaluation.written_bytes();
        self.evaluations.push(evaluation);
    }
}

/// The evaluation of one member, which can add targets.
pub(super) struct Evaluator<'a, 'h, H> {
    pub(super) call: &'a Call,
    /// The call's targets, followed by the rows that unique indexes have added.
    pub(super) targets: Vec<Target>,
    pub(super) reader: &'a mut Reader<'h, H>,
    plan: &'a mut Plan,
}

impl<H: Host> Evaluator<'_, '_, H> {
    pub(super) fn row(&self, at: usize) -> &Row {
        &self.targets[at].row
    }

    /// The values of the targets at these positions, after the writes of the earlier members. A target that is not read appears as absent.
    pub(super) async fn read(&mut self, positions: Range<usize>) -> Result<Vec<Observed>, Refusal> {
        let (targets, plan) = (&self.targets[positions], &mut *self.plan);
        let missing = targets
            .iter()
            .filter(|it| it.reads && !plan.stored.contains_key(&it.row));
        let wanted: Vec<Wanted<'_>> = missing.map(|it| (&it.row, self.call)).collect();
        for ((row, _), value) in wanted.iter().zip(self.reader.read(&wanted).await) {
            plan.stored.insert((*row).clone(), value?);
        }
        let steps = &self.reader.steps;
        let value = |Target { row, reads, .. }: &Target| match plan.last_write(row) {
            _ if !reads => Observed::default(),
            Some(it) => Observed {
                value: it.write.value.clone(),
                etag: plan.provisional_etag.clone(),
                expires_at: it.expiry.time(steps.summary.hlc),
            },
            None => plan.stored.get(row).cloned().unwrap_or_default(),
        };
        Ok(targets.iter().map(value).collect())
    }
}

impl<H: Host, M: Member> Coordinator<'_, H, M> {
    /// Reads the rows and records of all members, and evaluates them. The members that remain have one evaluation each.
    pub(super) async fn plan(&mut self) -> Plan {
        let mut plan = Plan::default();
        if self.members.len() > 1 {
            let random = self.steps().host.random();
            plan.provisional_etag = Bytes::copy_from_slice(&random.to_be_bytes());
        }
        let host = self.reader.steps.host;
        self.postpone_large_readers();
        let (mut targets, mut records) = self.read_members(&mut plan).await;
        // The reads have shown further sizes. The host may also still count the values of members that have left.
        if self.postpone_large_readers() || host.has_too_many_values() {
            plan.stored.clear();
            host.release_values();
            (targets, records) = self.read_members(&mut plan).await;
        }
        let (members, mut is_full) = (std::mem::take(&mut self.members), false);
        for ((mut participant, targets), record) in members.into_iter().zip(targets).zip(records) {
            let evaluated = match record {
                Err(refusal) => Err(refusal),
                Ok(Observed {
                    value: Some(value), ..
                }) => {
                    self.replay(participant, &value);
                    continue;
                }
                Ok(record) if !record.etag.is_empty() => Err(too_old()),
                Ok(_) if is_full => {
                    self.postpone(participant);
                    continue;
                }
                Ok(record) => {
                    participant.record_etag = record.etag;
                    self.evaluate(&mut participant, targets, &mut plan).await
                }
            };
            match evaluated {
                Ok((targets, evaluation)) if plan.has_room_for(&evaluation) => {
                    plan.add(&participant.call, &targets, evaluation);
                    self.members.push(participant);
                }
                Ok(_) => {
                    is_full = true;
                    self.postpone(participant);
                }
                Err(refusal)
                    if refusal.reason == Reason::Overloaded
                        && !plan.evaluations.is_empty()
                        && host.has_too_many_values() =>
                {
                    is_full = true;
                    self.postpone(participant);
                }
                Err(refusal) => self.fail(participant, refusal),
            }
        }
        plan
    }

    /// Postpones the members from the first one whose known values do not fit into the group. The group's first member always stays, so
    /// every group makes progress. Returns whether a member has left.
    fn postpone_large_readers(&mut self) -> bool {
        if self.members.len() < 2 || self.members.iter().any(|it| it.is_in_doubt) {
            return false;
        }
        let (mut rows, mut bytes, mut fitting) = (BTreeSet::new(), 0, 1);
        // The loop does not end early, because each member must note its sizes for its next group.
        for (at, participant) in self.members.iter_mut().enumerate() {
            for (row, size) in participant.member.large_values() {
                if rows.insert(row) {
                    bytes += size;
                }
            }
            if bytes <= GROUP_READ_BYTES_MAX {
                fitting = at + 1;
            }
        }
        let has_excess = fitting < self.members.len();
        for participant in self.members.split_off(fitting) {
            self.postpone(participant);
        }
        has_excess
    }

    /// Reads the rows of all members into the plan, in one round. Returns each member's targets, and its record unless one of its reads
    /// has failed.
    async fn read_members(
        &mut self,
        plan: &mut Plan,
    ) -> (Vec<Vec<Target>>, Vec<Result<Observed, Refusal>>) {
        let targets = self.members.iter().map(|it| it.call.planned_targets());
        let targets: Vec<Vec<Target>> = targets.collect();
        let rows = self.members.iter().zip(&targets).map(|(it, targets)| {
            let read = targets
                .iter()
                .filter(|it| it.reads)
                .map(|it| it.row.clone());
            (
                read.chain([it.record.row.clone()]).collect(),
                Arc::clone(&it.call),
            )
        });
        let rows: Vec<(Vec<Row>, Arc<Call>)> = rows.collect();
        // The reads check every session again. An older mark would report a loss to a session that began after that loss.
        self.steps().summary.context.set_loss_mark(None);
        let wanted = rows
            .iter()
            .flat_map(|(rows, call)| rows.iter().map(|it| (it, &**call)));
        let wanted: Vec<Wanted<'_>> = wanted.collect();
        let mut results = self.reader.read(&wanted).await.into_iter();
        let mut record_of = |rows: &[Row]| {
            let values: Vec<_> = results.by_ref().take(rows.len()).collect();
            let mut values = values.into_iter().collect::<Result<Vec<_>, _>>()?;
            let record = values.pop().unwrap_or_default();
            plan.stored.extend(rows.iter().cloned().zip(values));
            Ok(record)
        };
        (targets, rows.iter().map(|it| record_of(&it.0)).collect())
    }

    /// Returns a member's evaluation, and the targets of its values.
    async fn evaluate(
        &mut self,
        participant: &mut Participant<M>,
        targets: Vec<Target>,
        plan: &mut Plan,
    ) -> Result<(Vec<Target>, Evaluation), Refusal> {
        let call = Arc::clone(&participant.call);
        let must_record = call.may_write() && (participant.is_retry() || participant.is_in_doubt);
        let mut evaluator = Evaluator {
            call: &call,
            targets,
            reader: &mut self.reader,
            plan,
        };
        let values = evaluator.read(0..call.targets.len()).await?;
        let mut evaluation = Evaluation {
            verdict: participant.member.evaluate(&values).await?,
            values,
            violated: None,
            uses: Vec::new(),
            must_record,
            id: None,
        };
        evaluator.check_uniqueness(&mut evaluation).await?;
        Ok((evaluator.targets, evaluation))
    }

    /// Leaves a member that does not fit into this group to the next group, which could not know of an attempt in doubt.
    fn postpone(&mut self, participant: Participant<M>) {
        match participant.is_in_doubt {
            true => self.fail(participant, out_of_time()),
            false => {
                let Participant {
                    ticket,
                    member,
                    call,
                    ..
                } = participant;
                self.group.give_back(ticket, member, call);
            }
        }
    }
}
