//! The agent's record of a workload token, and the rules for redeeming it. No I/O.
//!
//! Invariant: a token grants one identity to one key, until it expires. The first key that presents it consumes it. The same
//! key may retry, because the reply may have been lost.

use data_encoding::HEXLOWER;
use sealane_core::identity::SpiffeId;
use sealane_core::name::{Namespace, ServiceAccount, TrustDomain};
use sealane_core::time::Millis;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The identity that a token grants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TokenSubject {
    /// The token is for a workload's sidecar.
    Workload {
        /// The workload's namespace.
        namespace: String,
        /// The workload's ServiceAccount.
        service_account: String,
    },
    /// The token is for a gateway.
    Gateway,
}

impl TokenSubject {
    /// Creates the subject of a workload token for this namespace and ServiceAccount.
    #[must_use]
    pub fn workload(namespace: &Namespace, account: &ServiceAccount) -> Self {
        TokenSubject::Workload { namespace: namespace.to_string(), service_account: account.to_string() }
    }

    fn validate(&self) -> Result<ValidatedSubject, String> {
        Ok(match self {
            TokenSubject::Gateway => ValidatedSubject::Gateway,
            TokenSubject::Workload { namespace, service_account } => ValidatedSubject::Workload(
                Namespace::parse(namespace).map_err(|e| e.to_string())?,
                ServiceAccount::parse(service_account).map_err(|e| e.to_string())?,
            ),
        })
    }
}

/// A token subject with validated names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ValidatedSubject {
    /// The token is for the workload with this namespace and ServiceAccount.
    Workload(Namespace, ServiceAccount),
    /// The token is for a gateway.
    Gateway,
}

impl ValidatedSubject {
    /// The subject's SPIFFE ID.
    #[must_use]
    pub fn spiffe_id(&self, domain: &TrustDomain) -> SpiffeId {
        match self {
            ValidatedSubject::Workload(namespace, account) => SpiffeId::workload(domain, namespace, account),
            ValidatedSubject::Gateway => SpiffeId::gateway(domain),
        }
    }
}

/// The outcome of redeeming a token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RedeemOutcome {
    /// The token grants this identity.
    Granted(ValidatedSubject),
    /// The token is rejected. The reason is returned to the client.
    Refused(&'static str),
    /// Redeeming the workload token failed with an internal error. The reason goes to the log.
    Failed(String),
}

impl RedeemOutcome {
    /// The refusal for an unknown workload token.
    pub(crate) const UNKNOWN_TOKEN: RedeemOutcome = RedeemOutcome::Refused(
        "the token is unknown: create one with `sealane agent workload-token` on an agent of this cluster",
    );
}

/// The agent's stored record of a workload token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct WorkloadTokenRecord {
    v: u32,
    claim: TokenSubject,
    expires_ms: u64,
    consumed_by: Option<String>,
}

impl WorkloadTokenRecord {
    pub(crate) fn new(claim: TokenSubject, now: Millis, ttl: Duration) -> Self {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        WorkloadTokenRecord { v: 1, claim, expires_ms: now.plus(ttl_ms).0, consumed_by: None }
    }

    /// The name under which a token is stored: a hash that does not reveal the secret.
    pub(crate) fn name(secret: &[u8]) -> String {
        HEXLOWER.encode(&sealane_trust::sha256(secret))
    }

    pub(crate) fn parse(text: &[u8]) -> Result<Self, String> {
        serde_json::from_slice(text).map_err(|e| e.to_string())
    }

    pub(crate) fn to_json(&self) -> Result<Vec<u8>, serde_json::Error> {
        serde_json::to_vec(self)
    }

    pub(crate) fn is_expired(&self, now: Millis) -> bool {
        self.expires_ms < now.0
    }

    /// Redeems the workload token for a proxy's key. Also returns the token's updated record, if any, which must be stored
    /// before replying.
    pub(crate) fn redeem(
        &self,
        key: [u8; 32],
        now: Millis,
    ) -> Result<(RedeemOutcome, Option<WorkloadTokenRecord>), String> {
        if self.is_expired(now) {
            return Ok((RedeemOutcome::Refused("the token expired: create a new one"), None));
        }
        let (key, granted) = (HEXLOWER.encode(&key), RedeemOutcome::Granted(self.claim.validate()?));
        match &self.consumed_by {
            Some(other) if *other != key => {
                Ok((RedeemOutcome::Refused("the token was used already: create a new one"), None))
            }
            Some(_) => Ok((granted, None)),
            None => Ok((granted, Some(WorkloadTokenRecord { consumed_by: Some(key), ..self.clone() }))),
        }
    }
}
