//! `hansa kv clear`: deletes a whole partition key, set or map.

use hansa_client::{Applied, Field};
use serde_json::json;

use super::args::KeyArgs;
use super::{KvContext, call};
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output::receipt;

pub(super) async fn run(work: &KvContext<'_>, args: KeyArgs) -> Result<Code, Failure> {
    let key = work.key(&args)?;
    let mut call = call!(work, clear(&args.keyspace, key.partition));
    if args.sort.is_some() {
        call = call.sort(key.sort);
    }
    let call = work.on_field(call, &args, Field::Set)?;
    let mut interrupt = Interrupt::new()?;
    let cleared = tokio::select! {
        cleared = call.into_future() => cleared?,
        () = interrupt.received() => return Err(Failure::Interrupted(Applied::Maybe, "")),
    };
    work.output.explain(work.options.explain, &cleared.receipt);
    let shown = json!({"deleted": cleared.deleted, "receipt": receipt(&cleared.receipt)});
    let printed = work
        .output
        .either(&shown, &format!("{}\n", cleared.deleted));
    code_after_printing(printed.map_err(Failure::afterwards), Code::Ok)
}
