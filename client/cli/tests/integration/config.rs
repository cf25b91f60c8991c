//! `config`, `completions` and the help texts.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use hansa_node::configuration::fetched_file;
use hansa_node::identity::Identity;
use hansa_node::settings::TopologySpec;
use rustix::process::{Pid, Signal, kill_process};

fn hansa(folder: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_hansa"));
    command.env_clear().current_dir(folder).args(arguments);
    command.output().unwrap()
}

fn text(bytes: &[u8]) -> &str {
    str::from_utf8(bytes).unwrap()
}

#[test]
fn files_from_config_init_pass_config_check() {
    let folder = tempfile::tempdir().unwrap();
    let made = hansa(folder.path(), &["config", "init", "new"]);
    assert_eq!(made.status.code(), Some(0), "{}", text(&made.stderr));
    let checked = hansa(
        folder.path(),
        &["config", "check", "--config", "new/node.toml"],
    );
    assert_eq!(checked.status.code(), Some(0), "{}", text(&checked.stderr));
    assert!(text(&checked.stdout).starts_with("ok: node "));
    let again = hansa(folder.path(), &["config", "init", "new"]);
    assert_eq!(again.status.code(), Some(2), "nothing is overwritten");
}

#[test]
fn note_on_a_full_standard_error_does_not_fail_the_command() {
    let folder = tempfile::tempdir().unwrap();
    hansa(folder.path(), &["config", "init"]);
    // A file in place of the data directory causes a note.
    let check = [
        "config",
        "check",
        "--config",
        "node.toml",
        "--data-dir",
        "node.toml",
    ];
    let checked = hansa(folder.path(), &check);
    assert!(
        text(&checked.stderr).contains("was not checked"),
        "{checked:?}"
    );
    let checked = Command::new(env!("CARGO_BIN_EXE_hansa"))
        .args(check)
        .env_clear()
        .current_dir(folder.path())
        .stderr(fs::File::options().write(true).open("/dev/full").unwrap())
        .output()
        .unwrap();
    assert_eq!(checked.status.code(), Some(0));
}

/// All `node*.toml` below a folder.
fn node_files(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if path.is_dir() {
            node_files(&path, found);
        } else if name.starts_with("node") && name.ends_with(".toml") {
            found.push(path);
        }
    }
}

#[test]
fn files_in_deploy_pass_config_check() {
    let deploy = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy");
    let mut files = Vec::new();
    node_files(&deploy, &mut files);
    assert!(files.len() >= 4, "three regions and a service: {files:?}");
    for file in files {
        let file = file.to_str().unwrap();
        // Check with `--certs off`, because the certificates exist only after an operator has created them during deployment.
        let check = [
            "config",
            "check",
            "--certs=off",
            "--insecure",
            "--config",
            file,
        ];
        let checked = hansa(&deploy, &check);
        assert_eq!(checked.status.code(), Some(0), "{}", text(&checked.stderr));
    }
}

#[test]
fn the_error_for_an_invalid_setting_names_file_line_and_field() {
    let folder = tempfile::tempdir().unwrap();
    hansa(folder.path(), &["config", "init"]);
    let path = folder.path().join("node.toml");
    let broken = format!(
        "{}\nengin = \"fjall\"\n",
        fs::read_to_string(&path).unwrap()
    );
    fs::write(&path, &broken).unwrap();
    let checked = hansa(folder.path(), &["config", "check", "--config", "node.toml"]);
    assert_eq!(checked.status.code(), Some(2));
    let said = text(&checked.stderr);
    let line = format!("node.toml, line {}", broken.lines().count());
    assert!(said.contains(&line) && said.contains("engin"), "{said}");
    // The node also fails to start with this file.
    let serve = hansa(folder.path(), &["serve", "--config", "node.toml"]);
    assert_eq!(serve.status.code(), Some(2));
}

/// Runs `config check` on `new/node.toml` with these environment variables. Returns the exit code, and standard output followed by standard
/// error.
fn checked(folder: &Path, variables: &[(&str, &str)]) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_hansa"));
    command.env_clear().envs(variables.iter().copied());
    command.args(["config", "check", "--config", "new/node.toml"]);
    let output = command.current_dir(folder).output().unwrap();
    let said = format!("{}{}", text(&output.stdout), text(&output.stderr));
    (output.status.code(), said)
}

