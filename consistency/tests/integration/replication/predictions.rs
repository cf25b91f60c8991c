//! The predicted reads of a request for a shard that the node does not hold, but may get from a newer configuration.

use hansa_consistency::port::{Prefetched, Prefetcher, ScanRange};

use super::*;

const SHARDS: u16 = 64;

/// Collects the keys of the requested records.
#[derive(Default)]
struct RequestedKeys(Vec<(Family, Bytes)>);

impl Prefetcher for RequestedKeys {
    fn get(&mut self, family: Family, key: &Bytes) -> Option<Bytes> {
        self.0.push((family, key.clone()));
        None
    }

    fn scan(&mut self, range: ScanRange, _: &mut dyn FnMut(&Bytes, &Bytes)) -> Prefetched {
        self.0.push((range.family, range.from));
        Prefetched::Complete
    }
}

/// Returns a replica, a put to a shard that the replica does not hold, and the record that the put reads.
fn put_to_other_shard() -> (Fixture, Request, (Family, Bytes)) {
    let bench = Fixture::new(2, 1, SHARDS);
    let mut all = rows(SHARDS, usize::from(SHARDS)).into_iter();
    let row = all.find(|it| !bench.holds(it.shard())).unwrap();
    let record = (Family::Data, row.as_bytes().clone());
    let put = Command::Put(row, Bytes::from_static(b"x"));
    let request = Request::new(put, Level::Session, Duration::from_secs(20));
    (bench, request, record)
}

#[test]
fn prediction_covers_another_shard_only_if_the_request_waits_for_a_later_stage() {
    let (bench, mut request, record) = put_to_other_shard();
    let predicted = |request: &Request| {
        let mut keys = RequestedKeys::default();
        bench.replica.predict_request(bench.now, request, &mut keys);
        keys.0
    };
    assert!(predicted(&request).is_empty());
    request.context.set_stage(1);
    assert_eq!(predicted(&request), [record]);
    request.level = Level::Eventual;
    assert!(predicted(&request).is_empty());
}

#[test]
fn prediction_covers_a_forwarded_request_before_the_node_holds_its_shard() {
    let (bench, request, record) = put_to_other_shard();
    let (id, start) = (1, bench.status().start);
    let message = Message::Forward { id, start, request };
    let mut keys = RequestedKeys::default();
    bench
        .replica
        .predict_message(bench.now, &message, &mut keys);
    assert_eq!(keys.0, [record]);
}
