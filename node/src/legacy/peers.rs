//! The argument lists of [`Peers::start`]. Its signature differs between the two 0.1.0 releases, and both must keep compiling.

use std::sync::Arc;

use tokio::runtime::Handle;

use super::Settings;
use crate::certs::Certs;
use crate::driver::DriverHandle;
use crate::greeting::Greeting;
use crate::peers::{Dialler, Outboxes, Peers};
use crate::service::Service;
use crate::settings::{LiveNames, Names};

/// The arguments of [`Peers::start`] that follow the runtime.
///
/// * `(settings, certs), outboxes, driver, greeting, service` starts links that follow the node's topology as it changes.
/// * `settings, names, outboxes, driver, greeting` starts links without TLS for a fixed topology.
pub trait StartArguments {
    /// Starts the links. Call [`Peers::start`] instead of this method.
    fn start(self, runtime: &Handle) -> Peers;
}

impl StartArguments
    for (
        (&Settings, Option<&Arc<Certs>>),
        Arc<Outboxes>,
        &DriverHandle,
        &Arc<Greeting>,
        &Arc<Service>,
    )
{
    fn start(self, runtime: &Handle) -> Peers {
        let ((settings, certs), outboxes, driver, greeting, service) = self;
        let dialler = Dialler {
            addresses: settings.dial.clone(),
            file: settings.topology.clone(),
            certs: certs.cloned(),
            outboxes,
            driver: driver.clone(),
            greeting: Arc::clone(greeting),
            names: service.live_names().clone(),
            service: Some(Arc::clone(service)),
        };
        dialler.start(runtime)
    }
}

impl StartArguments
    for (
        &Settings,
        &Arc<Names>,
        Arc<Outboxes>,
        &DriverHandle,
        &Arc<Greeting>,
    )
{
    fn start(self, runtime: &Handle) -> Peers {
        let (settings, names, outboxes, driver, greeting) = self;
        let dialler = Dialler {
            addresses: settings.dial.clone(),
            file: settings.topology.clone(),
            certs: None,
            outboxes,
            driver: driver.clone(),
            greeting: Arc::clone(greeting),
            names: LiveNames::new(Arc::clone(names)),
            service: None,
        };
        dialler.start(runtime)
    }
}

#[doc(hidden)]
impl Peers {
    /// Dials every peer on `runtime`, and tells the driver when a link comes up or breaks.
    ///
    /// Two argument lists are accepted, one for each released signature. See [`StartArguments`].
    pub fn start<A, B, C, D, E>(runtime: &Handle, a: A, b: B, c: C, d: D, e: E) -> Peers
    where
        (A, B, C, D, E): StartArguments,
    {
        (a, b, c, d, e).start(runtime)
    }
}
