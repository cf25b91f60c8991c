//! `hansa kv`: reads and writes rows through the SDK.
//!
//! Each request has a *consistency level*; see `docs/concepts/consistency-levels.md`. A *session* lets a request see
//! the writes that earlier requests made or saw. A session ends with its command unless it is stored in a file
//! (`connect::StoredSession`). The SDK handles routing and retries.
//!
//! Reading order:
//!
//! 1. `args.rs`: the subcommands and their options.
//! 2. This file: `KvContext`, which every subcommand uses, and the dispatch to the subcommands.
//! 3. `level.rs`: the parser for `--level`.
//! 4. `read.rs`, `write.rs` and `list.rs`: single reads, single writes and paginated listings, whose options are in `range.rs`.
//! 5. `line.rs`: a write as a JSON object, which is the format of imports and exports.
//! 6. `import/` and `export.rs`: bulk transfer from and to JSON, and from CSV.
//! 7. `atomic.rs`: atomic writes to several rows of one partition key.
//! 8. `types.rs`: looks up a keyspace's type, to explain why a command does not apply to it.
//! 9. `clear.rs`: deleting a whole partition key, set or map.
//! 10. `transact.rs`: transactions across keys.
//! 11. `index_query.rs`: `hansa index query`.
//! 12. `touch.rs`: extending the expiry of a register.

pub(crate) mod args;
mod atomic;
mod clear;
mod export;
mod import;
pub(crate) mod index_query;
mod level;
mod line;
mod list;
mod range;
mod read;
mod touch;
mod transact;
mod types;
mod write;

use std::env;
use std::io::{self, IsTerminal as _, Read as _};

use hansa_client::{Bytes, Call, Client, Consistency, Field, Key, Unfinished};

use self::args::{
    AtomicArgs, FieldKind, KeyArgs, KvCommand, KvOptions, RetryOption, Switch, ValueArgs,
};
use self::level::RequestedLevel;
use crate::connect::{StoredSession, client_in};
use crate::terminal::exit::{Code, Failure};
use crate::terminal::output::{Output, note};
use crate::terminal::text::Encoding;

/// The state that every `kv` subcommand uses.
pub(crate) struct KvContext<'a> {
    pub(crate) options: &'a KvOptions,
    pub(crate) output: Output,
    pub(crate) encoding: Encoding,
    pub(crate) client: Client,
    pub(crate) stored: Option<StoredSession>,
    /// The value of `--request-id`: the ID of an earlier write whose outcome is unknown, and which this command retries.
    repeats: Option<Unfinished>,
    /// The W3C trace context for the calls. It comes from the environment variable `TRACEPARENT`, so that a traced script can pass it
    /// on.
    trace: Option<String>,
}

/// Makes a call on the session if there is one, else on the client.
macro_rules! call {
    ($work:expr, $method:ident($($argument:expr),* $(,)?)) => {{
        let work = $work;
        let call = match &work.stored {
            Some(stored) => stored.session.$method($($argument),*),
            None => work.client.$method($($argument),*),
        };
        work.at_level(call)
    }};
}
pub(crate) use call;

pub(crate) async fn run(options: &KvOptions, command: KvCommand) -> Result<Code, Failure> {
    let output = Output::new(options.printing.format);
    if let Some(hint) = session_hint(options, output)
        && io::stderr().is_terminal()
    {
        note(hint);
    }
    // The nearest endpoint can differ between two commands.
    let region_varies = options.region.is_none() && options.reach.endpoints.len() > 1;
    let needs_region = || {
        Failure::local(
            "level regional is consistent only within one region: name it with --region, or give one --endpoint",
        )
    };
    let level = options.level.as_ref();
    if region_varies && level.is_some_and(RequestedLevel::may_be_regional) {
        return Err(needs_region());
    }
    let client = client_in(&options.reach, options.region.as_deref(), options.stay).await?;
    if region_varies
        && level.is_none()
        && let Some(keyspace) = command.keyspace()
    {
        // A user may lack the permission to list keyspaces.
        let known = client.list_keyspaces().await.unwrap_or_default();
        let found = known.iter().find(|it| it.name == keyspace);
        if found.is_some_and(|it| it.default_level == "regional") {
            return Err(needs_region());
        }
    }
    let stored = match &options.session {
        Some(path) => Some(StoredSession::open(&client, path).await?),
        None => None,
    };
    let work = KvContext {
        options,
        output,
        encoding: options.encoding(),
        client,
        stored,
        repeats: command.again().and_then(|again| again.request_id.clone()),
        trace: env::var("TRACEPARENT").ok(),
    };
    let writes = command.writes();
    let keyspace = command.keyspace().map(str::to_owned);
    let result = match (work.run(command).await, keyspace) {
        (Err(Failure::Call(error, doing)), Some(keyspace)) if error.reason() == "WRONG_TYPE" => {
            Err(types::with_type(error, doing, &options.reach, &keyspace).await)
        }
        (result, _) => result,
    };
    let Some(stored) = &work.stored else {
        return result;
    };
    // Save the session file even after a failure, so that the next command knows which writes the session has seen and which request
    // IDs it has used.
    match (stored.store().await, result) {
        (Ok(()), result) => result,
        (Err(unstored), Ok(_) | Err(Failure::Hangup)) if writes => Err(unstored.afterwards()),
        (Err(unstored), Ok(_) | Err(Failure::Hangup)) => Err(unstored),
        // Both the request and saving the session failed. Report the request's failure first.
        (Err(unstored), Err(failure)) => {
            Err(Failure::Unstored(Box::new(failure), unstored.to_string()))
        }
    }
}

