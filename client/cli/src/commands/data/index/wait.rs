//! Waits for a new index, and shows its progress.

use std::time::{Duration, Instant};

use hansa_backup::indexes::awaited;
use hansa_client::admin::IndexInfo;
use hansa_client::{Changes, Client};
use tokio::time::sleep;

use super::args::IndexName;
use super::{find, report};
use crate::terminal::exit::Failure;
use crate::terminal::output::Output;
use crate::terminal::progress::{PERIOD, ProgressBar};

/// The check of a unique index waits until earlier writes have arrived everywhere, so a shorter wait is normal.
const WARN_AFTER: Duration = Duration::from_secs(5);

/// Polls until the index is ready or has duplicates. Gives up if no node has reported the index for the time `timeout`.
pub(super) async fn until_settled(
    client: &Client,
    output: Output,
    index: &IndexName,
    timeout: Duration,
) -> Result<IndexInfo, Failure> {
    let began = Instant::now();
    let (mut bar, mut seen_at, mut has_warned) = (ProgressBar::new(), began, false);
    loop {
        let waited = began.elapsed();
        let found = find(client, index).await;
        let may_pass = found.as_ref().err().is_none_or(Changes::goes_on_after);
        match found {
            Ok(Some(info)) if info.ready || info.duplicates > 0 => return Ok(info),
            Ok(Some(info)) => {
                seen_at = Instant::now();
                // Do not fail at once, because the node may not know yet that this command has added --order-unencrypted.
                let mut nodes = info.nodes.iter().filter(|_| waited >= WARN_AFTER);
                if let Some(it) = nodes.find(|it| !it.error.is_empty() && it.shards > 0) {
                    return Err(Failure::Afterwards(format!(
                        "the index exists, but node {} does not build it ({}); `hansa check` shows the fix",
                        it.node, it.error
                    )));
                }
                if !has_warned
                    && waited >= WARN_AFTER
                    && let Some(nodes) = awaited(&info)
                {
                    // Dropping the old bar erases it.
                    (bar, has_warned) = (ProgressBar::new(), true);
                    output.remark(&format!(
                        "warning: still waiting for {nodes}; the check for duplicates starts when every node that stores the keyspace \
                         is running and has all earlier writes, even if you interrupt this command"
                    ));
                }
                show(&bar, &info);
            }
            // The node that answers may not have learned of the index yet.
            _ if may_pass && seen_at.elapsed() < timeout => {}
            Ok(None) => {
                return Err(Failure::Afterwards(
                    "the index was created, but is not listed; check with `hansa index list` whether it was dropped".to_owned(),
                ));
            }
            Err(error) if error.reason() == "UNKNOWN_KEYSPACE" => {
                return Err(Failure::Afterwards(
                    "the index was created, but its keyspace has been dropped since".to_owned(),
                ));
            }
            Err(error) => {
                return Err(Failure::Afterwards(format!(
                    "the index exists, but its progress is unknown: {error}; check it with `hansa index list`"
                )));
            }
        }
        sleep(PERIOD).await;
    }
}

fn show(bar: &ProgressBar, info: &IndexInfo) {
    if let Some(text) = report::check_progress(info) {
        return bar.show(0, 0, || text);
    }
    let (complete, shards) = report::shards(&info.nodes);
    bar.show(complete, shards, || {
        let rows = report::backfilled_rows(info);
        format!("{complete} of {shards} shard replicas indexed, {rows} rows read")
    });
}