#[test]
fn config_check_rejects_misspelled_environment_variables() {
    let folder = tempfile::tempdir().unwrap();
    hansa(folder.path(), &["config", "init", "new"]);
    for (name, meant) in [
        ("HANSA_DATADIR", "did you mean HANSA_DATA_DIR?"),
        ("HANSA_LOGLEVEL", "did you mean HANSA_LOG_LEVEL?"),
        ("HANSA_ENDPOINT", "did you mean HANSA_ENDPOINTS?"),
    ] {
        let (code, said) = checked(folder.path(), &[(name, "x")]);
        assert!(
            code == Some(2) && said.contains(name) && said.contains(meant),
            "{said}"
        );
    }
    // Client variables, similar names of other programs, Kubernetes service variables and values with surrounding whitespace are accepted.
    let fine = [
        ("HANSA_ENDPOINTS", "a:1"),
        ("HANSA_LEVEL", "strong"),
        ("HANSAS", "x"),
        ("HANSA_SERVICE_HOST", "10.0.0.1"),
        ("HANSA_PORT_7101_TCP", "tcp://10.0.0.1:7101"),
        ("HANSA_LISTEN", " 127.0.0.1:7101\n"),
    ];
    let (code, said) = checked(folder.path(), &fine);
    assert_eq!(code, Some(0), "{said}");
}

#[test]
fn config_check_rejects_a_mismatched_data_directory_and_ipv6_without_brackets() {
    let folder = tempfile::tempdir().unwrap();
    hansa(folder.path(), &["config", "init", "new"]);
    let path = folder.path().join("new/topology.toml");
    let topology = fs::read_to_string(&path).unwrap();
    let settings = TopologySpec::from_text(&path, &topology).unwrap();
    let names = settings.names().unwrap();
    let data = folder.path().join("new/data");
    fs::create_dir(&data).unwrap();
    let identity = Identity::first(names.cluster_id(), "us-east-1", names.layout());
    identity.write(&data.join("identity")).unwrap();
    let data = [("HANSA_DATA_DIR", data.to_str().unwrap())];
    assert_eq!(checked(folder.path(), &data).0, Some(0));
    for (from, to, part) in [
        (
            "type = \"register\"",
            "type = \"counter\"",
            "the topology differs from the topology that the data",
        ),
        (
            "cluster_id = \"",
            "cluster_id = \"x",
            "belongs to node `us-east-1` of cluster",
        ),
        ("127.0.0.1:7202", "::1:7202", "write [::1]:7202"),
    ] {
        assert!(topology.contains(from), "{from}: {topology}");
        fs::write(&path, topology.replacen(from, to, 1)).unwrap();
        let (code, said) = checked(folder.path(), &data);
        assert!(code == Some(2) && said.contains(part), "{said}");
    }
}

#[test]
fn config_check_warns_of_a_region_without_a_join_url() {
    let folder = tempfile::tempdir().unwrap();
    hansa(folder.path(), &["config", "init", "new"]);
    let topology = "cluster_id = \"alone\"\nepoch = 1\n[[regions]]\nname = \"here\"\n\
                    nodes = [{ name = \"us-east-1\", peer_address = \"a:1\", client_address = \"a:2\" }]\n";
    fs::write(folder.path().join("new/topology.toml"), topology).unwrap();
    let (code, said) = checked(folder.path(), &[]);
    assert_eq!(code, Some(0), "{said}");
    assert!(
        said.contains(", 1 region, ") && !said.contains("warning"),
        "{said}"
    );
    let (code, said) = checked(folder.path(), &[("HANSA_REGION", "eu")]);
    assert_eq!(code, Some(0), "{said}");
    assert!(
        said.contains("warning: region: the node ignores `eu`"),
        "{said}"
    );
}

#[test]
fn config_check_rejects_an_unsupported_join_scheme_unless_the_node_starts_with_it() {
    let folder = tempfile::tempdir().unwrap();
    hansa(folder.path(), &["config", "init", "new"]);
    let data = folder.path().join("data");
    let check = |url: &str| {
        let variables = [
            ("HANSA_JOIN", url),
            ("HANSA_REGION", "eu"),
            ("HANSA_ADVERTISE", "localhost"),
            ("HANSA_DATA_DIR", data.to_str().unwrap()),
        ];
        checked(folder.path(), &variables)
    };
    for url in ["http://127.0.0.1:1", "127.0.0.1:1"] {
        let (code, said) = check(url);
        assert!(code == Some(0) && !said.contains("warning"), "{said}");
    }
    let (code, said) = check("ftp://127.0.0.1:1");
    assert!(
        code == Some(2) && said.contains("unsupported scheme"),
        "{said}"
    );
    let fetched = fetched_file(&data);
    fs::create_dir_all(fetched.parent().unwrap()).unwrap();
    fs::write(fetched, "").unwrap();
    let (code, said) = check("ftp://127.0.0.1:1");
    assert!(
        code == Some(0) && said.contains("warning: join: "),
        "{said}"
    );
}

