//! `hansa kv touch`: extends the expiry of a register.

use std::io::{self, Write as _};
use std::time::Duration;

use hansa_client::{Applied, Field};
use serde_json::Map;

use super::args::KeyArgs;
use super::{KvContext, call};
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output::{put_expiry, receipt};

pub(super) async fn run(
    work: &KvContext<'_>,
    args: KeyArgs,
    ttl: Option<Duration>,
) -> Result<Code, Failure> {
    let key = work.key(&args)?;
    let call = call!(work, touch(&args.keyspace, key, ttl));
    let call = work.on_field(call, &args, Field::Register)?;
    let mut interrupt = Interrupt::new()?;
    let touched = tokio::select! {
        touched = call.into_future() => touched?,
        () = interrupt.received() => return Err(Failure::Interrupted(Applied::Maybe, "")),
    };
    work.output.explain(work.options.explain, &touched.receipt);
    if !touched.found && !work.output.is_json() {
        // Ignore a failure to print this message, because the exit code also reports that the key was not found.
        let _ = writeln!(io::stderr(), "not found");
    }
    let mut shown = Map::new();
    shown.insert("found".to_owned(), touched.found.into());
    put_expiry(&mut shown, touched.expires_at);
    shown.insert("receipt".to_owned(), receipt(&touched.receipt));
    let (text, code) = match touched.found {
        true => ("ok\n", Code::Ok),
        false => ("", Code::No),
    };
    let printed = work.output.either(&shown.into(), text);
    code_after_printing(printed.map_err(Failure::afterwards), code)
}
