//! The options that select a cluster and authenticate to it.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::terminal::output::OutputOptions;
use crate::terminal::parse::{duration, non_empty_word, word};

/// The default endpoints, which are the ports of `hansa demo`.
pub(crate) const ENDPOINTS_DEFAULT: &str = "us-east=127.0.0.1:7101,\
eu-central=127.0.0.1:7102,ap-northeast=127.0.0.1:7103";

/// The help heading of the options that select a cluster and authenticate to it.
const CONNECTION: &str = "Connection options";

/// The timeout option of every command that calls a node or a demo.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct TimeoutOption {
    /// Timeout for each request, such as 500ms, 5s or 1m; the maximum is 60s
    #[arg(
        long,
        global = true,
        value_name = "TIME",
        value_parser = duration,
        default_value = "5s",
        env = "HANSA_TIMEOUT",
        help_heading = CONNECTION
    )]
    pub(crate) timeout: Duration,
}

/// The connection options of every command that calls nodes.
#[derive(Args, Clone, Debug)]
pub(crate) struct ConnectionOptions {
    /// Client address of a node, optionally preceded by its region. Repeat the option or separate addresses with commas
    /// [env: HANSA_ENDPOINTS] [default: the current context, or the ports of `hansa demo`]
    // Filled in by `context::settle`.
    #[arg(
        long = "endpoint",
        global = true,
        value_name = "[REGION=]URL",
        value_delimiter = ',',
        help_heading = CONNECTION
    )]
    pub(crate) endpoints: Vec<String>,
    /// Connect to the cluster that was saved under this name with `hansa context set`
    #[arg(long, global = true, value_name = "CONTEXT", value_parser = non_empty_word, env = "HANSA_CONTEXT", help_heading = CONNECTION)]
    pub(crate) cluster: Option<String>,
    /// Directory that contains ca.crt and the user's certificate; see `hansa certs` [default: the directory of the
    /// context in use, or HANSA_CERTS if no context is in use]
    // `context::settle` fills in the defaults of this field and of `user`.
    #[arg(long, global = true, value_name = "DIR", help_heading = CONNECTION)]
    pub(crate) certs: Option<PathBuf>,
    /// Authenticate with this user's certificate from the --certs directory. Without this option, the first of these
    /// applies: HANSA_TOKEN, the context's user, HANSA_USER, the file `token` in the --certs directory, the user root
    #[arg(long, global = true, value_name = "NAME", value_parser = word, help_heading = CONNECTION)]
    pub(crate) user: Option<String>,
    // There is no flag for the token, because every user of the machine can read command lines.
    #[arg(skip)]
    pub(crate) token: Option<String>,
    #[command(flatten)]
    pub(crate) patience: TimeoutOption,
}

/// Arguments of a group of commands that call nodes and print the result.
#[derive(Args, Debug)]
pub(crate) struct ClusterCommandArgs<C: Subcommand> {
    #[command(flatten)]
    pub(crate) reach: ConnectionOptions,
    #[command(flatten)]
    pub(crate) printing: OutputOptions,
    #[command(subcommand)]
    pub(crate) command: C,
}