#[test]
fn commands_of_other_databases_get_the_right_suggestion() {
    let folder = tempfile::tempdir().unwrap();
    for (line, part) in [
        ("set k v", "kv put`: Write a register"),
        ("kv set profiles k v", "kv put`: Write a register"),
        ("kv del profiles k", "kv delete`: Delete"),
        ("kv rm profiles k", "kv delete`: Delete"),
        ("kv list profiles", "kv scan`: List rows"),
        ("get profiles k", "kv get`: Read"),
        ("list-tables -o json", "keyspace list`: List"),
    ] {
        let refused = hansa(folder.path(), &line.split(' ').collect::<Vec<_>>());
        let said = text(&refused.stderr);
        assert!(
            refused.status.code() == Some(2) && said.contains(part),
            "{line}: {said}"
        );
        assert_eq!(
            said.starts_with("{\"error\""),
            line.ends_with("json"),
            "{said}"
        );
    }
}

#[test]
fn whitespace_and_empty_variables_are_ignored() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_hansa"));
    let variables = [
        ("HANSA_ENDPOINTS", " eu=127.0.0.1:1 , 127.0.0.1:2,\n"),
        ("HANSA_TIMEOUT", "500ms\n"),
        ("HANSA_LEVEL", ""),
        ("HANSA_REGION", " "),
    ];
    command
        .env_clear()
        .envs(variables)
        .args(["kv", "get", "p", "k"]);
    let output = command.current_dir(folder.path()).output().unwrap();
    let said = text(&output.stderr);
    assert_eq!(output.status.code(), Some(5), "{said}");
    for url in ["http://127.0.0.1:1: ", "http://127.0.0.1:2: "] {
        assert!(said.contains(url), "{said}");
    }
}

#[test]
fn config_show_reports_the_source_of_each_value() {
    let folder = tempfile::tempdir().unwrap();
    hansa(folder.path(), &["config", "init"]);
    let arguments = [
        "config",
        "show",
        "--config",
        "node.toml",
        "--engine",
        "sled",
    ];
    let shown = hansa(folder.path(), &arguments);
    let said = text(&shown.stdout);
    assert!(said.contains("engine\tsled\tflag"), "{said}");
    assert!(said.contains("\tdefault"), "{said}");
    assert!(said.contains("node.toml:"), "{said}");
}

#[test]
fn help_texts_show_examples_and_exit_codes() {
    let folder = tempfile::tempdir().unwrap();
    for command in [
        "serve",
        "status",
        "repair status",
        "repair run",
        "repair verify",
        "completions",
        "config check",
        "config show",
        "config init",
        "admin cut",
        "admin heal",
        "kv get",
        "kv put",
        "kv delete",
        "kv cas",
        "kv incr",
        "kv add",
        "kv remove",
        "kv contains",
        "kv members",
        "kv scan",
        "kv import",
        "kv export",
    ] {
        let mut arguments: Vec<&str> = command.split(' ').collect();
        arguments.push("--help");
        let help = hansa(folder.path(), &arguments);
        assert_eq!(help.status.code(), Some(0));
        let said = text(&help.stdout);
        assert!(
            said.contains(&format!("hansa {command}")) && said.contains("Example"),
            "{said}"
        );
    }
    let help = hansa(folder.path(), &["--help"]);
    assert!(text(&help.stdout).contains("4  outcome unknown"));
}

#[test]
fn completions_are_printed_for_shells() {
    let folder = tempfile::tempdir().unwrap();
    for shell in ["bash", "zsh", "fish"] {
        let script = hansa(folder.path(), &["completions", shell]);
        assert!(text(&script.stdout).contains("hansa"), "{shell}");
    }
}

#[test]
fn options_are_listed_and_accepted_only_where_they_apply() {
    let folder = tempfile::tempdir().unwrap();
    let of_kv = [
        "--level",
        "--region",
        "--stay",
        "--session",
        "--explain",
        "--hex",
    ];
    let none: &[&str] = &[];
    for (command, has) in [
        // For `serve`, `--region` is not a connection option. It names the region that the node joins.
        ("serve", &["--region"][..]),
        ("demo", none),
        ("completions", none),
        ("config check", &["--output", "--region"]),
        ("admin cut", &["--output", "--timeout", "--admin"]),
        ("status", &["--output", "--timeout", "--endpoint"]),
        (
            "kv scan",
            &[
                "--output",
                "--timeout",
                "--endpoint",
                "--level",
                "--session",
            ],
        ),
    ] {
        let mut arguments: Vec<&str> = command.split(' ').collect();
        arguments.push("--help");
        let help = hansa(folder.path(), &arguments);
        let said = text(&help.stdout);
        let shows = |option: &str| {
            said.contains(&format!("{option} ")) || said.contains(&format!("{option}\n"))
        };
        for option in ["--output", "--timeout", "--endpoint"].iter().chain(&of_kv) {
            let is_there = has.contains(option) || (command == "kv scan" && of_kv.contains(option));
            assert_eq!(shows(option), is_there, "{option} of {command}: {said}");
        }
    }
    for arguments in [
        &["demo", "--level", "strong"][..],
        &["serve", "--endpoint", "x"],
    ] {
        assert_eq!(hansa(folder.path(), arguments).status.code(), Some(2));
    }
}

