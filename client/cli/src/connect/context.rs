//! `hansa context`: saves connection settings under a name, so that other commands do not need them as flags.
//!
//! A *context* is such a saved set of settings. The *current* context is the one that `hansa context use` has selected.
//!
//! A command takes its endpoints from the first of these sources that is set: the endpoints on the command line, the
//! context that the command names, `HANSA_ENDPOINTS`, the current context, and the default ports of `hansa demo`.

use std::collections::BTreeMap;
use std::env;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use hansa_client::split_endpoint;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::options::{ConnectionOptions, ENDPOINTS_DEFAULT};
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::output::{Output, OutputOptions};
use crate::terminal::parse::word;

#[derive(Subcommand, Clone, Debug)]
pub(crate) enum ContextCommand {
    /// List the saved contexts
    #[command(after_help = "Example:\n  hansa context list")]
    List,
    /// Create or replace a context
    #[command(after_help = "\
A context stores the connection settings of a cluster under a name. If there is no current context, the new context \
becomes the current one. Contexts are saved in `~/.config/hansa/contexts.toml`, or in the file named by \
HANSA_CONTEXTS.

Commands take their endpoints from the first of these sources that is set:
  1. --endpoint
  2. the context named by --cluster or HANSA_CONTEXT
  3. HANSA_ENDPOINTS
  4. the current context
  5. the default ports of the demo

Example:
  hansa context set prod --region eu-central --endpoint eu-central=http://db-1:7101,us-east=http://db-2:7101")]
    Set {
        /// Name of the context
        #[arg(value_name = "CONTEXT")]
        name: String,
        /// Client address of a node, optionally preceded by its region. Repeat the option or separate addresses with
        /// commas
        #[arg(
            long = "endpoint",
            value_name = "[REGION=]URL",
            value_delimiter = ',',
            value_parser = address,
            required = true
        )]
        endpoints: Vec<String>,
        /// Home region of the client; its endpoints are tried first
        #[arg(long)]
        region: Option<String>,
        /// Directory that contains the cluster's ca.crt and the user's certificate
        #[arg(long, value_name = "DIR")]
        certs: Option<PathBuf>,
        /// Authenticate with this user's certificate from the --certs directory
        #[arg(long, value_name = "NAME", value_parser = word, requires = "certs")]
        user: Option<String>,
    },
    /// Set the current context, which commands use by default
    #[command(after_help = "Example:\n  hansa context use prod && hansa status")]
    Use {
        /// Name of the context
        #[arg(value_name = "CONTEXT")]
        name: String,
    },
    /// Delete a context
    #[command(after_help = "Example:\n  hansa context remove prod")]
    Remove {
        /// Name of the context
        #[arg(value_name = "CONTEXT")]
        name: String,
    },
}

/// Validates an address of the form `[REGION=]http://HOST:PORT`. The scheme is optional.
fn address(text: &str) -> Result<String, String> {
    let text = text.trim();
    let (_, url) = split_endpoint(text);
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let good = rest
        .trim_end_matches('/')
        .rsplit_once(':')
        .is_some_and(|(host, port)| {
            let in_brackets = host.starts_with('[') && host.ends_with(']');
            let one_port = in_brackets || !host.contains(':');
            one_port
                && !host.is_empty()
                && !host.contains([' ', '/'])
                && port.parse::<u16>().is_ok()
        });
    let advice =
        "expected [REGION=]http://HOST:PORT; put an IPv6 address in brackets, as in [::1]:7101";
    good.then(|| text.to_owned())
        .ok_or_else(|| advice.to_owned())
}

/// The contents of the contexts file.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Contexts {
    /// The context to use when a command does not name one.
    #[serde(skip_serializing_if = "Option::is_none")]
    current: Option<String>,
    #[serde(default)]
    contexts: BTreeMap<String, Context>,
}

/// The connection settings for one cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Context {
    /// The values of `--endpoint`.
    endpoints: Vec<String>,
    /// The value of `--region`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) region: Option<String>,
    /// The value of `--certs`. Only the path is stored, so the contexts file contains no secrets.
    #[serde(skip_serializing_if = "Option::is_none")]
    certs: Option<PathBuf>,
    /// The value of `--user`.
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
}

