//! Serves `Security.Access` and `Security.SetAccess`, and keeps the node's copy of the access rules current.

use std::sync::Arc;
use std::time::Duration;

use hansa_consistency::key::NodeId;
use hansa_consistency::request::{Level, Reason};
use hansa_proto::v1;
use tokio::time::{sleep, timeout};

use crate::access::rules::Rules;
use crate::access::{Denial, Principal};
use crate::cipher::sha256;
use crate::dates::Dates;
use crate::failure::Failure;
use crate::limits::{
    ACCESS_ASKED_EVERY, ACCESS_BYTES_MAX, ACCESS_INPUT_BYTES_MAX, DEFAULT_LEVELS_INTERVAL,
};
use crate::service::Service;
use crate::wire;

/// How long the first rules wait for an unreachable node. A node that has just connected counts as unreachable until its first heartbeat.
const FIRST_RULES_PATIENCE: Duration = Duration::from_secs(1);

/// Parses the rules of a request. Rules that are far too large are rejected at once, because their parsed form is not charged to the
/// memory budget.
fn parse_requested(json: &str) -> Result<Rules, String> {
    let too_large = || {
        format!(
            "the access rules have more than {ACCESS_BYTES_MAX} bytes as JSON; remove users, tokens or grants"
        )
    };
    if json.bytes().filter(|it| !it.is_ascii_whitespace()).count() > ACCESS_INPUT_BYTES_MAX {
        return Err(too_large());
    }
    let rules = Rules::from_json(json.as_bytes())?;
    // Rules that are only a little too large are reported together with their other problems.
    match rules.to_json().len() > 2 * ACCESS_BYTES_MAX {
        true => Err(too_large()),
        false => Ok(rules),
    }
}

fn reply(rules: &Rules) -> v1::AccessReply {
    v1::AccessReply {
        version: rules.version,
        rules: rules.clone().without_secrets().to_json(),
    }
}

impl Service {
    /// Whether the node rejects users because it does not know the access rules.
    pub(in crate::service) fn lacks_rules(&self) -> bool {
        self.security
            .access
            .are_missing(self.security.safeguards.certs.is_some())
    }

    /// Reads the rules from a majority whenever they are missing or need confirmation, until the future is dropped.
    pub(in crate::service) async fn confirm_rules_periodically(self: Arc<Service>) {
        loop {
            self.save_secrets().await;
            let is_wanted = self.lacks_rules()
                || self
                    .security
                    .access
                    .needs_confirmation(self.driver.monotonic());
            let failed = is_wanted && self.confirm_rules().await.is_err();
            sleep(if failed {
                ACCESS_ASKED_EVERY
            } else {
                DEFAULT_LEVELS_INTERVAL
            })
            .await;
        }
    }

    /// Keeps the saved secrets under the current data key, also while no replica of the rules is reachable.
    async fn save_secrets(self: &Arc<Service>) {
        if self.security.access.has_secrets()
            && let Ok(Err(error)) = self.blocking(|it| it.security.access.save_secrets()).await
        {
            tracing::warn!(%error, "cannot save the secrets of the access keys; after a restart, this \
                 node must read them from a replica of the access rules");
        }
    }

    /// Reads the newest rules from a majority, applies them and saves them to disk. A local read with a staleness bound would not
    /// work, because its staleness grows while any one region is unreachable.
    async fn confirm_rules(self: &Arc<Service>) -> Result<(), Failure> {
        let began = self.driver.monotonic();
        let (found, _) = self
            .read_rules(Level::Strong, wire::budget(0, None)?)
            .await?;
        // A peer has reported newer rules than the register that stores them (`register.rs`) holds, so all replicas of the register may
        // have lost their disks. Keep waiting, because that peer will write its rules back.
        if self.lacks_rules() && found.version < self.security.heard.newest_rules() {
            return Err(Denial::Unknown.into());
        }
        let is_durable = self.take_rules(found).await;
        self.security.access.confirm(began);
        let message = "this node is enforcing the current access rules but could not save them \
                       to disk; after a restart, it may use older rules";
        is_durable
            .then_some(())
            .ok_or_else(|| Failure::rejected(Reason::StoreFailed, message))
    }

    pub(crate) async fn access_rules(
        self: &Arc<Service>,
        request: v1::AccessRequest,
    ) -> Result<v1::AccessReply, Failure> {
        if request.newest || self.lacks_rules() {
            self.confirm_rules().await?;
        }
        Ok(reply(&self.applied_rules()))
    }

