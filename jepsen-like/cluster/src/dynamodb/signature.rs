//! Signs requests with AWS Signature Version 4.

use std::net::SocketAddr;

use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::hmac::{self, HMAC_SHA256};
use time::OffsetDateTime;

const SIGNED_HEADERS: &str = "host;x-amz-date;x-amz-target";

/// The output of `hansa access key`.
#[derive(Clone, Debug, serde::Deserialize)]
pub(crate) struct AccessKey {
    id: String,
    secret: String,
}

fn hex(bytes: impl AsRef<[u8]>) -> String {
    bytes
        .as_ref()
        .iter()
        .map(|it| format!("{it:02x}"))
        .collect()
}

impl AccessKey {
    /// Returns the headers that sign a `POST /` request.
    pub(crate) fn sign(&self, host: SocketAddr, target: &str, body: &[u8]) -> String {
        let now = OffsetDateTime::now_utc();
        let (hour, minute, second) = now.to_hms();
        let day = format!("{}{:02}{:02}", now.year(), u8::from(now.month()), now.day());
        let date = format!("{day}T{hour:02}{minute:02}{second:02}Z");
        let scope = format!("{day}/us-east-1/dynamodb/aws4_request");
        let hash = |bytes: &[u8]| hex(digest(&SHA256, bytes));
        let request = format!(
            "POST\n/\n\nhost:{host}\nx-amz-date:{date}\nx-amz-target:{target}\n\n{SIGNED_HEADERS}\n{}",
            hash(body)
        );
        let text = format!(
            "AWS4-HMAC-SHA256\n{date}\n{scope}\n{}",
            hash(request.as_bytes())
        );
        let mut key = format!("AWS4{}", self.secret).into_bytes();
        for part in scope.split('/').chain([text.as_str()]) {
            let tag = hmac::sign(&hmac::Key::new(HMAC_SHA256, &key), part.as_bytes());
            key = tag.as_ref().to_vec();
        }
        format!(
            "X-Amz-Date: {date}\r\nAuthorization: AWS4-HMAC-SHA256 Credential={}/{scope}, SignedHeaders={SIGNED_HEADERS}, Signature={}\r\n",
            self.id,
            hex(key)
        )
    }
}
