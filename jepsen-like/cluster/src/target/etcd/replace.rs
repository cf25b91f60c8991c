//! Replaces an etcd member that lost its data, by removing it from the cluster and adding an empty member.
//!
//! etcd's documentation forbids restarting such a member with its old identity: it could vote twice in one term, and
//! would lack writes that it had acknowledged.

use std::time::{Duration, Instant};

use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use super::api::cluster_client::ClusterClient;
use super::api::{MemberAddRequest, MemberListRequest, MemberRemoveRequest};

/// The pause between attempts. etcd rejects the change until the other members have been connected for 5 s.
const AGAIN_AFTER: Duration = Duration::from_millis(200);

/// Replaces the member that advertises this peer URL with an empty member, without starting it. The call can be repeated
/// after an error.
///
/// # Errors
/// Returns the last error after `within`.
pub(super) async fn replace(
    through: &ClusterClient<Channel>,
    peer_url: &str,
    within: Duration,
) -> Result<(), String> {
    let begun = Instant::now();
    loop {
        let left = within.saturating_sub(begun.elapsed());
        let why = match timeout(left, attempt(through.clone(), peer_url)).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(status)) => format!("{:?}: {}", status.code(), status.message()),
            Err(_) => format!("no answer within {within:?}"),
        };
        if begun.elapsed() + AGAIN_AFTER >= within {
            return Err(why);
        }
        sleep(AGAIN_AFTER).await;
    }
}

async fn attempt(mut api: ClusterClient<Channel>, peer_url: &str) -> Result<(), tonic::Status> {
    let list = api.member_list(MemberListRequest {}).await?.into_inner();
    // This also removes a member that an earlier attempt added but never started.
    let mut all = list.members.into_iter();
    if let Some(old) = all.find(|member| member.peer_urls.iter().any(|it| it == peer_url)) {
        api.member_remove(MemberRemoveRequest { id: old.id })
            .await?;
    }
    let peer_urls = vec![peer_url.to_owned()];
    api.member_add(MemberAddRequest { peer_urls }).await?;
    Ok(())
}
