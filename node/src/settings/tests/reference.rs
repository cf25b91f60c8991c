//! Generates `docs/reference/settings.md`, and checks that the page is up to date.
//!
//! Node settings come from [`FIELDS`]. Topology settings come from the comments on the fields of the serde structs, in
//! which a line that starts with `Default: ` gives the default. Both lists are compared with the keys that the parser
//! accepts, so a new setting cannot be left out.
//!
//! To update the page, run `HANSA_REWRITE=1 cargo xtest -p hansa-node --lib reference`.

use std::path::Path;

use hansa_consistency::limits::REGIONS_MAX;

use crate::limits::{KEYSPACES_MAX, NAME_BYTES_MAX, NODES_MAX, SHARDS_MAX};
use crate::settings::{FIELDS, Partial, TopologySpec};

const PAGE: &str = "docs/reference/settings.md";

/// The files that define the serde structs.
const SOURCES: [&str; 2] = [
    include_str!("../topology/file.rs"),
    include_str!("../source.rs"),
];

/// The tables of `topology.toml`: heading, serde struct, and a file that has an unknown key in that table.
const TABLES: [(&str, &str, &str); 5] = [
    ("Top-level settings", "TopologyFile", "unknown = 1"),
    (
        "Regions: `[[regions]]`",
        "RegionFile",
        "regions = [{ unknown = 1 }]",
    ),
    (
        "Nodes: entries of a region's `nodes`",
        "NodeEntry",
        "regions = [{ nodes = [{ unknown = 1 }] }]",
    ),
    (
        "Keyspaces: `[[keyspaces]]`",
        "KeyspaceFile",
        "keyspaces = [{ unknown = 1 }]",
    ),
    (
        "Read-only regions: tables in a keyspace's `regions`",
        "Role",
        "keyspaces = [{ regions = [{ unknown = 1 }] }]",
    ),
];

const INTRODUCTION: &str = "\
# Settings

<!-- Generated from node/src/settings. To update: HANSA_REWRITE=1 cargo xtest -p hansa-node --lib reference -->

A node reads two files. `node.toml` holds the settings of that node. `topology.toml` describes the regions, nodes and
keyspaces of the cluster, and is the same on all nodes. This page lists every setting of both files. Unknown settings
are rejected.

`hansa config init` writes a commented example of each file, and `hansa config check` validates them. For a guide with
complete examples, see [Deploy a cluster](../operate/deploy.md).

## node.toml

You can also pass each node setting as an environment variable or as a flag of `hansa serve`. The flag is the name of
the setting with dashes instead of underscores, such as `--data-dir`. Flags override environment variables, and
environment variables override the file. `hansa config show` prints each effective value and its source.

A relative path in the file is resolved against the directory that contains the file. Any other relative path,
including the default of `topology`, is resolved against the working directory.

| Setting | Environment variable | Type | Default | Description |
| --- | --- | --- | --- | --- |
";

/// A field of a serde struct.
#[derive(Default)]
struct Setting {
    name: &'static str,
    rust_type: &'static str,
    default: Option<&'static str>,
    description: Vec<&'static str>,
}

/// Reads the fields of a struct from its source text, in which rustfmt puts each field on one line.
fn settings_of(name: &str) -> Vec<Setting> {
    let head = format!("struct {name} {{\n");
    let found = SOURCES
        .into_iter()
        .find_map(|it| it.split_once(head.as_str()));
    let (_, body) = found.unwrap_or_else(|| panic!("struct {name} was not found"));
    let (mut all, mut next) = (Vec::new(), Setting::default());
    for line in body.lines().take_while(|it| *it != "}").map(str::trim) {
        if let Some(default) = line.strip_prefix("/// Default: ") {
            next.default = Some(default);
        } else if let Some(text) = line.strip_prefix("/// ") {
            next.description.push(text);
        } else if let Some(renamed) = line.strip_prefix("#[serde(rename = \"") {
            next.name = renamed.split_once('"').unwrap().0;
        } else if !line.is_empty() && !line.starts_with(['#', '/']) {
            let (field, rust_type) = line.split_once(": ").unwrap();
            if next.name.is_empty() {
                next.name = field.trim_start_matches("pub ");
            }
            next.rust_type = rust_type.trim_end_matches(',');
            all.push(std::mem::take(&mut next));
        }
    }
    all
}

/// The TOML type of a setting.
fn toml_type(setting: &Setting) -> &'static str {
    let inner = setting.rust_type.strip_prefix("Option<");
    let inner = inner.and_then(|it| it.strip_suffix('>'));
    match (inner.unwrap_or(setting.rust_type), setting.name) {
        ("String" | "Residency" | "Quorum", _) => "string",
        ("u16" | "u64", _) => "integer",
        ("bool", _) => "boolean",
        ("BTreeMap<String, String>", _) => "table of strings",
        ("Vec<RegionFile>" | "Vec<KeyspaceFile>", _) => "array of tables",
        ("Vec<String>", _) => "array of strings",
        ("Vec<Holder>", _) => "array of strings or tables",
        ("Nodes", _) => "array of tables, or integer",
        ("toml::Value", "format_max") => "integer or string",
        ("toml::Value", "join") => "string or boolean",
        ("toml::Value", "hub") => "string, or array of strings",
        (other, name) => panic!("add the TOML type of `{name}` ({other}) to this function"),
    }
}

