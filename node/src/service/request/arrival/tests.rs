use std::pin::pin;

use futures_util::{FutureExt as _, stream};

use super::*;
use crate::driver::BudgetPart;
use crate::grpc::tests::{ALONE, anybody, run};
use crate::limits::BUDGET_PART_BYTES;

const CHUNK_BYTES: usize = SMALL_BODY_BYTES_MAX;
const LENGTH_MAX: usize = 8 * CHUNK_BYTES;
const LIST_BYTES: usize = 100;

#[derive(Clone, Copy)]
struct FixedLists;

impl Encoding for FixedLists {
    type Error = ();
    const COPIES: usize = 2;

    fn list_allowance(self, _: usize) -> usize {
        10 * LIST_BYTES
    }

    fn list_bytes(self, _: &[u8]) -> Result<usize, BodyError<()>> {
        Ok(LIST_BYTES)
    }
}

fn arrival<'a>(
    service: &'a Service,
    shown: &'a Credentials,
    length: Option<usize>,
) -> Arrival<'a, FixedLists> {
    Arrival {
        service,
        shown,
        holder: Holder::alone(shown.connection),
        encoding: FixedLists,
        length,
        length_max: LENGTH_MAX,
        shares_window: false,
        patience: Duration::from_secs(3600),
    }
}

fn chunks(count: usize) -> impl Stream<Item = Result<Bytes, ()>> + Unpin {
    stream::iter(vec![Ok(Bytes::from(vec![7; CHUNK_BYTES])); count])
}

#[tokio::test]
async fn body_gets_the_same_charge_with_and_without_a_declared_length() {
    let (node, shown) = (run(ALONE).await, anybody());
    for count in [0, 1, 2, 8] {
        let length = count * CHUNK_BYTES;
        for declared in [Some(length), None] {
            let (arrival, mut body) = (arrival(&node.service, &shown, declared), Bytes::new());
            let charge = arrival.admit(&mut body, &mut chunks(count)).await.unwrap();
            assert_eq!(body.len(), length);
            assert_eq!(charge.bytes(), REQUEST_BASE_BYTES + 2 * length + LIST_BYTES);
        }
    }
}

#[tokio::test]
async fn small_body_is_copied_only_if_it_arrives_in_several_chunks() {
    let (node, shown) = (run(ALONE).await, anybody());
    let sent = Bytes::from(b"0123456789".to_vec());
    for declared in [Some(sent.len()), None] {
        for split in [0, 4, sent.len()] {
            let parts = [sent.slice(..split), sent.slice(split..)];
            let mut rest = stream::iter(parts.map(Ok::<Bytes, ()>));
            let (arrival, mut body) = (arrival(&node.service, &shown, declared), Bytes::new());
            arrival.admit(&mut body, &mut rest).await.unwrap();
            assert_eq!(body, sent);
            assert_eq!(body.as_ptr() == sent.as_ptr(), split != 4, "{split}");
        }
    }
}

#[tokio::test]
async fn oversized_body_is_rejected_as_soon_as_its_size_is_known() {
    let (node, shown) = (run(ALONE).await, anybody());
    for (declared, unread) in [(Some(10 * CHUNK_BYTES), 10), (None, 1)] {
        let (arrival, mut rest) = (arrival(&node.service, &shown, declared), chunks(10));
        let admitted = arrival.admit(&mut Bytes::new(), &mut rest).await;
        assert!(matches!(admitted, Err(BodyError::TooLarge(LENGTH_MAX))));
        assert_eq!(rest.count().await, unread);
    }
}

#[tokio::test]
async fn waiting_body_is_read_only_if_it_shares_a_window() {
    let (node, shown) = (run(ALONE).await, anybody());
    for (shares_window, unread) in [(true, 0), (false, 2)] {
        let budget = node.service.budget();
        let held = budget.force(BudgetPart::Requests, Holder::fresh(), BUDGET_PART_BYTES);
        let arrival = Arrival {
            shares_window,
            ..arrival(&node.service, &shown, Some(2 * CHUNK_BYTES))
        };
        let (mut body, mut rest) = (Bytes::new(), chunks(2));
        assert!(arrival.admit(&mut body, &mut rest).now_or_never().is_none());
        assert_eq!(rest.count().await, unread);

        let mut rest = chunks(2);
        let mut admitted = pin!(arrival.admit(&mut body, &mut rest));
        assert!(admitted.as_mut().now_or_never().is_none());
        drop(held);
        admitted.await.unwrap();
    }
}
