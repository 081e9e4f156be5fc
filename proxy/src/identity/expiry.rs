//! What our certificate is still good for: when it has expired, for its renewal and nothing else.

use sealane_core::identity::SpiffeId;
use sealane_core::time::Millis;
use sealane_trust::bundle::Bundle;
use sealane_trust::clock;
use sealane_trust::svid::Svid;
use sealane_trust::tls::Identity;
use sealane_trust::verify::{Expiry, RENEW_GRACE, Usage, last_renewal, verify_chain};

/// What a certificate is good for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    /// For everything.
    Valid,
    /// It expired, and the agent still renews it.
    Renewable,
    /// It expired too long ago.
    Over,
}

impl Standing {
    /// That of a certificate at a time.
    pub(crate) fn of(svid: &Svid, now: Millis) -> Self {
        match svid.is_expired(now) {
            false => Standing::Valid,
            true if now <= last_renewal(svid.not_after) => Standing::Renewable,
            true => Standing::Over,
        }
    }
}

/// Whether those who trust these roots take our certificate.
pub(super) fn stands(ours: &Identity, roots: &Bundle) -> bool {
    verify_chain(roots, &ours.chain(), clock::now(), Usage::Client, Expiry::Strict).is_ok()
}

/// That a certificate has expired, and what brings another one; `None` for one that has not.
pub(crate) fn expired(svid: &Svid, now: Millis) -> Option<String> {
    let way = match Standing::of(svid, now) {
        Standing::Valid => return None,
        Standing::Renewable => "the proxy renews it as soon as the agent answers".to_owned(),
        Standing::Over if svid.pod.is_some() => {
            "the proxy gets another one with its pod's ServiceAccount token as soon as the agent answers"
                .to_owned()
        }
        Standing::Over => format!(
            "the agent renews it for {} days only: start the proxy with a new token from `sealane agent workload-token`",
            RENEW_GRACE.as_secs() / 86_400
        ),
    };
    Some(format!("the proxy's certificate expired at {}: {way}", clock::rfc3339(svid.not_after)))
}

/// Why a proxy must get no new connections, by its certificate. A sidecar gets them all the same: whoever takes it for ill
/// takes its application away from callers who need no certificate.
pub(crate) fn turns_away(svid: &Svid, now: Millis) -> Option<String> {
    let is_gateway = svid.spiffe_id == SpiffeId::gateway(svid.spiffe_id.trust_domain());
    expired(svid, now).filter(|_| is_gateway)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::tests::identity;

    #[test]
    fn an_expired_certificate_can_be_renewed_for_thirty_days_and_keeps_a_gateway_alone_from_being_ready() {
        let gateway = identity("east.test", "sealane/gateway").current();
        let sidecar = identity("east.test", "ns/shop/sa/cart").current();
        let day = 86_400_000;
        for (later, standing) in [
            (0, Standing::Valid),
            (1, Standing::Renewable),
            (30 * day, Standing::Renewable),
            (30 * day + 1, Standing::Over),
        ] {
            let at = |svid: &Svid| svid.not_after.plus(later);
            assert_eq!(Standing::of(&gateway, at(&gateway)), standing, "{later}");
            assert_eq!(turns_away(&gateway, at(&gateway)).is_some(), standing != Standing::Valid, "{later}");
            assert_eq!(expired(&sidecar, at(&sidecar)).is_some(), standing != Standing::Valid, "{later}");
            assert_eq!(turns_away(&sidecar, at(&sidecar)), None, "{later}");
        }
        let later = sidecar.not_after.plus(31 * day);
        assert!(expired(&sidecar, later).unwrap().contains("workload-token"));
        let of_pod = Svid { pod: "u-1".parse().ok(), ..sidecar };
        assert!(expired(&of_pod, later).unwrap().contains("with its pod's ServiceAccount token"));
    }
}
