//! The topology settings that protect a keyspace: residency, parts, read-only regions and encryption per data subject. A *part* is a
//! keyspace that stores those keys of a parent keyspace that start with a given prefix. A *data subject* is a partition key whose values
//! have their own encryption key, so that they can be erased together. The replication code treats a part as an ordinary keyspace, and the
//! encryption keys as ordinary values.

use std::collections::{BTreeMap, BTreeSet};

use hansa_consistency::limits::KEY_BYTES_MAX;

use super::{KeyspaceSettings, TopologySettings};
use crate::limits::QUOTED_CHARS_MAX;
use crate::settings::problem::Problem;

/// The type of a keyspace that holds an encryption key for each data subject.
pub const KEYS_TYPE: &str = hansa_backup::selection::KEYS_TYPE;

/// The protections by keyspace name. Keyspaces without any protection are omitted.
pub type Protections = BTreeMap<String, Protection>;

/// The protection settings of one keyspace.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Protection {
    /// Whether the keyspace's data must stay in its regions.
    pub restricted: bool,
    /// The parent keyspace. This keyspace stores the parent's keys that start with `prefix`.
    pub part_of: Option<String>,
    /// The key prefix of a part. Empty for other keyspaces.
    pub prefix: String,
    /// The keyspace of type `keys` that holds the encryption keys for this keyspace's values.
    pub encrypted_by: Option<String>,
    /// The regions that serve reads of the keyspace, but do not write it or vote on it.
    pub read_only: BTreeSet<String>,
}

/// A field, its problem, and the fix.
type FieldProblem = (&'static str, String, &'static str);

/// Validates the protections, and returns all problems.
pub(super) fn problems(topology: &TopologySettings, all: &Protections) -> Vec<Problem> {
    let mut problems = Vec::new();
    for name in all
        .keys()
        .filter(|it| named(&topology.keyspaces, it).is_none())
    {
        problems.push(Problem::new(
            "keyspaces",
            format!("keyspace `{name}` does not exist"),
            "use a keyspace name from the topology",
        ));
    }
    for (at, keyspace) in topology.keyspaces.iter().enumerate() {
        let own = all.get(&keyspace.name).cloned().unwrap_or_default();
        let wrong = [
            of_part(keyspace, &own, &topology.keyspaces[..at], all),
            of_encryption(keyspace, &own, &topology.keyspaces),
            of_keys(keyspace, &own),
            of_read_only(keyspace, &own),
        ];
        for (field, what, advice) in wrong.into_iter().flatten() {
            problems.push(Problem::new(
                format!("keyspaces[{at}].{field}"),
                what,
                advice,
            ));
        }
    }
    problems
}

fn named<'a>(keyspaces: &'a [KeyspaceSettings], name: &str) -> Option<&'a KeyspaceSettings> {
    keyspaces.iter().find(|it| it.name == name)
}

fn of_part(
    part: &KeyspaceSettings,
    own: &Protection,
    before: &[KeyspaceSettings],
    all: &Protections,
) -> Option<FieldProblem> {
    let Some(name) = &own.part_of else {
        let wrong = (
            "prefix",
            "`prefix` is set, but this keyspace is not a part of another keyspace".to_owned(),
            "add `part_of`, or remove `prefix`",
        );
        return (!own.prefix.is_empty()).then_some(wrong);
    };
    let Some(whole) = named(before, name) else {
        return Some((
            "part_of",
            format!("keyspace `{name}` is not defined before this keyspace"),
            "list a part after its parent keyspace",
        ));
    };
    if all.get(name).is_some_and(|it| it.part_of.is_some()) {
        return Some((
            "part_of",
            format!("`{name}` is itself a part, and parts cannot be nested"),
            "use the parent keyspace instead (a key belongs to the part with the longest matching prefix)",
        ));
    }
    if !(1..=KEY_BYTES_MAX).contains(&own.prefix.len()) {
        return Some((
            "prefix",
            format!("a prefix of {} bytes is not allowed", own.prefix.len()),
            "set `prefix` to the non-empty text that the keys of this part start with, no longer than a key",
        ));
    }
    let mut others = before.iter().filter_map(|it| all.get(&it.name));
    if others.any(|it| it.part_of == own.part_of && it.prefix == own.prefix) {
        return Some((
            "prefix",
            "another part of the same keyspace has this prefix".to_owned(),
            "give each part a different prefix",
        ));
    }
    if let Some(field) = all
        .get(name)
        .and_then(|theirs| weaker_setting(part, own, whole, theirs))
    {
        return Some((
            field,
            format!("this part is less protected than its parent keyspace `{name}`"),
            "use the same value in both keyspaces",
        ));
    }
    // A part must match its parent in these settings. Clients name only the parent keyspace, and expect all its keys to behave the same.
    let alike = [
        ("type", &part.value_type, &whole.value_type),
        ("mixing", &part.mixing, &whole.mixing),
        ("default_level", &part.default_level, &whole.default_level),
    ];
    let (field, ours, theirs) = alike.into_iter().find(|(_, a, b)| a != b)?;
    Some((
        field,
        format!(
            "this part uses {ours}, but its parent keyspace `{name}` uses {theirs:.QUOTED_CHARS_MAX$}"
        ),
        "use the same value in both keyspaces",
    ))
}

