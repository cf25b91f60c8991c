//! `hansa access test`: checks whether a user has a permission, using the same functions as a node.

use std::collections::BTreeSet;

use hansa_node::access::{Grant, Need, ROOT, Rules, User, Verb};
use hansa_node::settings::Names;
use serde_json::json;

use super::args::TestArgs;
use crate::connect::nodes::ClusterInfo;
use crate::terminal::exit::{Code, Failure, code_after_printing};
use crate::terminal::output::{Output, show_names};

pub(super) fn run(
    output: Output,
    rules: &Rules,
    cluster: &ClusterInfo,
    test_args: &TestArgs,
) -> Result<Code, Failure> {
    let names = cluster.names()?;
    let (need, user) = (need(&names, test_args)?, rules.users.get(&test_args.name));
    let configured = user.and_then(|it| it.region.as_ref());
    check_user_region(&names, &test_args.name, configured)?;
    let region = test_args
        .from
        .as_ref()
        .or(configured)
        .or(cluster.statuses.first().map(|it| &it.region));
    let here = region.and_then(|it| names.region(it));
    let here = here.ok_or_else(|| {
        Failure::local(format!(
            "--from must name one of the cluster's regions: {}",
            names.regions().join(", ")
        ))
    })?;
    let from = user.and_then(|it| it.region(&names)).unwrap_or(here);
    // An edge site cannot use a grant that the current topology does not allow.
    let link_problem = |user: &User| {
        let is_link = matches!(test_args.verb, Verb::Download | Verb::Upload);
        let keyspace = test_args.keyspace.as_deref().filter(|_| is_link)?;
        let links = rules.links(&test_args.name, user, &names, from);
        let link = links.into_iter().find(|it| it.keyspace == keyspace)?;
        (!link.problem.is_empty()).then_some(link.problem)
    };
    let deletes_register = test_args.verb == Verb::Delete && need.is_of_registers(&names);
    let role_with_all_fields = |user: &User| {
        let allows =
            |it: &Grant| it.fields.is_none() && it.covers(&test_args.name, &names, from, need);
        let mut roles = user.roles.iter();
        let role = roles.find(|role| {
            rules
                .roles
                .get(*role)
                .is_some_and(|it| it.iter().any(allows))
        });
        role.cloned()
    };
    let granted = match user {
        _ if rules.version == 0 => {
            Ok("no access rules are defined, so every user has full access".to_owned())
        }
        _ if test_args.name == ROOT => Ok("root has every permission".to_owned()),
        None => Err("the user is not defined in the access rules".to_owned()),
        Some(user) => match rules.granting(&test_args.name, user, &names, from, need) {
            Some(_) if deletes_register => match role_with_all_fields(user) {
                Some(role) => Ok(format!("granted by role {role}")),
                None => Err(
                    "the user's grants cover only some fields, but deleting a register \
                             removes all fields"
                        .to_owned(),
                ),
            },
            Some(role) => match link_problem(user) {
                Some(problem) => Err(problem),
                None => Ok(format!("granted by role {role}")),
            },
            None => Err(format!(
                "none of the user's roles grants this operation from region {}",
                names.region_name(from)
            )),
        },
    };
    let (allowed, why) = match (granted, need.barred_by(&names, [here, from])) {
        (Err(why), _) => (false, why),
        (Ok(_), _) if need.touches_keys(&names) => (
            false,
            "clients cannot read or write the encryption keys of data subjects".to_owned(),
        ),
        (Ok(_), Some(keyspace)) => (
            false,
            format!(
                "data residency restricts this operation to {}",
                names.holder_names(keyspace).join(", ")
            ),
        ),
        (Ok(why), None) => (true, why),
    };
    let (word, code) = if allowed {
        ("yes", Code::Ok)
    } else {
        ("no", Code::No)
    };
    let (mut json, mut text) = (
        json!({"allowed": allowed, "why": why}),
        format!("{word}: {why}\n"),
    );
    let limited = user.filter(|_| allowed && test_args.name != ROOT);
    let fields = limited.and_then(|user| {
        let grants = user
            .roles
            .iter()
            .filter_map(|it| rules.roles.get(it))
            .flatten();
        allowed_fields(grants.filter(|it| it.covers(&test_args.name, &names, from, need)))
    });
    if let Some(fields) = fields {
        text += &format!("only these fields: {}\n", show_names(&fields));
        if test_args.verb == Verb::Put && need.is_of_registers(&names) {
            text += "a put works only on the condition that the row is absent\n";
        }
        json["fields"] = json!(fields);
    }
    code_after_printing(output.either(&json, &text), code)
}

/// The union of the grants' fields. `None` if a grant covers all fields.
fn allowed_fields<'a>(grants: impl Iterator<Item = &'a Grant>) -> Option<Vec<String>> {
    let mut union = BTreeSet::new();
    for grant in grants {
        union.extend(grant.fields.clone()?);
    }
    Some(union.into_iter().collect())
}

/// Fails if the access rules assign the user to a region that the cluster does not have. Grants can depend on the user's region, so
/// falling back to another region would give a misleading result.
fn check_user_region(names: &Names, user: &str, region: Option<&String>) -> Result<(), Failure> {
    match region.filter(|it| names.region(it).is_none()) {
        Some(region) => Err(Failure::local(format!(
            "cannot test user `{user}`, because the user's region `{region}` is not in the current \
             topology; set `region` to one of {}",
            names.regions().join(", ")
        ))),
        None => Ok(()),
    }
}

fn need<'a>(names: &Names, test_args: &'a TestArgs) -> Result<Need<'a>, Failure> {
    let need = Need {
        level: test_args.level,
        ..Need::to(test_args.verb)
    };
    let key = test_args.key.as_deref().unwrap_or_default().as_bytes();
    let keyspace = test_args
        .keyspace
        .as_ref()
        .and_then(|it| names.keyspace(it));
    match (test_args.verb, keyspace) {
        (Verb::Read | Verb::Write, _) => Err(Failure::local(
            "`read` and `write` are groups of permissions; test a single permission: get, scan, \
             put, update or delete",
        )),
        (verb, _) if verb.is_global() => Ok(need),
        (_, Some((id, ..))) if key.is_empty() => Ok(need.of(id, key)),
        (_, Some((id, ..))) => Ok(need.of(names.part_for(id, key), key)),
        (_, None) => Err(Failure::local(
            "this permission applies to a keyspace, but the keyspace argument is missing or \
             unknown; `hansa keyspace list` shows the keyspaces",
        )),
    }
}
