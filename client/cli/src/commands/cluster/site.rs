//! `hansa site`: lists a hub's edge sites or shows a site's link, lets a new data directory replace that of a site, and lets
//! sites continue with a keyspace that was created again.

use clap::Subcommand;
use hansa_client::admin::{
    HubStatus, KeyspaceInfo, KeyspaceRestore, LinkStatus, ListSitesReply, SiteStatus,
};
use hansa_client::{Admin, Applied, Bytes, Error, ErrorKind};
use serde_json::{Map, Value as Json, json};

use crate::commands::data::backup::size;
use crate::connect::options::{ClusterCommandArgs, ConnectionOptions};
use crate::terminal::exit::{Code, Failure, SITES, code_after_printing};
use crate::terminal::output::{self, Output, put_bytes};
use crate::terminal::text::{Encoding, about};

#[derive(Subcommand, Debug)]
pub(crate) enum SiteCommand {
    /// List the sites of a hub, or show the link of a site
    #[command(after_help = "\
At a hub, the command lists each site with its last contact. The unsent bytes and the lag are those that the site \
reported at that contact. At a site, the command shows the connection to the hub and the linked keyspaces.

Example:
  hansa site list")]
    List,
    /// Allow a new data directory to replace that of a site
    #[command(after_help = "\
Run this command at the hub after a site's disk was lost, rolled back or cloned. Then start the site with an empty data \
directory. The old directory keeps working until a new one connects. From then on, the hub rejects the old directory and \
its unsent writes are lost, so export them first with `hansa kv export`.

Example:
  hansa site reset shop-17")]
    Reset {
        /// Name of the site's user
        name: String,
    },
    /// Let sites continue with a keyspace that was created again and will not be restored
    #[command(after_help = "\
If a linked keyspace or the hub is lost, the sites keep their rows and their unsent writes until the restore. Run this \
command at the hub if no restore will follow, for example because you have imported the rows. The sites then replace \
their downloaded rows with the hub's rows, and upload their unsent writes. They do not send earlier uploads again. \
However, the next upload of a counter includes all increments that the site has ever made to it.

Example:
  hansa site resume catalog")]
    Resume {
        /// Name of the keyspace
        keyspace: String,
    },
}

const SITE_COLUMNS: [&str; 6] = [
    "site",
    "state",
    "last contact",
    "last upload",
    "unsent",
    "lag",
];
const LINK_COLUMNS: [&str; 6] = ["keyspace", "state", "downloads", "uploads", "unsent", "lag"];

const NO_SITES: &str = "This cluster has no edge sites, and is not a site itself. To add a site, give its user a `download` or `upload` \
     grant with `hansa access apply`, and start it with `hansa serve --hub URL --token-file FILE`.";

pub(crate) async fn run(args: &ClusterCommandArgs<SiteCommand>) -> Result<Code, Failure> {
    let output = Output::new(args.printing.format);
    let printed = match &args.command {
        SiteCommand::List => {
            let list = |admin: Admin| async move {
                let reply = admin.sites().await?;
                Ok::<_, Error>((reply, admin.status().await?.server_hlc >> 16))
            };
            let (reply, now_ms) = call_any(&args.reach, list).await?;
            print_list(output, &reply, now_ms)
        }
        SiteCommand::Reset { name } => {
            let reset = |admin: Admin| async move { admin.reset_site(name).await };
            let site = call_any(&args.reach, reset).await?;
            let printed = output.either(&site_json(&site), &reset_text(&site));
            printed.map_err(Failure::afterwards)
        }
        SiteCommand::Resume { keyspace } => {
            let resumed = call_any(&args.reach, |admin| resume(admin, keyspace)).await?;
            let resumed = resumed.ok_or_else(|| {
                Failure::local(format!(
                    "the cluster has no keyspace `{keyspace}`; nothing was changed. Create the keyspace first"
                ))
            })?;
            let text = match resumed {
                true => format!("The sites will continue with keyspace {keyspace}.\n"),
                false => format!(
                    "Keyspace {keyspace} is already restored or resumed; nothing was changed.\n"
                ),
            };
            let printed = output.either(&json!({"keyspace": keyspace, "changed": resumed}), &text);
            printed.map_err(Failure::afterwards)
        }
    };
    code_after_printing(printed, Code::Ok)
}

