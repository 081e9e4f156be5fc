//! Programs that others wrote, and that tests download or start: databases, a browser, shells, HAProxy, nginx, tonic, h2spec and
//! Prometheus.

pub mod applications;
pub mod browser;
pub mod buckets;
pub mod debian;
pub mod grpc;
pub mod h2spec;
pub mod haproxy;
pub mod nginx;
pub mod nslookup;
pub mod prometheus;
pub mod server;
pub mod shell;
