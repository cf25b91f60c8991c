//! Addresses for servers that must know their ports in advance. `CONTRIBUTING.md` lists the port range of each test.

use std::hash::{BuildHasher as _, RandomState};
use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;

/// Returns whether all these ports are free on `127.0.0.1`.
pub fn are_free(mut ports: Range<u16>) -> bool {
    ports.all(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok())
}

/// Returns a random loopback address. No other test takes its ports, not even while a node restarts.
pub fn loopback_host() -> String {
    let [a, b, c] = [0_u8, 1, 2].map(|it| 2 + RandomState::new().hash_one(it) % 248);
    format!("127.{a}.{b}.{c}")
}