/// Records a restore with the ID 0 for a keyspace and its parts, except for those whose restore has finished. Returns whether it has
/// recorded any, or `None` if there is no such keyspace.
async fn resume(admin: Admin, keyspace: &str) -> Result<Option<bool>, Error> {
    let (cluster, topology) = (admin.status().await?.cluster_id, admin.topology().await?);
    let is_named = |it: &&KeyspaceInfo| {
        it.name == keyspace || (it.part_of == keyspace && !keyspace.is_empty())
    };
    let mut has_changed: Option<bool> = None;
    for part in topology.keyspaces.iter().filter(is_named) {
        let is_open = part.restore.as_ref().is_none_or(|it| it.finished_ms == 0);
        if is_open {
            let record = KeyspaceRestore {
                cluster: cluster.clone(),
                keyspace: part.name.clone(),
                ..KeyspaceRestore::default()
            };
            admin.record_restore(&part.name, &record, true).await?;
        }
        has_changed = has_changed.max(Some(is_open));
    }
    Ok(has_changed)
}

/// Calls the endpoints in order until one is available. A call that may have been applied is not repeated, because a second reset could
/// admit a second directory.
async fn call_any<T, F>(reach: &ConnectionOptions, call: impl Fn(Admin) -> F) -> Result<T, Failure>
where
    F: Future<Output = Result<T, Error>>,
{
    let mut failed: Option<Error> = None;
    for endpoint in &reach.endpoints {
        let (_, url) = reach.endpoint(endpoint);
        let answer = match reach.admin(&url).await {
            Ok(admin) => call(admin).await,
            Err(error) => Err(error),
        };
        let error = match answer {
            Ok(reply) => return Ok(reply),
            Err(error) => error,
        };
        match (error.kind(), error.applied()) {
            // A node's own error says more than a failed connection to another node.
            (ErrorKind::Unreachable, Applied::No) => failed = failed.or(Some(error)),
            (ErrorKind::Unavailable, Applied::No) => failed = Some(error),
            _ => return Err(Failure::Call(error, SITES.to_owned())),
        }
    }
    Err(match failed {
        Some(error) => Failure::Call(error, SITES.to_owned()),
        None => Failure::local("no endpoint was given; specify one with --endpoint"),
    })
}

fn print_list(output: Output, reply: &ListSitesReply, now_ms: u64) -> Result<(), Failure> {
    if output.is_json() {
        return output.json(&list_json(reply));
    }
    if let Some(hub) = &reply.hub {
        output::bytes(hub_text(hub).as_bytes())?;
        if !hub.keyspaces.is_empty() {
            let rows: Vec<_> = hub.keyspaces.iter().map(link_row).collect();
            output::bytes(b"\n")?;
            output.rows_under_head(&LINK_COLUMNS, &rows)?;
        }
        if reply.sites.is_empty() {
            return Ok(());
        }
        output::bytes(b"\n")?;
    } else if reply.sites.is_empty() {
        output.remark(NO_SITES);
        return Ok(());
    }
    let rows: Vec<_> = reply.sites.iter().map(|it| site_row(it, now_ms)).collect();
    output.rows_under_head(&SITE_COLUMNS, &rows)
}

/// Escapes line breaks and terminal control sequences.
fn printable(text: &str) -> String {
    Encoding::Raw.show(text.as_bytes())
}

fn bytes_text(bytes: u64) -> String {
    match bytes {
        0..1000 => format!("{bytes} B"),
        _ => size(bytes),
    }
}

fn site_row(site: &SiteStatus, now_ms: u64) -> Vec<String> {
    let ago = |at_ms: u64| match at_ms {
        0 => "never".to_owned(),
        _ => format!("{} ago", about(now_ms.saturating_sub(at_ms))),
    };
    let (unsent, lag) = match site.last_contact_ms {
        0 => ("-".to_owned(), "-".to_owned()),
        _ => (bytes_text(site.unsent_bytes), about(site.lag_ms)),
    };
    vec![
        printable(&site.name),
        printable(&site.state),
        ago(site.last_contact_ms),
        ago(site.last_page_ms),
        unsent,
        lag,
    ]
}

