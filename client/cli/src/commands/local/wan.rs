//! `hansa wan`: a TCP proxy that adds latency between nearby nodes, to simulate distant regions in tests.
//!
//! A *link* listens on one address, and forwards each connection to one *target* with a delay.

use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use hansa_linkproxy::{DirectionSettings, Link, LinkSettings};
use tokio::net::lookup_host;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::terminal::exit::{Code, Failure};
use crate::terminal::parse::duration;

/// How often the target's host name is resolved again.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(2);

/// The addresses and the delay of one link.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LinkSpec {
    /// The address to dial instead of the target.
    pub(crate) listen: SocketAddr,
    /// The target, as `host:port`.
    pub(crate) target: String,
    /// The total delay of both directions.
    pub(crate) round_trip: Duration,
}

impl FromStr for LinkSpec {
    type Err = String;

    fn from_str(text: &str) -> Result<LinkSpec, String> {
        let advice = "expected IP:PORT=HOST:PORT@TIME, such as 0.0.0.0:7212=eu-central:7201@90ms";
        let parts = || {
            let (listen, rest) = text.split_once('=')?;
            let (target, time) = rest.rsplit_once('@')?;
            target.rsplit_once(':')?.1.parse::<u16>().ok()?;
            Some((listen.parse().ok()?, target.to_owned(), time))
        };
        let (listen, target, time) = parts().ok_or(advice)?;
        Ok(LinkSpec {
            listen,
            target,
            round_trip: duration(time)?,
        })
    }
}

#[derive(Args, Clone, Debug)]
#[command(after_help = "\
The command runs a proxy that delays traffic, for testing. To send a node's peer traffic through the proxy, point the \
node's `dial` setting at the listen address. deploy/compose.wan.yaml does this for containers. `hansa demo` has its \
own proxies and does not need this command.

Example:
  hansa wan 127.0.0.1:7212=127.0.0.1:7202@90ms 127.0.0.1:7213=127.0.0.1:7203@150ms")]
pub(crate) struct WanArgs {
    /// Link to simulate: the address to listen on, the address to forward to, and the round-trip time to add
    #[arg(value_name = "IP:PORT=HOST:PORT@TIME", required = true)]
    pub(crate) links: Vec<LinkSpec>,
}

/// Runs all links until the process exits.
pub(crate) async fn run(args: WanArgs) -> Result<Code, Failure> {
    let mut links = JoinSet::new();
    for distance in args.links {
        links.spawn(keep(distance));
    }
    tokio::select! {
        Some(ended) = links.join_next() => match ended {
            Ok(failure) => Err(failure),
            Err(error) => Err(Failure::local(format!("a simulated WAN link failed: {error}"))),
        },
        told = super::serve::wait_for_stop_signal() => told.map(|()| Code::Ok),
    }
}

/// Runs a link that follows the target's current address. A container may start after this proxy, or restart with a new address.
async fn keep(distance: LinkSpec) -> Failure {
    let mut link = None;
    loop {
        link = match follow(&distance, link).await {
            Ok(link) => link,
            Err(failure) => return failure,
        };
        sleep(RESOLVE_INTERVAL).await;
    }
}

/// A link, and the address that it leads to.
type ResolvedLink = (SocketAddr, Link);

/// Resolves the target once, and returns a link to that address. Keeps the existing link if the address is unchanged or the name
/// does not resolve.
async fn follow(
    distance: &LinkSpec,
    link: Option<ResolvedLink>,
) -> Result<Option<ResolvedLink>, Failure> {
    let LinkSpec {
        listen,
        target,
        round_trip,
    } = distance;
    let found: Vec<SocketAddr> = lookup_host(target).await.into_iter().flatten().collect();
    let stands = link
        .as_ref()
        .is_some_and(|(known, _)| found.contains(known));
    let Some(address) = found.first().copied().filter(|_| !stands) else {
        return Ok(link);
    };
    // Free the port for the new link.
    if let Some((_, old)) = link {
        old.shutdown().await;
    }
    let settings = LinkSettings::symmetric(DirectionSettings::delayed(*round_trip / 2));
    let started = Link::start(*listen, address, settings).await;
    let link =
        started.map_err(|error| Failure::local(format!("cannot listen on {listen}: {error}")))?;
    Ok(Some((address, link)))
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn link_delays_a_request_and_its_reply_by_the_round_trip_time() {
        let far = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = far.local_addr().unwrap().to_string();
        // Use a port below the ephemeral range, so that the kernel does not assign it to another socket before the link binds it.
        // No other test uses this range.
        let free = |port: &u16| std::net::TcpListener::bind(("127.0.0.1", *port)).is_ok();
        let port = (15_000..16_000).find(free).unwrap();
        let listen = SocketAddr::from(([127, 0, 0, 1], port));
        let round_trip = Duration::from_millis(60);
        let distance = LinkSpec {
            listen,
            target,
            round_trip,
        };
        let link = follow(&distance, None).await.unwrap();
        let answers = tokio::spawn(async move {
            let (mut caller, _) = far.accept().await.unwrap();
            let word = caller.read_u8().await.unwrap();
            caller.write_u8(word).await.unwrap();
            caller
        });
        let mut near = TcpStream::connect(listen).await.unwrap();
        // Resolving again keeps the link and its connections.
        let link = follow(&distance, link).await.unwrap();
        let began = Instant::now();
        near.write_u8(7).await.unwrap();
        assert_eq!(near.read_u8().await.unwrap(), 7);
        assert!(began.elapsed() >= round_trip);
        drop(answers.await.unwrap());
        link.unwrap().1.shutdown().await;
    }

    #[test]
    fn link_specs_are_parsed_and_validated() {
        let link: LinkSpec = "0.0.0.0:7212=eu-central:7201@90ms".parse().unwrap();
        assert_eq!(link.target, "eu-central:7201");
        assert_eq!(link.round_trip, Duration::from_millis(90));
        for wrong in [
            "",
            "7212=a:1@9ms",
            "0.0.0.0:1=a@9ms",
            "0.0.0.0:1=a:1",
            "0.0.0.0:1=a:1@soon",
        ] {
            assert!(wrong.parse::<LinkSpec>().is_err(), "{wrong}");
        }
    }
}
