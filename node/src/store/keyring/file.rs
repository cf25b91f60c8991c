//! The file `DATA/keys`, which holds the *data keys* that encrypt a node's records at rest.
//!
//! The data keys are encrypted with one key that the *key provider*, a key file or an external command, has wrapped. Startup therefore
//! calls the provider once, for 32 bytes, regardless of the number of data keys.
//!
//! ```text
//! hansa keys
//! format = 1
//! wrapped = BASE64     the file's own key, as the provider wrapped it
//! keys = BASE64        nonce | `Listed` as JSON, encrypted | tag
//! sum = XXH3           of the preceding lines, to distinguish damage from a wrong key
//! ```

use std::path::Path;
use std::{fs, io};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD as BASE64;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::cipher::{Cipher, Secret, fresh_secret};
use crate::provider::{Provider, ProviderError};
use crate::store::StoreError;
use crate::store::directory::replace_file;

const TITLE: &str = "hansa keys";
const FORMAT: u32 = 1;

/// The contents of the key file.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Listed {
    /// The data keys, oldest first. The last key of a keyspace encrypts its new records.
    pub(super) keys: Vec<DataKey>,
    /// Whether new records are unencrypted, because encryption is being turned off.
    pub(super) plain: bool,
    /// Whether the engine's tables may hold records that do not use the current keys.
    pub(super) rewrite_due: bool,
}

/// A key that encrypts records.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct DataKey {
    /// The ID by which a record refers to this key. It is random, so a node that is given another node's `keys` file finds no key for a
    /// record, instead of trying the wrong key.
    pub(super) id: u32,
    /// The keyspace whose records the key encrypts, or `None` for records outside any keyspace.
    pub(super) keyspace: Option<u16>,
    /// When the key was created, in Unix seconds.
    pub(super) made_at: u64,
    pub(super) secret: Secret,
    /// Whether the key no longer encrypts new records although it has no successor, because its keyspace is purged.
    #[serde(default)]
    pub(super) retired: bool,
}

/// The key that encrypts the list of data keys in the file. The file stores it only as the provider wrapped it.
pub(super) struct FileKey {
    cipher: Cipher,
    wrapped: Vec<u8>,
}

impl FileKey {
    pub(super) fn fresh(provider: &Provider) -> Result<FileKey, StoreError> {
        let secret = fresh_secret();
        let wrapped = provider.wrap(&secret);
        Ok(FileKey {
            cipher: Cipher::new(&secret),
            wrapped: wrapped.map_err(|error| store_error(&error, StoreError::no_key))?,
        })
    }

    /// Replaces the file, durably.
    pub(super) fn write(&self, path: &Path, listed: &Listed) -> Result<(), StoreError> {
        let written = serde_json::to_vec(listed)
            .map_err(io::Error::from)
            .and_then(|json| {
                let wrapped = BASE64.encode(&self.wrapped);
                let keys = BASE64.encode(self.cipher.wrap(TITLE.as_bytes(), &json));
                let body =
                    format!("{TITLE}\nformat = {FORMAT}\nwrapped = {wrapped}\nkeys = {keys}\n");
                replace_file(path, format!("{body}{}", sum(&body)).as_bytes())
            });
        written.map_err(StoreError::io("writing the data keys"))
    }
}

/// Whether a file is a Hansa key file, and not an unrelated file with the same name.
pub(crate) fn is_key_file(path: &Path) -> bool {
    fs::read(path).is_ok_and(|it| it.starts_with(TITLE.as_bytes()))
}

/// Converts a provider's error. `permanent` builds the error for a failure that is not an outage.
fn store_error(error: &ProviderError, permanent: impl FnOnce(String) -> StoreError) -> StoreError {
    match error.is_outage() {
        true => StoreError::provider_outage(error.to_string()),
        false => permanent(error.to_string()),
    }
}

fn sum(body: &str) -> String {
    format!("sum = {:016x}\n", xxh3_64(body.as_bytes()))
}

/// Reads the file's key and its contents. Returns `None` if the file does not exist.
pub(super) fn read(
    path: &Path,
    provider: &Provider,
) -> Result<Option<(FileKey, Listed)>, StoreError> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(StoreError::io("reading the data keys"))?,
    };
    let text = String::from_utf8_lossy(&bytes);
    let refused = |why: String| {
        StoreError::no_key(format!(
            "cannot open the data key file {}: {why}. Check the `keys` setting. Only if the key that protects this file is \
             lost, and other nodes have all of this node's data, start the node with an empty data directory",
            path.display()
        ))
    };
    let damaged = || refused("the file is damaged".to_owned());
    let (body, last) = text.split_at(text.rfind("sum = ").ok_or_else(damaged)?);
    let field = |name: &str| {
        body.lines()
            .find_map(|it| it.strip_prefix(name)?.strip_prefix(" = "))
    };
    let found = field("format").and_then(|it| it.parse().ok());
    let found: u32 = found.filter(|_| last == sum(body)).ok_or_else(damaged)?;
    if found > FORMAT {
        let (what, known) = (path.display().to_string(), FORMAT);
        return Err(StoreError::NewerFormat { what, found, known });
    }
    let bytes = |name| {
        field(name)
            .and_then(|it| BASE64.decode(it).ok())
            .ok_or_else(damaged)
    };
    let wrapped = bytes("wrapped")?;
    let secret = provider
        .unwrap(&wrapped)
        .map_err(|error| store_error(&error, refused))?;
    let cipher = Cipher::new(&secret);
    let json = cipher.unwrap(TITLE.as_bytes(), &bytes("keys")?);
    let json = json.ok_or_else(|| {
        refused(format!(
            "key provider {provider} returned a key that does not decrypt the file"
        ))
    })?;
    let listed = serde_json::from_slice(&json).map_err(|_| damaged())?;
    Ok(Some((FileKey { cipher, wrapped }, listed)))
}
