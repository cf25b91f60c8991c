//! A hub, by default of one node, and one edge site in this process.

use std::fmt::Debug;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use hansa_node::access::Token;
use hansa_node::server::Listeners;
use hansa_node::settings::{Partial, Settings};
use hansa_node::store::Engine;
use hansa_proto::v1;
use hansa_proto::v1::security_client::SecurityClient;
use hansa_proto::v1::sites_client::SitesClient;
use serde_json::{Value, json};
use tempfile::TempDir;
use tonic::Status;
use tonic::transport::{Channel, Endpoint};
use tonic_types::StatusExt as _;

use crate::nodes::support::{Client, Cluster, PATIENCE, Running, until};

pub(super) struct Shop {
    pub(super) hub: Cluster,
    pub(super) token: String,
    pub(super) data_dir: PathBuf,
    stored_token: Token,
    dir: TempDir,
    site: Option<(Running, String)>,
}

pub(super) fn grants() -> Value {
    json!([
        {"may": ["download"], "keyspace": "things", "prefix": "down/"},
        {"may": ["upload"], "keyspace": "things", "prefix": "{user}/"},
        {"may": ["download", "upload"], "keyspace": "counter"},
        {"may": ["download"], "keyspace": "set"},
        {"may": ["download"], "keyspace": "map"},
    ])
}

fn channel(address: &str) -> Channel {
    Endpoint::from_shared(format!("http://{address}"))
        .unwrap()
        .connect_lazy()
}

pub(super) fn reason<T: Debug>(outcome: Result<T, Status>) -> String {
    outcome
        .unwrap_err()
        .get_details_error_info()
        .unwrap()
        .reason
}

/// Polls until `look` returns `expected`.
pub(super) async fn becomes<T: PartialEq + Debug>(expected: T, mut look: impl AsyncFnMut() -> T) {
    let began = Instant::now();
    loop {
        let seen = look().await;
        if seen == expected {
            return;
        }
        assert!(
            began.elapsed() < PATIENCE,
            "{seen:?} instead of {expected:?}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

impl Shop {
    /// Starts a hub whose user `shop` has these grants.
    pub(super) async fn with_grants(grants: Value, change: impl FnOnce(&mut Settings)) -> Shop {
        let hub = Cluster::start_with(1, Engine::Fjall, |all| change(&mut all[0]));
        Shop::with_hub(hub, grants).await
    }

    pub(super) async fn with_hub(hub: Cluster, grants: Value) -> Shop {
        hub.client(0)
            .await
            .put_when_there_is_a_quorum("first", "")
            .await;
        let (stored_token, token) = Token::fresh("shop", u64::from(u32::MAX));
        let dir = tempfile::tempdir().unwrap();
        let shop = Shop {
            hub,
            token,
            stored_token,
            data_dir: dir.path().join("data"),
            dir,
            site: None,
        };
        std::fs::write(shop.dir.path().join("token"), &shop.token).unwrap();
        shop.grant(grants).await;
        shop
    }

    pub(super) async fn grant(&self, grants: Value) {
        let mut security = SecurityClient::new(self.hub_channel());
        let version = security
            .access(v1::AccessRequest::default())
            .await
            .unwrap()
            .into_inner()
            .version;
        let rules = json!({
            "format": 1,
            "version": version,
            "roles": {"all": [{"may": ["read", "write", "operate", "access", "backup"]}], "shop": grants},
            "users": {"anonymous": {"roles": ["all"]}, "shop": {"roles": ["shop"], "tokens": [self.stored_token]}},
        });
        // The first rules are rejected until all nodes have confirmed that they can enforce them.
        until(async || {
            let rules = rules.to_string();
            let mut security = SecurityClient::new(self.hub_channel());
            security.set_access(v1::SetAccessRequest { rules }).await
        })
        .await;
    }

    pub(super) fn hub_channel(&self) -> Channel {
        channel(&self.hub.settings(0).listen.to_string())
    }

    pub(super) fn site_channel(&self) -> Channel {
        channel(&self.site.as_ref().unwrap().1)
    }

    /// Starts the site, or restarts it, with these further settings.
    pub(super) async fn start_site(&mut self, more: &[(&'static str, &str)]) -> Client {
        self.stop_site().await;
        let path = |name| self.dir.path().join(name).display().to_string();
        let flags = [
            ("hub", format!("http://{}", self.hub.settings(0).listen)),
            ("token_file", path("token")),
            ("data_dir", self.data_dir.display().to_string()),
            ("listen", "127.0.0.1:0".to_owned()),
            ("metrics_listen", "off".to_owned()),
        ];
        let flags = Partial::flags(
            flags
                .into_iter()
                .chain(more.iter().map(|it| (it.0, it.1.to_owned()))),
        )
        .unwrap();
        let mut settings = Settings::load(flags, Partial::default(), Partial::default()).unwrap();
        let listeners = Listeners::open(&settings).unwrap();
        let address = listeners.client_address().unwrap();
        settings.prepare_site(address).unwrap();
        self.site = Some((Running::start(settings, listeners), address.to_string()));
        Client::connect(&address.to_string()).await
    }

    pub(super) async fn stop_site(&mut self) {
        if let Some((site, _)) = self.site.take() {
            site.stop().await.unwrap();
        }
    }

    pub(super) async fn status(&self) -> v1::HubStatus {
        let mut sites = SitesClient::new(self.site_channel());
        sites
            .list(v1::ListSitesRequest {})
            .await
            .unwrap()
            .into_inner()
            .hub
            .unwrap()
    }

    /// Waits until the site is online, has loaded all its keyspaces and has sent all its writes.
    pub(super) async fn settled(&self) {
        let look = async || {
            let status = self.status().await;
            let is_loaded =
                !status.keyspaces.is_empty() && status.keyspaces.iter().all(|it| !it.loading);
            (status.state, is_loaded, status.unsent_bytes)
        };
        becomes(("online".to_owned(), true, 0), look).await;
    }

    pub(super) async fn stop(mut self) {
        self.stop_site().await;
        self.hub.stop_all().await;
    }
}

/// Calls for any keyspace, at the default level.
impl Client {
    pub(super) async fn put_for(
        &mut self,
        key: &str,
        value: &str,
        ttl_ms: u64,
    ) -> Result<(), Status> {
        let request = v1::PutRequest {
            keyspace: "things".to_owned(),
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            ttl_ms,
            ..v1::PutRequest::default()
        };
        self.kv.put(request).await.map(drop)
    }

    /// The rows under a prefix in key order, without their etags, which differ between clusters.
    pub(super) async fn rows(&mut self, keyspace: &str, prefix: &str) -> Vec<v1::ScanRow> {
        let mut request = v1::ScanRequest {
            keyspace: keyspace.to_owned(),
            key_prefix: prefix.to_owned().into(),
            ..v1::ScanRequest::default()
        };
        let mut rows = Vec::new();
        loop {
            let page = self.kv.scan(request.clone()).await.unwrap().into_inner();
            rows.extend(page.rows.into_iter().map(|it| v1::ScanRow {
                etag: Vec::new().into(),
                ..it
            }));
            if page.next_page_token.is_empty() {
                rows.sort_by(|a, b| a.key.cmp(&b.key));
                return rows;
            }
            request.page_token = page.next_page_token;
        }
    }
}
