//! The problems of an edge site's link to its hub.
//!
//! A site is built to work offline, so an outage is only a warning. A problem is critical if the site rejects writes, or cannot upload
//! them until an operator acts. A hub never depends on its sites, so it only warns about them (`service/hub/findings.rs`).

use hansa_proto::v1::HubStatus;

/// A site's cluster ID is this prefix and [`SITE_ID_DIGITS`] hexadecimal digits.
pub(crate) const SITE_ID_PREFIX: &str = "site-";
const SITE_ID_DIGITS: usize = 16;

pub(crate) fn is_site_id(cluster_id: &str) -> bool {
    let digits = cluster_id.strip_prefix(SITE_ID_PREFIX).unwrap_or_default();
    digits.len() == SITE_ID_DIGITS && digits.bytes().all(|it| it.is_ascii_hexdigit())
}

/// The problems of a site's link, as the fields of `StatusReply` report them.
#[derive(Default)]
pub(crate) struct HubProblems {
    pub(crate) warnings: Vec<String>,
    pub(crate) failures: Vec<String>,
}

impl HubProblems {
    pub(crate) fn of(hub: &HubStatus) -> HubProblems {
        let (mut warnings, mut failures) = (Vec::new(), Vec::new());
        let url = one_line(&hub.url);
        let why = match hub.error.as_str() {
            "" => String::new(),
            error => format!(": {}", one_line(error)),
        };
        match hub.state.as_str() {
            "online" if why.is_empty() => {}
            "online" => warnings.push(format!("the site cannot report to its hub{why}")),
            "connecting" => warnings.push(format!(
                "the site is still connecting to its hub at {url}{why}"
            )),
            "rejected" => failures.push(format!("the hub rejects the site's token{why}")),
            "diverged" => failures.push(format!("the site has diverged from its hub{why}")),
            _ => warnings.push(format!("the site cannot reach its hub at {url}{why}")),
        }
        let (unsent, limit) = (hub.unsent_bytes, hub.backlog_limit_bytes);
        if limit > 0 && unsent >= limit {
            failures.push(format!(
                "the site's backlog is full: it rejects writes until it has uploaded some of its {unsent} unsent bytes"
            ));
        } else if limit > 0 && unsent > limit / 2 {
            let percent = u128::from(unsent) * 100 / u128::from(limit);
            warnings.push(format!(
                "the site's backlog is {percent}% full: it will reject writes at {limit} unsent bytes"
            ));
        }
        for link in hub.keyspaces.iter().filter(|it| !it.error.is_empty()) {
            let (keyspace, error) = (one_line(&link.keyspace), one_line(&link.error));
            warnings.push(format!(
                "the link of keyspace {keyspace} does not work: {error}"
            ));
        }
        for link in hub.keyspaces.iter().filter(|it| !it.warning.is_empty()) {
            let (keyspace, warning) = (one_line(&link.keyspace), one_line(&link.warning));
            warnings.push(format!("keyspace {keyspace}: {warning}"));
        }
        for link in hub.keyspaces.iter().filter(|it| it.loading) {
            let keyspace = one_line(&link.keyspace);
            warnings.push(format!(
                "the site is loading keyspace {keyspace} from its hub"
            ));
        }
        HubProblems { warnings, failures }
    }
}

/// Replaces control characters. The text may come from the hub or from a proxy, and each finding must stay on one line.
fn one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use hansa_proto::v1::LinkStatus;

    use super::*;

    fn hub(state: &str, unsent_bytes: u64) -> HubStatus {
        HubStatus {
            url: "https://hub:7101".to_owned(),
            state: state.to_owned(),
            unsent_bytes,
            backlog_limit_bytes: 1000,
            ..HubStatus::default()
        }
    }

    #[test]
    fn only_a_rejection_or_a_full_backlog_is_critical() {
        for (state, unsent, warnings, failures) in [
            ("online", 500, 0, 0),
            ("online", 501, 1, 0),
            ("online", 1000, 0, 1),
            ("connecting", 0, 1, 0),
            ("offline", 0, 1, 0),
            ("offline", 999, 2, 0),
            ("offline", 2000, 1, 1),
            ("rejected", 0, 0, 1),
            ("diverged", 0, 0, 1),
        ] {
            let found = HubProblems::of(&hub(state, unsent));
            let counts = (found.warnings.len(), found.failures.len());
            assert_eq!(counts, (warnings, failures), "{state}, {unsent} bytes");
        }
    }

    #[test]
    fn each_problem_gives_its_cause_on_one_line() {
        let failing = LinkStatus {
            keyspace: "orders".to_owned(),
            error: "the types differ".to_owned(),
            warning: "the hub lacks\nuploads".to_owned(),
            ..LinkStatus::default()
        };
        let found = HubProblems::of(&HubStatus {
            error: "bad\ngateway".to_owned(),
            keyspaces: vec![LinkStatus::default(), failing],
            ..hub("offline", 750)
        });
        let expected = [
            "the site cannot reach its hub at https://hub:7101: bad gateway",
            "the site's backlog is 75% full: it will reject writes at 1000 unsent bytes",
            "the link of keyspace orders does not work: the types differ",
            "keyspace orders: the hub lacks uploads",
        ];
        assert_eq!(found.warnings, expected);
    }
}
