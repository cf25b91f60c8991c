//! `hansa certs`.

use std::path::PathBuf;

use clap::Subcommand;
use hansa_node::settings::is_name;

use crate::authority::USER_DAYS;

#[derive(Subcommand, Debug)]
pub(crate) enum CertsCommand {
    /// Make what is missing: an authority, a certificate for every node of a topology, and one for `root`
    #[command(after_help = "\
Example:
  hansa certs create --topology topology.toml certs

A node needs ca.crt and its own two files. The authority's key lies beside the folder, in DIR.ca.key, and goes to no node.")]
    Create {
        /// The topology file
        #[arg(long, value_name = "FILE", default_value = "topology.toml")]
        topology: PathBuf,
        /// The folder
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
    /// Make a certificate for one more user
    #[command(after_help = "Example:\n  hansa certs user certs checkout --days 90")]
    User {
        /// The folder that `create` made
        #[arg(value_name = "DIR")]
        dir: PathBuf,
        /// The user's name
        #[arg(value_parser = user_name)]
        name: String,
        /// For how many days it is good
        #[arg(long, default_value_t = USER_DAYS, value_parser = clap::value_parser!(u32).range(1..=3650))]
        days: u32,
    },
    /// Make new certificates, under the same authority, for all that are there; also for those that have ended
    #[command(after_help = "Example:\n  hansa certs renew certs")]
    Renew {
        /// Replace the authority: run it three times, and hand the folder out after each
        #[arg(long)]
        ca: bool,
        /// The folder that `create` made
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
    /// Whose certificates are there, for which names, and until when
    #[command(after_help = "Example:\n  hansa certs show certs")]
    Show {
        /// The folder
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
}

/// A name is the name of a file, too. As those of nodes.
fn user_name(text: &str) -> Result<String, String> {
    match is_name(text) {
        true => Ok(text.to_owned()),
        false => Err("write a-z, 0-9, -, _ and ., starting with a letter or digit".to_owned()),
    }
}
