//! `hansa access`: shows, tests and changes the access rules.
//!
//! The rules define users and roles. A *role* is a list of grants, and a *grant* is a set of permissions that may be
//! limited, for example to a keyspace. The cluster stores the rules with a version number.
//!
//! A change reads the rules, edits them locally, and writes them back only if the version is unchanged. It therefore
//! cannot overwrite a concurrent change unnoticed. A change to a user's tokens is retried a few times after such a
//! conflict.
//!
//! Reading order:
//!
//! 1. `args.rs`: the subcommands and their options.
//! 2. This file: reads and writes the rules, and reports the nodes that have not confirmed a change.
//! 3. `plan.rs`: formats rules as a file, and lists the differences between two sets of rules.
//! 4. `test.rs`: the `hansa access test` command.
//! 5. `report.rs`: the `hansa access report` command.

pub(crate) mod args;
mod plan;
mod report;
mod test;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant, UNIX_EPOCH};

use hansa_client::admin::StatusReply;
use hansa_client::{Admin, Error, ErrorKind, ServerTime};
use hansa_node::access::{AccessKey, Rules, Token, User};
use hansa_node::audit::timestamp;
use serde_json::json;

use self::args::{AccessCommand, ChangeArgs};
use crate::connect::nodes::{ClusterInfo, ReachableNodes, RepliesByNode};
use crate::connect::options::{ClusterCommandArgs, ConnectionOptions};
use crate::terminal::exit::{ACCESS, Code, Failure, code_after_printing};
use crate::terminal::hint::{invocation, quoted};
use crate::terminal::output::{Output, note};

/// The maximum number of attempts for a token change that conflicts with concurrent changes.
const ROUNDS_MAX: usize = 10;

const LAST_ADMINISTRATOR_REVOKED: &str = "note: no remaining token has the `access` permission, so changing the access rules \
     now requires a certificate. If the cluster has no certificates, follow \"Regain access\" in docs/operate/security.md.";

pub(crate) async fn run(args: &ClusterCommandArgs<AccessCommand>) -> Result<Code, Failure> {
    let output = Output::new(args.printing.format);
    let mut found = ClusterRules::at(&args.reach).await?;
    match &args.command {
        AccessCommand::Show => code_after_printing(
            output.either(&json!(found.rules), &plan::as_file(&found.rules)?),
            Code::Ok,
        ),
        AccessCommand::Plan(change) => found.apply(output, change, None).await,
        AccessCommand::Apply {
            change,
            yes,
            if_version,
        } => {
            found
                .apply(
                    output,
                    change,
                    yes.then(|| if_version.unwrap_or(found.rules.version)),
                )
                .await
        }
        AccessCommand::Token {
            name,
            days,
            revoke: None,
        } => found.issue(output, name, *days).await,
        AccessCommand::Token {
            name,
            revoke: Some(id),
            ..
        } => found.revoke(output, name, id).await,
        AccessCommand::Key {
            name,
            days,
            revoke: None,
        } => found.issue_key(output, name, *days).await,
        AccessCommand::Key {
            name,
            revoke: Some(id),
            ..
        } => found.revoke_key(output, name, id).await,
        AccessCommand::Report => {
            report::run(output, &found.rules, &found.cluster, &found.nodes).await
        }
        AccessCommand::Test(test_args) => {
            let mut rules = found.rules.clone();
            if let Some(file) = &test_args.file {
                rules = found.replaced_by(file)?;
                rules.version += 1;
            }
            test::run(output, &rules, &found.cluster, test_args)
        }
    }
}

fn failed(error: Error) -> Failure {
    Failure::Call(error, ACCESS.to_owned())
}

/// The time by which nodes check tokens and keys, in seconds since 1970: the earlier of cluster time and calendar time. Lifetimes count from
/// the same time, so that a jump of the clocks does not extend them.
fn credential_time(status: &StatusReply) -> u64 {
    let date = ServerTime::new(status.server_hlc, status.time_lead_ms.unwrap_or(0)).date();
    date.duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs()
}

/// Formats the file and the options of a change for a suggested command.
fn change_arguments(change: &ChangeArgs) -> String {
    let mut words = vec![quoted(&change.file.to_string_lossy())];
    for name in &change.remove_user {
        words.push(format!("--remove-user {}", quoted(name)));
    }
    for fingerprint in &change.allow_certificate {
        words.push(format!("--allow-certificate {}", quoted(fingerprint)));
    }
    words.join(" ")
}

/// Returns the newest rules and the node that supplied them. That node has just read the rules from a majority of regions, so the
/// caller also sends its changes there.
async fn newest(nodes: &ReachableNodes) -> Result<(Rules, Admin), Failure> {
    let mut failover = nodes.failover("")?;
    let reply = failover
        .run(|node| node.access(true))
        .await
        .map_err(failed)?;
    let rules = Rules::from_json(reply.rules.as_bytes()).map_err(Failure::local)?;
    Ok((rules, failover.node().clone()))
}

