//! The validity of the proxy's certificate. An expired one can be used only to renew itself.

use sealane_core::identity::SpiffeId;
use sealane_core::time::Millis;
use sealane_trust::bundle::Bundle;
use sealane_trust::clock;
use sealane_trust::svid::Svid;
use sealane_trust::tls::Identity;
use sealane_trust::verify::{Expiry, RENEW_GRACE, Usage, last_renewal, verify_chain};

/// Whether a certificate is valid, or can at least be renewed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Standing {
    /// It has not expired.
    Valid,
    /// The certificate has expired, but the agent still renews it.
    Renewable,
    /// It expired too long ago to be renewed.
    Over,
}

impl Standing {
    /// The validity of a certificate at `now`.
    pub(crate) fn of(svid: &Svid, now: Millis) -> Self {
        match svid.is_expired(now) {
            false => Standing::Valid,
            true if now <= last_renewal(svid.not_after) => Standing::Renewable,
            true => Standing::Over,
        }
    }
}

/// Whether our certificate verifies against these roots.
pub(super) fn stands(ours: &Identity, roots: &Bundle) -> bool {
    verify_chain(roots, &ours.chain(), clock::now(), Usage::Client, Expiry::Strict).is_ok()
}

/// The message for an expired certificate, with the remedy; `None` if it has not expired.
pub(crate) fn expired(svid: &Svid, now: Millis) -> Option<String> {
    let way = match Standing::of(svid, now) {
        Standing::Valid => return None,
        Standing::Renewable => "the proxy renews it as soon as the agent responds".to_owned(),
        Standing::Over if svid.pod.is_some() => {
            "the proxy gets a new one with its pod's ServiceAccount token as soon as the agent responds"
                .to_owned()
        }
        Standing::Over => format!(
            "the agent renews it for {} days only: start the proxy with a new token from `sealane agent workload-token`",
            RENEW_GRACE.as_secs() / 86_400
        ),
    };
    Some(format!("the proxy's certificate expired at {}: {way}", clock::rfc3339(svid.not_after)))
}

/// Why the certificate makes this proxy unready. Only a gateway becomes unready: an unready sidecar would also cut off its
/// application from callers that need no certificate.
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