/// Returns a note for a user who passes `--level session` without `--session FILE`, because such a session ends when the command exits.
/// Returns `None` in all other cases, and for JSON output.
fn session_hint(options: &KvOptions, output: Output) -> Option<&'static str> {
    let ends = options.level == Some(RequestedLevel::One(Consistency::Session))
        && options.session.is_none();
    (ends && !output.is_json()).then_some(
        "note: this session ends when the command exits; use --session FILE to continue it \
             in later commands",
    )
}

impl KvCommand {
    /// Whether the command has the option `--request-id`.
    pub(crate) fn has_request_id(&self) -> bool {
        self.again().is_some()
    }

    /// The retry option, if the command is a single write.
    fn again(&self) -> Option<&RetryOption> {
        match self {
            KvCommand::Put { again, .. }
            | KvCommand::Delete { again, .. }
            | KvCommand::Cas { again, .. }
            | KvCommand::Incr { again, .. }
            | KvCommand::Add { again, .. }
            | KvCommand::Remove { again, .. }
            | KvCommand::Turn { again, .. }
            | KvCommand::Transact { again, .. }
            | KvCommand::Atomic(AtomicArgs { again, .. }) => Some(again),
            _ => None,
        }
    }

    /// Whether the command modifies data.
    fn writes(&self) -> bool {
        !matches!(
            self,
            KvCommand::Get { .. }
                | KvCommand::Contains(_)
                | KvCommand::Members { .. }
                | KvCommand::Fields { .. }
                | KvCommand::Scan(_)
                | KvCommand::Query(_)
                | KvCommand::QueryIndex(_)
                | KvCommand::Export { .. }
        )
    }
}

