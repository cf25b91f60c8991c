//! `Security.Residency`: this node's signed statement of where its data is stored, including the copies at edge sites.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use hansa_consistency::request::Reason;
use hansa_proto::v1;

use crate::failure::Failure;
use crate::residency::Statement;
use crate::service::Service;

impl Service {
    pub(crate) async fn statement(
        self: &Arc<Service>,
        challenge: u64,
    ) -> Result<v1::ResidencyReply, Failure> {
        let names = &self.names();
        let view = self
            .driver
            .durable_view()
            .await
            .map_err(|it| Failure::from_refusal(names.cluster(), it))?;
        let keyspaces = self
            .blocking(move |service| service.border().whereabouts(&*view))
            .await?;
        let foreign_sites = self.foreign_sites().await?;
        // A reader verifies that the signing certificate was valid at this time.
        let at = self.certificate_time().duration_since(UNIX_EPOCH);
        let at = at.unwrap_or_default().as_secs();
        let statement = Statement {
            cluster: names.cluster_id().to_owned(),
            node: names.node_name(self.node).to_owned(),
            region: names.region_name(self.region()).to_owned(),
            nodes: names.members().map(|(_, it)| it.name.clone()).collect(),
            at,
            since: at.saturating_sub(self.started.elapsed().as_secs()),
            challenge: format!("{challenge:016x}"),
            keyspaces: keyspaces
                .map_err(|it| Failure::rejected(Reason::StoreFailed, it.to_string()))?,

            foreign_sites,
        };
        let statement =
            serde_json::to_string(&statement).map_err(|it| Failure::internal(it.to_string()))?;
        let identity = self
            .safeguards()
            .certs
            .as_ref()
            .and_then(|it| it.identity());
        let signed = identity.map(|it| it.sign(&statement)).transpose();
        let signed = signed
            .map_err(|it| Failure::internal(it.to_string()))?
            .unwrap_or_default();
        Ok(v1::ResidencyReply {
            statement,
            certificates: signed.certificates.into_iter().map(Into::into).collect(),
            signature: signed.bytes.into(),
        })
    }
}
