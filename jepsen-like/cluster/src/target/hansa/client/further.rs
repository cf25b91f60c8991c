//! SDK calls for quotas, siblings, bundles, distinct counts and atomic writes.

use hansa_client::Error;
use hansa_jepsen_check::history::{Datum, Level, Op, Replacement};
use hansa_jepsen_check::workload::{Intent, Tie};

use super::super::ask::{
    Answer, RequestOptions, altered, counted, page, register, registers, resting, siblings, stored,
    together, total, written,
};
use super::HansaClient;

impl HansaClient {
    /// Executes an operation that is not a plain register, counter or set operation.
    pub(super) async fn run_further(
        &self,
        intent: &Intent,
        how: RequestOptions<'_>,
    ) -> Result<Answer, Error> {
        let (space, key) = intent.address();
        let tie = intent.tie;
        match (intent.op, &intent.value) {
            (Op::Stock, Some(Datum::Integer(by))) => {
                how.write(call!(self, tie, increment(space, key, *by)), counted)
                    .await
            }
            (Op::Left | Op::Estimate, _) => how.ask(call!(self, tie, get(space, key)), total).await,
            (Op::Count, Some(Datum::Text(item))) => {
                how.write(call!(self, tie, add(space, key, item.clone())), counted)
                    .await
            }
            (Op::Siblings, _) => how.ask(call!(self, tie, get(space, key)), siblings).await,
            (Op::Replace, Some(Datum::Replacement(Replacement { new, read }))) => {
                let call = call!(self, tie, put(space, key, stored(new)));
                how.write(resting(call, read.as_deref()), written).await
            }
            (Op::Discard, read) => {
                let call = call!(self, tie, delete(space, key));
                let read = read.as_ref().and_then(Datum::text);
                how.write(resting(call, read), written).await
            }
            (Op::Atomic, Some(Datum::Changes(changes))) => {
                let changes = together(key, changes);
                how.write(call!(self, tie, atomic(space, changes)), counted)
                    .await
            }
            (Op::Alter, Some(Datum::Alteration(asked))) => {
                let changes = altered(key, asked);
                how.write(call!(self, tie, atomic(space, changes)), written)
                    .await
            }
            (Op::Bundle, Some(Datum::Rows(asked))) => match asked.first_key_value() {
                // Only a page reads several registers atomically, and pages do not support strong reads.
                Some((name, _)) if intent.level == Level::Strong => {
                    let call = call!(self, tie, get(space, (key, name)));
                    how.ask(call, |it| register(name, it)).await
                }
                _ => {
                    let call = call!(self, tie, scan_key(space, key));
                    how.ask(call, |it| registers(asked, &it)).await
                }
            },
            // The remaining operation reads all rows of a key.
            _ => {
                let call = call!(self, tie, scan_key(space, key));
                how.ask(call, |it| page(space, &it)).await
            }
        }
    }
}
