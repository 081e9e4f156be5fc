//! The agent's certificates in `/status`, and the messages for an expired federation certificate. Pure.

use crate::enroll::START_WITH_IT;
use sealane_agent_model::timestamp::rfc3339;
use sealane_core::name::ClusterName;
use sealane_core::time::Millis;
use sealane_trust::svid::Svid;
use sealane_trust::verify::last_renewal;
use serde::Serialize;

/// One of the agent's certificates, as `/status` shows it.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct CertificateReport {
    /// The certificate's SPIFFE ID.
    pub spiffe_id: String,
    /// When the certificate expires.
    pub not_after: String,
    /// The expiry time, for metrics.
    #[serde(skip)]
    pub end: Millis,
}

impl CertificateReport {
    /// Builds the status report of an SVID.
    #[must_use]
    pub fn of(svid: &Svid) -> Self {
        let (spiffe_id, end) = (svid.spiffe_id.to_string(), svid.not_after);
        CertificateReport { spiffe_id, not_after: rfc3339(end), end }
    }
}

/// Whether the servers accept the agent's certificate.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Standing {
    /// Valid as far as the agent knows.
    #[default]
    Valid,
    /// Expired, and the agent will replace it automatically. The text says when.
    Expired(String),
    /// Expired, and an operator must act. The text says how.
    Over(String),
}

/// How an agent with an expired certificate can rejoin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WayBack {
    /// With a token from the cluster's own issuer, at any time.
    Issuer {
        /// Why the last token failed, if the next one may fail too.
        problem: Option<String>,
    },
    /// With a join token that an operator creates.
    Token {
        /// Where to put the token; `None` if the agent does not watch for one.
        advice: Option<String>,
        /// Why the current token is unusable.
        problem: Option<String>,
    },
}

impl Standing {
    /// The state at `now` of a certificate that expires at `end`.
    #[must_use]
    pub fn of(cluster: &ClusterName, end: Millis, now: Millis, way: &WayBack) -> Self {
        if now <= end {
            return Standing::Valid;
        }
        let expired = format!("the certificate of cluster {cluster}'s agent expired on {}", rfc3339(end));
        let last = last_renewal(end);
        match way {
            WayBack::Issuer { problem: Some(why) } => Standing::Over(format!(
                "{expired}, and the agent cannot get a new one with a token from this cluster's issuer: {why}"
            )),
            WayBack::Issuer { problem: None } => Standing::Expired(format!(
                "{expired}: the agent will get a new one with a token from this cluster's issuer once it \
                 reaches a federation server"
            )),
            WayBack::Token { .. } if now <= last => Standing::Expired(format!(
                "{expired}: the agent renews it, if it reaches a federation server by {}",
                rfc3339(last)
            )),
            WayBack::Token { advice, problem } => {
                let advice = advice.as_deref().unwrap_or(START_WITH_IT);
                let problem =
                    problem.as_ref().map(|why| format!(" (the current token cannot be used: {why})"));
                Standing::Over(format!(
                    "{expired}, too long ago to be renewed. Create a join token with `sealane token create --cluster {cluster}`, and \
                     {advice}{}. If the date is wrong, set the clock of this machine",
                    problem.unwrap_or_default()
                ))
            }
        }
    }

    /// The message for the operator; `None` while the certificate is valid.
    #[must_use]
    pub fn said(&self) -> Option<&str> {
        match self {
            Standing::Valid => None,
            Standing::Expired(said) | Standing::Over(said) => Some(said),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_has_expired_is_called_that_with_its_date_and_the_way_back() {
        let (end, day) = (Millis(1_795_219_200_000), 24 * 3_600_000);
        let west = "west".parse().unwrap();
        let of = |days: u64, way: &WayBack| Standing::of(&west, end, end.plus(days * day), way);
        let by_token = WayBack::Token { advice: Some("write it to /t".to_owned()), problem: None };
        assert_eq!(of(0, &by_token), Standing::Valid);
        let expired = "the certificate of cluster west's agent expired on 2026-11-21T00:00:00Z";
        let renewed = ": the agent renews it, if it reaches a federation server by 2026-12-21T00:00:00Z";
        assert_eq!(of(30, &by_token), Standing::Expired(format!("{expired}{renewed}")));
        let advice = ", too long ago to be renewed. Create a join token with `sealane token create --cluster west`, and write it \
                      to /t. If the date is wrong, set the clock of this machine";
        assert_eq!(of(31, &by_token), Standing::Over(format!("{expired}{advice}")));
        let refused = WayBack::Token { advice: None, problem: Some("it expired".to_owned()) };
        let said = of(31, &refused);
        let said = said.said().unwrap();
        assert!(said.contains(
            "(--join-token-file FILE) and with the same --dir (the current token cannot be used: it expired)"
        ));
        assert!(matches!(of(400, &WayBack::Issuer { problem: None }), Standing::Expired(_)));
        let refused = WayBack::Issuer { problem: Some("the token expired 40 days ago".to_owned()) };
        let why = ", and the agent cannot get a new one with a token from this cluster's issuer: the token expired 40 days ago";
        assert_eq!(of(1, &refused), Standing::Over(format!("{expired}{why}")));
    }
}
