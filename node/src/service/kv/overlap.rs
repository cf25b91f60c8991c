//! `Kv.Overlap`: counts the elements that two sets share, for callers that may not read the elements.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use hansa_consistency::limits::SCAN_ROWS_MAX;
use hansa_consistency::request::{Applied, Level};
use hansa_proto::v1;

use super::TransportTimeout;
use crate::access::Principal;
use crate::access::grant::{Need, Verb};
use crate::failure::Failure;
use crate::limits::OVERLAP_STEP;
use crate::service::Service;
use crate::service::kv::parts;
use crate::wire;

/// The elements of one set, in order.
struct Elements {
    /// The request for the next page, or `None` after the last page.
    next: Option<v1::MembersRequest>,
    read: VecDeque<Bytes>,
    header: Option<v1::ReplyHeader>,
}

impl Service {
    pub(in crate::service) async fn overlap(
        &self,
        principal: &Principal,
        request: v1::OverlapRequest,
        within: TransportTimeout,
    ) -> Result<v1::OverlapReply, Failure> {
        let (names, target) = (self.names(), self.target(&request.keyspace)?);
        let (whole, level) = (target.id, request.options.as_ref().map(|it| it.level()));
        let is_strong = match level.unwrap_or_default() {
            v1::Level::Unspecified => target.default_level == Level::Strong,
            level => level == v1::Level::Strong,
        };
        if is_strong {
            // The receipt and the duration of a strong read would reveal whether an element was added since the previous read.
            let message = "an overlap does not support level strong, even as the keyspace's default; request level eventual, bounded \
                           or session";
            return Err(Failure::level_not_supported(message));
        }
        let deadline_ms = request.options.as_ref().map_or(0, |it| it.deadline_ms);
        let deadline = self.after(wire::budget(deadline_ms, within)?);
        let mut least = request.at_least;
        let mut set = |key: &Bytes| {
            let part = parts::part_for(&names, whole, key)?;
            least = least.max(principal.min_overlap(&names, Need::to(Verb::Overlap).of(part, key)));
            let first = v1::MembersRequest {
                keyspace: names.keyspace_name(part).to_owned(),
                key: key.clone(),
                page_size: SCAN_ROWS_MAX as u32,
                options: request.options.clone(),
                ..v1::MembersRequest::default()
            };
            Ok::<_, Failure>(Elements {
                next: Some(first),
                read: VecDeque::new(),
                header: None,
            })
        };
        let (mut one, mut other) = (set(&request.key)?, set(&request.other_key)?);
        let mut common = 0;
        loop {
            self.fill_buffer(&mut one, deadline).await?;
            self.fill_buffer(&mut other, deadline).await?;
            let Some((a, b)) = one.read.front().zip(other.read.front()) else {
                break;
            };
            let order = a.cmp(b);
            common += u64::from(order == Ordering::Equal);
            one.read.pop_front_if(|_| order != Ordering::Greater);
            other.read.pop_front_if(|_| order != Ordering::Less);
        }
        // Round before comparing. Otherwise a caller could find the exact count by varying `at_least`.
        let common = common - common % OVERLAP_STEP;
        if common < least.into() {
            return Err(Failure::too_few(least));
        }
        // Omit the session token, because it would reveal when an element was last added.
        let header = one.header.map(|it| v1::ReplyHeader {
            session_token: Bytes::new(),
            ..it
        });
        Ok(v1::OverlapReply { header, common })
    }

    /// Reads pages until an element is buffered or the set is exhausted.
    async fn fill_buffer(&self, set: &mut Elements, deadline: Duration) -> Result<(), Failure> {
        while let Some(mut request) = set.next.take_if(|_| set.read.is_empty()) {
            let left = deadline.checked_sub(self.driver.monotonic());
            let left = left.ok_or_else(|| Failure::late(Applied::No))?;
            let page = self.members(request.clone(), Some(left)).await?;
            (set.read, request.page_token) = (page.elements.into(), page.next_page_token);
            set.header = set.header.take().or(page.header);
            set.next = Some(request).filter(|it| !it.page_token.is_empty());
        }
        Ok(())
    }
}
