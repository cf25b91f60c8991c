//! Builds a client from the configured endpoints and credentials.

use std::path::PathBuf;

use anyhow::ensure;
use hansa_client::{Builder, Certs, Client, Error, split_endpoint};

/// Whether a node has rejected the credentials, or their absence.
pub(crate) fn is_unauthenticated(error: &anyhow::Error) -> bool {
    let mut causes = error.chain().filter_map(|it| it.downcast_ref::<Error>());
    causes.any(|it| it.reason() == "UNAUTHENTICATED")
}

/// How the cluster is reached.
#[derive(clap::Args, Clone)]
pub(crate) struct ConnectionOptions {
    /// Connect to these nodes (comma-separated, each URL or REGION=URL)
    #[arg(long, env = "HANSA_ENDPOINTS", value_delimiter = ',', required = true)]
    pub(crate) endpoints: Vec<String>,
    /// Prefer nodes in this region
    #[arg(long, env = "HANSA_REGION")]
    pub(crate) region: Option<String>,
    /// Use TLS with the certificates in this directory (must contain ca.crt)
    #[arg(long, env = "HANSA_CERTS")]
    pub(crate) certs: Option<PathBuf>,
    /// Authenticate with USER.crt and USER.key from the certificate directory
    #[arg(long, env = "HANSA_USER")]
    pub(crate) user: Option<String>,
    /// Authenticate with the token in this file instead of a client certificate
    #[arg(long)]
    pub(crate) token_file: Option<PathBuf>,
}

impl ConnectionOptions {
    pub(crate) async fn client(&self) -> anyhow::Result<Client> {
        Ok(self.builder()?.build().await?)
    }

    pub(crate) fn builder(&self) -> anyhow::Result<Builder> {
        let mut builder = Client::builder();
        for endpoint in &self.endpoints {
            builder = match split_endpoint(endpoint) {
                (Some(region), url) => builder.endpoint(region, self.url(url)),
                (None, url) => builder.endpoint_anywhere(self.url(url)),
            };
        }
        if let Some(region) = &self.region {
            builder = builder.region(region);
        }
        ensure!(
            self.user.is_none() || self.certs.is_some(),
            "`user` needs `certs`: set it to the directory that contains the user's certificate"
        );
        ensure!(
            self.user.is_none() || self.token_file.is_none(),
            "both a user and a token file are set: remove one of them"
        );
        if let Some(folder) = &self.certs {
            builder = builder.certs(self.user.iter().fold(Certs::new(folder), Certs::user));
        }
        if let Some(file) = &self.token_file {
            builder = builder.token_file(file);
        }
        Ok(builder)
    }

    /// The URLs of the endpoints, without their regions.
    pub(crate) fn urls(&self) -> Vec<String> {
        let url = |it: &String| self.url(split_endpoint(it).1);
        self.endpoints.iter().map(url).collect()
    }

    /// As in the `hansa` CLI, an address without a scheme uses TLS if certificates are configured.
    pub(crate) fn url(&self, address: &str) -> String {
        let address = address.trim();
        match (address.contains("://"), &self.certs) {
            (true, _) => address.to_owned(),
            (false, Some(_)) => format!("https://{address}"),
            (false, None) => format!("http://{address}"),
        }
    }
}
