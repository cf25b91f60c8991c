//! `hansa admin confirm-time`: shows a jump of the clocks, and makes the cluster adopt it with `--yes`.

use std::cmp::Reverse;

use clap::Args;
use hansa_client::Admin;
use hansa_client::admin::StatusReply;
use hansa_consistency::limits::CLOCK_AHEAD_MAX_MS;
use hansa_node::audit::timestamp;
use hansa_node::health::{readable_difference, readable_duration};
use serde_json::{Value as Json, json};

use crate::connect::options::{ConnectionOptions, ENDPOINTS_DEFAULT};
use crate::connect::{answered, query_all};
use crate::terminal::exit::{Code, Failure, TIME, code_after_printing};
use crate::terminal::hint::{invocation, quoted};
use crate::terminal::output::Output;

#[derive(Args, Clone, Debug)]
pub(crate) struct ConfirmTimeArgs {
    /// Move cluster time ahead; without this option, the command only shows both times
    #[arg(long)]
    yes: bool,
    /// Apply only if the jump is still within a minute of this size, as shown by a run without --yes; otherwise exit with code 1
    #[arg(long, value_name = "SECONDS", requires = "yes")]
    if_jump: Option<u64>,
    #[command(flatten)]
    pub(crate) reach: ConnectionOptions,
}

/// Cluster time and calendar time, as one node reports them.
#[derive(Debug)]
struct Times {
    node: String,
    calendar_ms: u64,
    lead_ms: i64,
    has_quorum: bool,
}

impl Times {
    fn of(status: &StatusReply) -> Times {
        Times {
            node: status.node.clone(),
            calendar_ms: status.calendar_time_ms,
            lead_ms: status.time_lead_ms(),
            has_quorum: status.strong_available,
        }
    }

    fn cluster_ms(&self) -> u64 {
        self.calendar_ms.saturating_add_signed(self.lead_ms)
    }

    /// The calendar time to confirm. Unlike a date, the size of a jump stays valid while the operator decides.
    fn confirmed_ms(&self, jump_seconds: Option<u64>) -> u64 {
        jump_seconds.map_or(self.calendar_ms, |seconds| {
            self.cluster_ms()
                .saturating_add(seconds.saturating_mul(1000))
        })
    }

    fn json(&self, is_applied: bool) -> Json {
        json!({
            "node": self.node,
            "cluster_time_ms": self.cluster_ms(),
            "calendar_time_ms": self.calendar_ms,
            "time_lead_ms": self.lead_ms,
            "applied": is_applied,
        })
    }

    fn lines(&self) -> String {
        format!(
            "Cluster time:  {}\nCalendar time: {} (the clocks of a majority of regions, as seen by {})\n\n",
            timestamp(self.cluster_ms() / 1000),
            timestamp(self.calendar_ms / 1000),
            self.node
        )
    }

    /// Describes the effect of a confirmation. `command` is the command line without `--yes`.
    fn preview(&self, command: &str) -> String {
        let difference = readable_difference(self.lead_ms);
        let verdict = if self.lead_ms.unsigned_abs() <= CLOCK_AHEAD_MAX_MS {
            "The times match, so there is nothing to confirm.".to_owned()
        } else if self.lead_ms > 0 {
            format!(
                "Cluster time is {difference} ahead, and cannot be set back. See docs/operate/runbooks.md#hansaclustertimeahead."
            )
        } else {
            format!(
                "Confirming moves cluster time ahead by {difference}. Values from before the jump whose TTL ends between the two times \
                 expire at once, including locks. This cannot be undone.\nNothing was changed. If the calendar time is right, run:\n  \
                 {command} --if-jump {} --yes",
                self.lead_ms.unsigned_abs() / 1000
            )
        };
        let doubt = match self.has_quorum {
            true => "",
            false => "This node has no quorum, so it may not know the clocks of a majority.\n",
        };
        format!("{}{doubt}{verdict}\n", self.lines())
    }
}

