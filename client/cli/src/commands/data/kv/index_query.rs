//! `hansa index query`, which shares its sessions, levels and output with `hansa kv scan`.

use clap::Args;
use hansa_client::IndexQuery;

use super::list::Selection;
use super::range::{RangeArgs, StartAfterArgs};
use super::{KvContext, call, list};
use crate::commands::data::fields::FieldsOption;
use crate::terminal::exit::{Code, Failure};
use crate::terminal::parse::non_empty;

#[derive(Args, Clone, Debug)]
pub(crate) struct IndexQueryArgs {
    /// Name of the keyspace
    pub(super) keyspace: String,
    /// Name of the index
    name: String,
    /// One value for each match field of the index
    #[arg(value_name = "MATCH_VALUE")]
    matched: Vec<String>,
    /// Require this value in the next order field; may be repeated
    #[arg(long, value_name = "VALUE")]
    order: Vec<String>,
    /// Require this prefix in an order field that is not a number
    #[arg(long, value_parser = non_empty)]
    prefix: Option<String>,
    #[command(flatten)]
    range: RangeArgs,
    #[command(flatten)]
    start: StartAfterArgs,
    /// Value of an order field in the --start-after row; give one for each order field
    #[arg(long, value_name = "VALUE", requires = "start_after")]
    start_after_order: Vec<String>,
    /// Print the keys of the rows without their values
    #[arg(long, conflicts_with = "count")]
    keys_only: bool,
    /// List only the duplicates of a unique index: of the rows with equal match fields, all except one
    #[arg(long, conflicts_with_all = ["count", "keys_only"])]
    duplicates: bool,
    #[command(flatten)]
    fields: FieldsOption,
}

pub(super) async fn run(work: &KvContext<'_>, args: &IndexQueryArgs) -> Result<Code, Failure> {
    let encoding = work.encoding;
    let mut query = IndexQuery::of(&args.name);
    if let Some(prefix) = &args.prefix {
        query = query.prefix(encoding.decode(prefix)?);
    }
    for value in &args.matched {
        query = query.matching(encoding.decode(value)?);
    }
    for value in &args.order {
        query = query.order(encoding.decode(value)?);
    }
    if let Some(key) = args.start.key(encoding)? {
        let order = args.start_after_order.iter().map(|it| encoding.decode(it));
        query = query.start_after(key, order.collect::<Result<Vec<_>, _>>()?);
    }
    let selection = if args.duplicates {
        query = query.duplicates();
        Selection::Duplicates
    } else if args.keys_only {
        Selection::Keys
    } else {
        Selection::Rows
    };
    let call = call!(work, query_index(&args.keyspace, query));
    let call = args.range.apply(encoding, args.fields.apply(call))?;
    list::rows(work, call, &args.range, selection).await
}
