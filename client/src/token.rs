//! Bearer tokens and their sources: a fixed string, a file or a callback.

use std::fmt;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::{Request, Status};

use crate::error::Error;

/// The largest token file, in bytes. A wrong path must not fill the memory.
const FILE_BYTES_MAX: u64 = 4096;

/// The `authorization` header of one connection, if it has one. `Debug` does not show it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bearer(Option<AsciiMetadataValue>);

impl Bearer {
    fn of(token: &str) -> Result<Bearer, Error> {
        // Editors add byte order marks and line breaks.
        let token = token.trim_start_matches('\u{feff}').trim();
        let is_word = !token.is_empty() && token.bytes().all(|it| it.is_ascii_graphic());
        let header = format!("Bearer {token}").parse().ok().filter(|_| is_word);
        let mut header: AsciiMetadataValue = header.ok_or_else(|| {
            invalid("invalid token: pass it exactly as `hansa access token` printed it")
        })?;
        header.set_sensitive(true);
        Ok(Bearer(Some(header)))
    }
}

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(header) = &self.0 {
            request
                .metadata_mut()
                .insert("authorization", header.clone());
        }
        Ok(request)
    }
}

/// The `authorization` header of a connection whose calls each load the current token. Clones share the header.
#[derive(Clone, Debug)]
pub(crate) struct RenewableBearer {
    source: TokenSource,
    current: Arc<Mutex<Bearer>>,
}

impl RenewableBearer {
    /// The header is empty until [`renew`](RenewableBearer::renew) has succeeded.
    pub(crate) fn new(source: TokenSource) -> RenewableBearer {
        RenewableBearer {
            source,
            current: Arc::default(),
        }
    }

    /// Loads the token for the next call. The caller bounds the time.
    pub(crate) async fn renew(&self) -> Result<(), Error> {
        let bearer = self.source.load().await?;
        *self.lock() = bearer;
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, Bearer> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Interceptor for RenewableBearer {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        self.lock().call(request)
    }
}

type TokenFuture = Pin<Box<dyn Future<Output = Result<String, String>> + Send>>;

/// The source of the token for each new connection.
#[derive(Clone)]
pub(crate) enum TokenSource {
    Absent,
    Fixed(Bearer),
    File(PathBuf),
    Callback(Arc<dyn Fn() -> TokenFuture + Send + Sync>),
}

impl fmt::Debug for TokenSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TokenSource::Absent => f.write_str("Absent"),
            TokenSource::Fixed(_) => f.write_str("Fixed"),
            TokenSource::File(path) => f.debug_tuple("File").field(path).finish(),
            TokenSource::Callback(_) => f.write_str("Callback"),
        }
    }
}

impl TokenSource {
    pub(crate) fn fixed(token: &str) -> Result<TokenSource, Error> {
        Bearer::of(token).map(TokenSource::Fixed)
    }

    pub(crate) fn callback<F, T, E>(callback: F) -> TokenSource
    where
        F: Fn() -> T + Send + Sync + 'static,
        T: Future<Output = Result<String, E>> + Send + 'static,
        E: fmt::Display + 'static,
    {
        TokenSource::Callback(Arc::new(move || -> TokenFuture {
            let token = callback();
            Box::pin(async move { token.await.map_err(|error| error.to_string()) })
        }))
    }

    pub(crate) fn is_absent(&self) -> bool {
        matches!(self, TokenSource::Absent)
    }

    /// Whether a later [`load`](TokenSource::load) can return a different token.
    pub(crate) fn can_change(&self) -> bool {
        matches!(self, TokenSource::File(_) | TokenSource::Callback(_))
    }

    /// Returns the current token. The caller bounds the time.
    pub(crate) async fn load(&self) -> Result<Bearer, Error> {
        match self {
            TokenSource::Absent => Ok(Bearer::default()),
            TokenSource::Fixed(bearer) => Ok(bearer.clone()),
            TokenSource::File(path) => {
                read(path).map_err(|why| invalid(format!("token file {}: {why}", path.display())))
            }
            TokenSource::Callback(callback) => match callback().await {
                Ok(token) => Bearer::of(&token),
                Err(why) => Err(invalid(format!("the token callback failed: {why}"))),
            },
        }
    }
}

fn read(path: &Path) -> Result<Bearer, String> {
    let mut text = String::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_string(&mut text))
        .map_err(|error| format!("cannot read the file: {error}"))?;
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(format!(
            "the file has more than {FILE_BYTES_MAX} bytes: check that the path is correct"
        ));
    }
    Bearer::of(&text).map_err(|error| error.message().to_owned())
}

fn invalid(message: impl Into<String>) -> Error {
    Error::invalid(message).with_field("token")
}