fn node_rows() -> String {
    let in_file = settings_of("NodeFile");
    let mut rows = String::new();
    for field in FIELDS {
        let setting = in_file.iter().find(|it| it.name == field.name).unwrap();
        let kind = toml_type(setting);
        let default = match (field.default, kind) {
            (None, _) => "required".to_owned(),
            (Some(""), _) => "none".to_owned(),
            (Some("on"), "boolean") => "`true`".to_owned(),
            (Some("off"), "boolean") => "`false`".to_owned(),
            (Some(value), _) => format!("`{value}`"),
        };
        rows += &format!(
            "| `{}` | `{}` | {kind} | {default} | {} |\n",
            field.name, field.environment, field.help
        );
    }
    rows
}

fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    page += &node_rows();
    page += &format!(
        "
## topology.toml

After the first `hansa topology apply`, the topology that the cluster stores takes precedence over this file. See
[Topology](../operate/topology.md) for the settings that you can change on a running cluster.

- Names of clusters, regions, zones, nodes and keyspaces have 1 to {NAME_BYTES_MAX} characters (`a-z`, `0-9`, `-`, `_` and `.`) and
  start with a letter or digit.
- A cluster can have up to {REGIONS_MAX} regions, {NODES_MAX} nodes and {KEYSPACES_MAX} keyspaces.
- A keyspace can have up to {SHARDS_MAX} shards.
- The order of regions, nodes and keyspaces matters in the file that a node starts with. Never reorder them.
"
    );
    for (heading, name, _) in TABLES {
        page += &format!("\n### {heading}\n\n");
        page += "| Setting | Type | Default | Description |\n| --- | --- | --- | --- |\n";
        for setting in settings_of(name) {
            let description = setting.description.join(" ");
            assert!(
                !description.is_empty(),
                "{name}.{} needs a doc comment",
                setting.name
            );
            page += &format!(
                "| `{}` | {} | {} | {description} |\n",
                setting.name,
                toml_type(&setting),
                setting.default.unwrap_or("required")
            );
        }
    }
    page
}

/// The keys that the parser lists as expected when it rejects an unknown key.
fn accepted_keys(what: &str) -> Vec<&str> {
    let (_, keys) = what
        .split_once("unknown field `unknown`")
        .unwrap_or_else(|| panic!("not an error about an unknown key: {what}"));
    keys.split('`').skip(1).step_by(2).collect()
}

#[test]
fn settings_page_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(PAGE);
    let page = page();
    if std::env::var_os("HANSA_REWRITE").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    let kept = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        kept == page,
        "{PAGE} is out of date: run this test with HANSA_REWRITE=1 to update it"
    );
}

#[test]
fn settings_page_lists_every_key_that_the_parser_accepts() {
    let path = Path::new("test.toml");
    let error = Partial::file_text(path, "unknown = 1").unwrap_err();
    let documented: Vec<&str> = FIELDS.iter().map(|it| it.name).collect();
    assert_eq!(accepted_keys(&error.problems[0].what), documented);
    for (_, name, file) in TABLES {
        let error = TopologySpec::from_text(path, file).unwrap_err();
        let documented: Vec<&str> = settings_of(name).iter().map(|it| it.name).collect();
        assert_eq!(accepted_keys(&error.problems[0].what), documented);
    }
}

#[test]
fn settings_page_gives_the_actual_keyspace_defaults() {
    let file = r#"cluster_id = "c"
        epoch = 1
        regions = [{ name = "eu", nodes = [{ name = "a", peer_address = "a:1", client_address = "a:2" },
                                           { name = "b", peer_address = "b:1", client_address = "b:2" },
                                           { name = "c", peer_address = "c:1", client_address = "c:2" }] }]
        keyspaces = [{ name = "k", type = "register" }]"#;
    let described = TopologySpec::from_text(Path::new("test.toml"), file).unwrap();
    let keyspace = &described.topology.keyspaces[0];
    let documented = settings_of("KeyspaceFile");
    for (name, actual) in [
        ("replicas", keyspace.replicas.to_string()),
        ("shards", keyspace.shards.to_string()),
        ("default_level", keyspace.default_level.clone()),
        ("mixing", keyspace.mixing.clone()),
    ] {
        let setting = documented.iter().find(|it| it.name == name).unwrap();
        let default = setting.default.unwrap();
        assert!(
            default.starts_with(&format!("`{actual}`")),
            "{name} defaults to {actual}, not {default}"
        );
    }
}
