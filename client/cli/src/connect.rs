//! Connections to a cluster: options, clients, node discovery and stored sessions.
//!
//! An *endpoint* is the address of a node, optionally labeled with its region. A *context* is a saved set of endpoints
//! and credentials with a name. A command reaches the cluster in one of three ways:
//!
//! * `client_in` and `builder` create an SDK client, which routes and retries data requests.
//! * `query_all` queries every endpoint concurrently and returns each reply or error.
//! * `nodes::ReachableNodes` also finds the nodes that are listed in the topology but were not given as endpoints.
//!
//! A *session* lets a request see the writes that earlier requests made or saw. It also numbers its writes, and nodes
//! deduplicate retries by the resulting *request ID*. A `StoredSession` keeps a session in a file between commands. The
//! file is locked while a command uses it. The command reserves request numbers in the file in advance, so that a
//! killed command never causes a request ID to be reused.
//!
//! Reading order:
//!
//! 1. `options.rs`: the connection flags.
//! 2. `context.rs`: contexts, and the selection of endpoints when the command line has none.
//! 3. This file: credentials, clients and stored sessions.
//! 4. `nodes.rs`: node discovery and failover for administrative requests.
//! 5. `described.rs`: converts a topology reply to the structure of a topology file.
//! 6. `samples.rs`: parses a node's metrics.

pub(crate) mod context;
pub(crate) mod described;
pub(crate) mod nodes;
pub(crate) mod options;
pub(crate) mod samples;

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::{Duration, SystemTime};

use hansa_certs::chain::Chain;
use hansa_client::admin::StatusReply;
use hansa_client::{Admin, Builder, Certs, Client, Error, ErrorKind, Session, split_endpoint};
use hansa_node::health::{Answer, Health};
use hansa_node::permissions::restrict_to_owner;
use serde_json::{Value as Json, json};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use self::options::ConnectionOptions;
use crate::terminal::exit::Failure;
use crate::terminal::hint::next_step;
use crate::terminal::tls::TlsProblem;

/// How many request numbers a command reserves in the session file while it runs. If the command is killed, the next command skips
/// them, so no number is reused. A session has 2^32 numbers.
const WRITES_AHEAD: u32 = 1 << 20;

/// The polling interval of [`poll_until`].
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The maximum number of bytes to read from a session file. An exported session has at most 264.
const FILE_BYTES_MAX: u64 = 4096;

/// Splits an endpoint into its optional region and its URL.
pub(crate) fn endpoint(text: &str) -> (Option<String>, String) {
    with_scheme(false, text)
}

fn with_scheme(has_certs: bool, text: &str) -> (Option<String>, String) {
    let (region, address) = split_endpoint(text);
    (region.map(str::to_owned), url_of(address, has_certs))
}

/// Adds a scheme to an address that has none: `https` if there are certificates, and `http` otherwise.
pub(crate) fn url_of(address: &str, has_certs: bool) -> String {
    match (address.contains("://"), has_certs) {
        (true, _) => address.to_owned(),
        (false, true) => format!("https://{address}"),
        (false, false) => format!("http://{address}"),
    }
}

impl ConnectionOptions {
    /// The TLS credentials: the trusted certificate authority and the client certificate. The client presents the named user's
    /// certificate. If no user is named, it presents the certificate of `root` if that exists, and otherwise the certificate of the
    /// node in `HANSA_NODE`. It presents no certificate if there is a token.
    pub(crate) fn credentials(&self) -> Option<Certs> {
        let certs = Certs::new(self.certs.as_ref()?);
        Some(match self.certificate_name() {
            Some(name) => certs.user(name),
            None => certs,
        })
    }

    /// The name of the certificate that [`ConnectionOptions::credentials`] presents, if any.
    fn certificate_name(&self) -> Option<String> {
        let dir = self.certs.as_ref()?;
        let there = |name: &String| dir.join(format!("{name}.key")).exists();
        let beside = || std::env::var("HANSA_NODE").ok().filter(there);
        let found = || Some("root".to_owned()).filter(there).or_else(beside);
        let name = self.user.clone().or_else(found);
        name.filter(|_| self.token.is_none())
    }

    /// Fails if the command would present an expired certificate. Commands that query several nodes would otherwise report
    /// every node as down.
    pub(crate) fn check_certificate_expiry(&self) -> Result<(), Failure> {
        let uses_tls = |text: &String| self.endpoint(text).1.starts_with("https://");
        let name = self.certificate_name();
        let name = name.filter(|_| self.endpoints.iter().any(uses_tls));
        let Some((dir, name)) = self.certs.as_ref().zip(name) else {
            return Ok(());
        };
        // Skip the check if the files are unreadable, because the SDK reports that error when it connects.
        let Ok(chain) = Chain::read(dir, &name) else {
            return Ok(());
        };
        let checked = chain.check_not_expired(SystemTime::now());
        checked.map_err(|error| Failure::local(format!("{error}. No request was sent")))
    }

    /// Like [`endpoint`], but an address without a scheme uses TLS if there are certificates.
    pub(crate) fn endpoint(&self, text: &str) -> (Option<String>, String) {
        with_scheme(self.certs.is_some(), text)
    }

