//! The demo's default mode: prints commands to try, runs a light workload, and shows its statistics in a live table.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep_until};

use super::BUILD_NOTE;
use super::board::Board;
use super::cluster::Cluster;
use super::files::Files;
use super::links::{CutDirection, Links};
use super::orders::AdminServer;
use super::ports::BASE_DEFAULT;
use super::ready::Nodes;
use super::schedule::ScheduledCut;
use super::secure;
use super::shape::{REGIONS, Shape};
use super::table::{LEGEND, Lag, Screen, View};
use super::workload::Workload;
use super::{dynamodb, sites};
use crate::terminal::hint::{invocation, quoted};

/// The time between two redraws.
const PERIOD: Duration = Duration::from_secs(2);

/// Shows the live view until the future is dropped or standard output is closed.
///
/// # Errors
/// If the admin port cannot be bound.
pub(crate) async fn run(cluster: &mut Cluster, cuts: &[ScheduledCut]) -> Result<()> {
    let (news, mut told) = mpsc::unbounded_channel();
    let _orders =
        AdminServer::serve(cluster.ports.admin(), cluster.links.clone(), news.clone()).await?;
    let _cuts = schedule(&cluster.links, cuts, &news);
    let board = Arc::new(Board::default());
    let _workload = Workload::start(&cluster.clients, &board);
    let terminal = io::stdout().is_terminal();
    let mut screen = Screen::new(terminal);
    // The suggested commands keep their session file in the demo's directory. A file elsewhere could hold a session token from an
    // earlier demo, which was a different cluster.
    let session = cluster.files.path().join("me.token").display().to_string();
    let certs = cluster.nodes.certs.is_some().then(|| cluster.files.certs());
    let hints = hints(&cluster.shape, &cluster.nodes, &session, certs.as_deref());
    // Print the legend once now, unless the output is a terminal, where every table ends with the legend.
    let legend = if terminal { "" } else { LEGEND };
    if !show(&(hints + legend)) {
        return Ok(());
    }
    let started = Instant::now();
    let mut ticks = interval_at(started + PERIOD, PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last = started;
    loop {
        let text = tokio::select! {
            Some(text) = told.recv() => screen.news(&text),
            now = ticks.tick() => {
                let cells = board.take();
                let (lags, silent) = look(&cluster.shape, &cluster.nodes).await;
                let view = View {
                    up: now - started,
                    period: now - last,
                    cells: &cells,
                    lags,
                    cut: cluster.links.cut_now(),
                    silent,
                };
                last = now;
                ended(cluster, &mut screen) + &screen.draw(&view)
            }
        };
        if !show(&text) {
            return Ok(());
        }
    }
}

/// Prints the text. Returns `false` if standard output is closed.
fn show(text: &str) -> bool {
    let mut out = io::stdout().lock();
    out.write_all(text.as_bytes())
        .and_then(|()| out.flush())
        .is_ok()
}

/// Messages about the nodes that have exited unexpectedly since the previous call.
fn ended(cluster: &mut Cluster, screen: &mut Screen) -> String {
    let ended = cluster.launcher.ended();
    let text = |(name, how): (String, ExitStatus)| {
        let log = cluster.files.log(&name);
        screen.news(&format!(
            "{name} exited ({how}) and will not be restarted automatically; its log is {}\n{}",
            log.display(),
            restart(&cluster.files, &name)
        ))
    };
    ended.into_iter().map(text).collect()
}

/// Instructions for restarting an exited node. The printed command runs in the demo's directory, which holds the node's settings file
/// and data.
fn restart(files: &Files, name: &str) -> String {
    let folder = quoted(&files.path().to_string_lossy());
    let settings = quoted(&format!("{name}.toml"));
    // Print the executable's path, because `cargo run` works only inside the repository.
    let program = std::env::current_exe().unwrap_or_else(|_| "hansa".into());
    let program = quoted(&program.to_string_lossy());
    format!(
        "To restart it, run this command in a separate terminal (stop it there with Ctrl-C before \
         you stop the demo):\n  \
         (cd {folder} && {program} serve --config {settings})"
    )
}

/// Returns the replication lag of each region, and the names of the nodes that do not respond.
async fn look(shape: &Shape, nodes: &Nodes) -> ([Lag; REGIONS.len()], Vec<String>) {
    let mut queries = JoinSet::new();
    for node in 0..shape.nodes() {
        let nodes = nodes.clone();
        queries.spawn(async move { (node, nodes.status(node).await) });
    }
    let mut answers = [const { Vec::new() }; REGIONS.len()];
    let mut silent = BTreeSet::new();
    while let Some(answer) = queries.join_next().await {
        if let Ok((node, status)) = answer {
            if status.is_none() {
                silent.insert(node);
            }
            answers[shape.region_of(node)].push(status);
        }
    }
    let silent = silent.into_iter().map(|node| shape.node_name(node));
    (answers.map(|answers| Lag::of(&answers)), silent.collect())
}

/// Disconnects and reconnects regions and edge sites at the times that `--cut` specifies.
fn schedule(
    links: &Arc<Links>,
    cuts: &[ScheduledCut],
    news: &mpsc::UnboundedSender<String>,
) -> JoinSet<()> {
    let ready = Instant::now();
    let mut running = JoinSet::new();
    for cut in cuts.iter().copied() {
        let (links, news) = (links.clone(), news.clone());
        running.spawn(async move {
            for (at, is_cut, done) in [(cut.from, true, "cut"), (cut.until, false, "healed")] {
                sleep_until(ready + at).await;
                let changed = links.set_all(cut.target, CutDirection::Both, is_cut);
                let name = cut.target;
                // Sending fails only if the live view has ended, in which case the message is not needed.
                let _ = news.send(format!(
                    "{done} {name}: {changed} link directions, as scheduled"
                ));
            }
        });
    }
    running
}

/// Commands to try in a second terminal. They work as printed, even with a different `--port-base`.
fn hints(shape: &Shape, nodes: &Nodes, session: &str, certs: Option<&Path>) -> String {
    let ports = nodes.ports;
    let hansa = invocation();
    let session = quoted(session);
    let is_default = ports.admin().port() == BASE_DEFAULT;
    let admin = match is_default {
        true => String::new(),
        false => format!(" --admin http://{}", ports.admin()),
    };
    let endpoints = match is_default && shape.nodes() == REGIONS.len() {
        true => String::new(),
        false => endpoints(shape, nodes),
    };
    let console = match certs {
        Some(_) => secure::hints(&hansa),
        None => format!(
            "Open the web console of us-east in a browser: localhost:{}/ui\n",
            ports.metrics(0).port()
        ),
    };
    let sites = sites::hints(&hansa, ports, &admin);
    let dynamodb = dynamodb::hints(&hansa, shape, ports, certs);
    let certs = certs.map_or_else(String::new, |folder| {
        let folder = quoted(&folder.to_string_lossy());
        format!("  export HANSA_CERTS={folder}\n")
    });
    format!(
        "\
{BUILD_NOTE}Three regions are up: {}. Try in a second terminal:
{certs}{endpoints}  {hansa} kv put profiles alice Luebeck --level strong --region us-east --explain
  {hansa} kv get profiles alice --level eventual --region ap-northeast --explain
  {hansa} kv get profiles alice --level strong --region ap-northeast --explain
  {hansa} kv incr counters views/demo 1 --region eu-central --session {session}
  {hansa} kv get counters views/demo --level session --region us-east --session {session}
  {hansa} kv members carts cart/DE/0001 --region eu-central
  {hansa} index query profiles by-country DE --descending --limit 3
  {hansa} admin cut ap-northeast{admin}
  {hansa} kv get profiles alice --level strong --region ap-northeast --stay
  {hansa} kv put profiles alice Kyoto --level eventual --region ap-northeast --stay
  {hansa} admin heal ap-northeast{admin}
  {hansa} status
{console}{sites}{dynamodb}Press Ctrl-C to stop the demo.

",
        REGIONS.join(", "),
    )
}

/// The nodes' endpoints, as one line per region and as a value for the environment variable.
fn endpoints(shape: &Shape, nodes: &Nodes) -> String {
    let (mut lines, mut all) = (String::new(), Vec::new());
    for (region, name) in REGIONS.into_iter().enumerate() {
        let urls: Vec<String> = shape.nodes_of(region).map(|it| nodes.url(it)).collect();
        if urls.len() > 1 {
            lines += &format!("  # {name}: {}\n", urls.join(" "));
        }
        all.extend(urls.into_iter().map(|url| format!("{name}={url}")));
    }
    format!("{lines}  export HANSA_ENDPOINTS={}\n", all.join(","))
}

#[cfg(test)]
mod tests {
    use super::super::ports::Ports;
    use super::*;

    fn nodes(base: u16, nodes: usize, links: usize) -> Nodes {
        Nodes {
            ports: Ports::new(base, nodes, links).unwrap(),
            certs: None,
        }
    }

    #[test]
    fn hints_name_the_ports_only_if_they_differ_from_the_defaults() {
        let text = hints(
            &Shape::new(1, &[]),
            &nodes(BASE_DEFAULT, 3, 6),
            "me.token",
            None,
        );
        assert!(!text.contains("http://"), "{text}");
        assert!(text.contains(" admin cut ap-northeast\n"));
        let text = hints(&Shape::new(1, &[]), &nodes(9000, 3, 6), "me.token", None);
        assert!(text.contains("export HANSA_ENDPOINTS=us-east=http://127.0.0.1:9001,eu-central="));
        assert!(text.contains(" admin heal ap-northeast --admin http://127.0.0.1:9000\n"));
    }

    #[test]
    fn hints_start_with_a_note_only_in_an_unoptimized_build() {
        let nodes = nodes(BASE_DEFAULT, 3, 6);
        let text = hints(&Shape::new(1, &[]), &nodes, "me.token", None);
        let (before, _) = text.split_once("Try in a second terminal").unwrap();
        let notes = before.matches("unoptimized build").count();
        assert_eq!(notes, usize::from(cfg!(debug_assertions)), "{text}");
    }

    #[test]
    fn hints_quote_a_session_path_that_contains_a_space() {
        let nodes = nodes(BASE_DEFAULT, 3, 6);
        let text = hints(&Shape::new(1, &[]), &nodes, "/a b/me.token", None);
        assert!(text.contains(" --session '/a b/me.token'\n"), "{text}");
    }

    #[test]
    fn endpoints_list_every_node_under_its_region() {
        let shape = Shape::new(3, &[]);
        let nodes = nodes(BASE_DEFAULT, 9, 54);
        let text = hints(&shape, &nodes, "me.token", Some(Path::new("/a b/certs")));
        assert!(
            text.contains("  export HANSA_CERTS='/a b/certs'\n"),
            "{text}"
        );
        let line =
            "  # eu-central: http://127.0.0.1:7102 http://127.0.0.1:7105 http://127.0.0.1:7108\n";
        assert!(text.contains(line), "{text}");
        assert_eq!(text.matches("=http://127.0.0.1:").count(), 9, "{text}");
    }

    #[test]
    fn restart_hint_has_the_command_that_starts_the_node() {
        let files = Files::temporary("demo").unwrap();
        let text = restart(&files, "us-east-1");
        let folder = format!("(cd {} && ", files.path().display());
        assert!(text.contains(&folder), "{text}");
        assert!(text.ends_with(" serve --config us-east-1.toml)"), "{text}");
    }
}
