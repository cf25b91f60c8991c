//! The tables of allowed dependencies between crates and between modules. To allow a dependency, edit these tables
//! rather than the code that reads them.

/// What one crate of the workspace may depend on.
#[derive(Debug)]
pub(crate) struct CrateRule {
    /// The package.
    pub(crate) name: &'static str,
    /// The workspace crates that it may use. This also restricts dev-dependencies.
    pub(crate) ours: &'static [&'static str],
    /// The external crates that it may use.
    pub(crate) outside: Outside,
}

/// The external crates that a crate may list in its manifest.
#[derive(Debug)]
pub(crate) enum Outside {
    /// All crates except these. Dev-dependencies are not restricted.
    AnyBut(&'static [&'static str]),
    /// Only these crates. Dev-dependencies are not restricted.
    Only(&'static [&'static str]),
}

/// The dependencies shown in `docs/internals/architecture.md`. A crate that is missing here fails the gate.
pub(crate) const CRATES: &[CrateRule] = &[
    CrateRule {
        name: "hansa-proto",
        ours: &[],
        outside: Outside::AnyBut(&["crdts", "fjall", "sled", "clap"]),
    },
    CrateRule {
        name: "hansa-certs",
        ours: &[],
        outside: Outside::AnyBut(&["crdts", "fjall", "sled", "clap"]),
    },
    CrateRule {
        name: "hansa-consistency",
        ours: &[],
        // Transitive dependencies are checked too; see `CORE_CLOSURE`.
        outside: Outside::Only(&[
            "base64",
            "bytes",
            "crdts",
            "siphasher",
            "thiserror",
            "xxhash-rust",
        ]),
    },
    CrateRule {
        name: "hansa-backup",
        // `hansa-sink` links it, so it must not bring in the node or its storage engines.
        ours: &["hansa-proto", "hansa-consistency"],
        outside: Outside::AnyBut(&["fjall", "sled", "clap"]),
    },
    CrateRule {
        name: "hansa-node",
        ours: &[
            "hansa-backup",
            "hansa-certs",
            "hansa-consistency",
            "hansa-proto",
            "hansa-test-support",
        ],
        outside: Outside::AnyBut(&["clap"]),
    },
    CrateRule {
        name: "hansa-dynamodb",
        ours: &["hansa-consistency", "hansa-node", "hansa-proto"],
        outside: Outside::AnyBut(&["crdts", "fjall", "sled", "clap"]),
    },
    CrateRule {
        name: "hansa-client",
        ours: &["hansa-proto", "hansa-certs"],
        outside: Outside::AnyBut(&["crdts", "fjall", "sled", "clap"]),
    },
    CrateRule {
        name: "hansa",
        ours: &[
            "hansa-backup",
            "hansa-certs",
            "hansa-client",
            "hansa-consistency",
            "hansa-dynamodb",
            "hansa-node",
            "hansa-linkproxy",
            "hansa-test-support",
        ],
        outside: Outside::AnyBut(&["crdts", "fjall", "sled"]),
    },
    CrateRule {
        name: "hansa-jepsen-check",
        ours: &["hansa-consistency", "hansa-linkproxy"],
        outside: Outside::AnyBut(&["fjall", "sled", "tokio", "tonic"]),
    },
    CrateRule {
        name: "hansa-jepsen-sim",
        // Neither the SDK nor the cluster crate: `hansa-sim` must build quickly after a change to the core.
        ours: &["hansa-consistency", "hansa-jepsen-check", "hansa-linkproxy"],
        outside: Outside::AnyBut(&["fjall", "sled", "tokio", "tonic"]),
    },
    CrateRule {
        name: "hansa-jepsen-cluster",
        // The harness starts the node's binary and never links the node, so tests cannot access its internals.
        ours: &[
            "hansa-backup",
            "hansa-certs",
            "hansa-client",
            "hansa-consistency",
            "hansa-jepsen-check",
            "hansa-linkproxy",
            "hansa-proto",
        ],
        outside: Outside::AnyBut(&["fjall", "sled"]),
    },
    CrateRule {
        name: "hansa-jepsen-bench",
        ours: &[
            "hansa-client",
            "hansa-consistency",
            "hansa-jepsen-check",
            "hansa-jepsen-cluster",
            "hansa-proto",
        ],
        outside: Outside::AnyBut(&["fjall", "sled"]),
    },
    CrateRule {
        name: "hansa-jepsen",
        ours: &[
            "hansa-client",
            "hansa-consistency",
            "hansa-jepsen-bench",
            "hansa-jepsen-check",
            "hansa-jepsen-cluster",
            "hansa-jepsen-sim",
            "hansa-test-support",
        ],
        outside: Outside::AnyBut(&["fjall", "sled"]),
    },
    CrateRule {
        name: "hansa-linkproxy",
        ours: &[],
        outside: Outside::Only(&[
            "bytes",
            "rustix",
            "socket2",
            "thiserror",
            "tokio",
            "tokio-util",
            "tracing",
        ]),
    },
    CrateRule {
        name: "hansa-test-build",
        ours: &[
            "hansa-client",
            "hansa-dynamodb",
            "hansa-jepsen",
            "hansa-test-support",
        ],
        outside: Outside::AnyBut(&[]),
    },
    CrateRule {
        name: "hansa-test-support",
        ours: &[],
        outside: Outside::Only(&["tokio"]),
    },
    CrateRule {
        name: "hansa-tools",
        ours: &["hansa-consistency"],
        outside: Outside::AnyBut(&[]),
    },
    CrateRule {
        name: "xtask",
        ours: &[],
        outside: Outside::AnyBut(&["tokio", "tonic"]),
    },
];