impl KvContext<'_> {
    async fn run(&self, command: KvCommand) -> Result<Code, Failure> {
        match command {
            KvCommand::Get {
                key,
                kind,
                sort_too,
                fields,
            } => read::get(self, key.or_sort(sort_too), kind, &fields).await,
            KvCommand::Contains(args) => read::contains(self, args).await,
            KvCommand::Put {
                key,
                value,
                ttl,
                keep_ttl,
                context,
                ack_regions,
                ..
            } => {
                let call = write::put(self, &key, &value, context)?;
                let call = write::keeping_ttl(write::living(call, ttl), keep_ttl);
                write::done(self, call.ack_regions(ack_regions)).await
            }
            KvCommand::Delete {
                key,
                kind,
                sort_too,
                context,
                ..
            } => write::delete(self, key.or_sort(sort_too), kind, context).await,
            KvCommand::Touch { key, ttl } => touch::run(self, key, ttl).await,
            KvCommand::Clear { key } => clear::run(self, key).await,
            KvCommand::Cas {
                key,
                value,
                delete,
                if_absent,
                if_etag,
                if_value,
                ttl,
                keep_ttl,
                ..
            } => {
                let expect = write::expect(self, &value, if_absent, if_etag, if_value)?;
                write::cas(self, key, value, delete, expect, ttl, keep_ttl).await
            }
            KvCommand::Incr { key, by, .. } => write::increment(self, key, by).await,
            KvCommand::Turn { key, to, .. } => write::turn(self, key, to == Switch::On).await,
            KvCommand::Fields {
                key,
                sort_too,
                range,
                keys_only,
                fields,
            } => list::fields(self, key.or_sort(sort_too), &range, keys_only, &fields).await,
            KvCommand::Add { element, .. } => write::add(self, element).await,
            KvCommand::Remove { element, .. } => write::remove(self, element).await,
            KvCommand::Atomic(args) => atomic::run(self, args).await,
            KvCommand::Transact { file, .. } => transact::run(self, &file).await,
            KvCommand::Members {
                key,
                sort_too,
                range,
            } => list::members(self, key.or_sort(sort_too), &range).await,
            KvCommand::Scan(args) => list::scan(self, args).await,
            KvCommand::Query(args) => list::scan(self, args.into_scan()).await,
            KvCommand::QueryIndex(args) => index_query::run(self, &args).await,
            KvCommand::Import(args) => import::run(self, &args).await,
            KvCommand::Export { keyspaces, fields } => export::run(self, keyspaces, &fields).await,
        }
    }

    pub(crate) fn at_level<R>(&self, call: Call<R>) -> Call<R> {
        let call = match &self.trace {
            Some(context) => call.traceparent(context),
            None => call,
        };
        match &self.options.level {
            Some(wanted) => wanted.put_into(call),
            None => call,
        }
    }

    /// If `--field` was given, directs the call to that map field. `of` determines the field's type.
    pub(crate) fn on_field<R>(
        &self,
        call: Call<R>,
        args: &KeyArgs,
        of: fn(Bytes) -> Field,
    ) -> Result<Call<R>, Failure> {
        Ok(match &args.field {
            Some(name) => call.field(of(Bytes::from(self.encoding.decode(name)?))),
            None => call,
        })
    }

    /// Decodes a row's key from the arguments.
    pub(crate) fn key(&self, args: &KeyArgs) -> Result<Key, Failure> {
        let sort = args.sort.as_deref().unwrap_or_default();
        Ok(Key::from((
            self.encoding.decode(&args.key)?,
            self.encoding.decode(sort)?,
        )))
    }

    /// Decodes a value or an element from an argument. `-` reads raw bytes from standard input.
    pub(crate) fn bytes(&self, text: &str) -> Result<Bytes, Failure> {
        if text != "-" {
            return Ok(Bytes::from(self.encoding.decode(text)?));
        }
        let mut bytes = Vec::new();
        io::stdin()
            .lock()
            .read_to_end(&mut bytes)
            .map_err(|error| Failure::local(format!("cannot read standard input: {error}")))?;
        Ok(Bytes::from(bytes))
    }

    /// Reads a value from the argument, the file or standard input.
    pub(crate) fn value(&self, args: &ValueArgs) -> Result<Bytes, Failure> {
        match (&args.value, &args.file) {
            (Some(text), _) => self.bytes(text),
            (None, Some(path)) => std::fs::read(path).map(Bytes::from).map_err(|error| {
                Failure::local(format!("cannot read {}: {error}", path.display()))
            }),
            (None, None) => Err(Failure::local(
                "the value is missing: pass it as an argument, use `-` to read standard \
                     input, or use --file FILE",
            )),
        }
    }
}

impl FieldKind {
    /// The constructor for a field of this type.
    pub(crate) fn of(self) -> fn(Bytes) -> Field {
        match self {
            FieldKind::Register => Field::Register,
            FieldKind::Counter => Field::Counter,
            FieldKind::Flag => Field::Flag,
        }
    }
}

impl KeyArgs {
    /// Uses the positional sort key if `--sort` was not given.
    fn or_sort(mut self, sort: Option<String>) -> KeyArgs {
        self.sort = self.sort.or(sort);
        self
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::{Cli, Command};
    use crate::terminal::output::Format;

    #[test]
    fn session_without_a_file_gets_a_hint_except_in_json() {
        let hint = |line: &str| {
            let Command::Kv { options, .. } = Cli::parse_from(line.split(' ')).command else {
                panic!("no kv command: {line}");
            };
            let output = Output::new(options.printing.format.or(Some(Format::Table)));
            session_hint(&options, output).is_some()
        };
        assert!(hint("hansa kv get p k --level session"));
        assert!(!hint("hansa kv get p k --level session --session s"));
        assert!(!hint("hansa kv get p k --level eventual"));
        assert!(!hint("hansa kv get p k --level session -o json"));
    }
}