/// A node that does not store the rules can forward a read only after a peer's first heartbeat, so this waits for a few heartbeats.
async fn read_rules(node: Admin, newest: bool) -> Result<(), Error> {
    let end = Instant::now() + Duration::from_secs(3);
    loop {
        let Err(error) = node.access(newest).await else {
            return Ok(());
        };
        match error.retry_after() {
            Some(pause) if error.reason() == "NOT_HERE" && Instant::now() < end => {
                tokio::time::sleep(pause).await
            }
            _ => return Err(error),
        }
    }
}

/// A cluster and its rules.
struct ClusterRules {
    nodes: ReachableNodes,
    cluster: ClusterInfo,
    rules: Rules,
    teller: Admin,
    /// See [`credential_time`].
    time: u64,
}

/// The nodes that have not confirmed a change, each with the reason.
struct PendingNodes(BTreeMap<String, String>);

impl PendingNodes {
    /// Determines the exit code after the command has printed its result.
    fn end(&self, printed: Result<(), Failure>) -> Result<Code, Failure> {
        code_after_printing(printed.map_err(Failure::afterwards), Code::Ok)?;
        let nodes: Vec<String> = self
            .0
            .iter()
            .map(|(node, why)| format!("\n  {node}: {why}"))
            .collect();
        match nodes.is_empty() {
            true => Ok(Code::Ok),
            false => Err(Failure::Afterwards(format!(
                "the following nodes have not confirmed the current access rules, and may enforce \
                 the old rules until they reconnect to the other nodes:{}",
                nodes.concat()
            ))),
        }
    }
}

impl ClusterRules {
    async fn at(reach: &ConnectionOptions) -> Result<ClusterRules, Failure> {
        let (nodes, cluster) = ReachableNodes::find(reach).await?;
        let (rules, teller) = newest(&nodes).await?;
        let time = credential_time(cluster.median_status());
        Ok(ClusterRules {
            nodes,
            cluster,
            rules,
            teller,
            time,
        })
    }

    fn replaced_by(&self, file: &Path) -> Result<Rules, Failure> {
        let next = self.rules.replaced_by(file, &self.cluster.names()?);
        next.map_err(|error| Failure::local(error.to_string()))
    }

    /// The time up to which expired tokens and keys may be removed. A removal cannot be undone, so this machine's clock must agree.
    fn expiry_cutoff(&self) -> u64 {
        let local = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        self.time.min(local)
    }

    /// Reads the rules from every node before a change, so that `spread` knows which nodes allowed this user to read them. If the
    /// cluster has no rules yet (version 0), each node reads from a majority of regions instead of answering from its own copy.
    async fn before(&self) -> RepliesByNode<()> {
        self.query_all(self.rules.version == 0).await
    }

    async fn query_all(&self, newest: bool) -> RepliesByNode<()> {
        let query = |node: Admin| read_rules(node, newest);
        self.nodes.query(|_| true, query).await
    }

    /// Makes every node fetch the newest rules now, and returns the nodes that did not confirm them.
    async fn spread(&self, before: &RepliesByNode<()>) -> PendingNodes {
        let mut answers = self.query_all(true).await;
        for (node, answer) in &mut answers {
            // The change may have removed this user's own permission to read the rules. If a node allowed the read before the change
            // and denies it now, it must have the new rules, so count the denial as a confirmation.
            let is_denied = answer
                .as_ref()
                .is_err_and(|it| it.kind() == ErrorKind::Denied);
            if is_denied && before.get(node).is_some_and(Result::is_ok) {
                *answer = Ok(());
            }
        }
        PendingNodes(self.cluster.missing(|_| true, &answers))
    }

    /// Prints how a file would change the cluster's rules. If `replaced` is given, also applies the file, provided that the
    /// cluster's rules still have that version.
    async fn apply(
        &self,
        output: Output,
        change: &ChangeArgs,
        replaced: Option<u64>,
    ) -> Result<Code, Failure> {
        let (names, yes) = (self.cluster.names()?, replaced.is_some());
        let merged = self.rules.merged_with_file(
            &change.file,
            &names,
            &change.remove_user,
            &change.allow_certificate,
            self.expiry_cutoff(),
        );
        let (mut next, mut warnings) = merged.map_err(|error| Failure::local(error.to_string()))?;
        next.version = replaced.unwrap_or(next.version);
        let (changes, mut version) = (plan::changes(&self.rules, &next), self.rules.version);
        warnings.extend(next.warnings());
        warnings.extend(next.field_warnings(&names));
        for warning in &warnings {
            output.remark(&format!("warning: {warning}"));
        }
        let applied = yes && !changes.is_empty();
        let mut pending = PendingNodes(BTreeMap::new());
        if yes {
            let before = self.before().await;
            if applied {
                let reply = self.teller.set_access(next.to_json()).await;
                version = reply.map_err(failed)?.version;
            }
            pending = self.spread(&before).await;
        }
        let end = match (applied, changes.is_empty()) {
            (true, _) => format!("Applied. The access rules are now at version {version}."),
            (false, true) => {
                "Nothing to change. The access rules already match the file.".to_owned()
            }
            (false, false) => format!(
                "Nothing was changed. To apply these changes, run:\n  \
                 {} access apply {} --yes --if-version {version}",
                invocation(),
                change_arguments(change)
            ),
        };
        let text: String = changes
            .iter()
            .chain([&end])
            .map(|it| format!("{it}\n"))
            .collect();
        let json = json!({"changes": changes, "applied": applied, "version": version, "pending": pending.0, "warnings": warnings});
        pending.end(output.either(&json, &text))
    }

