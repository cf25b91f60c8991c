use hansa_consistency::clock::Hlc;
use hansa_consistency::request::{Reason, Receipt};
use hansa_jepsen_check::history::Level as Asked;

use super::*;
use crate::sim::clients::SHARDS;

fn reply(answer: Answer, staleness_ms: Option<u64>) -> Result<Reply, Refusal> {
    Ok(Reply {
        answer,
        level: Level::Session,
        context: Context::new(),
        hlc: Hlc::ZERO,
        receipt: Receipt {
            staleness: staleness_ms.map(Duration::from_millis),
            wan_round_trips: 1,
            ..Receipt::default()
        },
    })
}

fn walk(key: &str) -> Several {
    let record = Record::invoked(1, Op::Scan, key, Asked::Session, 1);
    Several::of(SHARDS, &record, Level::Session, Context::new()).unwrap()
}

fn page(keys: &[&str], next: Option<&'static [u8]>) -> Answer {
    let row = |key: &&str| ScannedRow {
        row: clients::row_in(SHARDS, REGISTERS, key, None).unwrap(),
        found: Found::Value(Bytes::from_static(b"v")),
        etag: Bytes::from_static(b"\x01"),
        expires_at: Hlc::ZERO,
    };
    Answer::Page {
        rows: keys.iter().map(row).collect(),
        next: next.map(Bytes::from_static),
    }
}

#[test]
fn duplicate_row_is_recorded_and_pages_combine_to_the_weakest_receipt() {
    let mut scan = walk("registers/k/");
    assert_eq!(scan.first_requests(|| 7).len(), 1);
    let first = page(&["k/a0", "k/a1"], Some(b"x"));
    let step = scan.on_reply(7, &reply(first, Some(9)));
    assert!(matches!(step, Progress::Ask(_, true)), "{step:?}");
    let Progress::Done(result) = scan.on_reply(8, &reply(page(&["k/a1"], None), Some(4))) else {
        panic!("the last page is the end");
    };
    let receipt = result.unwrap().receipt;
    assert_eq!(receipt.staleness, Some(Duration::from_millis(9)));
    assert_eq!(receipt.wan_round_trips, 2);
    let mut record = Record::invoked(1, Op::Scan, "registers/k/", Asked::Session, 1);
    scan.fill(&mut record);
    assert_eq!(record.rows().unwrap().len(), 2);
    assert_eq!(record.error.as_deref(), Some(ROW_TWICE));
}

#[test]
fn one_rejected_request_fails_a_batch() {
    let mut record = Record::invoked(1, Op::BatchGet, "registers/", Asked::Session, 1);
    let keys = ["registers/a", "registers/b"].map(|key| (key.to_owned(), Held::default()));
    record.value = Some(Datum::Rows(keys.into()));
    let mut batch = Several::of(SHARDS, &record, Level::Session, Context::new()).unwrap();
    let mut number = 10;
    let requests = batch.first_requests(|| {
        number += 1;
        number
    });
    assert_eq!(requests.len(), 2);
    let read = Answer::Read {
        found: Found::Nothing,
        etag: Bytes::new(),
        expires_at: Hlc::ZERO,
    };
    assert!(matches!(
        batch.on_reply(12, &reply(read, None)),
        Progress::Wait
    ));
    let refusal = Refusal::not_applied(Reason::UnknownKeyspace, "no such keyspace");
    match batch.on_reply(11, &Err(refusal.clone())) {
        Progress::Done(result) => assert_eq!(*result, Err(refusal)),
        other => panic!("{other:?}"),
    }
}
