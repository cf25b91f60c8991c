//! Opens TLS connections for `tonic` channels.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tower_service::Service;

/// Makes connections of addresses. The address stands in a channel's URI, whose scheme is `http`: TLS is made here, and a channel
/// that knew of it would make its own.
#[derive(Clone, Debug)]
pub struct Dialler {
    config: Arc<ClientConfig>,
    /// Whom the certificate there has to name; else the host that is dialled.
    expected: Option<ServerName<'static>>,
}

impl Dialler {
    /// Expects the host that is dialled.
    #[must_use]
    pub fn new(config: Arc<ClientConfig>) -> Dialler {
        Dialler {
            config,
            expected: None,
        }
    }

    /// Expects this DNS name, whatever the address.
    ///
    /// # Errors
    /// When it is none.
    pub fn expecting(config: Arc<ClientConfig>, name: String) -> io::Result<Dialler> {
        Ok(Dialler {
            config,
            expected: Some(server_name(name)?),
        })
    }
}

fn server_name(name: String) -> io::Result<ServerName<'static>> {
    ServerName::try_from(name).map_err(|error| io::Error::new(io::ErrorKind::InvalidInput, error))
}

/// What answers plain text sends no TLS record, which the library calls a corrupt message.
fn in_words(error: io::Error) -> io::Error {
    let inner = error.get_ref().and_then(|it| it.downcast_ref());
    match inner {
        Some(rustls::Error::InvalidMessage(_)) => {
            io::Error::new(error.kind(), "the server answered in plaintext, not TLS")
        }
        _ => error,
    }
}

impl Service<Uri> for Dialler {
    type Response = TokioIo<TlsStream<TcpStream>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        let Dialler { config, expected } = self.clone();
        // As channels without TLS do it: of several addresses of a host one that answers is taken.
        let mut http = HttpConnector::new();
        // Without it a small request waits 40 ms for the acknowledgement of the one before.
        http.set_nodelay(true);
        Box::pin(async move {
            let host = to.host().unwrap_or_default();
            let bare = host.trim_start_matches('[').trim_end_matches(']');
            let expected = expected.map_or_else(|| server_name(bare.to_owned()), Ok)?;
            let stream = http.call(to).await.map_err(io::Error::other)?;
            let stream = TlsConnector::from(config)
                .connect(expected, stream.into_inner())
                .await;
            Ok(TokioIo::new(stream.map_err(in_words)?))
        })
    }
}
