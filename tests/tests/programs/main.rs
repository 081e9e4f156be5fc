//! The end-to-end tests that need other programs, a namespace, root or a released version.
#![allow(clippy::unwrap_used)] // tests may panic with `unwrap`

mod applications;
mod capture;
mod completion;
mod convert;
mod differential;
mod failures;
mod federation_root;
mod foreign;
mod guides;
mod http_mesh;
mod liveness;
mod monitoring;
mod older_releases;
mod packages;
mod pages;
mod peers;
mod released_drain;
mod resolver;
mod routes;
mod sessions;