/// The setting, if any, that would let a part escape the erasure or residency guarantees of its parent.
fn weaker_setting(
    part: &KeyspaceSettings,
    own: &Protection,
    whole: &KeyspaceSettings,
    theirs: &Protection,
) -> Option<&'static str> {
    let is_within = part.regions.iter().all(|it| whole.regions.contains(it));
    let fields = [
        (
            "encrypted_by",
            theirs.encrypted_by.is_some() && own.encrypted_by != theirs.encrypted_by,
        ),
        ("residency", theirs.restricted && !own.restricted),
        ("regions", theirs.restricted && !is_within),
    ];
    fields
        .into_iter()
        .find_map(|(field, is_laxer)| is_laxer.then_some(field))
}

fn of_encryption(
    keyspace: &KeyspaceSettings,
    own: &Protection,
    all: &[KeyspaceSettings],
) -> Option<FieldProblem> {
    let name = own.encrypted_by.as_ref()?;
    let wrong = |what, advice| Some(("encrypted_by", what, advice));
    let Some(keys) = named(all, name).filter(|it| it.value_type == KEYS_TYPE) else {
        return wrong(
            format!("there is no keyspace `{name}` of type keys"),
            "add that keyspace, and list the regions that may hold the keys in its `regions`",
        );
    };
    if !["register", "multi", "bundle"].contains(&keyspace.value_type.as_str()) {
        let what = format!(
            "values of type {} cannot be encrypted, because every replica must read them to merge them",
            keyspace.value_type
        );
        return wrong(
            what,
            "use type register, multi or bundle, or restrict the keyspace's residency instead",
        );
    }
    let home = keys
        .regions
        .iter()
        .find(|it| !keyspace.regions.contains(it))?;
    wrong(
        format!(
            "home region `{home:.QUOTED_CHARS_MAX$}` holds the encryption keys but does not hold this keyspace"
        ),
        "add the region to `regions`",
    )
}

fn of_read_only(keyspace: &KeyspaceSettings, own: &Protection) -> Option<FieldProblem> {
    let stranger = own
        .read_only
        .iter()
        .find(|it| !keyspace.regions.contains(it));
    let is_written = keyspace
        .regions
        .iter()
        .any(|it| !own.read_only.contains(it));
    let (what, advice) = match stranger {
        _ if own.read_only.is_empty() => return None,
        Some(name) => (
            format!("read-only region `{name}` is not one of the keyspace's regions"),
            "add the region to `regions`",
        ),
        None if keyspace.value_type == KEYS_TYPE => (
            "a keyspace of type keys cannot have read-only regions, because keys are read at level strong".to_owned(),
            "remove `read_only` from all of its regions",
        ),
        None if !is_written => ("all regions of the keyspace are read-only".to_owned(), "remove `read_only` from at least one region"),
        None => return None,
    };
    Some(("regions", what, advice))
}

fn of_keys(keyspace: &KeyspaceSettings, own: &Protection) -> Option<FieldProblem> {
    let given = [
        ("ttl", keyspace.ttl.is_some()),
        ("part_of", own.part_of.is_some()),
        ("mixing", keyspace.mixing != "strong_only"),
    ];
    let (field, _) = given
        .into_iter()
        .find(|(_, is_given)| *is_given && keyspace.value_type == KEYS_TYPE)?;
    Some((
        field,
        "this setting is not supported for a keyspace of type keys".to_owned(),
        "remove the setting",
    ))
}

#[cfg(test)]
mod tests {
    use crate::settings::{Names, TopologySpec};