/// Fills in the endpoints and credentials that the command line omits. Returns the context in use, if any.
pub(crate) fn settle(reach: &mut ConnectionOptions) -> Result<Option<Context>, Failure> {
    let context = select_endpoints(reach)?;
    let has_user_option = reach.user.is_some();
    reach.token = variable("HANSA_TOKEN").filter(|_| reach.user.is_none());
    if reach.certs.is_none() {
        // `HANSA_CERTS` applies only if no context is in use, even if the context has no certificates.
        let (certs, user) = match &context {
            Some(context) => (context.certs.clone(), context.user.clone()),
            // As in a node's settings, `off` means no certificates.
            None => (
                variable("HANSA_CERTS")
                    .filter(|it| it != "off")
                    .map(PathBuf::from),
                None,
            ),
        };
        reach.certs = certs;
        reach.user = reach.user.take().or(user);
    }
    if reach.certs.is_some() && !has_user_option {
        check_identity_variables()?;
    }
    if reach.user.is_none() {
        reach.user = variable("HANSA_USER");
    }
    find_token(reach)?;
    Ok(context)
}

/// Rejects an empty token or user, unless the other variable has a value. The command would otherwise run with the default
/// credentials of the certificate directory, which can be those of root.
fn check_identity_variables() -> Result<(), Failure> {
    let names = ["HANSA_TOKEN", "HANSA_USER"];
    let has_value = names.into_iter().any(|name| variable(name).is_some());
    match names.into_iter().find(|name| env::var_os(name).is_some()) {
        Some(name) if !has_value => Err(Failure::local(format!(
            "{name} is empty, so nothing was sent: set it, unset it to use the default credentials, or pass --user"
        ))),
        _ => Ok(()),
    }
}

/// If neither a user nor a token is set, reads the token from the file `token` in the certificate directory.
pub(crate) fn find_token(reach: &mut ConnectionOptions) -> Result<(), Failure> {
    let path = reach.certs.as_ref().map(|dir| dir.join("token"));
    if let (Some(path), None, None) = (path.filter(|it| it.exists()), &reach.user, &reach.token) {
        let read = fs::read_to_string(&path);
        reach.token = Some(read.map_err(|error| {
            Failure::local(format!(
                "cannot read the token file {}: {error}",
                path.display()
            ))
        })?);
    }
    Ok(())
}

/// The trimmed value of an environment variable, unless it is empty.
fn variable(name: &str) -> Option<String> {
    let value = env::var(name).ok()?.trim().to_owned();
    (!value.is_empty()).then_some(value)
}

/// Fills in the endpoints from the first source that is set: the named context, `HANSA_ENDPOINTS`, the current context, or the
/// demo's ports.
fn select_endpoints(reach: &mut ConnectionOptions) -> Result<Option<Context>, Failure> {
    if !reach.endpoints.is_empty() {
        return Ok(None);
    }
    let named = reach.cluster.as_ref().filter(|it| !it.is_empty());
    let given = split(&env::var("HANSA_ENDPOINTS").unwrap_or_default());
    if named.is_none() && !given.is_empty() {
        reach.endpoints = given;
        return Ok(None);
    }
    let contexts = match place() {
        Some(path) if named.is_some() || path.is_file() => read(&path)?,
        // Continue without contexts. A service account may have no home directory, or one that it cannot read.
        _ => Contexts::default(),
    };
    let Some(name) = named.or(contexts.current.as_ref()) else {
        reach.endpoints = split(ENDPOINTS_DEFAULT);
        return Ok(None);
    };
    let context = contexts.find(name)?.clone();
    reach.endpoints.clone_from(&context.endpoints);
    Ok(Some(context))
}

/// Splits a list of endpoints. Ignores the spaces, line breaks and trailing commas that files and templates leave.
fn split(endpoints: &str) -> Vec<String> {
    let all = endpoints.split([',', '\n']).map(str::trim);
    all.filter(|it| !it.is_empty()).map(str::to_owned).collect()
}

