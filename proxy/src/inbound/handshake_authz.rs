//! Evaluates access policies during the TLS handshake. A caller that all backends deny gets a TLS alert, so its proxy knows
//! that no data was forwarded and can retry elsewhere.
//!
//! Only connections to backends with policies need an authorizer. All others share their service's TLS configuration.

use crate::config::snapshot::Backend;
use crate::tls::server::CallerVerifier;
use rustls::pki_types::CertificateDer;
use sealane_core::identity::SpiffeId;
use sealane_core::time::Millis;
use sealane_route::access::{AccessDecision, CallerIdentity, Denial};
use sealane_trust::tls::PeerPolicy;
use sealane_trust::verify::{CertificateUsage, VerifiedSvid, VerifyError};
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

/// The access decision for one caller at each backend that it could be routed to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BackendDecisions {
    /// The caller's SPIFFE ID.
    pub(crate) caller: String,
    decisions: Vec<AccessDecision>,
    /// The port of a backend whose rules allow the caller only on other ports.
    pub(crate) unlisted_port: Option<u16>,
}

impl BackendDecisions {
    fn of(backends: &[Arc<Backend>], caller: &CallerIdentity) -> Self {
        let judgements =
            backends.iter().map(|backend| backend.access.table().decide(caller, backend.app_port));
        let decisions: Vec<AccessDecision> = judgements.collect();
        let unlisted = backends.iter().zip(&decisions).find(|(backend, decision)| {
            matches!(decision, AccessDecision::Denied(_))
                && backend.access.table().allows_only_other_ports(caller, backend.app_port)
        });
        let unlisted_port = unlisted.map(|(backend, _)| backend.app_port);
        BackendDecisions { caller: caller.identity().to_owned(), decisions, unlisted_port }
    }

    /// Why the policies deny the caller, if all backends deny it.
    pub(crate) fn denials(&self) -> Option<Vec<Denial>> {
        let mut refusing = BTreeSet::new();
        for decision in &self.decisions {
            let AccessDecision::Denied(denials) = decision else { return None };
            refusing.extend(denials.iter().cloned());
        }
        Some(refusing.into_iter().collect())
    }
}

/// Authorizes the caller of one connection during its handshake.
#[derive(Debug)]
pub(crate) struct HandshakeAuthorizer {
    verifier: Arc<CallerVerifier>,
    backends: Vec<Arc<Backend>>,
    decisions: OnceLock<BackendDecisions>,
}

impl HandshakeAuthorizer {
    /// Creates an authorizer for these backends; `None` if none of them has a policy.
    pub(crate) fn new(verifier: &Arc<CallerVerifier>, backends: &[Arc<Backend>]) -> Option<Arc<Self>> {
        let is_guarded = backends.iter().any(|backend| !backend.access.table().is_empty());
        is_guarded.then(|| {
            let (verifier, backends) = (Arc::clone(verifier), backends.to_vec());
            Arc::new(HandshakeAuthorizer { verifier, backends, decisions: OnceLock::new() })
        })
    }

    /// Whether at least one backend allows this verified identity.
    pub(crate) fn allows(&self, id: &SpiffeId) -> bool {
        let Some(cluster) = self.verifier.cluster_of(id) else { return false };
        let caller = cluster.caller(id);
        self.decisions.get_or_init(|| BackendDecisions::of(&self.backends, &caller)).denials().is_none()
    }

    /// The access decision for the caller at each backend; `None` until the caller has presented a valid certificate.
    pub(crate) fn decisions(&self) -> Option<&BackendDecisions> {
        self.decisions.get()
    }

    /// The backends that allow the caller.
    pub(crate) fn allowed_backends(&self) -> Vec<Arc<Backend>> {
        let Some(decisions) = self.decisions() else { return Vec::new() };
        let judged = self.backends.iter().zip(&decisions.decisions);
        judged
            .filter(|(_, decision)| !matches!(decision, AccessDecision::Denied(_)))
            .map(|(p, _)| Arc::clone(p))
            .collect()
    }

    /// The audit policies that would deny the caller at this backend.
    pub(crate) fn audit_violations(&self, backend: &Arc<Backend>) -> &[Denial] {
        let at = self.backends.iter().position(|one| Arc::ptr_eq(one, backend));
        match at.and_then(|at| self.decisions()?.decisions.get(at)) {
            Some(AccessDecision::Audited(denials)) => denials,
            _ => &[],
        }
    }
}

impl PeerPolicy for HandshakeAuthorizer {
    fn check(
        &self,
        chain: &[CertificateDer<'_>],
        now: Millis,
        usage: CertificateUsage,
    ) -> Result<VerifiedSvid, VerifyError> {
        let verified = self.verifier.check(chain, now, usage)?;
        match self.allows(&verified.spiffe_id) {
            false => Err(VerifyError::WrongIdentity(verified.spiffe_id.clone())),
            true => Ok(verified),
        }
    }

    fn accepts_foreign_keys(&self) -> bool {
        self.verifier.accepts_foreign_keys()
    }
}