/// Describes a site's connection to its hub, and the errors of its keyspaces.
fn hub_text(hub: &HubStatus) -> String {
    let name = match hub.name.as_str() {
        "" => "not accepted by the hub yet".to_owned(),
        name => printable(name),
    };
    let contact = match hub.last_contact_age_ms {
        Some(age_ms) => format!("{} ago", about(age_ms)),
        None => "none since the site started".to_owned(),
    };
    let (unsent, limit) = (hub.unsent_bytes, hub.backlog_limit_bytes);
    let mut lines = vec![
        ("site", name),
        ("hub", printable(&hub.url)),
        ("state", printable(&hub.state)),
        ("last contact", contact),
        (
            "unsent",
            format!("{} of at most {}", bytes_text(unsent), bytes_text(limit)),
        ),
    ];
    if !hub.error.is_empty() {
        lines.push(("error", printable(&hub.error)));
    }
    for link in hub.keyspaces.iter().filter(|it| !it.error.is_empty()) {
        let error = format!("keyspace {}: {}", link.keyspace, link.error);
        lines.push(("error", printable(&error)));
    }
    for link in hub.keyspaces.iter().filter(|it| !it.warning.is_empty()) {
        let warning = format!("keyspace {}: {}", link.keyspace, link.warning);
        lines.push(("warning", printable(&warning)));
    }
    let mut text = String::new();
    for (label, value) in lines {
        text += &format!("{label:<14}{value}\n");
    }
    text
}

fn link_row(link: &LinkStatus) -> Vec<String> {
    let state = match (link.error.is_empty(), link.loading) {
        (false, _) => "error",
        (true, true) => "loading",
        (true, false) => "ready",
    };
    let if_linked = |prefixes: &[Bytes], text: String| match prefixes {
        [] => "-".to_owned(),
        _ => text,
    };
    let patterns = |prefixes: &[Bytes]| {
        let each = prefixes.iter().map(|it| Encoding::Raw.show(it) + "*");
        if_linked(prefixes, each.collect::<Vec<_>>().join(", "))
    };
    vec![
        printable(&link.keyspace),
        state.to_owned(),
        patterns(&link.downloads),
        patterns(&link.uploads),
        if_linked(&link.uploads, bytes_text(link.unsent_bytes)),
        if_linked(&link.downloads, about(link.lag_ms)),
    ]
}

fn reset_text(site: &SiteStatus) -> String {
    let name = printable(&site.name);
    if site.state == "new" {
        return format!(
            "Site {name} has never connected, so it needs no reset. Start it with an empty data directory.\n"
        );
    }
    format!(
        "Site {name} is reset: the hub will accept one new data directory.\n\
         The old directory keeps working until a new one connects. Its unsent writes are then lost.\n\
         Next:\n  \
         1. If the old directory is readable, save its data: run `hansa kv export KEYSPACE` at the site.\n  \
         2. Stop the site, and start it with an empty data directory.\n  \
         3. Check that `hansa site list` shows the site as online.\n"
    )
}

fn list_json(reply: &ListSitesReply) -> Json {
    let sites: Vec<Json> = reply.sites.iter().map(site_json).collect();
    json!({"sites": sites, "hub": reply.hub.as_ref().map(hub_json)})
}

fn site_json(site: &SiteStatus) -> Json {
    let time = |at_ms: u64| (at_ms > 0).then_some(at_ms);
    json!({
        "name": site.name,
        "state": site.state,
        "last_contact_ms": time(site.last_contact_ms),
        "last_page_ms": time(site.last_page_ms),
        "pages": site.pages,
        "unsent_bytes": site.unsent_bytes,
        "lag_ms": site.lag_ms,
    })
}

fn hub_json(hub: &HubStatus) -> Json {
    let keyspaces: Vec<Json> = hub.keyspaces.iter().map(link_json).collect();
    json!({
        "url": hub.url,
        "name": hub.name,
        "state": hub.state,
        "error": hub.error,
        "last_contact_age_ms": hub.last_contact_age_ms,
        "unsent_bytes": hub.unsent_bytes,
        "backlog_limit_bytes": hub.backlog_limit_bytes,
        "lag_ms": hub.lag_ms,
        "keyspaces": keyspaces,
    })
}