#[test]
fn only_a_build_with_mutants_reads_the_mutant_variable() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_hansa"));
    command.env_clear().env("HANSA_MUTANT", "NoSuchRule");
    let refused = command.current_dir(folder.path()).arg("serve").output();
    let refused = refused.unwrap();
    assert_eq!(refused.status.code(), Some(2), "it has no settings");
    let said = text(&refused.stderr);
    assert_eq!(
        said.contains("HANSA_MUTANT"),
        cfg!(feature = "mutants"),
        "{said}"
    );
}

#[test]
fn a_saved_context_supplies_endpoints_unless_the_command_overrides_them() {
    let folder = tempfile::tempdir().unwrap();
    let asked = |arguments: &[&str], endpoints: Option<&str>| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_hansa"));
        command
            .env_clear()
            .env("HOME", folder.path())
            .args(arguments);
        command.envs(endpoints.map(|it| ("HANSA_ENDPOINTS", it)));
        let output = command.output().unwrap();
        format!("{}{}", text(&output.stdout), text(&output.stderr))
    };
    let set = |name: &str, port: &str| {
        let url = format!("eu=http://127.0.0.1:{port}");
        asked(
            &["context", "set", name, "--endpoint", &url, "--region", "eu"],
            None,
        )
    };
    assert_eq!(set("test", "1"), "saved context test\n");
    set("prod", "2");
    let listed = asked(&["context", "list"], None);
    assert!(
        listed.contains("*\ttest\teu\teu=http://127.0.0.1:1\n"),
        "{listed}"
    );
    // None of the endpoints responds, so the output shows which endpoint was used.
    let status = |more: &[&str], endpoints| asked(&[&["status"], more].concat(), endpoints);
    assert!(status(&[], None).contains("127.0.0.1:1\t"));
    assert!(status(&[], Some("127.0.0.1:3")).contains("127.0.0.1:3\t"));
    assert!(status(&["--cluster", "prod"], Some("127.0.0.1:3")).contains("127.0.0.1:2\t"));
    let flag = ["--cluster", "prod", "--endpoint", "127.0.0.1:4"];
    assert!(status(&flag, None).contains("127.0.0.1:4\t"));
    asked(&["context", "use", "prod"], None);
    assert!(status(&[], None).contains("127.0.0.1:2\t"));
    asked(&["context", "remove", "prod"], None);
    let gone = status(&["--cluster", "prod"], None);
    assert!(
        gone.contains("unknown context `prod`: the saved contexts are test"),
        "{gone}"
    );
}

#[test]
fn a_node_notifies_its_supervisor_when_it_is_ready_and_when_it_stops_even_if_its_log_is_full() {
    let folder = tempfile::tempdir().unwrap();
    let topology = "cluster_id = \"alone\"\nepoch = 1\n[[regions]]\nname = \"here\"\n\
                    nodes = [{ name = \"only\", peer_address = \"a:1\", client_address = \"a:2\" }]\n";
    fs::write(folder.path().join("topology.toml"), topology).unwrap();
    let place = folder.path().join("notify");
    let socket = UnixDatagram::bind(&place).unwrap();
    socket
        .set_read_timeout(Some(Duration::from_secs(60)))
        .unwrap();
    let mut node = Command::new(env!("CARGO_BIN_EXE_hansa"))
        .args([
            "serve",
            "--node",
            "only",
            "--data-dir",
            "data",
            "--metrics-listen",
            "off",
        ])
        .args(["--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"])
        .env_clear()
        .env("NOTIFY_SOCKET", &place)
        .current_dir(folder.path())
        .stderr(fs::File::options().write(true).open("/dev/full").unwrap())
        .spawn()
        .unwrap();
    let hear = || {
        let mut words = [0; 256];
        let length = socket.recv(&mut words).unwrap();
        text(&words[..length]).trim().to_owned()
    };
    assert_eq!(hear(), "READY=1");
    let id = Pid::from_raw(i32::try_from(node.id()).unwrap()).unwrap();
    kill_process(id, Signal::TERM).unwrap();
    assert_eq!(hear(), "STOPPING=1");
    assert!(node.wait().unwrap().success());
}
