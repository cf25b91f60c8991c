//! Sums the nodes' counters of rare code paths across restarts.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use hansa_jepsen_check::nemesis::NodeIndex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// The timeout for fetching metrics. It is short, because metrics are fetched before every kill.
const PAGE_WITHIN: Duration = Duration::from_millis(500);

/// The largest page that is read, bytes.
const PAGE_BYTES_MAX: u64 = 4 << 20;

/// The counter of rare paths.
const NOTES: &str = "hansa_notes_total";

type Counts = BTreeMap<String, u64>;

/// The counts of all nodes. When a process exits, any counts since its last scrape are lost.
#[derive(Debug)]
pub(super) struct Probes {
    /// The totals of processes that have exited.
    earlier: Counts,
    /// For each node, the most recently scraped process and its counts.
    newest: Vec<(u32, Counts)>,
}

impl Probes {
    pub(super) fn new(nodes: usize) -> Probes {
        Probes {
            earlier: Counts::new(),
            newest: vec![(0, Counts::new()); nodes],
        }
    }

    /// Scrapes a node's counters. Keeps the old values if the node does not respond, or rejects the request.
    pub(super) async fn look(&mut self, node: NodeIndex, process: u32, page: SocketAddr) {
        if let Ok(Ok(text)) = timeout(PAGE_WITHIN, read(page)).await {
            self.counted(node, process, notes(&text));
        }
    }

    fn counted(&mut self, node: NodeIndex, process: u32, counts: Counts) {
        let newest = &mut self.newest[node];
        if newest.0 != process {
            add(&mut self.earlier, &newest.1);
        }
        *newest = (process, counts);
    }

    /// Returns the sums over all nodes and restarts.
    pub(super) fn totals(&self) -> Counts {
        let mut totals = self.earlier.clone();
        for (_, counts) in &self.newest {
            add(&mut totals, counts);
        }
        totals
    }
}

fn add(sums: &mut Counts, counts: &Counts) {
    for (name, count) in counts {
        *sums.entry(name.clone()).or_default() += count;
    }
}

async fn read(page: SocketAddr) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(page).await?;
    let request = format!("GET /metrics HTTP/1.1\r\nHost: {page}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    let mut bounded = stream.take(PAGE_BYTES_MAX);
    bounded.read_to_string(&mut answer).await?;
    if !answer.starts_with("HTTP/1.1 200 ") {
        return Err(std::io::Error::other("the node did not serve its metrics"));
    }
    Ok(answer)
}

/// Sums a node's series that have this name and all these labels, each written like `direction="sent"`. Returns `None` if
/// the node does not respond, or rejects the request.
pub(crate) async fn sum(page: SocketAddr, name: &str, labels: &[&str]) -> Option<f64> {
    let text = timeout(PAGE_WITHIN, read(page)).await.ok()?.ok()?;
    Some(sum_of(&text, name, labels))
}

fn sum_of(page: &str, name: &str, labels: &[&str]) -> f64 {
    let wanted = series(page, name).filter(|(found, _)| {
        let mut labels = labels.iter();
        labels.all(|label| found.split(',').any(|it| it == *label))
    });
    wanted
        .filter_map(|(_, value)| value.parse::<f64>().ok())
        .sum()
}

/// The labels and values of all series of a page that have this name.
fn series<'a>(page: &'a str, name: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
    page.lines().filter_map(move |line| {
        let labelled = line.strip_prefix(name)?.strip_prefix('{')?;
        labelled.rsplit_once("} ")
    })
}

/// Extracts the counts of rare code paths from a metrics page.
fn notes(page: &str) -> Counts {
    let notes = series(page, NOTES).filter_map(|(labels, count)| {
        let note = labels.split(',').find_map(|it| it.strip_prefix("note=\""));
        let name = note?.trim_end_matches('"').to_owned();
        Some((name, count.parse().ok()?))
    });
    notes.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "\
HTTP/1.1 200 OK\r
# HELP hansa_notes rare paths of the core.
hansa_notes_total{region=\"us-east\",node=\"us-east-1\",note=\"absorbed\"} 4
hansa_notes_total{region=\"us-east\",node=\"us-east-1\",note=\"merged\"} 0
hansa_groups_total{region=\"us-east\",node=\"us-east-1\"} 9
";

    #[test]
    fn series_of_one_name_are_added_up() {
        let all = sum_of(PAGE, "hansa_notes_total", &["node=\"us-east-1\""]);
        assert_eq!(all.to_bits(), 4.0_f64.to_bits());
        let merged = sum_of(PAGE, "hansa_notes_total", &["note=\"merged\""]);
        assert_eq!(merged.to_bits(), 0.0_f64.to_bits());
    }

    #[test]
    fn notes_are_read_by_name() {
        let counts = notes(PAGE);
        assert_eq!(counts.len(), 2);
        assert_eq!((counts["absorbed"], counts["merged"]), (4, 0));
    }

    #[test]
    fn counts_are_summed_across_restarts_but_not_across_scrapes() {
        let mut probes = Probes::new(2);
        let counts = |count| Counts::from([("absorbed".to_owned(), count)]);
        probes.counted(0, 70, counts(3));
        probes.counted(0, 70, counts(5));
        probes.counted(1, 71, counts(1));
        assert_eq!(probes.totals()["absorbed"], 6);
        probes.counted(0, 72, counts(6));
        assert_eq!(probes.totals()["absorbed"], 12);
    }
}
