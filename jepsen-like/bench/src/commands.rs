//! The `bench` command and its subcommands.

pub mod age;
pub mod bench;
pub mod cut;
pub mod grow;
pub mod repair;
pub mod security;
pub mod space;
pub mod streams;
pub mod versions;
