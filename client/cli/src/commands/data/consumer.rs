//! `hansa consumer`: creates, lists, rewinds and deletes named consumers, and redelivers their dead letters.
//!
//! A *consumer* is a reader of a change stream whose position the cluster stores. A *dead letter* is a change that was
//! set aside after its last failed delivery attempt.

use clap::{Args, Subcommand};
use hansa_client::admin::{ConsumerSlice, ConsumerStatus};
use hansa_client::{ConsumerSpec, Start};
use serde_json::{Map, Value as Json, json};

use super::changes::{ChangeLevel, StartArg, start};
use crate::connect::options::ClusterCommandArgs;
use crate::connect::{client_in, cluster_time};
use crate::terminal::exit::{Code, Failure};
use crate::terminal::output::{Output, put_bytes};
use crate::terminal::parse::non_empty;

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum ConsumerCommand {
    /// Create a consumer; does nothing if it already exists with the same settings
    #[command(
        after_help = "Example:\n  hansa consumer create mails orders --key-prefix eu/ --dead-letters dead"
    )]
    Create(NewConsumer),
    /// List the slices of each consumer with their node, lag and failures
    #[command(after_help = "Example:\n  hansa consumer list")]
    List,
    /// Move a consumer to a different position in the change stream
    #[command(after_help = "Example:\n  hansa consumer rewind mails --to 2h")]
    Rewind {
        /// Name of the consumer
        name: String,
        /// New position: now, rows (all current rows first), a time ago such as 2h, or a Unix time in milliseconds
        #[arg(long, value_name = "START", value_parser = start)]
        to: StartArg,
    },
    /// Redeliver a consumer's dead letters
    #[command(after_help = "Example:\n  hansa consumer retry mails")]
    Retry {
        /// Name of the consumer
        name: String,
    },
    /// Delete a consumer; its dead letters are kept
    #[command(after_help = "Example:\n  hansa consumer delete mails")]
    Delete {
        /// Name of the consumer
        name: String,
    },
}

#[derive(Args, Clone, Debug)]
pub(crate) struct NewConsumer {
    /// Name of the consumer; may contain letters, digits, `-`, `_` and `.`
    pub(crate) name: String,
    /// Name of the keyspace whose changes the consumer receives
    pub(crate) keyspace: String,
    /// Include only rows whose partition key starts with this prefix
    #[arg(long, value_name = "PREFIX", value_parser = non_empty)]
    pub(crate) key_prefix: Option<String>,
    /// Exclude the keyspace's parts, which are key prefixes that are stored in their own regions
    #[arg(long)]
    pub(crate) without_parts: bool,
    /// Skip versions that lost to a concurrent write or have already been overwritten
    #[arg(long)]
    pub(crate) current_only: bool,
    /// Consistency level of the stream, which determines when a change is delivered
    #[arg(long, value_enum, default_value_t)]
    pub(crate) level: ChangeLevel,
    /// With --level stable, wait only for a majority of the replicas in each region that writes the keyspace
    #[arg(long)]
    pub(crate) writers_only: bool,
    /// Starting position: now, rows (all current rows first), a time ago such as 2h, or a Unix time in milliseconds
    #[arg(long, value_name = "START", value_parser = start, default_value = "now")]
    pub(crate) from: StartArg,
    /// Number of slices, which is the maximum number of nodes that can share the consumer's work [default: 8, or the
    /// keyspace's shard count if that is lower]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) slices: Option<u32>,
    /// Register keyspace that receives changes that still fail after --tries attempts; without this option, a failing
    /// change is retried forever
    #[arg(long, value_name = "KEYSPACE")]
    pub(crate) dead_letters: Option<String>,
    /// Number of delivery attempts before a change becomes a dead letter [default: 12]
    #[arg(long, value_name = "N", requires = "dead_letters", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) tries: Option<u32>,
}