/// The layers of one crate's modules, lowest first.
///
/// A module may use modules in its own layer and in lower layers. Cycles are never allowed. If a crate has layers,
/// every top-level module must be in one of them. A crate without layers is checked only for cycles.
pub(crate) type Layers = (&'static str, &'static [&'static [&'static str]]);

/// The layers of each crate that declares them. Every crate is checked for cycles, named here or
/// not.
pub(crate) const LAYERS: &[Layers] = &[
    (
        "hansa-consistency",
        &[
            &["limits", "mutants"],
            // Identifiers, encodings and ordering.
            &["clock", "codec", "key", "version"],
            // Differences between two replicas.
            &["sketch"],
            // Writes that a region has lost.
            &["gap"],
            // Sessions, quorums and data placement.
            &["layout", "quorum", "roster", "session", "topology"],
            // Stored data.
            &["conflict", "eviction", "record", "tombstone", "value"],
            &["configuration", "register"],
            &["capability", "found", "port"],
            // Parts of requests and events.
            &["index", "site_rows"],
            // The core's external interface.
            &["message", "request", "task"],
            &["flow"],
            &["availability", "durability", "effect", "event"],
            &["transaction"],
            &["replica", "sites"],
            &["changes"],
        ],
    ),
    (
        "hansa-node",
        &[
            &[
                "background",
                "cipher",
                "disk",
                "format",
                "limits",
                "lock",
                "mutant",
                "permissions",
                "provider",
            ],
            &["health", "identity", "json", "parsing", "store"],
            &["driver", "earlier_defaults", "maintenance", "settings"],
            &[
                "access",
                "audit",
                "certs",
                "dates",
                "defaults",
                "feed",
                "greeting",
                "members",
                "metrics",
                "open",
                "residency",
                "subjects",
                "telemetry",
                "traces",
            ],
            &["failure"],
            &["wire"],
            &["late", "scrub", "service"],
            &["http", "peers"],
            // Above `peers`, because it routes the peer port and re-exports the handshake.
            &["grpc"],
            &["configuration"],
            &["endpoint", "salvage", "server"],
        ],
    ),
];

/// Every package the pure core may be built from. None of them has a clock, a thread, a socket or a
/// random number.
pub(crate) const CORE_CLOSURE: &[&str] = &[
    "hansa-consistency",
    "autocfg",
    "base64",
    "bytes",
    "crdts",
    "num",
    "num-bigint",
    "num-complex",
    "num-integer",
    "num-iter",
    "num-rational",
    "num-traits",
    "proc-macro2",
    "quote",
    "serde",
    "serde_core",
    "serde_derive",
    "siphasher",
    "syn",
    "thiserror",
    "thiserror-impl",
    "unicode-ident",
    "xxhash-rust",
];

/// Packages that the core must never depend on, even if they are added to the list above. The error message names
/// them.
pub(crate) const CORE_NEVER: &[&str] = &[
    "fjall",
    "getrandom",
    "prost",
    "rand",
    "rand_core",
    "rustix",
    "sled",
    "tokio",
    "tonic",
    "tracing",
];

/// What `consistency/clippy.toml` must forbid, by its full path.
pub(crate) const CORE_BANNED_TYPES: &[&str] = &[
    "std::time::Instant",
    "std::time::SystemTime",
    "std::collections::HashMap",
    "std::collections::HashSet",
    "std::thread::JoinHandle",
];

/// As [`CORE_BANNED_TYPES`], for functions.
pub(crate) const CORE_BANNED_METHODS: &[&str] =
    &["std::thread::spawn", "std::thread::sleep", "std::env::var"];
