//! Decides which links are valid.
//!
//! The `field` of a problem is relative to its grant until [`problems`] completes it. The `what` of a problem never depends on a user,
//! and only the `advice` may name one. A thousand sites therefore share one problem, and `Rules::problems_added_to` still recognizes that
//! problem after a site is removed.

use std::collections::BTreeMap;

use hansa_consistency::key::{KeyspaceId, RegionId};
use hansa_consistency::limits::KEY_BYTES_MAX;
use hansa_consistency::topology::{Mixing, ValueType};

use super::Prefixes;
use crate::access::grant::{Grant, USER_PLACEHOLDER, Verb};
use crate::access::rules::{ANONYMOUS, Rules};
use crate::residency::permits;
use crate::settings::{KEYS_TYPE, Names, Problem, is_name, value_type_name};

/// A grant that is valid unless its prefix is invalid for one of its users.
struct LinkGrant<'a> {
    /// The grant's path in the file.
    field: String,
    grant: &'a Grant,
    keyspace: KeyspaceId,
}

/// The problems of all `download` and `upload` grants. It ignores `from` and `held_in`, because those can start to match later.
pub(in crate::access) fn problems(rules: &Rules, names: &Names) -> Vec<Problem> {
    let mut found: BTreeMap<(String, String), Problem> = BTreeMap::new();
    let mut report = |parent: &str, mut problem: Problem| {
        problem.field = format!("{parent}.{}", problem.field);
        let cause = (problem.field.clone(), problem.what.clone());
        found.entry(cause).or_insert(problem);
    };

    let mut by_role: BTreeMap<&str, Vec<LinkGrant<'_>>> = BTreeMap::new();
    for (role, grants) in &rules.roles {
        for (at, grant) in grants.iter().enumerate().filter(|(_, it)| it.is_link()) {
            let field = format!("roles.{role}[{at}]");
            let valid = by_role.entry(role.as_str()).or_default();
            if let Some(problem) = form_problem(grant) {
                report(&field, problem);
                continue;
            }
            // `Rules::problems` reports an unknown keyspace, as it does for any grant.
            let known = grant.keyspace.as_deref().and_then(|it| names.keyspace(it));
            let Some((keyspace, ..)) = known else {
                continue;
            };
            match grant_problem(names, keyspace, grant) {
                Some(problem) => report(&field, problem),
                None => valid.push(LinkGrant {
                    field,
                    grant,
                    keyspace,
                }),
            }
        }
    }

    for (name, user) in &rules.users {
        let mut grants: Vec<&LinkGrant<'_>> = Vec::new();
        for role in &user.roles {
            let Some(valid) = by_role.get(role.as_str()) else {
                continue;
            };
            if name == ANONYMOUS {
                let problem = Problem::new(
                    "roles",
                    format!(
                        "`{ANONYMOUS}` cannot have the role `{role}`, which has a `download` or \
                         `upload` grant"
                    ),
                    "define a user for each edge site",
                );
                report(&format!("users.{name}"), problem);
            } else {
                grants.extend(valid);
            }
        }
        let mut by_keyspace: BTreeMap<KeyspaceId, Prefixes> = BTreeMap::new();
        for it in &grants {
            let prefixes = by_keyspace.entry(it.keyspace).or_default();
            prefixes.add(it.grant, &it.grant.prefix_for(name));
        }
        by_keyspace.values_mut().for_each(Prefixes::normalize);
        for it in &grants {
            let prefix = it.grant.prefix_for(name);
            let problem = prefix_problem(names, it.keyspace, &prefix).or_else(|| {
                let is_upload = it.grant.may.contains(&Verb::Upload);
                let prefixes = by_keyspace.get(&it.keyspace).filter(|_| is_upload)?;
                overlap_problem(names, it.keyspace, &prefix, prefixes)
            });
            if let Some(mut problem) = problem {
                problem.advice = format!("{} (first found for user `{name}`)", problem.advice);
                report(&it.field, problem);
            }
        }
    }
    found.into_values().collect()
}

