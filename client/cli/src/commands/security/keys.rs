//! `hansa keys`: shows and rotates the data keys that encrypt the nodes' stores.

use clap::Subcommand;
use hansa_client::Admin;
use hansa_client::admin::{KeysReply, Rotate};
use hansa_node::audit::timestamp;
use serde_json::{Value as Json, json};

use crate::connect::answered;
use crate::connect::nodes::ReachableNodes;
use crate::connect::options::ClusterCommandArgs;
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::output::Output;
use crate::terminal::parse::non_empty;

#[derive(Subcommand, Debug)]
pub(crate) enum KeysCommand {
    /// Show whether each node encrypts its store and whether it still has old keys
    #[command(after_help = "Example:\n  hansa keys show")]
    Show,
    /// Re-encrypt stored records with new keys while the nodes keep serving
    #[command(after_help = "\
The key provider also rewraps all data keys with its current key. A node deletes its old data keys at the first \
restart after re-encryption has finished.

Example:
  hansa keys rotate profiles")]
    Rotate {
        /// Name of the keyspace [default: all keyspaces]
        #[arg(value_parser = non_empty)]
        keyspace: Option<String>,
        /// Decrypt all records instead, so that the `keys` setting can be removed
        #[arg(long, conflicts_with = "keyspace")]
        plain: bool,
        /// Rotate keys only on the nodes of this region
        #[arg(long)]
        region: Option<String>,
    },
}

pub(crate) async fn run(args: &ClusterCommandArgs<KeysCommand>) -> Result<Code, Failure> {
    let output = Output::new(args.printing.format);
    let (nodes, cluster) = ReachableNodes::find(&args.reach).await?;
    let (rotate, region) = match &args.command {
        KeysCommand::Show => (None, None),
        KeysCommand::Rotate {
            keyspace,
            plain,
            region,
        } => {
            let how = if *plain { Rotate::Plain } else { Rotate::New };
            (
                Some((how, keyspace.clone().unwrap_or_default())),
                region.as_ref(),
            )
        }
    };
    let is_meant = |name: &String| region.is_none_or(|it| it == name);
    if !cluster.statuses.iter().any(|it| is_meant(&it.region)) {
        return Err(Failure::local(
            "the region does not exist, or none of its nodes is responding; `hansa region list` \
             shows the regions",
        ));
    }
    let query = |node: Admin| {
        let rotate = rotate.clone();
        async move {
            match rotate {
                Some((how, keyspace)) => node.rotate_keys(how, &keyspace).await,
                None => node.keys().await,
            }
        }
    };
    let answers = nodes.query(is_meant, query).await;
    let missing = cluster.missing(is_meant, &answers);
    let named = answers
        .into_iter()
        .map(|(node, it)| (node.clone(), it.map(|it| (node, it))));
    let replies = answered(named.collect())?;
    let printed = match output.is_json() {
        true => output.json(
            &json!({"nodes": replies.iter().map(object).collect::<Vec<_>>(), "missing": missing}),
        ),
        false => {
            let silent = missing
                .iter()
                .map(|(node, why)| [node, why, "-", "-", "-"].map(str::to_owned).to_vec());
            let rows: Vec<_> = replies.iter().map(row).chain(silent).collect();
            output.report(
                &["node", "store", "old keys", "oldest key", "provider"],
                &rows,
            )
        }
    };
    match (missing.is_empty(), rotate) {
        (true, _) => code_after_printing(printed, Code::Ok),
        (false, None) => code_after_printing(printed, Code::Unreachable),
        (false, Some(_)) => code_after_printing(printed, Code::Applied),
    }
}

fn state(reply: &KeysReply) -> &'static str {
    match (reply.rewriting, reply.encrypts) {
        (true, _) => "rewriting",
        (false, true) => "encrypted",
        (false, false) => "plain",
    }
}

fn row((node, reply): &(String, KeysReply)) -> Vec<String> {
    vec![
        node.clone(),
        state(reply).to_owned(),
        reply
            .keys
            .iter()
            .filter(|it| !it.current)
            .count()
            .to_string(),
        reply
            .keys
            .first()
            .map_or_else(|| "-".to_owned(), |it| timestamp(it.made_at_s)),
        if reply.provider.is_empty() {
            "off".to_owned()
        } else {
            reply.provider.clone()
        },
    ]
}

fn object((node, reply): &(String, KeysReply)) -> Json {
    let keys = reply.keys.iter().map(|it| {
        let (id, made_at) = (format!("{:08x}", it.id), timestamp(it.made_at_s));
        json!({"id": id, "keyspace": it.keyspace, "made_at": made_at, "current": it.current})
    });
    json!({"node": node, "store": state(reply), "provider": reply.provider, "keys": keys.collect::<Vec<_>>()})
}
