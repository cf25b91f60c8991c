//! The DNS names that identify nodes and users in certificates.
//!
//! A node is named `NODE.node.CLUSTER.hansa.internal`, and a user is named `NAME.user.CLUSTER.hansa.internal`. A peer
//! that connects to a node verifies this name regardless of the address, so certificates also work behind proxies. The
//! domain `.internal` is reserved for private use (ICANN, 2024).

use std::fmt::Write as _;

use aws_lc_rs::digest::{SHA256, digest};

/// The kind of a certificate's owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A node of the cluster.
    Node,
    /// A client of the cluster.
    User,
}

impl Kind {
    fn word(self) -> &'static str {
        match self {
            Kind::Node => "node",
            Kind::User => "user",
        }
    }
}

/// The maximum length of a DNS label, in bytes (RFC 1035).
const LABEL_BYTES_MAX: usize = 63;
/// The prefix of the digest that replaces a name that is not a valid DNS label.
const DIGESTED: &str = "x-";
/// The length of that digest, in bytes.
const DIGEST_BYTES: usize = 20;

/// Returns the DNS name that identifies a node or user in its certificate.
#[must_use]
pub fn dns_name(kind: Kind, name: &str, cluster: &str) -> String {
    format!("{}{}", label(name), suffix(kind, cluster))
}

/// Finds the name of a node or user of this cluster among a certificate's DNS names. Returns its first label, in the form that
/// [`label`] produces.
#[must_use]
pub fn label_among<'a>(
    kind: Kind,
    cluster: &str,
    mut names: impl Iterator<Item = &'a str>,
) -> Option<&'a str> {
    let suffix = suffix(kind, cluster);
    names.find_map(|name| name.strip_suffix(&suffix).filter(|it| !it.contains('.')))
}

/// Returns the label of the first node name in a certificate, which is the name by which peers identify its owner. If `cluster`
/// is `None`, the name may belong to any cluster.
pub(crate) fn first_node_label<'a>(names: &'a [String], cluster: Option<&str>) -> Option<&'a str> {
    names.iter().find_map(|name| {
        let (node, rest) = name.split_once(".node.")?;
        let found = rest.strip_suffix(".hansa.internal")?;
        cluster.is_none_or(|it| label(it) == found).then_some(node)
    })
}

fn suffix(kind: Kind, cluster: &str) -> String {
    format!(".{}.{}.hansa.internal", kind.word(), label(cluster))
}

/// Converts a name to one DNS label. A valid label is returned unchanged. Any other name becomes `x-` followed by 40
/// hexadecimal digits of its SHA-256.
#[must_use]
pub fn label(name: &str) -> String {
    let fits = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    let is_label = (1..=LABEL_BYTES_MAX).contains(&name.len())
        && name.bytes().all(fits)
        && !name.starts_with('-')
        && !name.ends_with('-')
        && !name.starts_with(DIGESTED);
    if is_label {
        return name.to_owned();
    }
    let digest = digest(&SHA256, name.as_bytes());
    let bytes = digest.as_ref().iter().take(DIGEST_BYTES);
    bytes.fold(DIGESTED.to_owned(), |mut text, byte| {
        // Writing to a string cannot fail.
        let _ = write!(text, "{byte:02x}");
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_valid_dns_label_is_unchanged() {
        let name = dns_name(Kind::Node, "us-east-1", "prod");
        assert_eq!(name, "us-east-1.node.prod.hansa.internal");
        assert_eq!(label("0"), "0");
    }

    #[test]
    fn other_names_get_distinct_labels() {
        let long = "a".repeat(64);
        let all = ["us_east", "us.east", "us-east-", "x-1", "", "Ada", &long];
        let mut labels: Vec<String> = all.iter().map(|name| label(name)).collect();
        for text in &labels {
            assert_eq!(text.len(), DIGESTED.len() + 2 * DIGEST_BYTES);
            assert!(!text.contains(['.', '_']), "{text}");
        }
        labels.sort();
        labels.dedup();
        assert_eq!(labels.len(), all.len());
        // The digest is from `printf us.east | sha256sum`.
        assert_eq!(
            label("us.east"),
            "x-805237f07a423ff26a4311a24338d8129249a213"
        );
    }

    #[test]
    fn only_names_of_this_cluster_and_kind_count() {
        let among = |names: &[&'static str]| label_among(Kind::User, "prod", names.iter().copied());
        assert_eq!(
            among(&["localhost", "ada.user.prod.hansa.internal"]),
            Some("ada")
        );
        for foreign in [
            "ada.node.prod.hansa.internal",
            "ada.user.staging.hansa.internal",
            "b.ada.user.prod.hansa.internal",
            "user.prod.hansa.internal",
        ] {
            assert_eq!(among(&[foreign]), None, "{foreign}");
        }
    }
}