/// The reason why a user in the region `from` cannot use a link now. `prefixes` must be normalized.
pub(super) fn link_problem(
    names: &Names,
    keyspace: &str,
    prefixes: &Prefixes,
    from: RegionId,
) -> Option<Problem> {
    let Some((id, ..)) = names.keyspace(keyspace) else {
        return Some(Problem::new(
            "keyspace",
            format!("the hub has no keyspace `{keyspace}`"),
            "create the keyspace, or remove the grant",
        ));
    };
    let mut all = prefixes.downloads.iter().chain(&prefixes.uploads);
    keyspace_problem(names, id, !prefixes.uploads.is_empty())
        .or_else(|| {
            all.find_map(|it| {
                prefix_problem(names, id, it).or_else(|| residency_problem(names, id, it, from))
            })
        })
        .or_else(|| {
            let mut uploads = prefixes.uploads.iter();
            uploads.find_map(|it| overlap_problem(names, id, it, prefixes))
        })
}

/// A keyspace's type, as the topology file spells it.
pub(super) fn type_name(names: &Names, id: KeyspaceId) -> &'static str {
    match names.holds_keys(id) {
        true => KEYS_TYPE,
        false => (names.topology().keyspace(id)).map_or("", |it| value_type_name(it.value_type)),
    }
}

/// Checks the rules that do not depend on the topology. `Rules::problems` already rejects `at_least`.
fn form_problem(grant: &Grant) -> Option<Problem> {
    let mut verbs = grant.may.iter();
    if let Some(verb) = verbs.find(|it| !matches!(it, Verb::Download | Verb::Upload)) {
        return Some(Problem::new(
            "may",
            format!("`{verb}` cannot be in the same grant as `download` or `upload`"),
            "move it to a separate grant",
        ));
    }
    if grant.keyspace.is_none() {
        return Some(Problem::new(
            "may",
            "a `download` or `upload` grant must name its keyspace",
            "add `keyspace`, and write one grant for each keyspace",
        ));
    }
    if grant.levels.is_some() {
        return Some(Problem::new(
            "levels",
            "a `download` or `upload` grant cannot have `levels`",
            "remove this field",
        ));
    }
    if grant.from.is_some() {
        // The grant would come and go as the site fails over between regions, and the site would delete its copy each time.
        return Some(Problem::new(
            "from",
            "a `download` or `upload` grant cannot have `from`",
            "remove this field, and give the sites of each region their own role",
        ));
    }
    placeholder_problem(grant.prefix.as_deref()?)
}

fn placeholder_problem(prefix: &str) -> Option<Problem> {
    // A single brace is rejected too, because a typo such as `{user/` would give all sites the same prefix.
    let pieces: Vec<&str> = prefix.split(USER_PLACEHOLDER).collect();
    if pieces.iter().any(|it| it.contains(['{', '}'])) {
        return Some(Problem::new(
            "prefix",
            format!("the prefix `{prefix}` has an unknown placeholder or an unmatched brace"),
            format!("use braces only in `{USER_PLACEHOLDER}`, which expands to the user's name"),
        ));
    }
    let ends_name = |next: char| !is_name(&format!("a{next}"));
    let is_delimited = pieces.iter().skip(1).all(|it| it.starts_with(ends_name));
    (!is_delimited).then(|| {
        Problem::new(
            "prefix",
            format!(
                "`{USER_PLACEHOLDER}` must be followed by a character that user names cannot \
                 contain, or the prefix of `shop-1` could cover the keys of `shop-17`"
            ),
            format!("add a separator such as `/` or `:`, as in `{USER_PLACEHOLDER}/`"),
        )
    })
}

/// Checks the rules that depend on the topology but not on a user.
fn grant_problem(names: &Names, id: KeyspaceId, grant: &Grant) -> Option<Problem> {
    let is_upload = grant.may.contains(&Verb::Upload);
    if let Some(problem) = keyspace_problem(names, id, is_upload) {
        return Some(problem);
    }
    if is_upload && grant.may.contains(&Verb::Download) && is_register(names, id) {
        return Some(Problem::new(
            "may",
            two_way_registers(names, id),
            "use separate grants whose prefixes do not overlap",
        ));
    }
    match grant.has_placeholder() {
        true => None,
        false => prefix_problem(names, id, grant.prefix.as_deref().unwrap_or_default()),
    }
}

