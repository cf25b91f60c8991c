//! Forwarded requests at a node that is overloaded, or whose peer is shutting down.

use hansa_consistency::limits::OPEN_REQUESTS_MAX;
use hansa_consistency::record::RequestId;
use hansa_consistency::replica::BatchSizes;

use super::*;

fn put_request() -> Request {
    let put = Command::Put(row(1, 0), Bytes::from_static(b"x"));
    Request::new(put, Level::Eventual, Duration::from_secs(20))
}

#[test]
fn forwarded_requests_count_against_the_limit_of_open_requests() {
    let mut bench = Fixture::new(1, 1, 1);
    let mut sizes = BatchSizes::default();
    assert_eq!(sizes.caps.open_requests, OPEN_REQUESTS_MAX);
    sizes.caps.open_requests = 2;
    bench.feed(Event::Resize(Box::new(sizes)));
    // These writes stay open, because no other region acknowledges them.
    for _ in 0..2 {
        bench.ask(put_request().command, Level::Eventual, Context::new(), 2);
    }
    assert_eq!(bench.status().open_requests, 2);
    let (id, start, request) = (1, bench.status().start, put_request());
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
    // Node 1 rejects a read because it is shutting down. The replica records the shutdown, and keeps the read open.
    let (read, to, number) = forwarded_read(&mut bench, &row(1, 0));
    assert_eq!(to, 1);
    let result = Err(Refusal::not_applied(Reason::ShuttingDown, "shutting down"));
    bench.receive(1, Message::Forwarded { id: number, result });
    assert!(!bench.replies.contains_key(&read));
    bench.sent.clear();

    let request = Request {
        request_id: Some(RequestId {
            session: 7,
            seq: 1,
            issued: Hlc::from_ms(WALL_MS),
        }),
        retry_of: Some((NodeId(1), Level::Eventual)),
        ..put_request()
    };
    let id = OpId(read.0 + 1);
    bench.feed(Event::Request { id, request });
    let mut sent = bench.sent.iter();
    assert!(sent.any(|it| matches!(it, (NodeId(1), Message::Forward { request, .. }) if request.retry_of.is_some())));
}
