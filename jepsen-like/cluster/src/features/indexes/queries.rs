//! Creates the indexes, and compares the queries of every region with a scan.

use anyhow::{Context as _, Result, bail, ensure};
use bytes::Bytes;
use futures_util::future::try_join_all;
use hansa_client::Consistency::{self, Eventual, Strong};
use hansa_client::{Call, Client, IndexQuery, Key, Page, Value};

use super::checks::{self, Rows};
use super::plan::{INDEXES, Index};
use crate::features::cli::retry;
use crate::target::Target as _;
use crate::target::hansa::HansaTarget;

/// The rows in one page of a compared query. It is small, so that most queries of the items have several pages.
const PAGE_ROWS: u32 = 4;

/// A call with more pages has page tokens that do not advance.
const PAGES_MAX: usize = 500;

/// The name of a node, and a client that contacts only that node.
type Node<'a> = (String, &'a Client);

/// Creates an index, and waits until it is ready.
pub(super) async fn create(target: &HansaTarget, index: &Index) -> Result<()> {
    let (client, spec) = (target.clients().next().context("no node")?, index.spec());
    retry(async || {
        Ok(client
            .create_index(index.keyspace, index.name, &spec)
            .await?)
    })
    .await?;
    await_ready(target, index).await
}

pub(super) async fn await_ready(target: &HansaTarget, index: &Index) -> Result<()> {
    let client = target.clients().next().context("no node")?;
    let listed = retry(async || {
        let all = client.list_indexes(index.keyspace).await?;
        let info = all.into_iter().find(|it| it.name == index.name);
        let info = info.context("the index does not exist")?;
        let is_ready = info.ready && info.nodes.iter().all(|it| it.error.is_empty());
        ensure!(is_ready || info.duplicates > 0, "{info:?}");
        Ok(info)
    });
    let info = listed.await;
    let info = info.with_context(|| format!("{} is not ready", index.name))?;
    ensure!(info.duplicates == 0, "VIOLATED no_duplicate: {info:?}");
    Ok(())
}

/// Waits until the regions have converged, and then checks the queries and entries of all indexes. Returns the rows for each index.
pub(super) async fn check_all(target: &HansaTarget) -> Result<Vec<Rows>> {
    let (clients, layout) = (Vec::from_iter(target.clients()), target.layout());
    let mut nodes = Vec::new();
    for region in 0..layout.regions {
        // The last node is the newest after scaling out.
        let mut all = layout.nodes_of(region);
        let node = all.rfind(|it| target.cluster().is_running(*it));
        let node = node.context("a region has no running node")?;
        nodes.push((target.node_name(node), clients[node]));
    }
    let checks = INDEXES.map(async |index| {
        let rows = retry(async || compare(&nodes, index).await).await??;
        verify(clients[0], index).await?;
        Ok(rows)
    });
    try_join_all(checks).await
}

/// Compares all queries with a scan. The outer error calls for another attempt, and the inner error is a violation.
async fn compare(nodes: &[Node<'_>], index: &Index) -> Result<Result<Rows>> {
    let rows = converged_rows(nodes, index).await?;
    let directions: &[bool] = match index.order {
        Some(_) => &[false, true],
        None => &[false],
    };
    let mut violation = Ok(());
    // The eventual queries come first, because a strong query can repair a replica.
    for level in [Eventual, Strong] {
        let mut queries = Vec::new();
        for node in nodes {
            for matched in index.values {
                for is_descending in directions {
                    queries.push(query(node, index, &rows, matched, *is_descending, level));
                }
            }
        }
        violation = violation.and(try_join_all(queries).await?.into_iter().collect());
    }
    if violation.is_err() {
        // A write with an unknown outcome can take effect late.
        let is_unchanged = scan(nodes[0].1, index, Strong).await? == rows
            && converged_rows(nodes, index).await? == rows;
        ensure!(is_unchanged, "the rows keep changing: {violation:?}");
    }
    Ok(violation.map(|()| rows))
}

/// Runs one query. The errors are as in [`compare`].
async fn query(
    (name, client): &Node<'_>,
    index: &Index,
    scanned: &Rows,
    matched: &str,
    is_descending: bool,
    level: Consistency,
) -> Result<Result<()>> {
    let query = IndexQuery::of(index.name).matching(matched);
    let mut call = client.query_index(index.keyspace, query).level(level);
    if is_descending {
        call = call.descending();
    }
    let context = || {
        let direction = ["ascending", "descending"][usize::from(is_descending)];
        format!(
            "the {direction} {level} query of {} for {matched} at {name}",
            index.name
        )
    };
    let result = read_pages(call.page_size(PAGE_ROWS)).await;
    let result = result.with_context(context)?;
    let checked = checks::query_equals_scan(index, scanned, matched, is_descending, &result);
    Ok(checked.with_context(context))
}

/// Returns the rows of the index's keyspace. Fails if the regions have different rows.
async fn converged_rows(nodes: &[Node<'_>], index: &Index) -> Result<Rows> {
    let mut scans = try_join_all(nodes.iter().map(|it| scan(it.1, index, Eventual))).await?;
    let last = scans.pop().context("no node")?;
    for ((name, _), rows) in nodes.iter().zip(&scans) {
        let difference = checks::difference(&last, rows);
        ensure!(
            difference.is_empty(),
            "`{}` at {name} differs from the last region{difference}",
            index.keyspace
        );
    }
    Ok(last)
}

async fn verify(client: &Client, index: &Index) -> Result<()> {
    let nodes = retry(async || {
        let nodes = client.verify_index(index.keyspace, index.name).await?;
        let is_checked = !nodes.is_empty() && nodes.iter().all(|it| it.error.is_empty());
        ensure!(is_checked, "cannot verify {}: {nodes:?}", index.name);
        Ok(nodes)
    });
    let nodes = nodes.await?;
    ensure!(
        nodes.iter().all(|it| it.missing == 0),
        "VIOLATED entries_are_complete: {} has {nodes:?}",
        index.name
    );
    Ok(())
}

/// Scans the keyspace of an index.
pub(super) async fn scan(client: &Client, index: &Index, level: Consistency) -> Result<Rows> {
    let rows = read_pages(client.scan(index.keyspace).level(level)).await?;
    Ok(rows.into_iter().collect())
}

/// Returns the rows of all pages, in order.
pub(super) async fn read_pages(call: Call<Page>) -> Result<Vec<(Key, Bytes)>> {
    let (mut pages, mut rows) = (call.pages(), Vec::new());
    for _ in 0..PAGES_MAX {
        let Some(page) = pages.next().await else {
            return Ok(rows);
        };
        for row in page?.rows {
            let Value::Bytes(value) = row.value else {
                bail!(
                    "VIOLATED replies_are_expected: {:?} is not a register",
                    row.key
                );
            };
            rows.push((row.key, value));
        }
    }
    bail!("VIOLATED replies_are_expected: a call has more than {PAGES_MAX} pages")
}
