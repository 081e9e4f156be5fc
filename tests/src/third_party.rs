//! Programs that others wrote, and that tests download or start: databases, a browser, Envoy, HAProxy, nginx, h2spec,
//! go-spiffe and Prometheus.

pub mod applications;
pub mod browser;
pub mod buckets;
pub mod debian;
pub mod envoy;
pub mod h2spec;
pub mod haproxy;
pub mod nginx;
pub mod nslookup;
pub mod prometheus;
pub mod server;
pub mod spiffe_peer;
