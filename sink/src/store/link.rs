//! The HTTP client for buckets. Its timeouts depend on the size of a transfer, so that large files finish on a slow link and
//! small requests still fail quickly.
//!
//! `reqwest` also closes a connection whose packets are not acknowledged for 30 seconds, so a broken link does not have to reach the
//! timeout of a large upload.

use std::time::Duration;

use async_trait::async_trait;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
    ReqwestConnector,
};
use tokio::time::timeout;

/// How long the store may take to respond, or to send the next bytes of a download.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The lowest speed at which an upload finishes. It is the share of one of 16 uploads on a link of 2 Mbit/s.
const UPLOAD_BYTES_PER_S_MIN: u64 = 2_000_000 / 8 / 16;

#[derive(Debug)]
pub(super) struct LinkConnector;

impl HttpConnector for LinkConnector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let connector = ReqwestConnector::default();
        let options = options.clone().with_timeout_disabled();
        Ok(HttpClient::new(Link {
            uploads: connector.connect(&options)?,
            downloads: connector.connect(&options.with_read_timeout(RESPONSE_TIMEOUT))?,
        }))
    }
}

#[derive(Debug)]
struct Link {
    /// Sends the requests that have a body. It has no read timeout, because that timeout also runs while the body is sent.
    uploads: HttpClient,
    downloads: HttpClient,
}

impl Link {
    /// Also reads the response's body, which is small, so that the caller's timeout covers it.
    async fn upload(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = self.uploads.execute(request).await?.into_parts();
        let body = body.bytes().await?;
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

#[async_trait]
impl HttpService for Link {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let bytes = request.body().content_length() as u64;
        if bytes == 0 {
            return self.downloads.execute(request).await;
        }
        let limit = RESPONSE_TIMEOUT + Duration::from_secs(bytes / UPLOAD_BYTES_PER_S_MIN);
        match timeout(limit, self.upload(request)).await {
            Ok(outcome) => outcome,
            Err(elapsed) => Err(HttpError::new(HttpErrorKind::Timeout, elapsed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tokio::time::sleep;

    use super::*;
    use crate::store::is_outage;

    /// A store that responds after this time.
    #[derive(Debug)]
    struct Delay(Duration);

    #[async_trait]
    impl HttpService for Delay {
        async fn call(&self, _request: HttpRequest) -> Result<HttpResponse, HttpError> {
            sleep(self.0).await;
            Ok(HttpResponse::new(Bytes::new().into()))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn upload_timeout_grows_with_the_size() {
        // At 2 Mbit/s, 8 MiB take 34 s alone, and 403 s as one of 12 uploads.
        for (bytes, seconds, finishes) in [
            (1000, 29, true),
            (1000, 31, false),
            (8 << 20, 403, true),
            (8 << 20, 600, false),
            (64 << 20, 3300, true),
        ] {
            let client = HttpClient::new(Delay(Duration::from_secs(seconds)));
            let link = Link {
                uploads: client.clone(),
                downloads: client,
            };
            let request = HttpRequest::new(vec![0_u8; bytes].into());
            let error = link.call(request).await.err().map(anyhow::Error::from);
            assert_eq!(error.is_none(), finishes, "{bytes} bytes in {seconds} s");
            assert!(error.as_ref().is_none_or(is_outage));
        }
    }
}