    const PART: &str = r#"name = "de", type = "register", part_of = "all", prefix = "de/""#;

    fn read(more: &[&str]) -> Result<Names, String> {
        let more: Vec<String> = more.iter().map(|it| format!("{{ {it} }}")).collect();
        let text = format!(
            r#"cluster_id = "c"
            epoch = 1
            regions = [{{ name = "eu", nodes = [{{ name = "a", peer_address = "a:1", client_address = "a:2" }}] }},
                       {{ name = "us", nodes = [{{ name = "b", peer_address = "b:1", client_address = "b:2" }}] }}]
            keyspaces = [{{ name = "all", type = "register" }}, {{ name = "people", type = "keys", regions = ["eu"] }}, {}]"#,
            more.join(", ")
        );
        let file = TopologySpec::from_text("t".as_ref(), &text).map_err(|it| it.to_string())?;
        let again = TopologySpec::from_text("t".as_ref(), &file.to_editable_text().unwrap());
        assert_eq!(again.as_ref(), Ok(&file));
        Ok(file.names().unwrap())
    }

    #[test]
    fn a_key_belongs_to_the_part_with_the_longest_prefix() {
        let names = read(&[
            PART,
            r#"name = "by", type = "register", part_of = "all", prefix = "de/by/""#,
        ])
        .unwrap();
        let (all, ..) = names.keyspace("all").unwrap();
        let of = |key: &str| names.keyspace_name(names.part_for(all, key.as_bytes()));
        assert_eq!(
            ["de", "de/", "de/b", "de/by/1", "fr/de/"].map(of),
            ["all", "de", "de", "by", "all"]
        );
    }

    #[test]
    fn an_existing_keyspace_can_be_restricted_but_cannot_gain_parts_or_encryption() {
        let with = |more| read(&[&format!(r#"name = "x", type = "register"{more}"#)]).unwrap();
        let (plain, restricted) = (with(""), with(r#", residency = "restricted""#));
        assert_eq!(plain.layout(), restricted.layout());
        assert_ne!(plain.digest(), restricted.digest());
        assert_ne!(
            plain.layout(),
            with(r#", encrypted_by = "people""#).layout()
        );
        assert!(
            !read(&[PART])
                .unwrap()
                .layout()
                .starts_with(read(&[]).unwrap().layout())
        );
    }

    #[test]
    fn a_part_is_protected_no_less_than_its_keyspace() {
        let restricted = r#"residency = "restricted", regions = ["eu"]"#;
        for (whole, part, field) in [
            (r#"encrypted_by = "people""#, "shards = 1", "encrypted_by"),
            (restricted, r#"regions = ["eu"]"#, "residency"),
            (restricted, r#"residency = "restricted""#, "regions"),
        ] {
            let with = |part| {
                read(&[
                    &format!(r#"name = "x", type = "register", {whole}"#),
                    &format!(
                        r#"name = "y", type = "register", part_of = "x", prefix = "y", {part}"#
                    ),
                ])
            };
            let said = with(part).unwrap_err();
            assert!(
                said.contains(field) && said.contains("is less protected"),
                "{said}"
            );
            with(whole).unwrap();
        }
    }

    #[test]
    fn invalid_protections_are_rejected() {
        for (rest, why) in [
            (r#""register", residency = "eu""#, "expected `restricted`"),
            (r#""register", prefix = "x""#, "is not a part"),
            (r#""register", part_of = "all""#, "prefix of 0 bytes"),
            (
                r#""register", part_of = "all", prefix = "de/""#,
                "another part",
            ),
            (
                r#""register", part_of = "de", prefix = "de/x""#,
                "itself a part",
            ),
            (
                r#""register", part_of = "x", prefix = "x""#,
                "before this keyspace",
            ),
            (r#""set", part_of = "all", prefix = "x""#, "uses set"),
            (r#""register", encrypted_by = "all""#, "of type keys"),
            (r#""counter", encrypted_by = "people""#, "must read them"),
            (
                r#""multi", encrypted_by = "people", regions = ["us"]"#,
                "home region `eu`",
            ),
            (r#""keys", ttl = "1d""#, "not supported for a keyspace"),
        ] {
            let said = read(&[PART, &format!(r#"name = "x", type = {rest}"#)]).unwrap_err();
            assert!(said.contains(why), "{rest}: {said}");
        }
    }
}
