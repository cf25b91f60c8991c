//! Sessions, which carry a user's causal history across calls, nodes and processes.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Mutex;

use crate::client::Client;
use crate::error::Error;
use crate::portable::{SessionExport, TOKEN_BYTES_MAX};
use crate::request_ids::Lane;
use crate::token_text;

/// The state that each call of a session updates.
#[derive(Debug)]
pub(crate) struct SessionState {
    pub(crate) lane: Lane,
    /// The newest server clock value that the client knew when the session's latest call ended.
    pub(crate) issued: u64,
    /// The token from the latest reply. The server merges the request's token into it.
    pub(crate) token: Bytes,
}

/// A sequence of calls with session guarantees: read-your-writes, monotonic reads, monotonic writes
/// and writes-follow-reads. The guarantees cover all keys and hold at every node in every region.
///
/// Calls use level [`Session`](crate::Consistency::Session) by default. Every reply updates the
/// session's token, whatever its level.
///
/// A session runs one call at a time, in the order in which the calls were awaited, because only a
/// server can merge two tokens. Time spent waiting for earlier calls counts toward a call's
/// deadline. Use one session per user or workflow, not one for the whole program. Clones refer to
/// the same session. For parallel writes, use the [`Client`] directly or give each task its own
/// session.
///
/// The guarantees do not cover a write that failed with [`Applied::Maybe`](crate::Applied::Maybe)
/// or whose future was dropped. Later reads may or may not see that write.
#[derive(Clone, Debug)]
pub struct Session {
    client: Client,
    pub(crate) state: Arc<Mutex<SessionState>>,
}

impl Session {
    pub(crate) fn new(client: Client, lane: Lane, issued: u64, token: Bytes) -> Session {
        let state = SessionState {
            lane,
            issued,
            token,
        };
        Session {
            client,
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Returns the client that this session uses.
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the session token, an opaque record of what the session has seen. It has at most 160
    /// bytes and is empty before the first reply.
    ///
    /// Pass the token to [`Client::session_from`] to start a separate session that sees everything
    /// this session has seen. This method waits for any call in progress. It is cancel safe.
    pub async fn token(&self) -> Bytes {
        self.state.lock().await.token.clone()
    }

    /// Returns the [`token`](Session::token) as text that is safe in a URL or a cookie. Pass it to
    /// [`Client::session_from_text`].
    pub async fn token_text(&self) -> String {
        token_text::encode(&self.token().await)
    }

    /// Exports the session as a string of at most 264 characters. Pass the string to
    /// [`Client::resume`] to continue the session in this or another process.
    ///
    /// The string contains the token, the session ID and the next request number. This method waits
    /// for any call in progress. It is cancel safe.
    ///
    /// Never continue one session in two places. Both copies would assign the same request ID to
    /// different writes, and a server would answer the second write with the outcome of the first.
    /// To share what a session has seen, pass its [`token`](Session::token) instead.
    pub async fn export(&self) -> String {
        self.export_ahead(0).await
    }

    /// Like [`export`](Session::export), but the exported session skips the next `writes` request
    /// numbers. This method is cancel safe.
    ///
    /// Use this if your process could crash between a write and the next export. Store the result
    /// first, then make up to `writes` writes. A process that resumes the stored session will not
    /// reuse their request IDs. A session has 2^32 request numbers and switches to a new session ID
    /// when they run out.
    pub async fn export_ahead(&self, writes: u32) -> String {
        let state = self.state.lock().await;
        let mut lane = state.lane;
        match lane.next_seq.checked_add(writes) {
            Some(next) => lane.next_seq = next,
            None => lane = Lane::random(),
        }
        let portable = SessionExport {
            lane,
            issued: state.issued,
            token: state.token.clone(),
        };
        portable.write()
    }
}

/// Starting and resuming sessions.
impl Client {
    /// Starts a new session.
    pub fn session(&self) -> Session {
        Session::new(self.clone(), Lane::random(), 0, Bytes::new())
    }

    /// Starts a new session that sees everything recorded in another session's
    /// [`token`](Session::token).
    ///
    /// # Errors
    ///
    /// Fails if the token is longer than 160 bytes. If the token is corrupt or comes from another
    /// cluster, the server rejects the calls that use it.
    pub fn session_from(&self, token: Bytes) -> Result<Session, Error> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(Error::invalid(
                "invalid session token: a token has at most 160 bytes",
            ));
        }
        Ok(Session::new(self.clone(), Lane::random(), 0, token))
    }

    /// Like [`session_from`](Client::session_from), for the text from [`Session::token_text`].
    ///
    /// # Errors
    ///
    /// Fails as [`Invalid`](crate::ErrorKind::Invalid) if the text does not have that form.
    pub fn session_from_text(&self, text: &str) -> Result<Session, Error> {
        self.session_from(token_text::decode(text, "options.session_token")?)
    }

    /// Resumes an [exported](Session::export) session.
    ///
    /// # Errors
    ///
    /// Fails with `SESSION_TOKEN_MALFORMED` if the string is corrupt, and with
    /// `SESSION_TOKEN_NEWER` if it uses a newer format. If the session comes from another cluster,
    /// the server rejects its calls.
    pub fn resume(&self, exported: &str) -> Result<Session, Error> {
        let SessionExport {
            lane,
            issued,
            token,
        } = SessionExport::read(exported)?;
        Ok(Session::new(self.clone(), lane, issued, token))
    }
}