    /// Connects to a node's admin service.
    pub(crate) async fn admin(&self, url: &str) -> Result<Admin, Error> {
        self.base_builder().connect_admin(url).await
    }

    /// A builder with the credentials and the timeout, but without endpoints.
    fn base_builder(&self) -> Builder {
        let timeout = self.patience.timeout;
        let builder = Client::builder().connect_timeout(timeout).deadline(timeout);
        let builder = self.credentials().into_iter().fold(builder, Builder::certs);
        self.token.iter().fold(builder, Builder::token)
    }
}

/// An endpoint's URL, and its reply or error.
pub(crate) type EndpointReply<T> = (String, Result<T, Error>);

/// Queries all endpoints concurrently. The replies are in the order of the endpoints.
pub(crate) async fn query_all<T, F>(
    reach: &ConnectionOptions,
    query: impl Fn(Admin) -> F + Clone + Send + 'static,
) -> Vec<EndpointReply<T>>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Error>> + Send + 'static,
{
    let mut queries = JoinSet::new();
    for (index, text) in reach.endpoints.iter().enumerate() {
        let (_, url) = reach.endpoint(text);
        let (reach, query) = (reach.clone(), query.clone());
        queries.spawn(async move {
            let answer = match reach.admin(&url).await {
                Ok(admin) => query(admin).await,
                Err(error) => Err(error),
            };
            (index, (url, answer))
        });
    }
    let mut answers: Vec<(usize, EndpointReply<T>)> = queries.join_all().await;
    answers.sort_by_key(|(index, _)| *index);
    answers.into_iter().map(|(_, answer)| answer).collect()
}

/// Fetches the status of every endpoint.
pub(crate) async fn query_statuses(reach: &ConnectionOptions) -> Vec<EndpointReply<StatusReply>> {
    query_all(reach, |admin| async move { admin.status().await }).await
}

/// Derives the cluster's health from the endpoints' status. A replication lag above `stale` causes a warning.
pub(crate) fn cluster_health(replies: &[EndpointReply<StatusReply>], stale: Duration) -> Health {
    let answer = |(url, reply): &EndpointReply<StatusReply>| -> Answer {
        let describe = |error: Error| match is_setup_mistake(&error) || lacks_access_rules(&error) {
            true => {
                let next = next_step(&error, "", false);
                format!("{}: {}; {next}", error.reason(), error.message())
            }
            false => error.reason().to_owned(),
        };
        (url.clone(), reply.clone().map_err(describe))
    };
    Health::of(&replies.iter().map(answer).collect::<Vec<_>>(), stale)
}

/// Whether a node runs but cannot decide what this command may do. The cause can be forgotten credentials, because the node would answer
/// `root`. It can also be an outage, so it is explained to the user but does not count as a mistake.
pub(crate) fn lacks_access_rules(error: &Error) -> bool {
    error.reason() == "ACCESS_UNKNOWN"
}

/// Whether an error comes from this command's addresses, TLS settings or credentials, and so says nothing about the node's health.
fn is_setup_mistake(error: &Error) -> bool {
    error.kind() == ErrorKind::Invalid
        || matches!(error.reason(), "UNAUTHENTICATED" | "ACCESS_DENIED")
        || TlsProblem::of(error.message()).is_some_and(TlsProblem::is_setup_mistake)
}

/// Fails if no endpoint has answered, and a mistake in the connection options explains that. A command that draws conclusions from
/// missing replies calls this first, so that it does not report the mistake as an outage.
pub(crate) fn check_setup<T>(answers: &[EndpointReply<T>]) -> Result<(), Failure> {
    let mut errors = answers.iter().filter_map(|(_, it)| it.as_ref().err());
    match errors.find(|it| is_setup_mistake(it)) {
        Some(error) if answers.iter().all(|(_, it)| it.is_err()) => Err(error.clone().into()),
        _ => Ok(()),
    }
}

/// Returns the successful replies.
///
/// # Errors
/// The last error, if no endpoint succeeded. A mistake in the connection options takes precedence, and then an error that a node has sent.
pub(crate) fn answered<T>(answers: Vec<EndpointReply<T>>) -> Result<Vec<T>, Failure> {
    check_setup(&answers)?;
    let (mut said, mut errors) = (Vec::new(), Vec::new());
    for (_, answer) in answers {
        match answer {
            Ok(reply) => said.push(reply),
            Err(error) => errors.push(error),
        }
    }
    let is_from_node = |it: &Error| it.kind() != ErrorKind::Unreachable;
    match errors.into_iter().max_by_key(is_from_node) {
        Some(error) if said.is_empty() => Err(error.into()),
        _ => Ok(said),
    }
}