fn keyspace_problem(names: &Names, id: KeyspaceId, is_upload: bool) -> Option<Problem> {
    let (keyspace, policy) = (names.keyspace_names(id)?, names.topology().keyspace(id)?);
    let (name, type_name) = (&keyspace.name, type_name(names, id));
    if let Some(whole) = keyspace.part_of {
        let whole = names.keyspace_name(whole);
        return Some(Problem::new(
            "keyspace",
            format!("keyspace `{name}` is a part of `{whole}`, and a link cannot name a part"),
            format!(
                "name the keyspace `{whole}`, and use a prefix that starts with `{}`",
                keyspace.prefix
            ),
        ));
    }
    let is_download_only = matches!(policy.value_type, ValueType::Set | ValueType::Map);
    let has_both = matches!(policy.value_type, ValueType::Register | ValueType::Counter);
    if keyspace.holds_keys || !(is_download_only || has_both) {
        return Some(Problem::new(
            "keyspace",
            format!("keyspace `{name}` has type {type_name}, which edge sites do not support"),
            "link a keyspace of type register, counter, set or map",
        ));
    }
    if is_upload && is_download_only {
        return Some(Problem::new(
            "may",
            format!("keyspace `{name}` has type {type_name}, which edge sites cannot upload"),
            "grant only `download`, or upload to a keyspace of type register or counter",
        ));
    }
    if is_upload && policy.mixing == Mixing::StrongOnly {
        return Some(Problem::new(
            "may",
            format!("keyspace `{name}` is `strong_only`, but uploads are not strong writes"),
            "grant only `download`, or upload to a keyspace that is not `strong_only`",
        ));
    }
    storage_problem(names, id)
}

/// Checks the settings in which a part can differ from its parent keyspace.
fn storage_problem(names: &Names, id: KeyspaceId) -> Option<Problem> {
    let (name, policy) = (names.keyspace_name(id), names.topology().keyspace(id)?);
    if names.keys_of(id).is_some() {
        return Some(Problem::new(
            "keyspace",
            format!(
                "keyspace `{name}` has `encrypted_by`, and an erasure cannot reach the copy at an \
                 edge site"
            ),
            "link a keyspace without `encrypted_by`",
        ));
    }
    (policy.value_type == ValueType::Counter && policy.ttl.is_some()).then(|| {
        Problem::new(
            "keyspace",
            format!(
                "keyspace `{name}` has a `ttl`, and edge sites do not support expiring counters"
            ),
            "link a counter keyspace without a `ttl`",
        )
    })
}

/// Checks an expanded prefix, and the part that stores its keys.
fn prefix_problem(names: &Names, id: KeyspaceId, prefix: &str) -> Option<Problem> {
    let prefix = prefix.as_bytes();
    if prefix.len() > KEY_BYTES_MAX {
        return Some(Problem::new(
            "prefix",
            format!("the prefix is longer than the longest key, which has {KEY_BYTES_MAX} bytes"),
            "use a shorter prefix",
        ));
    }
    let inner = names
        .parts(id)
        .find(|(_, it)| it.len() > prefix.len() && it.starts_with(prefix));
    if let Some((part, part_prefix)) = inner {
        return Some(Problem::new(
            "prefix",
            format!(
                "the prefix covers keys both inside and outside the part `{}`",
                names.keyspace_name(part)
            ),
            format!(
                "use a prefix that starts with the part's prefix `{}`, or that does not overlap it",
                String::from_utf8_lossy(part_prefix)
            ),
        ));
    }
    storage_problem(names, names.part_for(id, prefix))
}

/// Checks that the user does not also download registers under the prefix `upload`.
fn overlap_problem(
    names: &Names,
    id: KeyspaceId,
    upload: &str,
    prefixes: &Prefixes,
) -> Option<Problem> {
    let download = prefixes.download_overlapping(upload)?;
    is_register(names, id).then(|| {
        Problem::new(
            "prefix",
            two_way_registers(names, id),
            format!(
                "change the upload prefix \"{upload}\" or the download prefix \"{download}\" so \
                 that they do not overlap"
            ),
        )
    })
}

pub(super) fn residency_problem(
    names: &Names,
    id: KeyspaceId,
    prefix: &str,
    from: RegionId,
) -> Option<Problem> {
    let part = names.part_for(id, prefix.as_bytes());
    (!permits(names, part, from)).then(|| {
        Problem::new(
            "keyspace",
            format!(
                "data residency restricts keyspace `{}` to {}, but the site counts as being in \
                 region {}",
                names.keyspace_name(part),
                names.holder_names(part).join(", "),
                names.region_name(from)
            ),
            "correct the user's `region`, or remove the grant",
        )
    })
}

fn is_register(names: &Names, id: KeyspaceId) -> bool {
    let policy = names.topology().keyspace(id);
    policy.is_some_and(|it| it.value_type == ValueType::Register)
}

fn two_way_registers(names: &Names, id: KeyspaceId) -> String {
    format!(
        "an edge site cannot both download and upload the same keys of the register keyspace `{}`",
        names.keyspace_name(id)
    )
}
