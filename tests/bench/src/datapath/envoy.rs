//! Envoy as a [`Product`] to compare with.

pub(crate) mod binary;
pub(crate) mod config;

use super::identities::SERVER_NAME;
use super::peer::{Plan, Product};
use config::{Passage, Speaks};
use std::path::Path;

/// Envoy with a given protocol between its sidecars.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Envoy<'a> {
    /// The path of the Envoy binary.
    pub(crate) binary: &'a Path,
    /// The protocol between the sidecars.
    pub(crate) speaks: Speaks,
}

impl Product for Envoy<'_> {
    fn name(&self) -> &'static str {
        match self.speaks {
            Speaks::Tcp => "envoy-tcp",
            Speaks::Http1 => "envoy-http1",
            Speaks::Http2 => "envoy-http2",
        }
    }

    fn network(&self) -> u8 {
        12 + self.speaks as u8
    }

    fn configurations(&self, plan: &Plan) -> [String; 3] {
        let passage = Passage { name: SERVER_NAME, to: plan.inbound, ends: None };
        [
            config::first(plan.entry, plan.gateway, SERVER_NAME, &plan.files, self.speaks),
            config::gateway(plan.gateway, &[passage]),
            config::last(plan.inbound, plan.backend, &plan.files, self.speaks),
        ]
        .map(|configuration| configuration.to_string())
    }

    fn command(&self, configuration: &Path) -> Vec<String> {
        let (binary, file) = (self.binary.to_string_lossy(), configuration.to_string_lossy());
        let words = [&binary, "-c", &file, "--concurrency", "1", "--disable-hot-restart", "-l", "warning"];
        words.map(String::from).into()
    }
}
