//! Network addressing: CIDR ranges, the ports of proxies, resolver settings, and SNI names.

pub mod cidr;
pub mod ports;
pub mod resolv_conf;
pub mod sni;
