//! Network addressing: CIDR ranges, the ports of proxies, resolver settings, SNI names, and UDP allowlists.

pub mod cidr;
pub mod ports;
pub mod resolv_conf;
pub mod sni;
pub mod udp;
