//! `sealane server raise-version`.

use anyhow::Result;
use sealane_client::admin;
use sealane_client::credentials::Context as AdminContext;
use sealane_client::output::{self, OutputFormat};
use sealane_proto::federation::v1::RaiseVersionRequest;
use serde::Serialize;

#[derive(Debug, Serialize)]
struct RaiseVersionOutput {
    version: u32,
}

/// Raises the federation's command version (the version of the raft command format) once every server is upgraded. This
/// cannot be undone.
///
/// # Errors
/// Fails if a server does not support the newest version, or does not respond.
pub async fn raise(context: &AdminContext, format: OutputFormat) -> Result<()> {
    let mut client = admin::connect(context)?;
    let reply =
        admin::write(context, async || Ok(client.raise_version(RaiseVersionRequest {}).await?.into_inner()))
            .await?;
    output::print(format, &RaiseVersionOutput { version: reply.version }, |r| {
        format!("the federation is now at command version {}", r.version)
    })
}
