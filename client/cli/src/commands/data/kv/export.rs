//! `hansa kv export`: prints the rows of keyspaces in the format that `hansa kv import` reads.

use std::io::{self, IsTerminal as _};

use super::line::exported;
use super::{KvContext, call, types};
use crate::commands::data::fields::FieldsOption;
use crate::terminal::exit::{Code, Failure};
use crate::terminal::output::bytes;
use crate::terminal::progress::ProgressBar;

/// The maximum page size.
const PAGE_SIZE: u32 = 1000;

/// Scans the keyspaces page by page and prints their rows. The export is not a snapshot: each row appears as it was when its page was
/// read.
pub(super) async fn run(
    work: &KvContext<'_>,
    keyspaces: Vec<String>,
    fields: &FieldsOption,
) -> Result<Code, Failure> {
    let known = types::keyspaces(&work.options.reach).await;
    let mut estimates = known.iter().filter(|it| it.r#type == "distinct");
    if let Some(estimate) = estimates.find(|it| keyspaces.contains(&it.name)) {
        return Err(Failure::local(format!(
            "cannot export `{}`: a distinct keyspace stores an estimate of the number of \
                 items, not the items themselves. Nothing was exported. Use `hansa backup \
                 create` to save the keyspace, or `hansa kv scan` to print the counts",
            estimate.name
        )));
    }
    // Show a progress bar only if the output is redirected. On a terminal, the printed rows already show the progress.
    let bar = (!io::stdout().is_terminal()).then(ProgressBar::new);
    let (mut rows, all) = (0, keyspaces.len() as u64 * 1000);
    let mut withheld = 0;
    for (before, keyspace) in keyspaces.into_iter().enumerate() {
        let scan = fields.apply(call!(work, scan(&keyspace)));
        let mut pages = scan.page_size(PAGE_SIZE).projected().pages();
        while let Some(page) = pages.next().await {
            let mut page = page.map_err(|error| Failure::Call(error, keyspace.clone()))?;
            // The file holds dates, which have the same meaning in every cluster.
            if let Some(time) = work.client.server_time() {
                for row in &mut page.rows {
                    row.expires_at = row.expires_at.map(|it| time.date_of(it));
                }
            }
            let projection = page.projection.as_deref();
            let writes = page
                .rows
                .iter()
                .flat_map(|row| exported(&keyspace, row, projection));
            withheld += page.rows.iter().filter(|row| row.value.is_none()).count();
            let lines = writes.map(|write| format!("{write}\n"));
            bytes(lines.collect::<String>().as_bytes())?;
            rows += page.rows.len();
            if let Some(bar) = &bar {
                let done = before as u64 * 1000 + u64::from(page.read_permille);
                bar.show(done, all, || {
                    format!("exported {rows} rows, reading {keyspace}")
                });
            }
        }
    }
    drop(bar);
    if withheld == 0 {
        return Ok(Code::Ok);
    }
    work.output.remark(&format!(
        "the export is incomplete: {withheld} value(s) are withheld, because the export is limited to some fields and they are \
         not JSON objects; to get them, omit --fields, and use a grant that covers all fields"
    ));
    Ok(Code::No)
}
