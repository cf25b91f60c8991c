//! Reads a counter from a node's metrics page.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::connect::samples::Samples;

/// The timeout for fetching the page.
const WITHIN: Duration = Duration::from_secs(5);

/// The largest page that is read, in bytes.
const PAGE_BYTES_MAX: u64 = 4 << 20;

/// The sum of a counter over all its series that carry every one of `labels`.
///
/// # Errors
/// If the page cannot be read or has no such series.
pub(crate) async fn counter(page: SocketAddr, name: &str, labels: &[(&str, &str)]) -> Result<u64> {
    let text = timeout(WITHIN, read(page)).await;
    let text = text
        .with_context(|| {
            format!(
                "{page} did not return its metrics within {} s",
                WITHIN.as_secs()
            )
        })?
        .with_context(|| format!("cannot read the metrics at {page}"))?;
    let sum = Samples::parse(&text).sum(name, labels);
    let sum = sum.with_context(|| {
        format!("the metrics at {page} do not include {name} with the labels {labels:?}")
    })?;
    Ok(sum as u64)
}

async fn read(page: SocketAddr) -> Result<String> {
    let mut stream = TcpStream::connect(page).await?;
    let request = format!("GET /metrics HTTP/1.1\r\nHost: {page}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    stream
        .take(PAGE_BYTES_MAX)
        .read_to_string(&mut answer)
        .await?;
    ensure!(
        answer.starts_with("HTTP/1.1 200"),
        "unexpected HTTP response: {answer}"
    );
    Ok(answer)
}
