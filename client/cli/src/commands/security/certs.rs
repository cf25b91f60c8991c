//! `hansa certs`: creates, renews and shows a cluster's certificates, without contacting a node.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use clap::Subcommand;
use hansa_certs::Kind;
use hansa_certs::chain::Chain;
use hansa_node::settings::is_name;
use serde_json::json;

use super::authority::{
    Authority, HostChanges, Names, StoredCertificate, USER_DAYS, create, held, parse_host,
};
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::output::{Output, OutputOptions, note};

#[derive(Subcommand, Debug)]
pub(crate) enum CertsCommand {
    /// Create a certificate authority (CA) and certificates for all nodes and the user root
    #[command(after_help = "\
Examples:
  hansa certs create --topology topology.toml certs
  hansa certs create --topology topology.toml --host dynamodb.example.com certs
  hansa certs create --topology rescued/topology.toml --ca-from certs new-certs

The command issues only the certificates that are missing or whose hosts have changed, so you can run it again after \
adding nodes to the topology file. Give each node ca.crt and its own certificate and key. The CA's private key is stored next to the \
directory, in DIR.ca.key. Do not copy it to any node.")]
    Create {
        /// Path of the topology file that lists the nodes
        #[arg(long, value_name = "FILE", default_value = "topology.toml")]
        topology: PathBuf,
        /// Add a DNS name or IP address, such as a load balancer's, to all node certificates, and keep it in later runs; may be repeated
        #[arg(long, value_name = "HOST", value_parser = parse_host)]
        host: Vec<String>,
        /// Remove a host that --host has added; may be repeated
        #[arg(long, value_name = "HOST", value_parser = parse_host)]
        remove_host: Vec<String>,
        /// Reuse the CA, the hosts and the user names in this directory, which belongs to the cluster that is being replaced
        #[arg(long, value_name = "OLD_DIR")]
        ca_from: Option<PathBuf>,
        /// Certificate directory
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
    /// Create a certificate for a user
    #[command(after_help = "Example:\n  hansa certs user certs checkout --days 90")]
    User {
        /// Certificate directory created by `hansa certs create`
        #[arg(value_name = "DIR")]
        dir: PathBuf,
        /// Name of the user
        #[arg(value_parser = user_name)]
        name: String,
        /// Number of days for which the certificate is valid
        #[arg(long, default_value_t = USER_DAYS, value_parser = clap::value_parser!(u32).range(1..=3650))]
        days: u32,
    },
    /// Renew all certificates in a directory, including expired ones, with the same CA
    #[command(after_help = "Example:\n  hansa certs renew certs")]
    Renew {
        /// Replace the certificate authority. This takes three runs; distribute the updated files after each run
        #[arg(long)]
        ca: bool,
        /// Certificate directory created by `hansa certs create`
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
    /// Show the owner, host names and expiry date of each certificate
    #[command(after_help = "Example:\n  hansa certs show certs")]
    Show {
        /// Certificate directory
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
}

/// Validates a user name. It must follow the same rules as a node name, because it becomes the name of the user's certificate file.
fn user_name(text: &str) -> Result<String, String> {
    match is_name(text) {
        true => Ok(text.to_owned()),
        false => Err(
            "a user name must start with a letter or digit and contain only a-z, 0-9, `-`, `_` \
             and `.`"
                .to_owned(),
        ),
    }
}

pub(crate) fn run(printing: OutputOptions, command: &CertsCommand) -> Result<Code, Failure> {
    let output = Output::new(printing.format);
    let made = match command {
        CertsCommand::Create {
            topology,
            host,
            remove_host,
            ca_from,
            dir,
        } => {
            let changes = HostChanges {
                add: host,
                remove: remove_host,
            };
            create(topology, ca_from.as_deref(), dir, changes)?
        }
        CertsCommand::User { dir, name, days } => {
            let authority = Authority::read(dir)?;
            if authority.has(name) {
                let advice = "use `hansa certs renew` to reissue it";
                return Err(Failure::local(format!(
                    "a certificate for {name} already exists; {advice}"
                )));
            }
            let names = Names::of(Kind::User, name, &authority.cluster()?);
            authority.make(name, &names, *days)?;
            vec![name.clone()]
        }
        CertsCommand::Renew { dir, ca: false } => Authority::read(dir)?.renew()?,
        CertsCommand::Renew { dir, ca: true } => {
            let (made, next) = Authority::read(dir)?.replace()?;
            let printed =
                output.either(&json!({ "made": made, "next": next }), &format!("{next}\n"));
            return code_after_printing(printed.map_err(Failure::afterwards), Code::Ok);
        }
        CertsCommand::Show { dir } => return code_after_printing(show(output, dir), Code::Ok),
    };
    let printed = match output.is_json() {
        true => output.json(&json!({ "made": made })),
        false => {
            let text = match made.is_empty() {
                true => "all certificates already exist; nothing was created".to_owned(),
                false => format!("issued certificates for {}", made.join(", ")),
            };
            output.value(format!("{text}\n").as_bytes())
        }
    };
    code_after_printing(printed.map_err(Failure::afterwards), Code::Ok)
}

fn show(output: Output, dir: &Path) -> Result<(), Failure> {
    let mut held = held(dir)?;
    for one in &mut held {
        match Chain::read(dir, &one.file).and_then(|it| it.validity(SystemTime::now())) {
            Ok(validity) => (one.ends_at, one.ends) = (validity.ends_at(), validity.ends()),
            Err(error) => note(format!(
                "note: the expiry date of {} ignores its issuers: {error}",
                one.file
            )),
        }
    }
    if output.is_json() {
        let one = |it: &StoredCertificate| {
            json!({
                "name": it.file,
                "names": it.names.all,
                "ends_at": it.ends_at,
                "fingerprint": it.fingerprint,
            })
        };
        let all: Vec<_> = held.iter().map(one).collect();
        return output.json(&json!({ "certificates": all }));
    }
    let row = |it: &StoredCertificate| {
        vec![
            it.file.clone(),
            it.ends.clone(),
            it.names.all.join(","),
            it.fingerprint.clone(),
        ]
    };
    let rows: Vec<_> = held.iter().map(row).collect();
    output.rows_under_head(&["certificate", "ends", "names", "fingerprint"], &rows)
}
