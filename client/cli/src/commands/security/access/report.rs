//! `hansa access report`: lists the users of each purpose, and the data that their grants cover.

use std::collections::BTreeMap;

use hansa_client::Admin;
use hansa_client::admin::KeyspaceInfo;
use hansa_node::access::{Grant, Need, ROOT, Rules, User, Verb};
use hansa_node::settings::Names;
use serde::Serialize;
use serde_json::{Value as Json, json};

use crate::connect::nodes::{ClusterInfo, ReachableNodes};
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::output::{Output, show_names};
use crate::terminal::text::{Encoding, about, span};

/// The permissions with which a user can obtain fields that its grants do not list.
const BYPASSING: [Verb; 2] = [Verb::Backup, Verb::Access];

const HEAD: [&str; 10] = [
    "purpose", "user", "role", "may", "keyspace", "prefix", "fields", "regions", "ttl", "bypasses",
];

#[derive(Serialize)]
struct UserReport<'a> {
    name: &'a str,
    /// The user's permissions that are in [`BYPASSING`].
    bypasses: Vec<Verb>,
    grants: Vec<CoveredData<'a>>,
}

/// The data that one grant covers in one keyspace, or in one part of a keyspace.
#[derive(Serialize)]
struct CoveredData<'a> {
    role: &'a str,
    may: Vec<Verb>,
    keyspace: &'a str,
    prefix: String,
    /// `None` for all fields.
    fields: Option<&'a [String]>,
    regions: &'a [String],
    ttl_ms: Option<u64>,
}

pub(super) async fn run(
    output: Output,
    rules: &Rules,
    cluster: &ClusterInfo,
    nodes: &ReachableNodes,
) -> Result<Code, Failure> {
    let history_ms = history_ms(nodes).await;
    let names = cluster.names()?;
    let mut purposes: BTreeMap<Option<&str>, Vec<UserReport<'_>>> = BTreeMap::new();
    for (name, user) in &rules.users {
        let report = user_report(rules, &names, &cluster.keyspaces, name, user);
        purposes
            .entry(user.purpose.as_deref())
            .or_default()
            .push(report);
    }
    let mut notes = vec![match rules.version {
        0 => "no access rules are defined, so every client can read all data".to_owned(),
        _ => format!("user {ROOT} has every permission, and can read all fields"),
    }];
    notes.push(match history_ms {
        Some(ms) => format!(
            "the change history currently keeps deleted and overwritten values for at least {}",
            about(ms)
        ),
        None => {
            "the period of the change history is unknown; reading it needs the `metrics` permission"
                .to_owned()
        }
    });
    if output.is_json() {
        let purposes: Vec<Json> = purposes
            .iter()
            .map(|(purpose, users)| json!({"purpose": purpose, "users": users}))
            .collect();
        let report = json!({"version": rules.version, "purposes": purposes, "history_ms": history_ms, "notes": notes});
        return code_after_printing(output.json(&report), Code::Ok);
    }
    let mut rows = Vec::new();
    for (purpose, users) in &purposes {
        rows.extend(users.iter().flat_map(|user| user_rows(*purpose, user)));
    }
    let printed = output.rows_under_head(&HEAD, &rows);
    for note in &notes {
        output.remark(&format!("note: {note}"));
    }
    code_after_printing(printed, Code::Ok)
}

/// How far back the change history reaches on the node with the longest history. Nodes do not report the setting `history`.
async fn history_ms(nodes: &ReachableNodes) -> Option<u64> {
    let query = |node: Admin| async move { node.metrics().await };
    let replies = nodes.query(|_| true, query).await;
    let metrics = replies.values().filter_map(|it| it.as_ref().ok());
    metrics.filter_map(|it| reported_history_ms(it)).max()
}

fn reported_history_ms(metrics: &str) -> Option<u64> {
    let line = metrics
        .lines()
        .find(|it| it.starts_with("hansa_history_seconds"))?;
    let seconds: f64 = line.rsplit_once(' ')?.1.parse().ok()?;
    Some((seconds * 1000.0) as u64)
}

