//! Serves `Admin.SetLink` on the demo's admin port. `hansa admin cut` calls it to disconnect a region or an edge site, and
//! `hansa admin heal` to reconnect it. Both act on the *links*, which are the TCP proxies between the demo's regions.

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use hansa_node::grpc::admin::{LinkChange, Links as Controls, serve_links};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::links::{CutDirection, Links};
use super::shape::{CutTarget, region_index, site_name};

/// Applies cut and heal requests to the links, and reports them to the live view.
struct LinkController {
    links: Arc<Links>,
    news: mpsc::UnboundedSender<String>,
}

impl LinkController {
    /// Finds a region or a running edge site by its name.
    fn target(&self, name: &str) -> Result<CutTarget, String> {
        let count = self.links.sites();
        let sites = match count {
            0 => "it runs without --sites".to_owned(),
            1 => format!("its only site is {}", site_name(0)),
            _ => format!("its sites are {} to {}", site_name(0), site_name(count - 1)),
        };
        match name.parse::<CutTarget>() {
            Ok(CutTarget::Site(site)) if site >= count => {
                Err(format!("the demo has no site `{name}`; {sites}"))
            }
            Ok(target) => Ok(target),
            Err(error) if count == 0 => Err(error.to_string()),
            Err(error) => Err(format!("{error}, and {sites}")),
        }
    }

    fn apply_change(&self, change: &LinkChange) -> Result<u32, String> {
        let target = self.target(&change.region)?;
        let index = |name: &str| region_index(name).map_err(|error| error.to_string());
        let peer = change.peer_region.as_deref().map(index).transpose()?;
        let way = match (change.inbound, change.outbound) {
            (true, false) => CutDirection::Inbound,
            (false, true) => CutDirection::Outbound,
            _ => CutDirection::Both,
        };
        let changed = match (target, peer) {
            (_, None) => self.links.set_all(target, way, change.cut),
            (CutTarget::Site(_), Some(_)) => {
                return Err("an edge site has only one link; omit the peer region".to_owned());
            }
            (CutTarget::Region(region), Some(peer)) if peer == region => {
                return Err(
                    "a region does not have a link to itself; specify a different peer region"
                        .to_owned(),
                );
            }
            (CutTarget::Region(region), peer) => self.links.set(region, peer, way, change.cut),
        };
        let done = if change.cut { "cut" } else { "healed" };
        // Sending fails only if the demo's live view has ended, in which case the message is not needed.
        let _ = self.news.send(format!(
            "{done} {}: {changed} link directions",
            change.region
        ));
        Ok(changed)
    }
}

impl Controls for LinkController {
    // This is the signature that `async_trait` would generate. The future is ready immediately.
    fn set<'controller, 'answer>(
        &'controller self,
        change: LinkChange,
    ) -> Pin<Box<dyn Future<Output = Result<u32, String>> + Send + 'answer>>
    where
        'controller: 'answer,
        Self: 'answer,
    {
        let done = self.apply_change(&change);
        Box::pin(async move { done })
    }
}

/// The running admin service. Dropping it stops the service.
pub(crate) struct AdminServer(JoinHandle<()>);

impl AdminServer {
    /// Serves on `address`, and reports each change to `news`.
    ///
    /// # Errors
    /// If the port cannot be bound.
    pub(crate) async fn serve(
        address: SocketAddr,
        links: Arc<Links>,
        news: mpsc::UnboundedSender<String>,
    ) -> Result<AdminServer> {
        let listener = TcpListener::bind(address).await.with_context(|| {
            format!(
                "cannot start the demo's admin service on {address}; use --port-base to choose \
                 different ports"
            )
        })?;
        let controller: Arc<dyn Controls> = Arc::new(LinkController {
            links,
            news: news.clone(),
        });
        Ok(AdminServer(tokio::spawn(async move {
            let served = serve_links(listener, controller, std::future::pending()).await;
            if let Err(error) = served {
                let _ = news.send(format!("the demo's admin service stopped: {error}"));
            }
        })))
    }
}

impl Drop for AdminServer {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hansa_client::Admin;
    use hansa_client::admin::{LinkDirection, LinkState};

    use super::super::links::{count, plan};
    use super::super::ports::{BASE_DEFAULT, Ports};
    use super::super::shape::Shape;
    use super::*;

    async fn links() -> Arc<Links> {
        let shape = Shape::new(1, &[]);
        let ports = Ports::new(BASE_DEFAULT, shape.nodes(), count(&shape)).unwrap();
        let mut plan = plan(&shape, ports);
        for link in &mut plan {
            link.listen.set_port(0);
        }
        let mut links = Links::start(&shape, &plan).await.unwrap();
        links
            .add_site(plan[0].listen, plan[0].target)
            .await
            .unwrap();
        Arc::new(links)
    }

    #[tokio::test]
    async fn a_site_is_cut_and_healed_by_its_name() {
        let controller = LinkController {
            links: links().await,
            news: mpsc::unbounded_channel().0,
        };
        let apply = |name: &str, inbound: bool, cut: bool| {
            controller.apply_change(&LinkChange {
                region: name.to_owned(),
                peer_region: None,
                inbound,
                outbound: true,
                cut,
            })
        };
        assert_eq!(apply("shop-1", true, true), Ok(2));
        assert_eq!(controller.links.cut_now(), ["shop-1"]);
        assert_eq!(apply("shop-1", false, false), Ok(1));
        assert_eq!(controller.links.cut_now(), ["shop-1 (inbound)"]);
        assert_eq!(apply("shop-1", true, false), Ok(1));
        assert!(controller.links.cut_now().is_empty());
        let error = apply("shop-2", true, true).unwrap_err();
        assert!(error.contains("its only site is shop-1"), "{error}");
    }

    #[tokio::test]
    async fn link_changes_are_applied_and_reported() {
        let links = links().await;
        let (news, mut told) = mpsc::unbounded_channel();
        // The service binds the port itself, so pick a port that was free a moment ago.
        let free = TcpListener::bind("127.0.0.1:0")
            .await
            .unwrap()
            .local_addr()
            .unwrap();
        let _orders = AdminServer::serve(free, links.clone(), news).await.unwrap();
        let admin = Admin::connect(&format!("http://{free}"), Duration::from_secs(5))
            .await
            .unwrap();
        let both = LinkDirection::Unspecified;
        let cut = admin.set_link("ap-northeast", LinkState::Cut, both).await;
        assert_eq!(cut.unwrap(), 8);
        assert_eq!(links.cut_now(), ["ap-northeast"]);
        assert_eq!(
            told.recv().await.unwrap(),
            "cut ap-northeast: 8 link directions"
        );
        let healed = admin
            .set_link("ap-northeast", LinkState::Healed, both)
            .await;
        assert_eq!(healed.unwrap(), 8);
        assert!(links.cut_now().is_empty());
        let error = admin
            .set_link("mars", LinkState::Cut, both)
            .await
            .unwrap_err();
        assert!(
            error
                .message()
                .contains("us-east, eu-central, ap-northeast"),
            "{error}"
        );
    }
}
