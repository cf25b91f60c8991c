//! Checks that the checked-in generated code matches the `.proto` files. Regenerate it with
//! `HANSA_REWRITE=1 cargo xtask ci --only protobuf`.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::path::{Path, PathBuf};

use prost::Message as _;

/// A crate that contains code generated from `.proto` files.
struct Package {
    /// The crate's directory.
    folder: &'static str,
    /// The `.proto` files, relative to the crate's `proto` directory.
    files: &'static [&'static str],
    /// The directory of the generated code within the crate, and the files in it.
    generated: (&'static str, &'static [&'static str]),
    /// Whether to generate servers and descriptors too.
    served: bool,
}

const PACKAGES: [Package; 2] = [
    Package {
        folder: "proto",
        files: &[
            "hansa/v1/kv.proto",
            "hansa/v1/peer.proto",
            "hansa/v1/admin.proto",
            "hansa/v1/security.proto",
            "hansa/v1/cluster.proto",
            "hansa/v1/sites.proto",
        ],
        generated: ("src/generated", &["hansa.v1.rs", "hansa.v1.bin"]),
        served: true,
    },
    // The part of etcd's API that the harness uses.
    Package {
        folder: "jepsen-like/cluster",
        files: &["etcd.proto"],
        generated: ("src/target/generated", &["etcdserverpb.rs"]),
        served: false,
    },
];

impl Package {
    /// Compiles the protos into a folder, without protoc.
    fn compile(&self, folder: &Path, out: &Path) {
        let descriptors = protox::compile(self.files, [folder.join("proto")]).unwrap();
        if self.served {
            std::fs::write(out.join("hansa.v1.bin"), descriptors.encode_to_vec()).unwrap();
        }
        tonic_prost_build::configure()
            .build_server(self.served)
            // A new RPC must not break existing implementations of a server trait.
            .generate_default_stubs(true)
            // Zero-copy receive of keys, values and stored records.
            .bytes(".")
            // Released with these traits. prost does not derive them for a message that has a repeated message field.
            .type_attribute(".hansa.v1.Hello", "#[derive(Eq, Hash)]")
            .type_attribute(".hansa.v1.Error", "#[derive(Eq, Hash)]")
            .type_attribute(".hansa.v1.KeyspaceInfo", "#[derive(Eq, Hash)]")
            .type_attribute(".hansa.v1.KeyspaceRestore", "#[derive(Eq, Hash)]")
            .type_attribute(".hansa.v1.KeyspaceLink", "#[derive(Eq, Hash)]")
            .type_attribute(".hansa.v1.HubKeyspace", "#[derive(Eq, Hash)]")
            .out_dir(out)
            .compile_fds(descriptors)
            .unwrap();
        if self.served {
            let path = out.join("hansa.v1.rs");
            let code = std::fs::read_to_string(&path).unwrap();
            std::fs::write(path, with_released_stream_types(code)).unwrap();
        }
    }
}

/// Streaming RPCs that were released with an associated type in their server trait: service, RPC and reply message.
const RELEASED_STREAMS: [(&str, &str, &str); 3] = [
    ("Kv", "Pipe", "PipeReply"),
    ("Peer", "Link", "PeerFrame"),
    ("Admin", "ReadShard", "ShardPage"),
];

/// With default methods, tonic returns a boxed stream and omits the associated type, which existing implementations define. This
/// restores the type for the released RPCs. New streaming RPCs stay boxed, because an associated type cannot have a default.
fn with_released_stream_types(mut code: String) -> String {
    for (service, rpc, reply) in RELEASED_STREAMS {
        let boxed = format!("BoxStream<super::{reply}>");
        let header =
            format!("pub trait {service}: std::marker::Send + std::marker::Sync + 'static {{\n");
        let associated_type = format!(
            "{header}        /// Server streaming response type for the {rpc} method.
        type {rpc}Stream: tonic::codegen::tokio_stream::Stream<
                Item = std::result::Result<super::{reply}, tonic::Status>,
            >
            + std::marker::Send
            + 'static;\n"
        );
        for (old, new) in [
            (
                format!("type ResponseStream = {boxed}"),
                format!("type ResponseStream = T::{rpc}Stream"),
            ),
            (boxed, format!("Self::{rpc}Stream")),
            (header, associated_type),
        ] {
            assert_eq!(code.matches(&old).count(), 1, "{old}");
            code = code.replace(&old, &new);
        }
    }
    code
}

#[test]
fn generated_code_matches_the_proto_files() {
    let workspace: PathBuf = [env!("CARGO_MANIFEST_DIR"), "../.."].iter().collect();
    for package in PACKAGES {
        let folder = workspace.join(package.folder);
        let out = tempfile::tempdir().unwrap();
        package.compile(&folder, out.path());
        let (at, names) = package.generated;
        for name in names {
            let now = std::fs::read(out.path().join(name)).unwrap();
            let path = folder.join(at).join(name);
            if std::env::var_os("HANSA_REWRITE").is_some() {
                std::fs::write(&path, now).unwrap();
                continue;
            }
            let written = std::fs::read(&path).unwrap_or_default();
            let path = path.display();
            assert!(
                written == now,
                "{path} is outdated: run `HANSA_REWRITE=1 cargo xtask ci --only protobuf`"
            );
        }
    }
}
