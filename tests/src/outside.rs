//! Hosts outside the clusters, with their own DNS zone, for tests of egress. They run in a network namespace of the test's own.

mod client;
pub mod policy;
mod servers;

pub use client::{OutsideClient, OutsideReply};
pub use servers::start;

/// The DNS zone of the hosts.
pub const ZONE: &str = "outside.test";
/// The `ip` command that makes the hosts' IPv4 addresses local.
pub const LOCAL_ROUTE: &str = "route add local 198.51.100.0/24 dev lo";
/// The IPv6 address of the host `v6`.
pub const IPV6_ADDRESS: std::net::Ipv6Addr = std::net::Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 10);
/// The port at which the hosts speak first.
const DATABASE_PORT: u16 = 3306;