    pub(crate) async fn set_access(
        self: &Arc<Service>,
        principal: &Principal,
        request: v1::SetAccessRequest,
    ) -> Result<v1::AccessReply, Failure> {
        let wrong = |why: String| Failure::invalid("rules", why);
        let mut next = parse_requested(&request.rules).map_err(wrong)?;
        let replaced = next.version;
        next.version = replaced.saturating_add(1);
        if replaced == 0 {
            let mut driver = self.driver.clone();
            let all_up = async {
                while !self.unreachable_peers().is_empty() && driver.next_status().await {}
            };
            // `check_all_nodes_secured` reports the nodes that stay unreachable.
            let _ = timeout(FIRST_RULES_PATIENCE, all_up).await;
        }
        let change = |newest: Rules| -> Result<Rules, Failure> {
            let now = newest.version;
            if now != replaced {
                let message = format!(
                    "the access rules were changed concurrently and are now at version {now}; \
                     review them before you try again"
                );
                return Err(Failure::rejected(Reason::ConditionFailed, message));
            }
            let why = "an access key is invalid or repeated; create keys with `hansa access key`";
            let next = next
                .clone()
                .with_secrets_of(&newest)
                .ok_or_else(|| wrong(why.to_owned()))?;
            self.check_rules_change(&newest, &next)?;
            Ok(next)
        };
        let about = format!(
            "version {}, sha256 {}",
            next.version,
            sha256(reply(&next).rules.as_bytes())
        );
        let changed = self.recorded(
            principal,
            "set_access",
            None,
            about,
            self.change_rules(change),
        );
        Ok(reply(&changed.await?))
    }

    /// Checks whether `next` may replace the `current` rules.
    fn check_rules_change(&self, current: &Rules, next: &Rules) -> Result<(), Failure> {
        let names = self.names();
        if let Some(problem) = next.problems_added_to(current, &names).first() {
            return Err(Failure::invalid("rules", problem.to_string()));
        }
        let now = Dates::of(&self.driver).earlier_ms() / 1000;
        let locks_out = self.security.safeguards.certs.is_none()
            && !next.can_be_changed_without_certificate(&names, self.region(), now);
        // A *lockout* leaves no user who can change the rules. Allow it if the change only revokes tokens. A leaked token is worse than a
        // lockout, which an operator can end by giving one node a certificate.
        if locks_out && !next.only_revokes_tokens_of(current) {
            let why = "without certificates there is no root user, so these rules would lock \
                       everyone out of changing them; grant `access` to `anonymous` until a user \
                       with a token has that permission; to revoke a leaked token regardless, \
                       use `hansa access token` with --revoke";
            return Err(Failure::invalid("rules", why));
        }
        match current.version {
            0 => self.check_all_nodes_secured(),
            _ => Ok(()),
        }
    }

    fn unreachable_peers(&self) -> Vec<NodeId> {
        let status = self.driver.status();
        let unreachable = status.peers.iter().filter(|it| !it.reachable);
        unreachable.map(|it| it.node).collect()
    }

    /// Before the first rules are applied, every node must confirm that it supports rules and has no plaintext connections with
    /// other machines. Any other node would let callers bypass the rules. The last report of an unreachable node does not count, because
    /// that node would not receive the rules, and may return with other settings.
    fn check_all_nodes_secured(&self) -> Result<(), Failure> {
        let (names, unreachable) = (self.names(), self.unreachable_peers());
        let is_closed = |node| match node == self.node {
            true => self.security.safeguards.is_closed,
            false => self.security.heard.of(node).is_some_and(|it| it.closed),
        };
        let nodes = names.members();
        let open: Vec<&str> = nodes
            .filter(|(id, _)| !is_closed(*id) || unreachable.contains(id))
            .map(|(_, it)| it.name.as_str())
            .collect();
        if open.is_empty() {
            return Ok(());
        }
        Err(Failure::invalid(
            "rules",
            format!(
                "these nodes have not confirmed that they can enforce access rules: {}; nothing was changed. Before you apply the first \
                 rules, every node must be reachable, and must run this version with certificates and without `plain = \"accept\"`",
                open.join(", ")
            ),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_of_requested_rules_is_checked_before_parsing_and_excludes_whitespace() {
        let error = parse_requested(&"[".repeat(ACCESS_INPUT_BYTES_MAX + 1)).unwrap_err();
        assert!(error.contains("have more than"), "{error}");
        let padded = Rules::default().to_json() + &" ".repeat(ACCESS_INPUT_BYTES_MAX);
        assert_eq!(parse_requested(&padded), Ok(Rules::default()));
    }
}
