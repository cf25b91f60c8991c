//! Routes the traffic between etcd members through the emulated network.
//!
//! An etcd member advertises one address to all peers, but each pair of members needs its own link. Each member
//! therefore gets its own HTTP proxy, called its *door*. The member requests a tunnel to the advertised address
//! (`CONNECT`), and the door connects it to that pair's link. The advertised addresses are reserved for documentation
//! (RFC 5737), so traffic cannot bypass the door. The peers use TLS because Go requests a tunnel only for TLS
//! connections.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hansa_jepsen_check::nemesis::NodeIndex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;

use crate::network::Network;

/// The maximum size of a `CONNECT` request, in bytes. Go's request has about 100.
const REQUEST_MAX: usize = 4096;
/// How long a door waits for such a request.
const REQUEST_WITHIN: Duration = Duration::from_secs(10);
/// The port of every advertised address.
const ADVERTISED_PORT: u16 = 2380;
/// The response when the tunnel is established.
const TUNNEL: &[u8] = b"HTTP/1.1 200 Connection established\r\n\r\n";
/// The response when the tunnel cannot be established.
const NO_TUNNEL: &[u8] = b"HTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\n\r\n";

/// The address that a member advertises to its peers, `HOST:PORT`.
pub(super) fn advertised(member: NodeIndex) -> String {
    format!("192.0.2.{}:{ADVERTISED_PORT}", member + 1)
}

/// A member's door: the proxy that opens its tunnels. Dropping it closes the listener and the tunnels.
pub(super) struct TunnelListener {
    pub(super) address: SocketAddr,
    keeper: JoinHandle<()>,
}

impl TunnelListener {
    /// Opens the door of one member.
    ///
    /// # Errors
    /// When the system has no port left.
    pub(super) async fn open(
        network: &Network,
        of: NodeIndex,
        members: usize,
    ) -> io::Result<TunnelListener> {
        let lead = |to| Some((advertised(to), network.dial(of, to)?));
        let leads = (0..members).filter_map(lead).collect();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let keeper = tokio::spawn(keep(listener, Arc::new(leads)));
        Ok(TunnelListener { address, keeper })
    }

    /// Closes the door and waits until its port is free.
    pub(super) async fn close(mut self) {
        self.keeper.abort();
        // Whether the task was canceled or finished, its tunnels are closed.
        let _ = (&mut self.keeper).await;
    }
}

impl Drop for TunnelListener {
    fn drop(&mut self) {
        self.keeper.abort();
    }
}

async fn keep(listener: TcpListener, leads: Arc<BTreeMap<String, SocketAddr>>) {
    let mut tunnels = JoinSet::new();
    loop {
        tokio::select! {
            Some(_) = tunnels.join_next() => {}
            accepted = listener.accept() => match accepted {
                Ok((member, _)) => {
                    tunnels.spawn(lead(member, leads.clone()));
                }
                // The usual cause is a temporary lack of file descriptors.
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            },
        }
    }
}

/// Serves one connection of a member until either end closes it. Errors are not reported: the member sees a broken
/// connection.
async fn lead(mut member: TcpStream, leads: Arc<BTreeMap<String, SocketAddr>>) {
    let Ok(Ok(request)) = timeout(REQUEST_WITHIN, read_request(&mut member)).await else {
        return;
    };
    let link = match asked_for(&request).and_then(|host| leads.get(host)) {
        Some(link) => TcpStream::connect(link).await,
        None => Err(io::ErrorKind::NotFound.into()),
    };
    let Ok(mut link) = link else {
        let _ = member.write_all(NO_TUNNEL).await;
        return;
    };
    let undelayed = member.set_nodelay(true).and(link.set_nodelay(true));
    if undelayed.is_ok() && member.write_all(TUNNEL).await.is_ok() {
        let _ = copy_bidirectional(&mut member, &mut link).await;
    }
}

/// Reads up to the empty line. The member sends nothing more until it receives the response.
async fn read_request(member: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        if request.len() >= REQUEST_MAX || member.read_buf(&mut request).await? == 0 {
            return Err(io::ErrorKind::InvalidData.into());
        }
    }
    Ok(request)
}

/// Extracts the target `HOST:PORT` from a `CONNECT` request.
fn asked_for(request: &[u8]) -> Option<&str> {
    let line = std::str::from_utf8(request).ok()?.lines().next()?;
    let mut words = line.split(' ');
    (words.next() == Some("CONNECT")).then(|| words.next())?
}

#[cfg(test)]
mod tests {
    use hansa_jepsen_check::nemesis::Wire;

    use super::*;

    #[test]
    fn connect_target_is_parsed() {
        let request = b"CONNECT 192.0.2.2:2380 HTTP/1.1\r\nHost: 192.0.2.2:2380\r\n\r\n";
        assert_eq!(asked_for(request), Some(advertised(1).as_str()));
        assert_eq!(
            asked_for(b"GET http://192.0.2.2:2380/ HTTP/1.1\r\n\r\n"),
            None
        );
        assert_eq!(asked_for(b"\xff\r\n\r\n"), None);
    }

    /// Starts a fake member that sends its name on every connection.
    async fn greeter(name: &'static [u8]) -> SocketAddr {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                stream.write_all(name).await.unwrap();
            }
        });
        address
    }

    async fn through(door: SocketAddr, to: NodeIndex) -> Vec<u8> {
        let mut stream = TcpStream::connect(door).await.unwrap();
        let request = format!("CONNECT {} HTTP/1.1\r\n\r\n", advertised(to));
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut all = Vec::new();
        let patience = Duration::from_secs(30);
        // Treat a reset as the end of the stream.
        let _ = timeout(patience, stream.read_to_end(&mut all))
            .await
            .unwrap();
        all
    }

    #[tokio::test]
    async fn door_connects_only_to_the_link_of_its_pair() {
        let listen = [greeter(b"zero").await, greeter(b"one").await];
        let network = Network::proxies(&listen, |_, _| Duration::ZERO).await;
        let mut network = network.unwrap();
        let zero = TunnelListener::open(&network, 0, 2).await.unwrap();
        let one = TunnelListener::open(&network, 1, 2).await.unwrap();
        assert!(through(zero.address, 1).await.ends_with(b"\r\n\r\none"));
        assert!(through(one.address, 0).await.ends_with(b"\r\n\r\nzero"));
        assert_eq!(through(zero.address, 0).await, NO_TUNNEL);
        network.set(0, 1, Wire::Reset).unwrap();
        assert!(!through(zero.address, 1).await.ends_with(b"one"));
        network.heal().unwrap();
        assert!(through(zero.address, 1).await.ends_with(b"one"));
    }
}
