//! `--request-id`: a script determines the outcome of an earlier write.

use hansa_client::Applied;
use hansa_client::fake::Fault;

use super::{World, code, err, json, out};

#[test]
fn an_increment_that_is_retried_with_its_request_id_counts_once() {
    let world = World::new();
    let incr = ["kv", "incr", "stock", "TEA", "5", "--level", "strong"];
    world.cluster.nodes[1].fault(Fault::Silence);
    let unknown = world.run(&[&incr[..], &["--timeout", "300ms", "-o", "json"]].concat());
    assert_eq!(code(&unknown), 4, "{}", err(&unknown));
    let error = &json(err(&unknown))["error"];
    let id = error["unfinished"].as_str().unwrap();
    assert!(
        error["next"]
            .as_str()
            .unwrap()
            .contains(&format!("--request-id {id}"))
    );
    let again = [&incr[..], &["--request-id", id]].concat();
    for _ in 0..2 {
        assert_eq!(out(&world.run(&again)), "5\n");
    }
    assert_eq!(world.cluster.executed(), 1);
}

#[test]
fn a_retry_below_level_strong_goes_to_the_original_node() {
    let world = World::new();
    world.refuse("UNKNOWN_OUTCOME", Applied::Maybe);
    let incr = ["kv", "incr", "stock", "TEA", "5"];
    let unknown = world.run(&[&incr[..], &["-o", "json"]].concat());
    let id = json(err(&unknown))["error"]["unfinished"]
        .as_str()
        .unwrap()
        .to_owned();
    let again = [&incr[..], &["--request-id", &id, "--region", "us-east"]].concat();
    assert_eq!(out(&world.run(&again)), "5\n");
    let seen = world.cluster.seen();
    assert!(seen.iter().all(|it| it.node == "eu-central-1"), "{seen:?}");
    assert_eq!(
        seen[0].request_id.map(|id| (id.0, id.1)),
        seen[1].request_id.map(|id| (id.0, id.1))
    );
    let wrong = world.run(&[&incr[..], &["--request-id", "7"]].concat());
    assert!(
        code(&wrong) == 2 && err(&wrong).contains("SESSION-SEQ-ISSUED"),
        "{}",
        err(&wrong)
    );
}
