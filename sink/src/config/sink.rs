//! One `[[sink]]` table of the configuration file. Determines the kind of sink, and checks that the settings apply to
//! that kind.

#[cfg(feature = "delta")]
mod lake;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use hansa_client::{ConsumerSpec, Start};
use serde::Deserialize;

use crate::capture::Backup;
use crate::detect::AlertRule;
use crate::fields::Fields;
use crate::follow::Source;
use crate::health::Health;
use crate::kafka::Topic;
use crate::member::Membership;
use crate::pseudonym::Pseudonyms;
use crate::webhook::{Filter, Mode, Secrets, Webhook};

/// The range of `every` and `window`. Level stable advances about once a second. A restart rereads one such period, and nodes keep a
/// day of history by default.
const SPANS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(12 * 3600);

/// The default response timeout, which is the minimum that Standard Webhooks recommends.
const TIMEOUT: Duration = Duration::from_secs(15);

/// The range of `timeout`. It is well below a node's maximum acknowledgment timeout of ten minutes.
const TIMEOUTS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(300);

/// The default maximum number of changes in a request. With small values, a request then stays near the 20 kB that Standard Webhooks
/// recommends.
const BATCH: u32 = 20;

/// The maximum number of changes that a node returns in one pull.
const BATCH_MAX: u32 = 1000;

/// The number of batches that a webhook or Kafka sink delivers at once.
const WORKERS: usize = 4;

/// The number of requests that a webhook sink sends at once in structured mode, where each request has only one event.
const STRUCTURED_WORKERS: usize = 16;

/// The settings of every sink that is a member of a consumer.
const OF_MEMBERS: &[&str] = &[
    "batch",
    "batch_per_key",
    "timeout",
    "dead_letters",
    "tries",
    "start",
    "slices",
];