fn user_report<'a>(
    rules: &'a Rules,
    names: &Names,
    keyspaces: &'a [KeyspaceInfo],
    name: &'a str,
    user: &'a User,
) -> UserReport<'a> {
    let (mut permissions, mut grants) = (Vec::new(), Vec::new());
    for role in &user.roles {
        for grant in rules.roles.get(role).into_iter().flatten() {
            permissions.extend(grant.may.iter().copied());
            for keyspace in keyspaces {
                let prefix = covered_prefix(grant, name, keyspace);
                let allows =
                    |verb: &Verb| is_allowed(grant, names, name, user, *verb, keyspace, &prefix);
                let may: Vec<Verb> = grant.may.iter().copied().filter(allows).collect();
                if !may.is_empty() {
                    grants.push(CoveredData {
                        role,
                        may,
                        keyspace: &keyspace.name,
                        prefix,
                        fields: grant.fields.as_deref(),
                        regions: &keyspace.regions,
                        ttl_ms: (keyspace.ttl_ms > 0).then_some(keyspace.ttl_ms),
                    });
                }
            }
        }
    }
    let is_granted = |verb: &Verb| name == ROOT || permissions.contains(verb);
    UserReport {
        name,
        bypasses: BYPASSING.into_iter().filter(is_granted).collect(),
        grants,
    }
}

/// The grant's prefix for this user, or the prefix of the keyspace's part if that is narrower.
fn covered_prefix(grant: &Grant, user: &str, keyspace: &KeyspaceInfo) -> String {
    let mut prefix = grant.prefix.clone().unwrap_or_default();
    if grant.may.contains(&Verb::Download) || grant.may.contains(&Verb::Upload) {
        prefix = prefix.replace("{user}", user);
    }
    match keyspace.prefix.starts_with(&prefix) {
        true => keyspace.prefix.clone(),
        false => prefix,
    }
}

/// Whether the keyspace stores keys with this prefix, and the grant allows `verb` on them from at least one region.
fn is_allowed(
    grant: &Grant,
    names: &Names,
    name: &str,
    user: &User,
    verb: Verb,
    keyspace: &KeyspaceInfo,
    prefix: &str,
) -> bool {
    let Some((id, ..)) = names.keyspace(&keyspace.name) else {
        return false;
    };
    let need = Need::to(verb).of(id, prefix.as_bytes());
    let regions = names.regions().iter().filter_map(|it| names.region(it));
    let mut callers = regions.filter_map(|it| user.caller_region(names, it).ok());
    !verb.is_global()
        && names.part_for(id, prefix.as_bytes()) == id
        && !need.touches_keys(names)
        && callers.any(|from| grant.covers(name, names, from, need))
}

/// The table rows of a user. A user whose grants cover no data has one row.
fn user_rows(purpose: Option<&str>, user: &UserReport<'_>) -> Vec<Vec<String>> {
    let text = |it: &str| match it {
        "" => "-".to_owned(),
        _ => Encoding::Raw.show(it.as_bytes()),
    };
    let verbs = |all: &[Verb]| {
        let names: Vec<String> = all.iter().map(Verb::to_string).collect();
        text(&names.join(", "))
    };
    let row = |data: [String; 7]| {
        let mut cells = vec![text(purpose.unwrap_or_default()), text(user.name)];
        cells.extend(data);
        cells.push(verbs(&user.bypasses));
        cells
    };
    if user.grants.is_empty() {
        return vec![row([""; 7].map(text))];
    }
    let mut rows = Vec::new();
    for it in &user.grants {
        rows.push(row([
            text(it.role),
            verbs(&it.may),
            text(it.keyspace),
            text(&it.prefix),
            it.fields.map_or_else(|| "(all)".to_owned(), show_names),
            show_names(it.regions),
            it.ttl_ms.map_or_else(|| "none".to_owned(), span),
        ]));
    }
    rows
}
