//! Decides which keyspaces a backup contains, and from which regions they may be read.
//!
//! A *part* is a keyspace that stores those keys of a parent keyspace that have a given prefix. A *data subject* is a partition key whose
//! values are encrypted with their own key, so that deleting that key erases them. *Residency* restricts a keyspace's data to the
//! keyspace's regions.

use hansa_proto::v1::KeyspaceInfo;

use crate::format::Keyspace;

/// The type of a keyspace that holds the encryption keys of data subjects.
pub const KEYS_TYPE: &str = "keys";

/// The text with which error messages explain why a keyspace of type [`KEYS_TYPE`] is never backed up.
pub const KEYS_ARE_EXCLUDED: &str = "it holds the encryption keys of data subjects, and a backup \
                                     of those keys would make later erasures reversible";

/// The maximum length of a name in bytes.
pub const NAME_BYTES_MAX: usize = 64;

/// Whether a name is valid: 1 to 64 of `a-z`, `0-9`, `-`, `_` and `.`, starting with a letter or digit.
///
/// Topologies use the same rule, so that every keyspace name is safe as a file name in a backup.
pub fn is_name(name: &str) -> bool {
    let fits = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_.".contains(c);
    let starts = name.starts_with(|c: char| c.is_ascii_lowercase() || c.is_ascii_digit());
    starts && name.len() <= NAME_BYTES_MAX && name.chars().all(fits)
}

/// Whether a backup of the keyspaces in `names`, except those in `without`, contains this keyspace.
///
/// An empty `names` selects all keyspaces. Both lists also cover the parts of the keyspaces that they name. The keys of data
/// subjects are never selected.
pub fn is_selected(info: &KeyspaceInfo, names: &[String], without: &[String]) -> bool {
    let keyspace = Keyspace::of(info);
    let is_excluded = !without.is_empty() && keyspace.is_among(without);
    info.r#type != KEYS_TYPE && keyspace.is_among(names) && !is_excluded
}

/// Whether residency allows a process to read the keyspace's rows. `near` lists the regions of the nodes to which the process is configured
/// to connect.
pub fn is_readable_from(info: &KeyspaceInfo, near: &[String]) -> bool {
    !info.restricted || near.iter().any(|region| info.regions.contains(region))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(words: &str) -> Vec<String> {
        words.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn selection_includes_the_parts_of_a_keyspace_but_never_encryption_keys() {
        let keyspace = |name: &str, r#type: &str, part_of: &str| KeyspaceInfo {
            name: name.to_owned(),
            r#type: r#type.to_owned(),
            part_of: part_of.to_owned(),
            ..KeyspaceInfo::default()
        };
        let all = [
            keyspace("a", "register", ""),
            keyspace("a.eu", "register", "a"),
            keyspace("b", "set", ""),
            keyspace("people", KEYS_TYPE, ""),
        ];
        let selected = |names: &str, without: &str| {
            let (names, without) = (list(names), list(without));
            let selected = all.iter().filter(|it| is_selected(it, &names, &without));
            selected.map(|it| it.name.clone()).collect::<Vec<_>>()
        };
        assert_eq!(selected("", ""), list("a a.eu b"));
        assert_eq!(selected("a people", ""), list("a a.eu"));
        assert_eq!(selected("", "a"), list("b"));
        assert_eq!(selected("a", "a.eu"), list("a"));
    }

    #[test]
    fn restricted_keyspace_is_readable_only_from_its_regions() {
        let mut info = KeyspaceInfo {
            regions: list("de fr"),
            ..KeyspaceInfo::default()
        };
        assert!(is_readable_from(&info, &list("us")));
        info.restricted = true;
        assert!(is_readable_from(&info, &list("us fr")));
        assert!(!is_readable_from(&info, &list("us")));
        assert!(!is_readable_from(&info, &[]));
    }
}
