//! `hansa keyspace create`, `drop` and `undrop`: short forms of `hansa topology apply`.
//!
//! Each command reads the current *topology* (the cluster's regions, nodes and keyspaces), and applies its change only
//! if the topology still has the same *epoch* (version number). It therefore never modifies a keyspace that someone
//! else has created in the meantime.

use std::time::Duration;

use clap::Args;
use hansa_client::admin::ApplyTopologyRequest;
use hansa_consistency::capability::Capability;
use hansa_node::settings::{Span, UNDROP, is_name};

use super::{NodeTopology, RunningTopology, TargetTopology, apply};
use crate::commands::local::config::wrong;
use crate::connect::options::ConnectionOptions;
use crate::terminal::exit::{Code, Failure};
use crate::terminal::output::Output;
use crate::terminal::parse::ttl;

/// The maximum number of attempts if concurrent changes advance the epoch, as when a script creates several keyspaces at once.
const ATTEMPTS_MAX: u32 = 20;

/// The pause between attempts, in which a node that is behind can learn the newest epoch.
const RETRY_AFTER: Duration = Duration::from_millis(250);

const TYPES: [&str; 9] = [
    "register", "counter", "quota", "set", "map", "multi", "distinct", "bundle", "keys",
];

#[derive(Args, Clone, Debug)]
pub(crate) struct CreateKeyspaceArgs {
    /// Name of the keyspace
    #[arg(value_parser = name)]
    name: String,
    /// Type of the values; cannot be changed later
    #[arg(long = "type", value_name = "TYPE", value_parser = TYPES)]
    value_type: String,
    /// Default time to live, such as 10m or 30d [default: values do not expire]
    #[arg(long, value_name = "TIME", value_parser = ttl)]
    ttl: Option<Duration>,
    /// Level of requests that do not specify one [default: strong; regional with `--quorum region`; session for a quota]
    #[arg(long, value_name = "LEVEL", value_parser = ["eventual", "session", "strong", "regional"])]
    default_level: Option<String>,
    /// Whether writes of all levels are accepted, or only strong writes [default: strong_wins]
    #[arg(long, value_name = "HOW", value_parser = ["strong_wins", "strong_only"])]
    mixing: Option<String>,
    /// Whether a majority of regions decides conditional writes (level strong), or each region alone (level regional); cannot be changed later [default: global]
    #[arg(long, value_name = "SCOPE", value_parser = ["global", "region"])]
    quorum: Option<String>,
    /// Regions that store the keyspace, separated by commas [default: all regions]
    #[arg(long, value_name = "LIST")]
    regions: Option<String>,
    /// Number of replicas in each region [default: 3 if every region has three nodes; 2 if the only region has two; otherwise 1]
    #[arg(long, value_name = "N")]
    replicas: Option<u16>,
    /// Number of shards; cannot be changed later [default: 64]
    #[arg(long, value_name = "N")]
    shards: Option<u16>,
    /// Set any other field of the keyspace, such as residency=restricted; may be repeated
    #[arg(long, value_name = "FIELD=VALUE", value_parser = assignment)]
    set: Vec<String>,
    #[command(flatten)]
    waiting: WaitOptions,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct DropKeyspaceArgs {
    /// Name of the keyspace
    #[arg(value_parser = name)]
    name: String,
    /// Delete the data now instead of after 24 hours; this cannot be undone
    #[arg(long)]
    purge: bool,
    #[command(flatten)]
    waiting: WaitOptions,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct UndropKeyspaceArgs {
    /// Name of the dropped keyspace
    #[arg(value_parser = name)]
    name: String,
    #[command(flatten)]
    waiting: WaitOptions,
}

#[derive(Args, Clone, Copy, Debug)]
struct WaitOptions {
    /// Wait up to this long for all nodes to adopt the change; exit with code 6 if the time runs out after the change was
    /// committed
    #[arg(long, value_name = "TIME", value_parser = ttl, default_value = "30s")]
    wait: Duration,
    /// Return as soon as the change is committed
    #[arg(long, conflicts_with = "wait")]
    no_wait: bool,
}

fn name(text: &str) -> Result<String, &'static str> {
    let advice = "expected 1 to 64 characters from a-z, 0-9, `-`, `_` and `.`, starting with a letter or digit";
    is_name(text).then(|| text.to_owned()).ok_or(advice)
}

fn assignment(text: &str) -> Result<String, &'static str> {
    // Reject a dot in the field name, because `keyspaces.NAME.FIELD` would then refer to a different keyspace.
    match text.split_once('=') {
        Some((field, _)) if !field.contains('.') => Ok(text.to_owned()),
        _ => Err("expected a field of the keyspace and its value, such as residency=restricted"),
    }
}

/// The `topology apply` options that are equivalent to a `keyspace` command.
#[derive(Default)]
struct KeyspaceChange {
    set: Vec<String>,
    purge: Vec<String>,
    undrop: Option<String>,
    /// Printed once the change is committed.
    note: Option<String>,
}

impl NodeTopology {
    /// Whether a keyspace of this name has been dropped, but its data is still kept.
    fn has_dropped(&self, name: &str) -> bool {
        self.dropped.iter().any(|it| it.name == name)
    }
}

impl CreateKeyspaceArgs {
    pub(crate) async fn run(
        &self,
        reach: &ConnectionOptions,
        output: Output,
    ) -> Result<Code, Failure> {
        commit(reach, self.waiting, output, |current| self.change(current)).await
    }

