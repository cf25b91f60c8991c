//! `hansa audience`: numbers about sets, for who may not read them.

use serde_json::json;

use crate::args::{Asking, AudienceCommand};
use crate::connect::client_in;
use crate::exit::{Code, Failure};
use crate::output::Output;

pub(crate) async fn run(args: Asking<AudienceCommand>) -> Result<Code, Failure> {
    let AudienceCommand::Overlap {
        keyspace,
        key,
        other_key,
        at_least,
    } = args.command;
    let client = client_in(&args.reach, None, false).await?;
    let overlap = client.overlap(keyspace, key, other_key, at_least.unwrap_or_default());
    let common = overlap.await?.common;
    Output::new(args.printing.format).either(&json!({"common": common}), &format!("{common}\n"))?;
    Ok(Code::Ok)
}
