//! The grant with which a worker of the node proxy gets its pod's certificate. Pure.
//!
//! The agent sends it only to the supervisor of the pod's node. It names one pod, expires, and is accepted only from that pod's
//! address while the pod is enrolled.

use super::pods::AttestationError;
use crate::ca::ClusterCa;
use data_encoding::HEXLOWER;
use sealane_core::name::{Namespace, PodUid};
use sealane_core::time::Millis;

/// A ServiceAccount token never begins like this.
const PREFIX: &str = "sealane-node-grant.";
/// A pod's grant changes this often, and is valid for [`GRANT_TTL_MS`] after the start of its period.
const GRANT_PERIOD_MS: u64 = 5 * 60_000;
const GRANT_TTL_MS: u64 = 60 * 60_000;

/// Creates the grant for a pod. Every replica of the agent accepts it.
#[must_use]
pub fn node_grant(ca: &ClusterCa, namespace: &Namespace, uid: &str, now: Millis) -> String {
    let claims = format!("{PREFIX}{namespace}.{uid}.{}", now.0 - now.0 % GRANT_PERIOD_MS + GRANT_TTL_MS);
    format!("{claims}.{}", HEXLOWER.encode(&ca.seal().secret(sealane_trust::sha256(claims.as_bytes()))))
}

pub(super) fn is_node_grant(token: &str) -> bool {
    token.starts_with(PREFIX)
}

/// The pod of a valid grant.
pub(super) fn verify(
    ca: &ClusterCa,
    grant: &str,
    now: Millis,
) -> Result<(Namespace, PodUid), AttestationError> {
    let read = || {
        let (claims, seal) = grant.rsplit_once('.')?;
        let seal = HEXLOWER.decode(seal.as_bytes()).ok()?;
        let is_sealed = seal.starts_with(&sealane_trust::sha256(claims.as_bytes())) && ca.verify_seal(&seal);
        let mut fields = claims.strip_prefix(PREFIX).filter(|_| is_sealed)?.split('.');
        let pod = (Namespace::parse(fields.next()?).ok()?, PodUid::parse(fields.next()?).ok()?);
        Some((pod, fields.next()?.parse::<u64>().ok()?))
    };
    match read() {
        None => Err(AttestationError::Refused(
            "no agent of this cluster issued this grant for this pod".to_owned(),
        )),
        Some((_, expiry)) if expiry < now.0 => Err(AttestationError::Unavailable(
            "the pod's grant has expired: its supervisor gets none from the agent".to_owned(),
        )),
        Some((pod, _)) => Ok(pod),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_is_valid_for_its_own_pod_and_cluster_until_it_expires() {
        let [east, west] = ["east.fed", "west.fed"]
            .map(|domain| ClusterCa::generate(&domain.parse().unwrap(), None).unwrap());
        let grant = node_grant(&east, &"shop".parse().unwrap(), "u-1", Millis(0));
        assert_eq!(
            verify(&east, &grant, Millis(GRANT_TTL_MS)),
            Ok(("shop".parse().unwrap(), "u-1".parse().unwrap()))
        );
        assert!(matches!(
            verify(&east, &grant, Millis(GRANT_TTL_MS + 1)),
            Err(AttestationError::Unavailable(_))
        ));
        // A node that has one pod's grant asks for a pod of another node, or for more time.
        for (ca, forged) in [
            (&west, grant.clone()),
            (&east, grant.replace("u-1", "u-2")),
            (&east, grant.replace(".36", ".96")),
        ] {
            assert!(matches!(verify(ca, &forged, Millis(0)), Err(AttestationError::Refused(_))), "{forged}");
        }
    }
}
