//! The session token in an error covers the request's token, because an SDK replaces its token with it. A script cannot show this, because
//! its sessions merge their tokens.

use std::time::Duration;

use hansa_consistency::clock::Hlc;
use hansa_consistency::key::{NodeId, RegionId};
use hansa_consistency::mutants::Rules;
use hansa_consistency::request::{Command, Level, Reason, Refusal, Reply, Request};
use hansa_consistency::session::Context;

use crate::support::cluster::Cluster;
use crate::support::words;

fn increment(
    cluster: &mut Cluster,
    node: NodeId,
    amount: i64,
    context: Context,
) -> Result<Reply, Refusal> {
    let row = words::row(&format!("counters/of-{}", node.0), None).unwrap();
    let deadline = cluster.now + Duration::from_secs(5);
    let request = Request {
        context,
        ..Request::new(Command::Increment(row, amount), Level::Strong, deadline)
    };
    let id = cluster.ask(node, request);
    cluster.run_until_answered(id, deadline);
    cluster.outcomes.remove(&id).unwrap().1
}

/// Whether the token of an overflow in region a still covers the session's earlier write in region b.
fn overflow_keeps_earlier_write(rules: Rules) -> bool {
    let mut cluster = Cluster::with_rules(rules, 3, 1);
    let (a, b) = (NodeId(0), NodeId(1));
    increment(&mut cluster, a, i64::MAX, Context::new()).unwrap();
    let session = increment(&mut cluster, b, 1, Context::new())
        .unwrap()
        .context;
    let written = session.get(RegionId(1));
    let refusal = increment(&mut cluster, a, 1, session).unwrap_err();
    assert_eq!(refusal.reason, Reason::Overflow);
    assert!(written > Hlc::ZERO && !refusal.context.is_empty());
    refusal.context.get(RegionId(1)) >= written
}

#[test]
fn error_of_a_strong_write_keeps_the_token_of_its_session() {
    assert!(overflow_keeps_earlier_write(Rules::default()));
}

#[cfg(feature = "mutants")]
#[test]
fn mutant_that_drops_the_token_in_an_error_is_detected() {
    let rules = Rules::without(hansa_consistency::mutants::Mutant::ErrorDropsToken);
    assert!(!overflow_keeps_earlier_write(rules));
}