/// Polls until a reply is acceptable or the time is up, and returns the last reply.
pub(crate) async fn poll_until<T, F>(
    within: Duration,
    is_acceptable: impl Fn(&T) -> bool,
    query: impl Fn() -> F,
) -> T
where
    F: Future<Output = T>,
{
    let give_up = Instant::now() + within;
    loop {
        let answer = query().await;
        if is_acceptable(&answer) || Instant::now() >= give_up {
            return answer;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Creates a client with an optional home region. With `stay`, the client does not fail over to other regions.
pub(crate) async fn client_in(
    reach: &ConnectionOptions,
    region: Option<&str>,
    stay: bool,
) -> Result<Client, Failure> {
    let mut builder = builder(reach);
    if let Some(region) = region {
        builder = builder.region(region);
    }
    if stay {
        builder = builder.stay_in_region();
    }
    Ok(builder.build().await?)
}

/// The current cluster time, for comparison with the timestamps in replies. Until a node has answered, it is this machine's time.
pub(crate) fn cluster_time(client: &Client) -> SystemTime {
    let time = client.server_time();
    time.map_or_else(SystemTime::now, |it| it.timestamp())
}

/// The JSON for an endpoint that did not respond.
pub(crate) fn unanswered(url: &str, error: &Error) -> Json {
    let error = json!({"reason": error.reason(), "message": error.message()});
    json!({"endpoint": url, "reachable": false, "error": error})
}

/// A client builder that is configured with these connection options.
pub(crate) fn builder(reach: &ConnectionOptions) -> Builder {
    let connect_timeout = reach.patience.timeout.min(Duration::from_secs(2));
    let builder = reach.base_builder().connect_timeout(connect_timeout);
    let endpoints = reach.endpoints.iter().map(|text| reach.endpoint(text));
    endpoints.fold(builder, |builder, endpoint| match endpoint {
        (Some(region), url) => builder.endpoint(region, url),
        (None, url) => builder.endpoint_anywhere(url),
    })
}

/// A session that is stored in a file. The file is locked until this is dropped, so that two commands never use the same session at once.
pub(crate) struct StoredSession {
    pub(crate) session: Session,
    file: File,
    path: String,
}

impl StoredSession {
    /// Resumes the session in the file, or starts a new session if the file is missing.
    pub(crate) async fn open(client: &Client, path: &Path) -> Result<StoredSession, Failure> {
        let name = path.display().to_string();
        let failed = |error: io::Error| Failure::local(format!("session {name}: {error}"));
        let mut options = OpenOptions::new();
        // Only the file's owner may use the session.
        options.read(true).write(true).mode(0o600);
        let (file, is_new) = match options.clone().create_new(true).open(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                (options.open(path).map_err(failed)?, false)
            }
            made => (made.map_err(failed)?, true),
        };
        file.try_lock().map_err(|_| {
            let advice = "the file is in use by another command; wait for that command to finish, or use \
                 another file";
            Failure::local(format!("session {name}: {advice}"))
        })?;
        let mut bytes = Vec::new();
        let mut head = (&file).take(FILE_BYTES_MAX);
        head.read_to_end(&mut bytes).map_err(failed)?;
        let session = match is_new {
            true => client.session(),
            // A lossy conversion is safe. If the file is not valid UTF-8, the converted text is not a valid session, and the SDK
            // rejects it.
            false => client
                .resume(&String::from_utf8_lossy(&bytes))
                .map_err(|error| Failure::Call(error, format!("session {name}")))?,
        };
        let stored = StoredSession {
            session,
            file,
            path: name,
        };
        // A copied file may have another mode. A session also works on a file system that has no modes.
        let _ = restrict_to_owner(&stored.file);
        if let Err(unstored) = stored.store_ahead().await {
            if is_new {
                // Remove the new file, because the next command would reject an empty session file. If the removal fails, that
                // command's error explains what to do.
                let _ = std::fs::remove_file(path);
            }
            return Err(unstored);
        }
        Ok(stored)
    }

    /// Stores the session with [`WRITES_AHEAD`] request numbers reserved.
    pub(crate) async fn store_ahead(&self) -> Result<(), Failure> {
        let text = self.session.export_ahead(WRITES_AHEAD).await;
        let written = self.write(&text);
        written.map_err(|error| Failure::local(format!("session {}: {error}", self.path)))
    }

    /// Stores the session without reserving any request numbers, for use after a command's last request.
    pub(crate) async fn store(&self) -> Result<(), Failure> {
        let written = self.write(&self.session.export().await);
        written.map_err(|error| {
            let lost = "so the file does not reflect this command's reads and writes";
            Failure::local(format!(
                "session {}: not stored, {lost}: {error}",
                self.path
            ))
        })
    }

    /// Overwrites the file, then truncates it. A killed command leaves the old text, the new text, or a text with an invalid
    /// checksum, but never an empty file.
    fn write(&self, text: &str) -> io::Result<()> {
        let line = format!("{text}\n");
        self.file.write_all_at(line.as_bytes(), 0)?;
        self.file.set_len(line.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_may_name_a_region_and_omit_the_scheme() {
        let url = "http://127.0.0.1:1".to_owned();
        assert_eq!(endpoint("127.0.0.1:1"), (None, url.clone()));
        assert_eq!(
            endpoint("a=http://127.0.0.1:1"),
            (Some("a".to_owned()), url.clone())
        );
        assert_eq!(endpoint(" a = 127.0.0.1:1 \n"), (Some("a".to_owned()), url));
    }
}
