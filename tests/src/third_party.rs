//! Programs that others wrote, and that tests download or start: databases, a browser, shells, HAProxy, nginx, tonic and Prometheus.

pub mod applications;
pub mod browser;
pub mod buckets;
pub mod debian;
pub mod grpc;
pub mod haproxy;
pub mod nginx;
pub mod nslookup;
pub mod prometheus;
pub mod shell;
