//! `hansa audience`: counts the elements that two sets have in common, for users who may not read the elements.

use clap::Subcommand;
use serde_json::json;

use crate::connect::client_in;
use crate::connect::options::ClusterCommandArgs;
use crate::terminal::exit::{Code, Failure};
use crate::terminal::output::Output;

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum AudienceCommand {
    /// Count the elements that two sets have in common, rounded down to a multiple of ten
    #[command(after_help = "\
Example:
  hansa audience overlap audiences ours/runners theirs/hikers

Exits with code 3 if the overlap is below the minimum. The minimum is 50, unless the user's grant or --at-least sets \
another number.")]
    Overlap {
        /// Name of a keyspace of type set
        keyspace: String,
        /// Key of the first set
        key: String,
        /// Key of the second set
        other_key: String,
        /// Minimum overlap to report; can raise the minimum in the user's grant but not lower it
        #[arg(long, value_name = "N")]
        at_least: Option<u32>,
    },
}

pub(crate) async fn run(args: ClusterCommandArgs<AudienceCommand>) -> Result<Code, Failure> {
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
