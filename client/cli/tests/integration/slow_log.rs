//! Tests the log of slow requests, with a node in its own process.

use std::fs;
use std::process::Command;

use hansa_test_support::{Running, append_to, log_end, loopback_host, wait_until};
use serde_json::Value as Json;

use crate::nodes::err;

#[test]
fn slow_log_uses_the_threshold_and_names_the_user_and_the_request_id() {
    let (folder, host) = (tempfile::tempdir().unwrap(), loopback_host());
    let topology = format!(
        r#"cluster_id = "slow"
        epoch = 1
        regions = [{{ name = "eu", nodes = [{{ name = "a", peer_address = "{host}:9102", client_address = "{host}:9101" }}] }}]
        keyspaces = [{{ name = "stock", type = "counter", shards = 1 }}]"#
    );
    fs::write(folder.path().join("topology.toml"), topology).unwrap();
    let hansa = |line: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_hansa"));
        command.env_clear().current_dir(folder.path());
        command.args(line.split_whitespace());
        command
    };
    let log = folder.path().join("log");
    let mut serve = hansa(&format!(
        "serve --node a --data-dir data --engine memory --listen {host}:9101 --peer-listen {host}:9102 \
         --metrics-listen off --log-format json --slow-request 0ms"
    ));
    let _node = Running(serve.stderr(append_to(&log)).spawn().unwrap());
    // The node logs only one request per second, so repeat the write until it is that request.
    wait_until(|| {
        let mut write = hansa(&format!(
            "kv incr stock tea 1 --endpoint {host}:9101 -o jsonl"
        ));
        let output = write.output().unwrap();
        let reply: Json = serde_json::from_slice(&output.stdout).map_err(|_| err(&output))?;
        let id = reply["receipt"]["request_id"].as_str().unwrap();
        let text = log_end(&log, 100);
        let line = text.lines().find(|it| it.contains(id));
        let line: Json = serde_json::from_str(line.ok_or_else(|| text.clone())?).unwrap();
        assert_eq!(line["message"], "slow");
        assert_eq!(line["request_id"], id);
        assert_eq!(line["user"], "anonymous");
        Ok(())
    });
}
