//! Describes everything that a recovery must leave unchanged: the settings, the tables, and all rows outside the journal.

use anyhow::{Context as _, Result, ensure};
use hansa_client::{Client, Consistency, Value};
use serde_json::{Value as Json, json};

use super::checks::Rows;
use super::journal::KEYSPACES;
use crate::dynamodb::{AccessKey, Connection};
use crate::features::cli::retry;
use crate::features::keyspace_text;
use crate::features::runner::Stage;

/// A keyspace with the settings that no workload has: a time to live, and a default level from [`TUNE`].
const TUNED: &str = "tuned";
pub(super) const TUNE: &str = "tune apply tuned strong --yes";

/// These keyspaces also have rows that no backup contains, so the snapshot reads them through the DynamoDB API.
const TABLE_KEYSPACES: [&str; 2] = ["dynamodb", "dynamodb-catalog"];

/// Returns [`TUNED`] as topology file text.
pub(super) fn keyspace() -> String {
    keyspace_text(TUNED, "register", 1, "ttl = \"24h\"\n")
}

pub(super) async fn set_up(stage: &Stage) -> Result<()> {
    stage.succeed(TUNE).await?;
    let root = stage.target.clients().next().context("no node")?;
    retry(async || Ok(root.put(TUNED, "expiring", "value").await.map(drop)?)).await
}

/// Returns a description of each setting, item and row, by its name.
pub(super) async fn take(stage: &Stage, key: &AccessKey) -> Result<Rows> {
    let mut all = Rows::new();
    add_nodes(stage, &mut all).await?;
    add_indexes(stage, &mut all).await?;
    add_rules(stage, &mut all).await?;
    add_keyspaces(stage, &mut all).await?;
    add_tables(stage, key, &mut all).await?;
    Ok(all)
}

/// Runs a command once, and parses its JSON output.
pub(super) async fn query(stage: &Stage, command: &str) -> Result<Json> {
    let output = stage.cli()?.run(&format!("{command} -o json")).await?;
    serde_json::from_str(&output)
        .with_context(|| format!("cannot parse the output of `hansa {command}`"))
}

/// Returns the elements of an array that a reply must have.
pub(super) fn elements<'a>(reply: &'a Json, field: &str) -> Result<&'a Vec<Json>> {
    let array = reply[field].as_array();
    array.with_context(|| format!("{reply} lacks the array {field}"))
}

/// Describes an object without some of its fields, so that a new field is compared without an edit.
fn without(object: &Json, fields: &[&str]) -> String {
    let mut members = object.as_object().cloned().unwrap_or_default();
    members.retain(|name, _| !fields.contains(&name.as_str()));
    Json::Object(members).to_string()
}

async fn add_nodes(stage: &Stage, all: &mut Rows) -> Result<()> {
    for region in stage.admin(0).await?.topology().await?.regions {
        all.insert(format!("region {}", region.name), format!("{region:?}"));
    }
    Ok(())
}

async fn add_indexes(stage: &Stage, all: &mut Rows) -> Result<()> {
    let list = query(stage, "index list").await?;
    for index in elements(&list, "indexes")? {
        ensure!(index["ready"] == true, "an index is not ready: {index}");
        all.insert(
            format!("index {} of {}", index["name"], index["keyspace"]),
            without(index, &["nodes", "checked_rows"]),
        );
    }
    Ok(())
}

/// Leaves out tokens and keys, which the test issues. Running clients show whether the old tokens are valid.
async fn add_rules(stage: &Stage, all: &mut Rows) -> Result<()> {
    let rules = query(stage, "access show").await?;
    all.insert("rules".to_owned(), without(&rules, &["version", "users"]));
    for (name, user) in rules["users"].as_object().context("no users")? {
        all.insert(format!("user {name}"), without(user, &["tokens", "keys"]));
    }
    Ok(())
}

async fn add_keyspaces(stage: &Stage, all: &mut Rows) -> Result<()> {
    let list = query(stage, "keyspace list").await?;
    let (layout, clients) = (stage.layout(), Vec::from_iter(stage.target.clients()));
    for keyspace in elements(&list, "keyspaces")? {
        let name = keyspace["keyspace"].as_str().context("no name")?;
        all.insert(format!("keyspace {name}"), without(keyspace, &["restore"]));
        if KEYSPACES.contains(&name) || TABLE_KEYSPACES.contains(&name) {
            continue;
        }
        for index in 0..layout.regions {
            let region = stage.cluster().spec().region_name(index);
            if elements(keyspace, "regions")?.contains(&json!(region)) {
                add_rows(clients[layout.nodes_of(index).start], name, &region, all).await?;
            }
        }
    }
    Ok(())
}

async fn add_rows(client: &Client, keyspace: &str, region: &str, all: &mut Rows) -> Result<()> {
    let mut pages = client.scan(keyspace).level(Consistency::Eventual).pages();
    while let Some(page) = pages.next().await {
        for row in page?.rows {
            // Only registers and bundles keep their etags.
            let keeps_etag = matches!(row.value, Value::Bytes(_)) && row.field.is_none();
            let name = (&row.key, &row.field, &row.element);
            let contents = (&row.value, row.expires_at, keeps_etag.then_some(&row.etag));
            all.insert(
                format!("row {name:?} of {keyspace} in {region}"),
                format!("{contents:?}"),
            );
        }
    }
    Ok(())
}

async fn add_tables(stage: &Stage, key: &AccessKey, all: &mut Rows) -> Result<()> {
    let mut connection = Connection::signed(stage.cluster().dynamodb_addresses()[0], key);
    let list = connection.call("ListTables", &json!({})).await?;
    for name in elements(&list, "TableNames")? {
        let mut request = json!({"TableName": name});
        let table = connection.call("DescribeTable", &request).await?;
        let expiry = connection.call("DescribeTimeToLive", &request).await?;
        // A restored table has a new ID.
        let table = without(&table["Table"], &["ItemCount", "TableSizeBytes", "TableId"]);
        all.insert(format!("table {name}"), format!("{table} {expiry}"));
        request["ConsistentRead"] = json!(true);
        loop {
            let mut page = connection.call("Scan", &request).await?;
            // The probes' items with a time to live can expire between two snapshots.
            let items = elements(&page, "Items")?.iter();
            for item in items.filter(|it| it["expires"].is_null()) {
                all.insert(format!("item {} of {name}", item["pk"]), item.to_string());
            }
            request["ExclusiveStartKey"] = page["LastEvaluatedKey"].take();
            if request["ExclusiveStartKey"].is_null() {
                break;
            }
        }
    }
    Ok(())
}
