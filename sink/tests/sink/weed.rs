//! SeaweedFS, an S3-compatible store, on loopback.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use object_store::ObjectStoreExt as _;
use object_store::aws::{AmazonS3, AmazonS3Builder};

use crate::world::{Running, until};

/// The store's dummy credentials, as environment variables.
pub(crate) const KEYS: [(&str, &str); 2] = [
    ("AWS_ACCESS_KEY_ID", "test"),
    ("AWS_SECRET_ACCESS_KEY", "test"),
];

/// Returns the SeaweedFS binary, or reports that the test is not run.
pub(crate) fn binary(test: &str) -> Option<PathBuf> {
    let binary = env::var_os("HANSA_SINK_WEED");
    if binary.is_none() {
        println!("not run: {test}: HANSA_SINK_WEED names no SeaweedFS binary");
    }
    binary.map(PathBuf::from)
}

/// A store, which is killed when this is dropped.
pub(crate) struct Weed {
    _process: Running,
    pub(crate) endpoint: String,
}

impl Weed {
    /// Starts a store that keeps its files in `folder`. It uses `s3_port` and the next seven ports.
    pub(crate) fn start(binary: &Path, folder: &Path, s3_port: u16) -> Weed {
        Weed::start_with(binary, folder, s3_port, &[])
    }

    /// Like [`Weed::start`], but the store also accepts requests without a signature, for clients whose clocks are faked.
    #[cfg(feature = "delta")]
    pub(crate) fn start_with_unsigned_access(binary: &Path, folder: &Path, s3_port: u16) -> Weed {
        let identities = r#"{"identities": [
            {"name": "anonymous", "actions": ["Read", "Write", "List"]},
            {"name": "test", "actions": ["Admin"], "credentials": [{"accessKey": "test", "secretKey": "test"}]}
        ]}"#;
        std::fs::write(folder.join("s3.json"), identities).unwrap();
        Weed::start_with(binary, folder, s3_port, &["-s3.config=s3.json"])
    }

    fn start_with(binary: &Path, folder: &Path, s3_port: u16, options: &[&str]) -> Weed {
        let mut command = Command::new(binary);
        command
            .env_clear()
            .env("HOME", folder)
            .envs(KEYS)
            .current_dir(folder);
        command.args([
            "server",
            "-s3",
            "-dir=.",
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
        ]);
        command.args([
            "-master.telemetry=false",
            "-master.peers=none",
            "-s3.port.iceberg=0",
        ]);
        command.args([
            "-master.volumeSizeLimitMB=16",
            "-volume.max=20",
            "-volume.minFreeSpace=0",
        ]);
        command.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
        for (port, server) in (s3_port..)
            .step_by(2)
            .zip(["s3", "master", "volume", "filer"])
        {
            command.arg(format!("-{server}.port={port}"));
            command.arg(format!("-{server}.port.grpc={}", port + 1));
        }
        command.args(options);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        Weed {
            _process: command.spawn().map(Running).unwrap(),
            endpoint: format!("http://127.0.0.1:{s3_port}"),
        }
    }

    /// Waits until the store accepts writes to a bucket. SeaweedFS creates the bucket on the first write.
    pub(crate) async fn bucket(&self, name: &str) -> AmazonS3 {
        let bucket = AmazonS3Builder::new()
            .with_endpoint(&self.endpoint)
            .with_allow_http(true)
            .with_bucket_name(name)
            .with_access_key_id(KEYS[0].1)
            .with_secret_access_key(KEYS[1].1)
            .build()
            .unwrap();
        until("SeaweedFS", async || {
            bucket.put(&"ready".into(), "ready".into()).await.is_ok()
        })
        .await;
        bucket
    }
}