pub(crate) fn run(printing: OutputOptions, command: ContextCommand) -> Result<Code, Failure> {
    let output = Output::new(printing.format);
    let path = place().ok_or_else(|| {
        Failure::local(
            "cannot locate the contexts file: set HOME, or set HANSA_CONTEXTS to a file path",
        )
    })?;
    let mut contexts = read(&path)?;
    let done = match command {
        ContextCommand::List => return code_after_printing(contexts.print(output), Code::Ok),
        ContextCommand::Set {
            name,
            endpoints,
            region,
            certs,
            user,
        } => {
            let done = format!("saved context {name}");
            // Store an absolute path, because later commands may run in another directory.
            let certs = certs.map(std::path::absolute).transpose();
            let context = Context {
                endpoints,
                region,
                certs: certs.map_err(|error| failed(&path, error))?,
                user,
            };
            // The first context becomes the current context.
            contexts.current.get_or_insert_with(|| name.clone());
            contexts.contexts.insert(name, context);
            done
        }
        ContextCommand::Use { name } => {
            contexts.find(&name)?;
            let hidden = match env::var("HANSA_ENDPOINTS").is_ok_and(|it| !split(&it).is_empty()) {
                true => ", but HANSA_ENDPOINTS is set and takes precedence over it",
                false => "",
            };
            let done = format!("{name} is the current context{hidden}");
            contexts.current = Some(name);
            done
        }
        ContextCommand::Remove { name } => {
            contexts.find(&name)?;
            contexts.contexts.remove(&name);
            contexts.current = contexts.current.filter(|it| *it != name);
            format!("removed context {name}")
        }
    };
    write(&path, &contexts)?;
    let printed = match output.is_json() {
        true => output.json(&contexts.shown()),
        false => output.value(format!("{done}\n").as_bytes()),
    };
    code_after_printing(printed.map_err(Failure::afterwards), Code::Ok)
}

/// The path of the contexts file: `HANSA_CONTEXTS`, or else a file in the user's XDG configuration directory.
fn place() -> Option<PathBuf> {
    let variable = |name| {
        env::var_os(name)
            .filter(|it| !it.is_empty())
            .map(PathBuf::from)
    };
    let settings = || {
        let home = || Some(variable("HOME")?.join(".config"));
        variable("XDG_CONFIG_HOME").or_else(home)
    };
    variable("HANSA_CONTEXTS").or_else(|| Some(settings()?.join("hansa/contexts.toml")))
}

fn failed(path: &Path, why: impl std::fmt::Display) -> Failure {
    Failure::local(format!("contexts file {}: {why}", path.display()))
}

fn read(path: &Path) -> Result<Contexts, Failure> {
    match fs::read_to_string(path) {
        Ok(text) => toml::from_str(&text).map_err(|error| failed(path, error)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Contexts::default()),
        Err(error) => Err(failed(path, error)),
    }
}

/// Replaces the file atomically, so that a killed command leaves either the old or the new file.
fn write(path: &Path, contexts: &Contexts) -> Result<(), Failure> {
    let text = toml::to_string(contexts).map_err(|error| failed(path, error))?;
    let beside = path.with_extension("part");
    let written = || {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(&beside, text)?;
        fs::rename(&beside, path)
    };
    written().map_err(|error| failed(path, error))
}

impl Contexts {
    fn find(&self, name: &str) -> Result<&Context, Failure> {
        self.contexts.get(name).ok_or_else(|| {
            let known: Vec<&str> = self.contexts.keys().map(String::as_str).collect();
            let known = match known.is_empty() {
                true => "no contexts are saved; see `hansa context set --help`".to_owned(),
                false => format!("the saved contexts are {}", known.join(", ")),
            };
            Failure::local(format!("unknown context `{name}`: {known}"))
        })
    }

    fn shown(&self) -> Json {
        let one = |(name, it): (&String, &Context)| {
            json!({
                "name": name, "current": self.current.as_ref() == Some(name),
                "endpoints": it.endpoints, "region": it.region, "certs": it.certs, "user": it.user,
            })
        };
        json!({"contexts": self.contexts.iter().map(one).collect::<Vec<_>>()})
    }

    fn print(&self, output: Output) -> Result<(), Failure> {
        if output.is_json() {
            return output.json(&self.shown());
        }
        let row = |(name, it): (&String, &Context)| {
            let current = self.current.as_ref() == Some(name);
            vec![
                if current { "*" } else { "" }.to_owned(),
                name.clone(),
                it.region.clone().unwrap_or_else(|| "-".to_owned()),
                it.endpoints.join(","),
            ]
        };
        let rows: Vec<_> = self.contexts.iter().map(row).collect();
        output.rows_under_head(&["current", "context", "region", "endpoints"], &rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_a_host_and_a_port() {
        for good in [
            "eu=http://db-1:7101",
            "127.0.0.1:1",
            "http://[::1]:7101/",
            " a:1\n",
        ] {
            assert!(address(good).is_ok(), "{good}");
        }
        for wrong in [
            "",
            "foo bar",
            "db-1",
            "http://:7101",
            "eu=http://a b:1",
            "a:port",
            "::1:7101",
            "http://fe80::1:7101",
        ] {
            assert!(address(wrong).is_err(), "{wrong}");
        }
    }
}
