//! Evaluates access policies during the TLS handshake. A caller that all backends deny gets a TLS alert, so its proxy knows
//! that no data was forwarded and can retry elsewhere.
//!
//! Only connections to backends with policies need an authorizer. All others share their service's TLS configuration.

use crate::authz::policy::{Judgement, Subject, judge};
use crate::config::snapshot::{Inbound, Place};
use crate::tls::server::{Admission, Carries, admitting};
use rustls::pki_types::CertificateDer;
use sealane_core::identity::SpiffeId;
use sealane_core::time::Millis;
use sealane_trust::tls::{Identity, PeerPolicy};
use sealane_trust::verify::{Usage, Verified, VerifyError};
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

/// The access decision for one caller at each backend that it could be routed to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ruling {
    /// The caller's SPIFFE ID.
    pub(crate) caller: String,
    judgements: Vec<Judgement>,
}

impl Ruling {
    fn of(places: &[Arc<Place>], caller: &Subject) -> Self {
        let judgements = places.iter().map(|place| judge(&place.access, caller, place.app_port));
        Ruling { caller: caller.identity().to_owned(), judgements: judgements.collect() }
    }

    /// The policies that deny the caller, if all backends deny it.
    pub(crate) fn refusal(&self) -> Option<Vec<String>> {
        let mut refusing = BTreeSet::new();
        for judgement in &self.judgements {
            let Judgement::Refused(policies) = judgement else { return None };
            refusing.extend(policies.iter().cloned());
        }
        Some(refusing.into_iter().collect())
    }
}

/// Authorizes the caller of one connection during its handshake.
#[derive(Debug)]
pub(crate) struct Hearing {
    admission: Arc<Admission>,
    carries: Carries,
    places: Vec<Arc<Place>>,
    ruling: OnceLock<Ruling>,
}

impl Hearing {
    /// Creates an authorizer for these backends; `None` if none of them has a policy.
    pub(crate) fn new(service: &Inbound, places: &[Arc<Place>]) -> Option<Arc<Self>> {
        let is_guarded = places.iter().any(|place| !place.access.is_empty());
        is_guarded.then(|| {
            let (admission, carries) = (Arc::clone(&service.admission), service.carries);
            Arc::new(Hearing { admission, carries, places: places.to_vec(), ruling: OnceLock::new() })
        })
    }

    /// The TLS configuration for this connection alone.
    pub(crate) fn config(self: &Arc<Self>, identity: &Identity) -> Arc<rustls::ServerConfig> {
        admitting(identity, Arc::clone(self) as Arc<dyn PeerPolicy>, self.carries)
    }

    /// Whether at least one backend allows this verified identity.
    pub(crate) fn hears(&self, id: &SpiffeId) -> bool {
        let Some(cluster) = self.admission.cluster_of(id) else { return false };
        let caller = Subject::new(id, &cluster.name);
        self.ruling.get_or_init(|| Ruling::of(&self.places, &caller)).refusal().is_none()
    }

    /// The decisions; `None` until the caller has presented a valid certificate.
    pub(crate) fn ruling(&self) -> Option<&Ruling> {
        self.ruling.get()
    }

    /// The backends that allow the caller.
    pub(crate) fn open(&self) -> Vec<Arc<Place>> {
        let Some(ruling) = self.ruling() else { return Vec::new() };
        let judged = self.places.iter().zip(&ruling.judgements);
        judged
            .filter(|(_, said)| !matches!(said, Judgement::Refused(_)))
            .map(|(p, _)| Arc::clone(p))
            .collect()
    }

    /// The audit policies that would deny the caller at this backend.
    pub(crate) fn tried(&self, place: &Arc<Place>) -> &[String] {
        let at = self.places.iter().position(|one| Arc::ptr_eq(one, place));
        match at.and_then(|at| self.ruling()?.judgements.get(at)) {
            Some(Judgement::Tried(policies)) => policies,
            _ => &[],
        }
    }
}

impl PeerPolicy for Hearing {
    fn check(
        &self,
        chain: &[CertificateDer<'_>],
        now: Millis,
        usage: Usage,
    ) -> Result<Verified, VerifyError> {
        let verified = self.admission.check(chain, now, usage)?;
        match self.hears(&verified.spiffe_id) {
            false => Err(VerifyError::WrongIdentity(verified.spiffe_id.clone())),
            true => Ok(verified),
        }
    }
}