    /// Changes a user's tokens or access keys, and removes the expired ones.
    async fn change_credentials(
        &mut self,
        name: &str,
        change: impl Fn(&mut User),
    ) -> Result<PendingNodes, Failure> {
        let before = self.before().await;
        let passed = self.expiry_cutoff();
        for round in 1.. {
            let unknown = || {
                Failure::local(format!(
                    "user `{name}` is not defined in the access rules; add the user to \
                     access.toml and run `hansa access apply` first"
                ))
            };
            let user = self.rules.users.get_mut(name).ok_or_else(unknown)?;
            user.tokens.retain(|it| it.until > passed);
            user.keys.retain(|it| it.until > passed);
            change(user);
            match self.teller.set_access(self.rules.to_json()).await {
                Ok(_) => break,
                Err(error) if error.kind() == ErrorKind::Conflict && round < ROUNDS_MAX => {
                    (self.rules, self.teller) = newest(&self.nodes).await?;
                }
                Err(error) => return Err(failed(error)),
            }
        }
        Ok(self.spread(&before).await)
    }

    async fn issue(&mut self, output: Output, name: &str, days: u32) -> Result<Code, Failure> {
        let (token, text) = Token::fresh(name, self.time + u64::from(days) * 86_400);
        let pending = self
            .change_credentials(name, |user| user.tokens.push(token.clone()))
            .await?;
        let json = json!({"id": token.id, "token": text, "until": timestamp(token.until), "pending": pending.0});
        pending.end(output.either(&json, &format!("{text}\n")))
    }

    async fn issue_key(&mut self, output: Output, name: &str, days: u32) -> Result<Code, Failure> {
        let key = AccessKey::fresh(self.time + u64::from(days) * 86_400);
        let pending = self
            .change_credentials(name, |user| user.keys.push(key.clone()))
            .await?;
        let json = json!({"id": key.id, "secret": key.secret, "until": timestamp(key.until), "pending": pending.0});
        pending.end(output.either(
            &json,
            &format!(
                "AWS_ACCESS_KEY_ID={}\nAWS_SECRET_ACCESS_KEY={}\n",
                key.id, key.secret
            ),
        ))
    }

    async fn revoke_key(&mut self, output: Output, name: &str, id: &str) -> Result<Code, Failure> {
        if !self
            .rules
            .users
            .get(name)
            .is_some_and(|user| user.keys.iter().any(|it| it.id == id))
        {
            return Err(Failure::local(format!(
                "user `{name}` does not have an access key with that ID; `hansa access show` lists the IDs"
            )));
        }
        let pending = self
            .change_credentials(name, |user| user.keys.retain(|it| it.id != id))
            .await?;
        pending.end(output.either(
            &json!({"id": id, "pending": pending.0}),
            &format!("revoked {id}\n"),
        ))
    }

    async fn revoke(&mut self, output: Output, name: &str, id: &str) -> Result<Code, Failure> {
        if !self
            .rules
            .users
            .get(name)
            .is_some_and(|user| user.tokens.iter().any(|it| it.id == id))
        {
            return Err(Failure::local(format!(
                "user `{name}` does not have a token with that ID; `hansa access show` lists the \
                 token IDs"
            )));
        }
        // The topology is needed only to warn that the last administrator token was revoked, so an invalid topology must not prevent
        // the revocation.
        let (names, now) = (self.cluster.names().ok(), self.time);
        let has_administrator = |rules: &Rules| {
            let names = names.as_ref();
            names.is_some_and(|it| rules.has_administrator_without_certificate(it, now))
        };
        let had_administrator = has_administrator(&self.rules);
        let pending = self
            .change_credentials(name, |user| user.tokens.retain(|it| it.id != id))
            .await?;
        if had_administrator && !has_administrator(&self.rules) {
            note(LAST_ADMINISTRATOR_REVOKED);
        }
        pending.end(output.either(
            &json!({"id": id, "pending": pending.0}),
            &format!("revoked {id}\n"),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::{StatusReply, credential_time};

    #[test]
    fn access_counts_lifetimes_from_the_earlier_time() {
        for (time_lead_ms, earlier) in [(None, 100), (Some(30_000), 70), (Some(-30_000), 100)] {
            let status = StatusReply {
                server_hlc: 100_000 << 16,
                time_lead_ms,
                ..StatusReply::default()
            };
            assert_eq!(credential_time(&status), earlier);
        }
    }
}
