//! Forwarded requests at a node that is overloaded, or whose peer is shutting down.

use super::*;
use crate::limits::OPEN_REQUESTS_MAX;
use crate::record::RequestId;
use crate::replica::pending::Requester;
use crate::request::Applied;
use crate::unstable::Reason;

fn put_request() -> Request {
    let put = Command::Put(row(1, 0), Bytes::from_static(b"x"));
    Request::new(put, Level::Eventual, Duration::from_secs(20))
}

#[test]
fn forwarded_requests_count_against_the_limit_of_open_requests() {
    let mut bench = Fixture::new(1, 1, 1);
    let request = put_request();
    for _ in 0..OPEN_REQUESTS_MAX {
        bench.replica.open_job(Requester::Recovery, request.clone());
    }
    let (id, start) = (1, bench.replica.me.start);
    bench.receive(1, Message::Forward { id, start, request });
    let refusal = bench.sent.iter().find_map(|(_, message)| match message {
        Message::Forwarded { result, .. } => result.clone().err(),
        _ => None,
    });
    let refusal = refusal.map(|it| (it.reason, it.applied));
    assert_eq!(refusal, Some((Reason::Overloaded, Applied::No)));
}

#[test]
fn retry_is_forwarded_to_the_original_node_even_if_that_node_is_shutting_down() {
    let mut bench = Fixture::new(1, 1, 1);
    bench.greet();
    bench.replica.peers.get_mut(&NodeId(1)).unwrap().is_stopping = true;
    let request = Request {
        request_id: Some(RequestId {
            session: 7,
            seq: 1,
            issued: Hlc::from_ms(WALL_MS),
        }),
        retry_of: Some((NodeId(1), Level::Eventual)),
        ..put_request()
    };
    let id = OpId(1);
    bench.feed(Event::Request { id, request });
    let mut sent = bench.sent.iter();
    assert!(sent.any(|it| matches!(it, (NodeId(1), Message::Forward { .. }))));
}
