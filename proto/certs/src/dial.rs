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

/// Opens a TLS connection to the address in a channel's URI. The URI's scheme must be `http`: this connector sets up TLS, and
/// with `https` the channel would try to do so too.
#[derive(Clone, Debug)]
pub struct Dialler {
    config: Arc<ClientConfig>,
    /// The name that the server's certificate must contain. Defaults to the host in the URI.
    expected: Option<ServerName<'static>>,
}

impl Dialler {
    /// Creates a connector that expects the server's certificate to name the host in the URI.
    #[must_use]
    pub fn new(config: Arc<ClientConfig>) -> Dialler {
        Dialler {
            config,
            expected: None,
        }
    }

    /// Creates a connector that expects this DNS name in the server's certificate, whatever the address is.
    ///
    /// # Errors
    /// Fails if `name` is not a valid DNS name.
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

/// Explains the error for a server that does not use TLS, which rustls reports as a corrupt message.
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
        // Channels without TLS use the same connector. It tries a host's addresses until one responds.
        let mut http = HttpConnector::new();
        // With Nagle's algorithm, a small request waits 40 ms for the acknowledgment of the previous one.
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
