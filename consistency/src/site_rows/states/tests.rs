use proptest::prelude::*;

use super::*;
use crate::value::Restorer;

const SELLER: Origin = Origin {
    node: NodeId(0),
    incarnation: 7,
};

fn shop() -> SiteWriter {
    SiteWriter::new("shop-1", 1, 1)
}

fn merge(row: &mut Option<State>, change: &State) {
    row.get_or_insert_with(|| change.clone()).merge(change);
}

fn add(row: &mut Option<State>, amount: i64) {
    let writer = Writer {
        actor: Actor::Origin(SELLER),
        now: Hlc(1),
        expiry: None,
        rules: Rules::default(),
    };
    let change = Update::Increment(amount).change(row.as_ref(), writer);
    merge(row, &change.unwrap());
}

fn copy(row: &mut Option<State>, holds: ValueType, content: Copied, now_ms: u64, expires_ms: u64) {
    let copy = RowCopy {
        content,
        expires_at: Hlc::from_ms(expires_ms),
    };
    let dot = Dot {
        origin: SELLER,
        seq: now_ms,
    };
    // The timestamp is not the first of its millisecond, as on a busy node.
    let change = copy.change(
        holds,
        row.as_ref(),
        dot,
        Hlc(Hlc::from_ms(now_ms).0 + 3),
        Rules::default(),
    );
    merge(row, &change.unwrap());
}

fn download(site: &mut Option<State>, hub: Option<&State>) {
    let content = Copied::Counter(shop().view(hub).unwrap());
    copy(site, ValueType::Counter, content, 1, 0);
}

fn upload(site: Option<&State>, hub: &mut Option<State>) {
    if let Some(totals) = site.map(State::own_totals).filter(|it| *it != (0, 0)) {
        merge(hub, &shop().counter(totals));
    }
}

fn shown(row: Option<&State>) -> Option<i64> {
    let row = row.filter(|it| it.is_found(Hlc(1)))?;
    row.total().ok()
}

proptest! {
    #[test]
    fn site_and_hub_agree_on_a_counter_after_any_order_of_writes_and_transfers(
        steps in prop::collection::vec((0..5u8, -3..4i64), 0..30),
    ) {
        let (mut site, mut hub) = (None, None);
        // The increments that no delete has observed, at the hub and not yet uploaded.
        let (mut at_hub, mut unsent) = (0, 0);
        for (step, amount) in steps {
            match step {
                0 => (unsent, ()) = (unsent + amount, add(&mut site, amount)),
                1 => (at_hub, ()) = (at_hub + amount, add(&mut hub, amount)),
                2 => {
                    let reset = State::counter_reset(hub.as_ref());
                    merge(&mut hub, &reset);
                    at_hub = 0;
                }
                3 => {
                    upload(site.as_ref(), &mut hub);
                    at_hub += std::mem::take(&mut unsent);
                }
                _ => {
                    download(&mut site, hub.as_ref());
                    prop_assert_eq!(shown(site.as_ref()).unwrap_or(0), at_hub + unsent);
                }
            }
        }
        upload(site.as_ref(), &mut hub);
        download(&mut site, hub.as_ref());
        prop_assert_eq!(shown(hub.as_ref()).unwrap_or(0), at_hub + unsent);
        prop_assert_eq!(shown(site.as_ref()), shown(hub.as_ref()));
    }
}

#[test]
fn restored_counter_does_not_count_a_sites_totals_twice() {
    for is_deleted_first in [false, true] {
        let (mut site, mut hub) = (None, None);
        add(&mut site, -3);
        upload(site.as_ref(), &mut hub);
        if is_deleted_first {
            let reset = State::counter_reset(hub.as_ref());
            merge(&mut hub, &reset);
        }
        add(&mut hub, 10);
        let mut restored = hub.as_ref().map(|it| Restorer::new(5, 5).restored(it));
        assert_eq!(shown(restored.as_ref()), shown(hub.as_ref()));
        add(&mut site, -1);
        upload(site.as_ref(), &mut restored);
        assert_eq!(
            shown(restored.as_ref()),
            Some(if is_deleted_first { 9 } else { 6 })
        );
    }
}

#[test]
fn copy_of_any_type_takes_the_hubs_expiry_time_and_changes_the_row() {
    let counter = Copied::Counter(CounterCopy {
        others: 4,
        uploaded: (0, 0),
        is_deleted: false,
    });
    for (holds, content) in [
        (ValueType::Register, Copied::Value(Bytes::from("v"))),
        (ValueType::Set, Copied::Member),
        (ValueType::Counter, counter),
    ] {
        let mut row = None;
        for (now_ms, expires_ms) in [(10, 100), (20, 100), (200, 300), (210, 0), (220, 0)] {
            let before = row.clone();
            copy(&mut row, holds, content.clone(), now_ms, expires_ms);
            let state = row.as_ref().unwrap();
            let expected = Hlc::from_ms(expires_ms);
            assert_eq!(state.expires_at(), expected, "{holds:?} at {now_ms}");
            assert!(
                state.is_found(Hlc::from_ms(now_ms)) && before != row,
                "{holds:?} at {now_ms}"
            );
            assert!(holds != ValueType::Counter || state.total() == Ok(4));
        }
        copy(&mut row, holds, content, 400, 300);
        assert!(!row.unwrap().is_found(Hlc::from_ms(400)), "{holds:?}");
    }
}

#[test]
fn uploaded_write_has_the_same_version_only_if_it_is_the_same() {
    let write = |value: &'static str, ttl| shop().register(2, Hlc(9), Some(value.into()), ttl);
    assert_eq!(write("a", None), write("a", None));
    assert_eq!(write("a", None).strong_version(), 2);
    assert_ne!(write("a", None).etag(), write("b", None).etag());
    assert_ne!(
        write("a", None).etag(),
        write("a", Some(Duration::from_secs(1))).etag()
    );
}
