//! The stored form of what a site reports about itself with each contact.

use std::collections::BTreeSet;

use hansa_consistency::key::KeyspaceId;
use hansa_consistency::sites::Report;
use hansa_proto::v1;
use prost::Message as _;

use crate::settings::Names;

/// The largest report that the hub stores, so that it fits into the site's record together with the pins.
const REPORT_BYTES_MAX: usize = 64 << 10;

/// The form in which the hub stores a report, or `None` if it is too large.
pub(super) fn stored_report(report: &v1::SiteReport) -> Option<Report> {
    let prefixes = |all: &[v1::SitePrefix]| {
        let text = |it: &v1::SitePrefix| String::from_utf8_lossy(&it.prefix).into_owned();
        all.iter()
            .map(|it| (it.keyspace.clone(), text(it)))
            .collect()
    };
    let keyspaces = report.keyspaces.iter();
    (report.encoded_len() <= REPORT_BYTES_MAX).then(|| Report {
        copies: prefixes(&report.copies),
        restricted: prefixes(&report.restricted),
        keyspaces: keyspaces.map(|it| (it.keyspace.clone(), it.id)).collect(),
        held: report.held.clone(),
    })
}

/// The keyspaces or parts of which a site may have downloaded values. `links` are its grants, and `report` is its last report.
///
/// A grant counts until the site has reported that it knows the restriction, because the site may have used the grant since its last report.
pub(super) fn possible_copies(
    names: &Names,
    links: &[v1::KeyspaceLink],
    report: Option<&Report>,
) -> BTreeSet<KeyspaceId> {
    let part =
        |keyspace: &str, prefix: &[u8]| Some(names.part_for(names.keyspace(keyspace)?.0, prefix));
    let parts = |all: &[(String, String)]| -> BTreeSet<KeyspaceId> {
        all.iter()
            .filter_map(|it| part(&it.0, it.1.as_bytes()))
            .collect()
    };
    let (mut copies, known) = report
        .map(|it| (parts(&it.copies), parts(&it.restricted)))
        .unwrap_or_default();
    for link in links {
        let granted = link
            .downloads
            .iter()
            .filter_map(|it| part(&link.keyspace, it));
        copies.extend(granted.filter(|it| !known.contains(it)));
    }
    copies
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::residency::tests::names;

    #[test]
    fn report_clears_a_site_only_if_it_knows_the_restriction_and_has_no_copy() {
        let (names, id) = (names(), KeyspaceId(0));
        let keyspace = names.keyspace_name(id).to_owned();
        let whole = || vec![(keyspace.clone(), String::new())];
        let granted = [v1::KeyspaceLink {
            keyspace: keyspace.clone(),
            downloads: vec!["".into()],
            ..v1::KeyspaceLink::default()
        }];
        let report = |copies, restricted| {
            Some(Report {
                copies,
                restricted,
                ..Report::default()
            })
        };
        for (links, report, expected) in [
            (&granted[..], None, true),
            (&granted[..], report(Vec::new(), Vec::new()), true),
            (&granted[..], report(whole(), whole()), true),
            (&granted[..], report(Vec::new(), whole()), false),
            (&granted[..0], report(whole(), Vec::new()), true),
            (&granted[..0], None, false),
        ] {
            let copies = possible_copies(&names, links, report.as_ref());
            assert_eq!(copies.contains(&id), expected, "{report:?}");
        }
    }
}