/// The kind of a sink, with its settings.
pub(crate) enum SinkKind {
    #[cfg(feature = "delta")]
    Lake(crate::lake::Lake),
    Detect(AlertRule),
    Webhook(Membership, Arc<Webhook>),
    Kafka(Membership, Topic),
    Backup(Backup),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Sink {
    /// The name in logs and metrics, made of letters, digits, `-` and `_`. It must be unique in the file. A webhook or
    /// Kafka sink uses it as the name of its consumer.
    pub(super) name: String,
    /// A table that selects the changes to read.
    from: Followed,
    /// The destination. A webhook is an `http://` or `https://` URL, with `USER:PASSWORD@` for basic authentication. A
    /// Kafka topic is `kafka://HOST:PORT,HOST:PORT/TOPIC`. A Delta table is `file:///FOLDER` or `s3://BUCKET/PREFIX`.
    /// Default: required, except for alerts.
    to: Option<String>,
    /// A file with a secret of at least 32 bytes, with which the sink replaces keys with
    /// pseudonyms. Default: the sink delivers the real keys.
    pseudonym_secret_file: Option<PathBuf>,
    /// Delta table: the interval between commits, from 1 s to 12 hours. Default: `"5m"`.
    every: Option<String>,
    /// Delta table: how long to keep a day after its end, from 1 day to
    /// 100 years. Default: forever.
    keep: Option<String>,
    /// Delta table in S3: the storage class of compacted files. Default:
    /// the default class of the store.
    storage_class: Option<String>,
    /// Alerts: a table that defines the threshold. Default: required for alerts.
    count: Option<Count>,
    /// Alerts: the register keyspace that receives the alerts. Default: required for alerts.
    alerts: Option<String>,
    /// Webhook: a file with up to four signing secrets, one per line. Default: required for webhooks.
    secret_file: Option<PathBuf>,
    /// Webhook: `"batched"` sends an array of events per request, and `"structured"` sends one event. Structured mode
    /// does not accept `batch` or `batch_per_key`. Default: `"batched"`.
    mode: Option<Mode>,
    /// Webhook and Kafka: the maximum number of changes per request, from 1 to 1000. Default: 20 for webhooks, 1000 for
    /// Kafka.
    batch: Option<u32>,
    /// Webhook and Kafka: the maximum number of changes of one partition key per request, from 1 to `batch`. Other keys
    /// get their places in a request first. Default: 1 for webhooks, `batch` for Kafka.
    batch_per_key: Option<u32>,
    /// Webhook and Kafka: how long to wait for a response, from 1 s to 5 minutes. If a sink is killed, its unfinished
    /// changes are redelivered 5 s after this timeout. Default: `"15s"`.
    timeout: Option<String>,
    /// Webhook and Kafka: the register keyspace that stores a change after its last attempt. Without it, a change is
    /// retried indefinitely. Default: none.
    dead_letters: Option<String>,
    /// Webhook and Kafka: the number of attempts before a change becomes a dead letter. Requires `dead_letters`.
    /// Default: 12.
    tries: Option<u32>,
    /// Kafka: a table of librdkafka settings. The brokers, acknowledgments, idempotence, delivery timeout, delivery
    /// reports and transactional ID cannot be set here. Default: none.
    kafka: Option<toml::Table>,
    /// Kafka: whether to remove rows from the topic whose deletes the sink has missed. With `true`, the sink fails if
    /// it cannot read the topic. Default: prunes if it may read the topic.
    prune: Option<bool>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Followed {
    /// The keyspace to read.
    keyspace: String,
    /// Reads only the partition keys that start with this prefix. Default: all keys.
    key_prefix: Option<String>,
    /// Reads only these fields of maps and JSON values. Default: all that
    /// the user may read.
    fields: Option<Vec<String>>,
    /// Webhook: a table of top-level fields of JSON values, each with one accepted value or a list of them. A change
    /// must match every field. A delete has no value, so it never matches. Default: all changes.
    #[serde(rename = "match")]
    filter: Option<BTreeMap<String, serde_json::Value>>,
    /// Webhook and Kafka: where a new consumer starts. `"rows"` delivers the existing rows first, and `"now"` skips
    /// them. Default: `"now"` for webhooks, `"rows"` for Kafka.
    start: Option<Beginning>,
    /// Webhook and Kafka: the number of slices, which is the number of nodes that can share the work. Default: 8.
    slices: Option<u32>,
    /// Delta table and alerts: whether to wait only for a majority of the replicas in each region that writes the
    /// keyspace, and not for read-only regions. Default: `false`.
    writers_only: Option<bool>,
}

#[derive(Deserialize, Clone, Copy)]
#[serde(rename_all = "lowercase")]
enum Beginning {
    Now,
    Rows,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Count {
    /// Counts the writes per partition key with `"key"`, or per value of a top-level JSON field with `"value.FIELD"`.
    by: String,
    /// The length of a window, from 1 s to 12 hours.
    window: String,
    /// Raises an alert when the count in one window exceeds this number.
    above: u64,
}

impl Sink {
    pub(super) fn source(&self) -> anyhow::Result<Source> {
        ensure!(
            self.from.key_prefix.as_deref() != Some(""),
            "`key_prefix` is empty: give a prefix, or remove `key_prefix` to read all keys"
        );
        ensure!(
            self.from.filter.as_ref().is_none_or(|it| !it.is_empty()),
            "`match` is empty: name at least one field, or remove `match` to accept all changes"
        );
        let file = self.pseudonym_secret_file.as_deref();
        let pseudonyms = file.map(Pseudonyms::read).transpose()?;
        let matched = self.from.filter.iter().flat_map(|it| it.keys().cloned());
        let counted = self
            .count
            .as_ref()
            .and_then(|it| it.by.strip_prefix("value."));
        let required = matched.chain(counted.map(str::to_owned)).collect();
        Ok(Source {
            name: self.name.clone(),
            keyspace: self.from.keyspace.clone(),
            key_prefix: self.from.key_prefix.clone().unwrap_or_default(),
            writers_only: self.from.writers_only.unwrap_or(false),
            health: Health::new(&self.name),
            pseudonyms: pseudonyms.map(Arc::new),
            fields: Fields::new(self.from.fields.clone(), required)?,
            accepted_restores: Vec::new(),
        })
    }

    /// Describes the settings that may not have the intended effect.
    pub(super) fn warnings(&self) -> Vec<String> {
        let (from, mut warnings) = (&self.from, Vec::new());
        if let (Some(_), Some(keyspace)) = (&self.pseudonym_secret_file, &self.dead_letters) {
            warnings.push(format!(
                "warning: the nodes store dead letters with their real keys, so do not let the \
                 readers of the pseudonyms read the keyspace `{keyspace}`"
            ));
        }
        if let (Some(_), Some(keyspace)) = (&from.fields, &self.dead_letters) {
            warnings.push(format!(
                "warning: `fields` does not apply to dead letters, so the keyspace `{keyspace}` can \
                 contain other fields"
            ));
        }
        warnings
    }

    pub(super) fn work(&self, source: &Source) -> anyhow::Result<SinkKind> {
        check_name(&self.name)?;
        let to = match (&self.to, &self.count, &self.alerts) {
            (Some(to), None, None) => to,
            (None, Some(count), Some(alerts)) => return self.rule(count, alerts),
            _ => bail!(
                "cannot determine the kind of sink: set either `to`, or both `count` and `alerts`"
            ),
        };
        match to.split_once("://") {
            Some(("http" | "https", _)) => self.webhook(source, to),
            Some(("kafka", address)) => self.kafka(address),
            #[cfg(feature = "delta")]
            Some(("file" | "s3", _)) => self.lake(to),
            #[cfg(not(feature = "delta"))]
            Some(("file" | "s3", _)) => bail!(
                "this build of hansa-sink cannot write Delta tables: build it with the Cargo \
                 feature `delta`"
            ),
            _ => bail!("`to` must start with https://, http://, kafka://, file:// or s3://"),
        }
    }

    /// Rejects settings that belong to other kinds of sink, because they would have no effect.
    fn takes_only(&self, kind: &str, own: &[&[&str]]) -> anyhow::Result<()> {
        for (setting, is_given) in [
            ("every", self.every.is_some()),
            ("keep", self.keep.is_some()),
            ("storage_class", self.storage_class.is_some()),
            ("secret_file", self.secret_file.is_some()),
            ("mode", self.mode.is_some()),
            ("batch", self.batch.is_some()),
            ("batch_per_key", self.batch_per_key.is_some()),
            ("timeout", self.timeout.is_some()),
            ("dead_letters", self.dead_letters.is_some()),
            ("tries", self.tries.is_some()),
            ("kafka", self.kafka.is_some()),
            ("prune", self.prune.is_some()),
            ("match", self.from.filter.is_some()),
            ("start", self.from.start.is_some()),
            ("slices", self.from.slices.is_some()),
            ("writers_only", self.from.writers_only.is_some()),
        ] {
            ensure!(
                !is_given || own.iter().any(|it| it.contains(&setting)),
                "`{setting}` does not apply to {kind}: remove it"
            );
        }
        Ok(())
    }

    fn rule(&self, count: &Count, alerts: &str) -> anyhow::Result<SinkKind> {
        self.takes_only("alerts", &[&["writers_only"]])?;
        let own = format!("{}/", self.name);
        let prefix = self.from.key_prefix.as_deref().unwrap_or_default();
        let overlaps = own.starts_with(prefix) || prefix.starts_with(&own);
        ensure!(
            alerts != self.from.keyspace || !overlaps,
            "this sink would count its own alerts: set `alerts` to another keyspace"
        );
        let field = match count.by.strip_prefix("value.") {
            Some(field) if !field.is_empty() => Some(field.to_owned()),
            None if count.by == "key" => None,
            _ => bail!(
                "`by` must be \"key\" or \"value.FIELD\", not {:?}",
                count.by
            ),
        };
        ensure!(
            field.is_none() || self.pseudonym_secret_file.is_none(),
            "`pseudonym_secret_file` replaces only keys, but these alerts contain the values of a \
             field: remove it, or count by \"key\""
        );
        Ok(SinkKind::Detect(AlertRule {
            field,
            window: time("window", &count.window, SPANS)?,
            above: count.above,
            alerts: alerts.to_owned(),
        }))
    }

    fn webhook(&self, source: &Source, to: &str) -> anyhow::Result<SinkKind> {
        self.takes_only(
            "a webhook",
            &[OF_MEMBERS, &["secret_file", "match", "mode"]],
        )?;
        let mut membership = self.membership(Beginning::Now, BATCH)?;
        // A receiver of several events per subject must fail the later events too, so this needs an explicit setting.
        membership.batch_per_key = self.batch_per_key.unwrap_or(1);
        let mode = self.mode.unwrap_or_default();
        if mode == Mode::Structured {
            ensure!(
                self.batch.is_none() && self.batch_per_key.is_none(),
                "`batch` and `batch_per_key` do not apply to structured mode, which sends one \
                 event per request: remove them"
            );
            (membership.batch, membership.workers) = (1, STRUCTURED_WORKERS);
        }
        let filter = Filter::new(self.from.filter.as_ref().unwrap_or(&BTreeMap::new()))?;
        let file = self.secret_file.as_ref();
        let secrets =
            Secrets::read(file.context("webhook requests must be signed: set `secret_file`")?)?;
        let webhook = Webhook::new(source, to, mode, secrets, filter, membership.timeout)?;
        Ok(SinkKind::Webhook(membership, Arc::new(webhook)))
    }

    fn kafka(&self, address: &str) -> anyhow::Result<SinkKind> {
        self.takes_only("Kafka", &[OF_MEMBERS, &["kafka", "prune"]])?;
        let mut membership = self.membership(Beginning::Rows, BATCH_MAX)?;
        // A write that has lost must not be the last message of its key.
        membership.spec = membership.spec.current_only();
        let more = self.kafka.clone().unwrap_or_default();
        let topic = Topic::new(address, &more, membership.timeout, self.prune)?;
        Ok(SinkKind::Kafka(membership, topic))
    }

    /// Builds the consumer settings. `start` and `batch` are the defaults for this kind of sink.
    fn membership(&self, start: Beginning, batch: u32) -> anyhow::Result<Membership> {
        let (from, batch) = (&self.from, self.batch.unwrap_or(batch));
        ensure!(
            (1..=BATCH_MAX).contains(&batch),
            "`batch` is {batch}: use a number from 1 to {BATCH_MAX}"
        );
        let batch_per_key = self.batch_per_key.unwrap_or(batch);
        ensure!(
            (1..=batch).contains(&batch_per_key),
            "`batch_per_key` is {batch_per_key}: use a number from 1 to `batch`, which is {batch}"
        );
        ensure!(
            self.tries != Some(0) && from.slices != Some(0),
            "`tries` and `slices` must be at least 1"
        );
        ensure!(
            self.tries.is_none() || self.dead_letters.is_some(),
            "`tries` needs `dead_letters`: without a dead-letter keyspace, a failed change is \
             retried indefinitely"
        );
        let (start, starts_with_rows) = match from.start.unwrap_or(start) {
            Beginning::Now => (Start::Now, false),
            Beginning::Rows => (Start::Rows, true),
        };
        let mut spec = ConsumerSpec::new(&from.keyspace).from(start);
        if let Some(prefix) = &from.key_prefix {
            spec = spec.key_prefix(prefix.clone());
        }
        if let Some(slices) = from.slices {
            spec = spec.slices(slices);
        }
        if let Some(tries) = self.tries {
            spec = spec.tries(tries);
        }
        if let Some(keyspace) = &self.dead_letters {
            spec = spec.dead_letters(keyspace);
        }
        let timeout = self.timeout.as_ref();
        Ok(Membership {
            spec,
            starts_with_rows,
            workers: WORKERS,
            batch,
            batch_per_key,
            timeout: timeout.map_or(Ok(TIMEOUT), |it| time("timeout", it, TIMEOUTS))?,
        })
    }
}

pub(super) fn check_name(name: &str) -> anyhow::Result<()> {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-_".contains(it);
    ensure!(
        !name.is_empty() && name.chars().all(is_plain),
        "invalid `name`: use one or more letters, digits, `-` and `_`"
    );
    Ok(())
}

pub(super) fn time(
    setting: &str,
    text: &str,
    range: RangeInclusive<Duration>,
) -> anyhow::Result<Duration> {
    let [least, most] = [*range.start(), *range.end()].map(humantime::format_duration);
    let time = humantime::parse_duration(text).ok();
    let example = if *range.end() < Duration::from_secs(60) {
        "5s"
    } else if *range.start() > Duration::from_secs(60) {
        "90d"
    } else {
        "1m"
    };
    time.filter(|it| range.contains(it)).with_context(|| {
        format!(
            "`{setting}` is {text:?}: use a duration from {least} to {most}, such as {example:?}"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writers_only_applies_only_to_sinks_at_level_stable() {
        let sink = |kind: &str| {
            let from = "from = { keyspace = 'orders', writers_only = true }";
            toml::from_str::<Sink>(&format!("name = 'n'\n{from}\n{kind}")).unwrap()
        };
        let alerts = sink("alerts = 'alerts'\ncount = { by = 'key', window = '1m', above = 1 }");
        let source = alerts.source().unwrap();
        assert!(source.writers_only && alerts.work(&source).is_ok());
        let error = sink("to = 'kafka://k:9092/orders'").work(&source).err();
        let expected = "`writers_only` does not apply to Kafka: remove it";
        assert_eq!(error.unwrap().to_string(), expected);
    }

    #[test]
    fn sink_rejects_an_empty_filter() {
        let error = |filters: &str| {
            let text = format!("name = 'hook'\n[from]\nkeyspace = 'orders'\n{filters}");
            let source = toml::from_str::<Sink>(&text).unwrap().source();
            source.err().map(|it| it.to_string())
        };
        for (name, value) in [("key_prefix", "''"), ("match", "{}"), ("fields", "[]")] {
            let error = error(&format!("{name} = {value}")).unwrap();
            assert!(error.starts_with(&format!("`{name}` is empty")), "{error}");
        }
        assert_eq!(error(""), None);
        assert_eq!(error("key_prefix = 'eu/'\nmatch = { state = '' }"), None);
    }
}
