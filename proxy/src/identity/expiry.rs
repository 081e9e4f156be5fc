//! The validity of the proxy's certificate. An expired one can be used only to renew itself.

use sealane_core::identity::SpiffeId;
use sealane_core::time::Millis;
use sealane_trust::bundle::Bundle;
use sealane_trust::clock;
use sealane_trust::svid::Svid;
use sealane_trust::tls::TlsIdentity;
use sealane_trust::verify::{
    CertificateUsage, ExpiryPolicy, RENEWAL_GRACE_PERIOD, renewal_deadline, verify_chain,
};

/// Whether a certificate is valid, or can at least be renewed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CertValidity {
    /// The certificate has not expired.
    Valid,
    /// The certificate has expired, but the agent still renews it.
    Renewable,
    /// The certificate expired too long ago to be renewed.
    Unrenewable,
}

impl CertValidity {
    /// The validity of a certificate at `now`.
    pub(crate) fn of(svid: &Svid, now: Millis) -> Self {
        match svid.is_expired(now) {
            false => CertValidity::Valid,
            true if now <= renewal_deadline(svid.not_after) => CertValidity::Renewable,
            true => CertValidity::Unrenewable,
        }
    }
}

/// Whether our certificate verifies against these roots.
pub(super) fn is_trusted_by(ours: &TlsIdentity, roots: &Bundle) -> bool {
    verify_chain(roots, &ours.chain(), clock::now(), CertificateUsage::Client, ExpiryPolicy::Strict).is_ok()
}

/// The message for an expired certificate, with the remedy; `None` if it has not expired.
pub(crate) fn expiry_message(svid: &Svid, now: Millis) -> Option<String> {
    let remedy = match CertValidity::of(svid, now) {
        CertValidity::Valid => return None,
        CertValidity::Renewable => "the proxy renews it as soon as the agent responds".to_owned(),
        CertValidity::Unrenewable if svid.pod.is_some() => {
            "the proxy gets a new one with its pod's ServiceAccount token as soon as the agent responds"
                .to_owned()
        }
        CertValidity::Unrenewable => format!(
            "the agent renews it for {} days only: start the proxy with a new token from `sealane agent workload-token`",
            RENEWAL_GRACE_PERIOD.as_secs() / 86_400
        ),
    };
    Some(format!("the proxy's certificate expired at {}: {remedy}", clock::rfc3339(svid.not_after)))
}

/// Why the certificate makes this proxy unready. Only a gateway becomes unready: an unready sidecar would also cut off its
/// application from callers that need no certificate.
pub(crate) fn not_ready_reason(svid: &Svid, now: Millis) -> Option<String> {
    let is_gateway = svid.spiffe_id == SpiffeId::gateway(svid.spiffe_id.trust_domain());
    expiry_message(svid, now).filter(|_| is_gateway)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::tests::identity;

    #[test]
    fn expired_certificate_is_renewable_for_thirty_days_and_makes_only_gateways_unready() {
        let gateway = identity("east.test", "sealane/gateway").current();
        let sidecar = identity("east.test", "ns/shop/sa/cart").current();
        let day = 86_400_000;
        for (later, standing) in [
            (0, CertValidity::Valid),
            (1, CertValidity::Renewable),
            (30 * day, CertValidity::Renewable),
            (30 * day + 1, CertValidity::Unrenewable),
        ] {
            let at = |svid: &Svid| svid.not_after.plus(later);
            assert_eq!(CertValidity::of(&gateway, at(&gateway)), standing, "{later}");
            assert_eq!(
                not_ready_reason(&gateway, at(&gateway)).is_some(),
                standing != CertValidity::Valid,
                "{later}"
            );
            assert_eq!(
                expiry_message(&sidecar, at(&sidecar)).is_some(),
                standing != CertValidity::Valid,
                "{later}"
            );
            assert_eq!(not_ready_reason(&sidecar, at(&sidecar)), None, "{later}");
        }
        let later = sidecar.not_after.plus(31 * day);
        assert!(expiry_message(&sidecar, later).unwrap().contains("workload-token"));
        let of_pod = Svid { pod: "u-1".parse().ok(), ..sidecar };
        assert!(expiry_message(&of_pod, later).unwrap().contains("with its pod's ServiceAccount token"));
    }
}
