//! The listing of indexes at one node, for tools that choose the node themselves.

use hansa_proto::v1;

use super::Admin;
use crate::error::{Applied, Error};

impl Admin {
    /// Lists the indexes of all keyspaces, like [`Client::list_all_indexes`](crate::Client::list_all_indexes).
    ///
    /// # Errors
    ///
    /// Fails if the node does not respond in time.
    pub async fn list_indexes(&self) -> Result<Vec<v1::IndexInfo>, Error> {
        // The node may wait until this deadline for the progress of an unreachable peer.
        let deadline_ms = (self.time / 2).as_millis().clamp(1, 60_000) as u32;
        let request = v1::IndexesRequest {
            options: Some(v1::RequestOptions {
                deadline_ms,
                ..v1::RequestOptions::default()
            }),
            ..v1::IndexesRequest::default()
        };
        let mut client = self.kv.clone();
        let reply = self.bounded(client.indexes(request), Applied::No);
        Ok(reply.await?.indexes)
    }
}
