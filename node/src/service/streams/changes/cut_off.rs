//! Serves a stable stream through the other replicas in the region while this node is *cut off*: its stable time has stopped because it
//! cannot reach some replicas. The other nodes of its region may still reach them.

use std::time::Duration;

use hansa_proto::v1;
use tokio::time::sleep;

use super::ChangesQuery;
use super::wire::ReplyOptions;
use crate::failure::Failure;
use crate::limits::STABLE_ELSEWHERE_AFTER;
use crate::service::Service;
use crate::wire::ServedPage;

/// How often a waiting call checks whether the node is cut off.
const CHECKED_EVERY: Duration = Duration::from_secs(1);

/// Returns the result of `local`, or else the reason as soon as `cut_off` gives one.
async fn unless_cut_off<T, E>(
    local: impl Future<Output = T>,
    cut_off: impl Fn() -> Option<E>,
) -> Result<T, E> {
    let watch = async {
        loop {
            match cut_off() {
                Some(why) => return why,
                None => sleep(CHECKED_EVERY).await,
            }
        }
    };
    tokio::select! {
        biased;
        why = watch => Err(why),
        served = local => Ok(served),
    }
}

impl Service {
    /// Reads a page of a stable stream. Continues at the neighbors if this node is cut off, also during the call's wait.
    pub(super) async fn read_stable(
        &self,
        request: &v1::ChangesRequest,
        options: &ReplyOptions,
        wanted: &ChangesQuery,
    ) -> Result<ServedPage, Failure> {
        let local = || self.read_here(options, wanted.clone());
        let cut_off = || self.cut_off_from_stable(options);
        let why = match cut_off() {
            Some(why) => why,
            // A call that starts at the current time would skip changes if it started again at another node.
            None if wanted.start.cursor().is_none() => return local().await,
            None => match unless_cut_off(local(), cut_off).await {
                Ok(served) => return served,
                Err(why) => why,
            },
        };
        // Box the large future, so that it does not enlarge the future of every waiting call.
        match Box::pin(self.gather(request, options, wanted, why)).await {
            Ok(served) => Ok(served),
            Err(_) => {
                let mut wanted = wanted.clone();
                wanted.has_waited = true;
                self.read_here(options, wanted).await
            }
        }
    }

    /// Returns the reason if this node is cut off.
    pub(super) fn cut_off_from_stable(&self, options: &ReplyOptions) -> Option<Failure> {
        if !options.source.1.is_stable() {
            return None;
        }
        let (tip, status) = (self.feed(options).look(None).0?.ok()?, self.driver.status());
        let (stable_ms, waits_for) = (tip.resolved.times.newest().ms(), &tip.resolved.waits_for);
        let age = Duration::from_millis(self.driver.now().wall_ms.saturating_sub(stable_ms));
        let mut awaited = status
            .peers
            .iter()
            .filter(|it| waits_for.contains(&it.node));
        (age > STABLE_ELSEWHERE_AFTER && awaited.any(|it| !it.reachable))
            .then(|| self.no_stable_time(waits_for))
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_waiting_call_ends_soon_after_the_node_is_cut_off() {
        let cut_at = Instant::now() + STABLE_ELSEWHERE_AFTER;
        let cut_off = || (Instant::now() >= cut_at).then_some("cut off");
        let short = sleep(Duration::from_secs(2));
        assert_eq!(unless_cut_off(short, cut_off).await, Ok(()));
        let long = sleep(Duration::from_secs(60));
        assert_eq!(unless_cut_off(long, cut_off).await, Err("cut off"));
        assert!(Instant::now() <= cut_at + 2 * CHECKED_EVERY);
    }
}