fn link_json(link: &LinkStatus) -> Json {
    let prefix = |bytes: &Bytes| {
        let mut object = Map::new();
        put_bytes(&mut object, "prefix", bytes);
        Json::from(object)
    };
    let downloads: Vec<Json> = link.downloads.iter().map(prefix).collect();
    let uploads: Vec<Json> = link.uploads.iter().map(prefix).collect();
    json!({
        "keyspace": link.keyspace,
        "downloads": downloads,
        "uploads": uploads,
        "loading": link.loading,
        "lag_ms": link.lag_ms,
        "unsent_bytes": link.unsent_bytes,
        "error": link.error,
        "warning": link.warning,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn site() -> SiteStatus {
        SiteStatus {
            name: "shop-17".to_owned(),
            state: "offline".to_owned(),
            last_contact_ms: 400_000,
            unsent_bytes: 2500,
            lag_ms: 3000,
            ..SiteStatus::default()
        }
    }

    fn new_site() -> SiteStatus {
        SiteStatus {
            name: "shop\x1b[2J".to_owned(),
            state: "new".to_owned(),
            ..SiteStatus::default()
        }
    }

    fn hub() -> HubStatus {
        let catalog = LinkStatus {
            keyspace: "catalog".to_owned(),
            downloads: vec![Bytes::new()],
            loading: true,
            lag_ms: 5000,
            ..LinkStatus::default()
        };
        let orders = LinkStatus {
            keyspace: "orders".to_owned(),
            uploads: vec![Bytes::from_static(b"a\n"), Bytes::from_static(b"\xff")],
            unsent_bytes: 12,
            error: "the types\ndiffer".to_owned(),
            ..LinkStatus::default()
        };
        HubStatus {
            url: "https://hub:7101".to_owned(),
            name: "shop-17".to_owned(),
            state: "offline".to_owned(),
            error: "connection refused".to_owned(),
            unsent_bytes: 12,
            backlog_limit_bytes: 2_000_000_000,
            keyspaces: vec![catalog, orders],
            ..HubStatus::default()
        }
    }

    #[test]
    fn a_hub_lists_the_last_contact_of_each_site() {
        let expected = ["shop-17", "offline", "10m ago", "never", "2.5 kB", "3s"];
        assert_eq!(site_row(&site(), 1_000_000), expected);
        let expected = [r"shop\u{1b}[2J", "new", "never", "never", "-", "-"];
        assert_eq!(site_row(&new_site(), 1_000_000), expected);
    }

    #[test]
    fn a_site_shows_its_link_with_escaped_prefixes_and_errors() {
        let hub = hub();
        let expected = [
            "site          shop-17",
            "hub           https://hub:7101",
            "state         offline",
            "last contact  none since the site started",
            "unsent        12 B of at most 2.0 GB",
            "error         connection refused",
            r"error         keyspace orders: the types\ndiffer",
        ];
        assert_eq!(hub_text(&hub), expected.join("\n") + "\n");
        let expected = ["catalog", "loading", "*", "-", "-", "5s"];
        assert_eq!(link_row(&hub.keyspaces[0]), expected);
        let expected = ["orders", "error", "-", r"a\n*, \xff*", "12 B", "-"];
        assert_eq!(link_row(&hub.keyspaces[1]), expected);
    }

    #[test]
    fn a_reset_warns_about_unsent_writes_unless_the_site_is_new() {
        assert!(reset_text(&site()).contains("unsent writes are then lost"));
        assert!(reset_text(&new_site()).contains("needs no reset"));
    }

    #[test]
    fn json_output_matches_the_schema() {
        let mut schema: Json = serde_json::from_str(include_str!("../../schema.json")).unwrap();
        let reply = ListSitesReply {
            sites: vec![site(), new_site()],
            hub: Some(hub()),
        };
        for (definition, value) in [
            ("list", list_json(&reply)),
            ("list", list_json(&ListSitesReply::default())),
            ("reset", site_json(&site())),
        ] {
            schema["$ref"] = format!("#/$defs/site%20{definition}").into();
            jsonschema::validate(&schema, &value).unwrap();
        }
        let expected = json!([{"prefix": "a\n"}, {"prefix_base64": "/w=="}]);
        assert_eq!(
            list_json(&reply)["hub"]["keyspaces"][1]["uploads"],
            expected
        );
    }
}