/// Chooses the node to use: preferably a node with a quorum, and among those the node that sees the largest jump.
fn choose<T>(nodes: Vec<(T, StatusReply)>) -> Result<(T, Times), Failure> {
    let nodes = nodes.into_iter().map(|(node, it)| (node, Times::of(&it)));
    let best = nodes.max_by_key(|(_, times)| (times.has_quorum, Reverse(times.lead_ms)));
    best.ok_or_else(|| Failure::local("no endpoint was given; specify one with --endpoint"))
}

pub(crate) async fn run(output: Output, args: &ConfirmTimeArgs) -> Result<Code, Failure> {
    let query = |admin: Admin| async move { admin.status().await.map(|status| (admin, status)) };
    let (admin, times) = choose(answered(query_all(&args.reach, query).await)?)?;
    if !args.yes {
        let endpoints = match args.reach.endpoints.join(",") {
            all if all == ENDPOINTS_DEFAULT => String::new(),
            all => format!(" --endpoint {}", quoted(&all)),
        };
        let text = times.preview(&format!("{} admin confirm-time{endpoints}", invocation()));
        return code_after_printing(output.either(&times.json(false), &text), Code::Ok);
    }
    let confirmed = admin.confirm_time(times.confirmed_ms(args.if_jump)).await;
    let advanced = confirmed.map_err(|error| Failure::Call(error, TIME.to_owned()))?;
    let outcome = match advanced.is_zero() {
        true => "The time is confirmed. Cluster time moves ahead when the short-lived values that were written since the jump have \
                 expired. `hansa check` shows how long that takes."
            .to_owned(),
        false => format!(
            "Cluster time has moved ahead by {}, and now matches calendar time.",
            readable_duration(advanced)
        ),
    };
    let text = format!("{}{outcome}\n", times.lines());
    let printed = output.either(&times.json(!advanced.is_zero()), &text);
    code_after_printing(printed.map_err(Failure::afterwards), Code::Ok)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;
    const DAY_MS: i64 = 86_400_000;

    fn status(lead_ms: i64, strong_available: bool) -> StatusReply {
        StatusReply {
            node: "n1".to_owned(),
            calendar_time_ms: NOW_MS,
            time_lead_ms: Some(lead_ms),
            strong_available,
            ..StatusReply::default()
        }
    }

    fn times(lead_ms: i64) -> Times {
        Times::of(&status(lead_ms, true))
    }

    #[test]
    fn the_preview_shows_both_times_the_damage_and_the_command() {
        let text = times(-DAY_MS).preview("hansa admin confirm-time");
        for part in [
            "Cluster time:  2027-01-14T08:00:00Z",
            "Calendar time: 2027-01-15T08:00:00Z",
            "ahead by 24 hours",
            "expire at once",
            "cannot be undone",
            "\n  hansa admin confirm-time --if-jump 86400 --yes\n",
        ] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn the_preview_offers_no_command_without_a_jump() {
        for (lead_ms, part) in [(-500, "nothing to confirm"), (DAY_MS, "cannot be set back")] {
            let text = times(lead_ms).preview("hansa");
            assert!(text.contains(part) && !text.contains("--yes"), "{text}");
        }
    }

    #[test]
    fn the_confirmed_time_follows_the_jump_that_the_operator_saw() {
        assert_eq!(times(-DAY_MS).confirmed_ms(None), NOW_MS);
        assert_eq!(times(-DAY_MS).confirmed_ms(Some(86_400)), NOW_MS);
        // The clocks have jumped by another day since the preview.
        let confirmed_ms = times(-2 * DAY_MS).confirmed_ms(Some(86_400));
        assert_eq!(confirmed_ms, NOW_MS - 86_400_000);
        assert_eq!(times(-DAY_MS).confirmed_ms(Some(u64::MAX)), u64::MAX);
    }

    #[test]
    fn a_node_with_a_quorum_is_chosen() {
        let nodes = vec![
            ("connected", status(-DAY_MS, true)),
            ("cut off", status(-2 * DAY_MS, false)),
        ];
        assert_eq!(choose(nodes).unwrap().0, "connected");
    }
}
