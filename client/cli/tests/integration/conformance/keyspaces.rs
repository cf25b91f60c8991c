//! The conformance suite's calls for keyspaces.

use hansa_client::admin::KeyspaceInfo;
use hansa_client::{Client, Error, KeyspaceSpec, KeyspaceType};
use serde_json::{Value as Json, json};

use super::operations::set;
use super::values::Arguments;

pub(super) async fn manage(
    operation: &str,
    client: &Client,
    arguments: &mut Arguments,
) -> Result<Json, Error> {
    let owned = texts(arguments, "names");
    let names: Vec<&str> = owned.iter().map(String::as_str).collect();
    match operation {
        "list_keyspaces" => {
            let keyspaces = client.list_keyspaces().await?;
            return Ok(json!({"keyspaces": keyspaces.iter().map(info).collect::<Json>()}));
        }
        "create_keyspaces" => {
            let mut specs = Vec::new();
            for mut it in arguments.list("keyspaces") {
                specs.push(spec(&mut it));
            }
            client.create_keyspaces(&specs).await?;
        }
        "set_keyspace_ttl" => {
            let (name, ttl) = (arguments.text("name"), arguments.milliseconds("ttl_ms"));
            client.set_keyspace_ttl(&name, ttl).await?;
        }
        "drop_keyspaces" => client.drop_keyspaces(&names).await?,
        _ => client.purge_keyspaces(&names).await?,
    }
    Ok(Json::Null)
}

fn texts(arguments: &mut Arguments, name: &str) -> Vec<String> {
    serde_json::from_value(arguments.take(name).unwrap_or_else(|| json!([]))).unwrap()
}

fn spec(arguments: &mut Arguments) -> KeyspaceSpec {
    let type_name = arguments.text("type");
    let of = KeyspaceType::ALL.iter().find(|it| it.name() == type_name);
    let mut spec = KeyspaceSpec::new(arguments.text("name"), *of.unwrap());
    spec = set(spec, arguments.milliseconds("ttl_ms"), KeyspaceSpec::ttl);
    spec = set(spec, arguments.number("replicas"), KeyspaceSpec::replicas);
    spec = set(spec, arguments.number("shards"), KeyspaceSpec::shards);
    if let Some(level) = arguments.optional_text("default_level") {
        spec = spec.default_level(level.parse().unwrap());
    }
    if let Some(mixing) = arguments.optional_text("mixing") {
        assert_eq!(mixing, "strong_only");
        spec = spec.strong_only();
    }
    if let Some(quorum) = arguments.optional_text("quorum") {
        assert_eq!(quorum, "region");
        spec = spec.regional();
    }
    for region in texts(arguments, "regions") {
        spec = spec.region(region);
    }
    spec
}

fn info(it: &KeyspaceInfo) -> Json {
    json!({
        "name": it.name,
        "type": it.r#type,
        "ttl_ms": (it.ttl_ms > 0).then_some(it.ttl_ms),
        "default_level": it.default_level,
        "mixing": it.mixing,
        "quorum": if it.regional { "region" } else { "global" },
        "regions": it.regions,
        "replicas": it.replicas,
        "shards": it.shards,
    })
}
