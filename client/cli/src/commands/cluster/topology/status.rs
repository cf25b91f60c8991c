//! `hansa topology status`: shows the stage of a rebalancing and the nodes that it is waiting for.
//!
//! *Rebalancing* moves shards between nodes after a topology change. It has three stages, which `stage` describes.

use std::collections::BTreeMap;

use hansa_client::admin::TopologyMove;
use serde_json::json;

use super::effects::size;
use super::{CommandOutput, RunningTopology, lines};
use crate::terminal::exit::{Code, Failure};

pub(super) fn status(running: &RunningTopology) -> Result<CommandOutput, Failure> {
    let (_, newest) = running.newest()?;
    let epoch = newest.described.topology.epoch;
    let dropped = newest.dropped.iter().map(|it| (&it.name, it.kept_until_ms));
    let dropped: BTreeMap<&String, u64> = dropped.collect();
    let kept = lines(dropped.iter().map(|(name, until_ms)| {
        let minutes = until_ms.saturating_sub(running.now_ms) / 60_000;
        format!(
            "dropped: {name}, whose data will be deleted in {} h {} min",
            minutes / 60,
            minutes % 60
        )
    }));
    let regions = newest.pool.joining.iter();
    let joining = regions.flat_map(|region| region.nodes.iter().map(|it| (&it.name, &region.name)));
    let joining: BTreeMap<&String, &String> = joining.collect();
    let waiting = joining
        .iter()
        .map(|(node, region)| format!("waiting to join {region}: {node}"));
    let kept = kept + &lines(waiting) + &absent(&newest.absent);
    let Some(moving) = &newest.moving else {
        let json = json!({"epoch": epoch, "stage": null, "waits_for": {}, "leaving": [], "given_up": [], "dropped": dropped, "joining": joining, "absent": newest.absent});
        return Ok((
            json,
            format!(
                "epoch {epoch}: no data is moving\n{kept}{}",
                running.gaps("")
            ),
            Code::Ok,
        ));
    };
    let waits_for = moving
        .awaited
        .iter()
        .map(|node| (node.clone(), why(running, node)));
    let waits_for: BTreeMap<String, String> = waits_for.collect();
    let leaving = moving
        .leaving
        .iter()
        .map(|node| match moving.given_up.contains(node) {
            true => format!("force-removed with --accept-loss: {node}"),
            false => format!("leaving (keep it running until rebalancing has finished): {node}"),
        });
    let text = format!(
        "epoch {epoch}: {}\n{}{}{kept}",
        stage(moving),
        lines(
            waits_for
                .iter()
                .map(|(node, why)| format!("waiting for {node}: {why}"))
        ),
        lines(leaving)
    );
    let json = json!({"epoch": epoch, "stage": moving.stage, "waits_for": waits_for, "leaving": moving.leaving, "given_up": moving.given_up, "dropped": dropped, "joining": joining, "absent": newest.absent});
    Ok((json, text, Code::Ok))
}

/// A line for each absent node, which is an unreachable node that a rebalancing has stopped waiting for.
pub(super) fn absent(nodes: &[String]) -> String {
    let line = |node| format!("absent: {node}, which will catch up automatically when it returns");
    lines(nodes.iter().map(line))
}

/// Describes the current stage of a rebalancing.
pub(super) fn stage(moving: &TopologyMove) -> String {
    let megabytes = moving.max_rate as f64 / 1e6;
    let copy = format!("new replicas are copying rows at up to {megabytes} MB/s per node");
    let serve = format!(
        "new replicas are serving requests and fetching the last writes from the old replicas, \
         and are copying the change history at up to {megabytes} MB/s per node"
    );
    let (number, what) = match &*moving.stage {
        "learning" => (1, &*copy),
        "joint" => (
            2,
            "new replicas are taking over voting from the old replicas",
        ),
        _ => (3, &*serve),
    };
    format!("stage {number} of 3, {}: {what}", moving.stage)
}

/// Explains why a node has not finished the current stage, based on the progress that the node itself reports.
fn why(running: &RunningTopology, node: &str) -> String {
    let report = running.by_node.get(node);
    match report.map(|its| (its.moving.as_ref(), &its.disk_trouble)) {
        Some((Some(its), disk_trouble)) if its.shards_left > 0 => progress(its, disk_trouble),
        Some((Some(_), _)) => {
            "the node is not voting yet, or the other nodes have not yet learned that it finished \
             this stage"
                .to_owned()
        }
        Some((None, _)) => "the node has not received the change yet".to_owned(),
        None => {
            "the node is not responding to this command; check that it is running and can reach \
             the other nodes"
                .to_owned()
        }
    }
}

/// Describes the progress of a node that has shards left in the current stage.
fn progress(moving: &TopologyMove, disk_trouble: &str) -> String {
    let (shards, copied) = (moving.shards_left, size(moving.bytes_copied as f64));
    let missing = match &*moving.stage {
        "moved" => " (they lack the last writes or the change history)",
        _ => "",
    };
    let stopped = match disk_trouble {
        "" => String::new(),
        why => format!("; copying has stopped: {why}"),
    };
    format!(
        "{shards} shards are still incomplete on this node, {copied} copied so far{missing}{stopped}"
    )
}

#[cfg(test)]
mod tests {
    use super::{TopologyMove, progress, stage};

    #[test]
    fn status_says_that_a_full_disk_has_stopped_a_copy() {
        let moving = TopologyMove {
            shards_left: 2,
            ..TopologyMove::default()
        };
        assert!(progress(&moving, "").ends_with("copied so far"));
        let text = progress(&moving, "the disk is full");
        assert!(
            text.ends_with("; copying has stopped: the disk is full"),
            "{text}"
        );
    }

    #[test]
    fn status_names_the_change_history_in_the_last_stage() {
        for name in ["learning", "joint", "moved"] {
            let moving = TopologyMove {
                stage: name.to_owned(),
                shards_left: 2,
                ..TopologyMove::default()
            };
            for text in [stage(&moving), progress(&moving, "")] {
                assert_eq!(text.contains("change history"), name == "moved", "{text}");
            }
        }
    }
}
