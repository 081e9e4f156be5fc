//! The client for a federation server's admin gRPC service.

use crate::credentials::Context as AdminContext;
use crate::exit::CommandFailure;
use anyhow::{Context, Result};
use sealane_core::command::admin_key;
use sealane_proto::federation::v1::admin_client::AdminClient;
use sealane_runtime::error_text::error_chain;
use sealane_runtime::grpc::{DialOptions, channel};
use sealane_trust::clock;
use sealane_trust::tls::ALPN_H2;
use std::time::Duration;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// The timeout of a write: long enough for a few elections.
const WRITE_TIMEOUT: Duration = Duration::from_secs(15);
/// The maximum number of attempts for a write with an unknown outcome. All attempts use the same idempotency key.
const MAX_ATTEMPTS: usize = 5;
/// The delay before a retry.
const RETRY_DELAY: Duration = Duration::from_millis(300);

/// Creates an admin gRPC client that can use any of the context's servers.
///
/// # Errors
/// Fails if the context's addresses are malformed.
pub fn connect(context: &AdminContext) -> Result<AdminClient<Channel>> {
    let addresses: Vec<String> = context.servers().iter().map(|s| s.grpc.clone()).collect();
    let egress = context.egress().clone();
    let options = DialOptions { timeout: Some(WRITE_TIMEOUT), egress, ..DialOptions::default() };
    let channel = channel(&addresses, context.tls(&[ALPN_H2]), &options).context("context.json")?;
    Ok(AdminClient::new(channel))
}

/// A new idempotency key. All attempts with it count as one command.
///
/// # Errors
/// Fails if the system's random source fails.
pub fn idempotency_key() -> Result<Vec<u8>> {
    Ok(admin_key(clock::now(), sealane_trust::random()?).to_vec())
}

/// Sends one write request to the admin API, and retries while its outcome is unknown. The idempotency key makes retries
/// safe.
///
/// # Errors
/// Fails if the write is refused, or its outcome stays unknown.
pub async fn write<T>(context: &AdminContext, call: impl AsyncFnMut() -> Result<T, Status>) -> Result<T> {
    with_retries(call).await.map_err(|status| failure(context, &status))
}

/// Sends one request that changes nothing to the admin API, and retries while it gets no answer.
///
/// # Errors
/// Fails if the request is refused, or gets no answer.
pub async fn read<T>(context: &AdminContext, call: impl AsyncFnMut() -> Result<T, Status>) -> Result<T> {
    with_retries(call).await.map_err(|status| match is_outcome_unknown(&status) {
        true => CommandFailure::unreachable(error_chain(&status)).into(),
        false => failure(context, &status),
    })
}

async fn with_retries<T>(mut call: impl AsyncFnMut() -> Result<T, Status>) -> Result<T, Status> {
    let mut attempts = 1;
    loop {
        match call().await {
            Err(status) if may_retry(&status) && attempts < MAX_ATTEMPTS => {
                tracing::warn!(reason = error_chain(&status), "the request got no answer; retrying");
                attempts += 1;
                tokio::time::sleep(RETRY_DELAY).await;
            }
            result => return result,
        }
    }
}

fn is_outcome_unknown(status: &Status) -> bool {
    use Code::{Aborted, Cancelled, DeadlineExceeded, Internal, Unknown};
    matches!(status.code(), Cancelled | DeadlineExceeded | Unknown | Aborted | Internal)
}

fn may_retry(status: &Status) -> bool {
    use Code::{Aborted, DeadlineExceeded, ResourceExhausted, Unavailable, Unknown};
    // `Cancelled` means that the client-side `WRITE_TIMEOUT` expired. After so long a wait, report it instead of retrying.
    matches!(status.code(), Unavailable | Unknown | DeadlineExceeded | Aborted | ResourceExhausted)
}

fn failure(context: &AdminContext, status: &Status) -> anyhow::Error {
    let message = error_chain(status);
    let tried = || context.servers().iter().map(|s| s.grpc.as_str()).collect::<Vec<_>>().join(", ");
    match status.code() {
        Code::NotFound => CommandFailure::NotFound(message).into(),
        Code::Unavailable => CommandFailure::unreachable(message).into(),
        Code::Unimplemented => {
            let message = "the server is too old for this command: upgrade every server, then run `sealane server \
                           raise-version`";
            CommandFailure::Refused(message.to_owned()).into()
        }
        Code::ResourceExhausted => CommandFailure::Busy(message).into(),
        _ if is_outcome_unknown(status) => {
            anyhow::anyhow!(
                "sent this change to {}, but the outcome is unknown ({message}). The change may have been \
                 applied: check before you repeat the command",
                tried()
            )
        }
        _ => CommandFailure::Refused(message).into(),
    }
}
