//! The `rotate-root` command, which asks the agent to rotate the cluster's root.

use super::reconciler::stays;
use crate::ca::rotation_plan::Rest;
use crate::ca::{Request, Roots};
use crate::key_store::{Vault, VaultError};
use crate::workload::{TokenFileError, vault_of};
use sealane_agent_model::timestamp::rfc3339;
use sealane_core::name::TrustDomain;
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;

/// How long `rotate-root` waits for the agent to start the rotation.
const PATIENCE: Duration = Duration::from_secs(25);
const LOOK: Duration = Duration::from_millis(500);
/// The status of a request that the agent has not picked up.
const UNBEGUN: &str = "the agent has not started to rotate the root certificate yet: it may be stopped, or waiting for a \
     federation server (see `root` in its /status)";

/// The root was not rotated.
#[derive(Debug, thiserror::Error)]
pub enum RotateError {
    /// The agent never ran, or its state is unreachable.
    #[error(transparent)]
    Agent(#[from] TokenFileError),
    /// The key store cannot be read or written.
    #[error(transparent)]
    Vault(#[from] VaultError),
    /// The random number generator failed.
    #[error(transparent)]
    Random(#[from] sealane_trust::RandomError),
    /// The agent did not start the rotation in time.
    #[error(
        "the agent has not rotated the root certificate yet, and will do so as soon as it can: it may be \
         stopped, or waiting for a federation server (see `root` in its /status). The request stays \
         pending; run the command with --status to see the result"
    )]
    Waiting,
}

/// Requests a rotation and returns the agent's messages about it. Reuses a pending request.
///
/// # Errors
/// Fails if there is no agent, it does not start in time, or its state is unusable.
pub async fn rotate(state_path: &Path, now: bool) -> Result<Vec<String>, RotateError> {
    let (vault, domain) = vault_of(state_path).await?;
    let roots = vault.kept_ca(&domain).await?.roots();
    if let (false, Some(Rest::Trusted(until))) = (now, roots.rest()) {
        return Ok(vec![format!(
            "the root certificate is being rotated already. The previous one stays trusted until at least \
             {}, and until every connected cluster has the new one",
            rfc3339(until)
        )]);
    }
    let pending = vault.look(&roots).await?.request.filter(|request| request.now == now);
    let request = match pending {
        Some(request) => request,
        None => {
            let id = u64::from_be_bytes(sealane_trust::random()?);
            let request = Request { id: format!("{id:016x}"), now };
            vault.request_root(&request).await?;
            request
        }
    };
    let end = Instant::now() + PATIENCE;
    while Instant::now() < end {
        if let Some(said) = said(&vault, &domain, &request).await? {
            return Ok(said);
        }
        tokio::time::sleep(LOOK).await;
    }
    Err(RotateError::Waiting)
}

/// Returns the rotation status without changing anything.
///
/// # Errors
/// Fails if the agent never ran or its state cannot be read.
pub async fn progress(state_path: &Path) -> Result<String, RotateError> {
    let (vault, domain) = vault_of(state_path).await?;
    let roots = vault.kept_ca(&domain).await?.roots();
    let request = vault.look(&roots).await?.request;
    Ok(match (request, roots.rest()) {
        (Some(_), _) => UNBEGUN.to_owned(),
        (None, Some(Rest::Trusted(_))) => {
            format!("the root certificate is being rotated. {}", stays(&roots))
        }
        (None, Some(Rest::Withdrawn(since))) => format!(
            "the rotation of the root certificate ended at {}: the previous one is no longer trusted",
            rfc3339(since)
        ),
        (None, None) => {
            format!("the root certificate is not being rotated. It is valid until {}", rfc3339(roots.end()))
        }
    })
}

async fn said(
    vault: &Vault,
    domain: &TrustDomain,
    request: &Request,
) -> Result<Option<Vec<String>>, VaultError> {
    let roots: Roots = vault.kept_ca(domain).await?.roots();
    Ok(roots.done().filter(|done| done.id == request.id).map(|done| done.said.clone()))
}
