//! `sealane cluster expire-leases`.

use anyhow::Result;
use sealane_client::admin;
use sealane_client::credentials::Context as AdminContext;
use sealane_client::output::{self, OutputFormat};
use sealane_proto::federation::v1::ConfirmLapsesRequest;
use serde::Serialize;

#[derive(Debug, Serialize)]
struct ConfirmLapsesOutput {
    lapsed: u32,
}

/// Expires the leases of the clusters that all stopped sending heartbeats at once. The servers suspend lease expiry in that
/// case, and this command confirms that the clusters are really gone.
///
/// # Errors
/// Fails if there is no leader, or it refuses.
pub async fn expire(context: &AdminContext, format: OutputFormat) -> Result<()> {
    let mut client = admin::connect(context)?;
    let reply = admin::write(context, async || {
        Ok(client.confirm_lapses(ConfirmLapsesRequest {}).await?.into_inner())
    })
    .await?;
    output::print(format, &ConfirmLapsesOutput { lapsed: reply.lapsed }, |c| match c.lapsed {
        0 => "no leases to expire: lease expiry is not suspended".to_owned(),
        1 => "1 lease expired".to_owned(),
        count => format!("{count} leases expired"),
    })
}