    fn change(&self, current: &NodeTopology) -> Result<KeyspaceChange, Failure> {
        let name = &self.name;
        let fields = [
            ("type", Some(self.value_type.clone())),
            ("ttl", self.ttl.map(|it| Span(it).to_string())),
            ("default_level", self.default_level.clone()),
            ("mixing", self.mixing.clone()),
            ("quorum", self.quorum.clone()),
            ("regions", self.regions.clone()),
            ("replicas", self.replicas.map(|it| it.to_string())),
            ("shards", self.shards.map(|it| it.to_string())),
        ];
        let fields = fields
            .into_iter()
            .filter_map(|(field, value)| Some(format!("{field}={}", value?)));
        let fields = fields.chain(self.set.iter().cloned());
        let set: Vec<String> = fields.map(|it| format!("keyspaces.{name}.{it}")).collect();
        if current.described.has_keyspace(name) {
            let wanted = current.pool.with_values(&current.described, &set);
            let changes = current.described.drift_of(&wanted.map_err(wrong)?);
            if !changes.is_empty() {
                let changes: Vec<String> = changes.iter().map(ToString::to_string).collect();
                return Err(Failure::local(format!(
                    "keyspace `{name}` already exists with other settings ({}); choose another \
                     name, or change the keyspace with `hansa topology apply`",
                    changes.join("; ")
                )));
            }
        }
        Ok(KeyspaceChange {
            set,
            ..KeyspaceChange::default()
        })
    }
}

/// Creates `strong_only` register keyspaces in one change, each with its quorum and its number of shards. An existing keyspace must have
/// the given settings.
pub(crate) async fn ensure_strong_registers(
    reach: &ConnectionOptions,
    keyspaces: &[(&str, &str, Option<u16>)],
    replicas: Option<u16>,
    output: Output,
) -> Result<Code, Failure> {
    let waiting = WaitOptions {
        wait: Duration::from_secs(30),
        no_wait: false,
    };
    commit(reach, waiting, output, |current| {
        let mut all = KeyspaceChange::default();
        let lacks_regional_default = !Capability::RegionalDefault.is_in(current.stored_format);
        for (name, quorum, shards) in keyspaces {
            // The DynamoDB API names the level of each request, so it need not wait for the end of an upgrade.
            let needs_level = lacks_regional_default
                && *quorum == "region"
                && !current.described.has_keyspace(name);
            let args = CreateKeyspaceArgs {
                name: (*name).to_owned(),
                value_type: "register".to_owned(),
                ttl: None,
                default_level: needs_level.then(|| "session".to_owned()),
                mixing: Some("strong_only".to_owned()),
                quorum: Some((*quorum).to_owned()),
                regions: None,
                replicas,
                shards: *shards,
                set: Vec::new(),
                waiting,
            };
            all.set.extend(args.change(current)?.set);
        }
        Ok(all)
    })
    .await
}

impl DropKeyspaceArgs {
    pub(crate) async fn run(
        &self,
        reach: &ConnectionOptions,
        output: Output,
    ) -> Result<Code, Failure> {
        commit(reach, self.waiting, output, |current| {
            Ok(self.change(current))
        })
        .await
    }

    fn change(&self, current: &NodeTopology) -> KeyspaceChange {
        let name = &self.name;
        let mut change = KeyspaceChange::default();
        // Remove the keyspace only if it exists. Names may contain dots, so for a nonexistent keyspace named `carts.ttl`,
        // `keyspaces.carts.ttl=none` would reset the time to live of the keyspace `carts`.
        if current.described.has_keyspace(name) {
            change.set.push(format!("keyspaces.{name}=none"));
        }
        if change.set.is_empty() && !current.has_dropped(name) {
            change.note = Some(format!("there is no keyspace `{name}`"));
        } else if self.purge {
            change.purge.push(name.clone());
        } else {
            change.note = Some(format!(
                "the data of `{name}` is kept for 24 hours after the drop; to get it back, run `hansa keyspace undrop {name}`, or to delete it now and free the name, run \
                 `hansa keyspace drop {name} --purge`"
            ));
        }
        change
    }
}

impl UndropKeyspaceArgs {
    pub(crate) async fn run(
        &self,
        reach: &ConnectionOptions,
        output: Output,
    ) -> Result<Code, Failure> {
        commit(reach, self.waiting, output, |_| {
            Ok(KeyspaceChange {
                undrop: Some(self.name.clone()),
                ..KeyspaceChange::default()
            })
        })
        .await
    }
}

/// Applies the change that `plan` derives from the current topology. Plans again if the epoch has advanced meanwhile.
async fn commit(
    reach: &ConnectionOptions,
    waiting: WaitOptions,
    output: Output,
    plan: impl Fn(&NodeTopology) -> Result<KeyspaceChange, Failure>,
) -> Result<Code, Failure> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let running = RunningTopology::query(reach).await?;
        let (_, current) = running.newest()?;
        let KeyspaceChange {
            set,
            purge,
            undrop,
            note,
        } = plan(current)?;
        let wanted = TargetTopology {
            file: None,
            set,
            leave: &[],
        };
        let mut request = ApplyTopologyRequest {
            if_epoch: current.described.topology.epoch,
            purge,
            ..wanted.request()
        };
        // Only the nodes know the settings of a dropped keyspace, so `wanted` cannot include it.
        request
            .set
            .extend(undrop.map(|name| format!("{UNDROP}{name}")));
        let wait = (!waiting.no_wait).then_some(waiting.wait);
        match apply::change(reach, &running, request, &wanted, wait, output).await {
            Err(Failure::Call(error, _))
                if error.reason() == "CONDITION_FAILED" && attempts < ATTEMPTS_MAX =>
            {
                tokio::time::sleep(RETRY_AFTER).await;
            }
            outcome => {
                if let (Ok(_), Some(note)) = (&outcome, note) {
                    output.remark(&note);
                }
                return outcome;
            }
        }
    }
}