pub(crate) async fn run(args: ClusterCommandArgs<ConsumerCommand>) -> Result<Code, Failure> {
    let output = Output::new(args.printing.format);
    let client = client_in(&args.reach, None, false).await?;
    let now = cluster_time(&client);
    let (name, done) = match &args.command {
        ConsumerCommand::List => return list(output, &client.consumers().await?),
        ConsumerCommand::Create(new) => {
            new.from.warn_if_date(&client, output);
            let spec = spec(new, new.from.resolve(now));
            client.create_consumer(&new.name, &spec).await?;
            (&new.name, "created")
        }
        ConsumerCommand::Rewind { name, to } => {
            to.warn_if_date(&client, output);
            client.rewind_consumer(name, &to.resolve(now)).await?;
            (name, "rewound")
        }
        ConsumerCommand::Retry { name } => {
            client.retry_consumer(name).await?;
            (name, "retrying")
        }
        ConsumerCommand::Delete { name } => {
            client.delete_consumer(name).await?;
            (name, "deleted")
        }
    };
    let told = json!({"consumer": name, "done": done});
    // The reply does not say whether the consumer is new.
    let remark = match args.command {
        ConsumerCommand::Create(_) => ", or already existed and keeps its position",
        _ => "",
    };
    output.either(&told, &format!("consumer {name}: {done}{remark}\n"))?;
    Ok(Code::Ok)
}

fn spec(new: &NewConsumer, from: Start) -> ConsumerSpec {
    let mut spec = ConsumerSpec::new(&new.keyspace)
        .from(from)
        .slices(new.slices.unwrap_or_default())
        .dead_letters(new.dead_letters.clone().unwrap_or_default())
        .tries(new.tries.unwrap_or_default());
    if let Some(prefix) = &new.key_prefix {
        spec = spec.key_prefix(prefix.clone());
    }
    type SpecModifier = fn(ConsumerSpec) -> ConsumerSpec;
    let switches: [(bool, SpecModifier); 5] = [
        (new.without_parts, ConsumerSpec::without_parts),
        (new.current_only, ConsumerSpec::current_only),
        (new.level == ChangeLevel::Stable, ConsumerSpec::stable),
        (new.writers_only, ConsumerSpec::writers_only),
        (new.level == ChangeLevel::Strong, ConsumerSpec::strong),
    ];
    let switches = switches.into_iter().filter(|it| it.0);
    switches.fold(spec, |spec, it| it.1(spec))
}

fn list(output: Output, all: &[ConsumerStatus]) -> Result<Code, Failure> {
    if output.is_json() {
        output.json(&json!({"consumers": all.iter().map(object).collect::<Json>()}))?;
        return Ok(Code::Ok);
    }
    let mut rows = Vec::new();
    for consumer in all {
        let keyspace = consumer.spec.as_ref().map_or("", |it| &it.keyspace);
        rows.extend(consumer.slices.iter().enumerate().map(|(number, it)| {
            vec![
                consumer.name.clone(),
                keyspace.to_owned(),
                number.to_string(),
                if it.node.is_empty() { "-" } else { &it.node }.to_owned(),
                format!("{:.1} s", it.lag_ms as f64 / 1000.0),
                it.failing.to_string(),
                it.dead.to_string(),
                it.late.to_string(),
                it.trouble.clone(),
            ]
        }));
    }
    let head = [
        "consumer", "keyspace", "slice", "node", "lag", "failing", "dead", "late", "trouble",
    ];
    output.rows(&head, &rows)?;
    Ok(Code::Ok)
}

fn object(consumer: &ConsumerStatus) -> Json {
    let spec = consumer.spec.clone().unwrap_or_default();
    let given = |text: &str| Json::from(Some(text).filter(|it| !it.is_empty()));
    let slice = |it: &ConsumerSlice| json!({"node": given(&it.node), "lag_ms": it.lag_ms, "failing": it.failing, "dead": it.dead, "late": it.late, "trouble": given(&it.trouble)});
    let level = spec.level().as_str_name().trim_start_matches("LEVEL_");
    let fields = [
        ("name", consumer.name.clone().into()),
        ("keyspace", spec.keyspace.clone().into()),
        ("without_parts", spec.without_parts.into()),
        ("current_only", spec.current_only.into()),
        ("level", level.to_lowercase().into()),
        ("writers_only", spec.writers_only.into()),
        ("tries", spec.tries.into()),
        ("dead_letters", given(&spec.dead_letters)),
        ("slices", consumer.slices.iter().map(slice).collect()),
    ];
    let mut object = Map::from_iter(fields.map(|(name, value)| (name.to_owned(), value)));
    put_bytes(&mut object, "key_prefix", &spec.key_prefix);
    object.into()
}
