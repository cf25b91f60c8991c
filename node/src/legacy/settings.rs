//! The released settings, and the functions that take them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::Described;
use crate::configuration::initial_names;
use crate::provider::Provider;
use crate::server::{Listeners, ServeError, run};
use crate::settings::{
    Console, HttpSettings, Join, LogFormat, Names, Origin, Partial, Plain, Problem, Protections,
    SettingsError, StorageSettings, TopologySettings, TopologySpec, Zones,
};
use crate::store::Engine;
use crate::unstable as new;

/// Declares the released settings, whose successor has the same fields and more.
macro_rules! settings {
    ($($field:ident: $type:ty,)+) => {
        #[derive(Clone, PartialEq, Eq, Debug)]
        pub struct Settings {
            $(pub $field: $type,)+
        }

        impl Settings {
            fn of(settings: new::Settings) -> Settings {
                Settings { $($field: settings.$field,)+ }
            }

            fn successor(&self) -> Result<new::Settings, SettingsError> {
                let released = self.clone();
                Ok(new::Settings { $($field: released.$field,)+ ..new::Settings::defaults()? })
            }
        }
    };
}

settings! {
    node: String,
    data_dir: PathBuf,
    listen: SocketAddr,
    peer_listen: SocketAddr,
    metrics_listen: Option<SocketAddr>,
    console: Console,
    certs: Option<PathBuf>,
    plain: Plain,
    keys: Option<Provider>,
    engine: Engine,
    log_bytes: u64,
    log_age: Duration,
    history: Duration,
    history_bytes: u64,
    format_max: Option<u8>,
    log_format: LogFormat,
    log_level: String,
    traces: Option<String>,
    reflection: bool,
    topology: TopologySettings,
    protections: Protections,
    witnesses: BTreeSet<String>,
    is_fetched: bool,
    dial: BTreeMap<String, String>,
    rebuild: bool,
    join: Join,
    region: Option<String>,
    advertise: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Loaded {
    pub settings: Settings,
    pub origins: Vec<(&'static str, String, Origin)>,
}

/// Rejects the settings of an edge site, because the node would run without its link.
fn without_hub(settings: new::Settings) -> Result<new::Settings, SettingsError> {
    if settings.hub.is_none() {
        return Ok(settings);
    }
    let what = "the settings describe an edge site, which this type cannot represent";
    Err(Problem::new(
        "hub",
        what,
        "start the site with `hansa serve`, or remove `hub`",
    )
    .into())
}

impl Settings {
    pub fn new(
        node: &str,
        data_dir: PathBuf,
        topology: TopologySettings,
    ) -> Result<Settings, SettingsError> {
        new::Settings::new(node, data_dir, topology).map(Settings::of)
    }

    pub fn load(
        flags: Partial,
        environment: Partial,
        file: Partial,
    ) -> Result<Loaded, SettingsError> {
        let origins = Partial::merge(flags.clone(), environment.clone(), file.clone()).origins();
        let settings = without_hub(new::Settings::load(flags, environment, file)?)?;
        settings.topology_file().without_zones()?;
        Ok(Loaded {
            settings: Settings::of(settings),
            origins,
        })
    }

    pub fn load_joining(
        flags: Partial,
        environment: Partial,
        file: Partial,
    ) -> Result<Option<Loaded>, SettingsError> {
        let origins = Partial::merge(flags.clone(), environment.clone(), file.clone()).origins();
        let settings = new::Settings::load_joining(flags, environment, file)?;
        Ok(settings
            .map(without_hub)
            .transpose()?
            .map(Settings::of)
            .map(|settings| Loaded { settings, origins }))
    }

    pub fn described(&self) -> Described {
        Described {
            topology: self.topology.clone(),
            protections: self.protections.clone(),
            witnesses: self.witnesses.clone(),
        }
    }

    pub fn check(&self) -> Result<(), SettingsError> {
        self.successor()?.check()
    }

    pub fn names(&self) -> Result<Arc<Names>, SettingsError> {
        self.successor()?.names()
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ServerSettings {
    pub node: Settings,
    pub storage: StorageSettings,
    pub http: HttpSettings,
    pub zones: Zones,
    pub joining_zone: Option<String>,
    regional: BTreeSet<String>,
}

impl From<Settings> for ServerSettings {
    fn from(node: Settings) -> ServerSettings {
        ServerSettings {
            node,
            storage: StorageSettings::default(),
            http: HttpSettings::default(),
            zones: Zones::new(),
            regional: BTreeSet::new(),
            joining_zone: None,
        }
    }
}

impl ServerSettings {
    fn of(it: new::Settings) -> ServerSettings {
        ServerSettings {
            storage: it.storage.clone(),
            http: it.http.clone(),
            zones: it.zones.clone(),
            regional: it.regional.clone(),
            joining_zone: it.joining_zone.clone(),
            node: Settings::of(it),
        }
    }

    fn successor(&self) -> Result<new::Settings, SettingsError> {
        let it = self.clone();
        Ok(new::Settings {
            storage: it.storage,
            http: it.http,
            zones: it.zones,
            regional: it.regional,
            joining_zone: it.joining_zone,
            ..it.node.successor()?
        })
    }

    pub fn load(
        flags: Partial,
        environment: Partial,
        file: Partial,
    ) -> Result<ServerSettings, SettingsError> {
        new::Settings::load(flags, environment, file)
            .and_then(without_hub)
            .map(ServerSettings::of)
    }

    pub fn load_joining(
        flags: Partial,
        environment: Partial,
        file: Partial,
    ) -> Result<Option<ServerSettings>, SettingsError> {
        let settings = new::Settings::load_joining(flags, environment, file)?;
        Ok(settings
            .map(without_hub)
            .transpose()?
            .map(ServerSettings::of))
    }

    pub fn topology(&self) -> TopologySpec {
        TopologySpec {
            zones: self.zones.clone(),
            regional: self.regional.clone(),
            ..self.node.described().into()
        }
    }

    pub fn names(&self) -> Result<Arc<Names>, SettingsError> {
        self.successor()?.names()
    }
}

pub fn names_at_start(settings: &Settings) -> Result<Arc<Names>, SettingsError> {
    initial_names(&settings.successor()?)
}

pub fn startup_names(settings: &ServerSettings) -> Result<Arc<Names>, SettingsError> {
    initial_names(&settings.successor()?)
}

#[doc(hidden)]
impl Listeners {
    pub fn bind(settings: &Settings) -> Result<Listeners, ServeError> {
        Listeners::open(&settings.successor()?)
    }
}

pub async fn serve(
    settings: Settings,
    shutdown: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    let listeners = Listeners::bind(&settings)?;
    serve_on(settings, listeners, shutdown).await
}

pub async fn serve_on(
    settings: Settings,
    listeners: Listeners,
    shutdown: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    run(settings.successor()?, listeners, shutdown).await
}

pub async fn serve_with(
    complete: ServerSettings,
    listeners: Listeners,
    shutdown: impl Future<Output = ()>,
) -> Result<(), ServeError> {
    run(complete.successor()?, listeners, shutdown).await
}
