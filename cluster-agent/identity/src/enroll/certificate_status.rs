//! The agent's certificates in `/status`, and the messages for an expired federation certificate. Pure.

use crate::enroll::RESTART_WITH_TOKEN_ADVICE;
use sealane_agent_model::timestamp::rfc3339;
use sealane_core::name::ClusterName;
use sealane_core::time::Millis;
use sealane_trust::svid::Svid;
use sealane_trust::verify::renewal_deadline;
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
pub enum CertificateStanding {
    /// The agent's certificate is valid, as far as the agent knows.
    #[default]
    Valid,
    /// The agent's certificate has expired, and the agent will replace it automatically. The message says when.
    Expired(String),
    /// The agent's certificate has expired, and an operator must act. The message says what to do.
    NeedsOperator(String),
}

/// How an agent with an expired certificate can rejoin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RejoinMethod {
    /// The agent can rejoin at any time, with a ServiceAccount token from the cluster's own issuer.
    Issuer {
        /// Why rejoining with the last ServiceAccount token failed, if the next token may fail too.
        problem: Option<String>,
    },
    /// The agent can rejoin only with a join token that an operator creates.
    Token {
        /// Advice on where the operator must put the join token; `None` if the agent does not watch for one.
        advice: Option<String>,
        /// Why the current join token is unusable.
        problem: Option<String>,
    },
}

impl CertificateStanding {
    /// The state at `now` of a certificate that expires at `end`.
    #[must_use]
    pub fn of(cluster: &ClusterName, end: Millis, now: Millis, rejoin: &RejoinMethod) -> Self {
        if now <= end {
            return CertificateStanding::Valid;
        }
        let expired = format!("the certificate of cluster {cluster}'s agent expired on {}", rfc3339(end));
        let last = renewal_deadline(end);
        match rejoin {
            RejoinMethod::Issuer { problem: Some(why) } => CertificateStanding::NeedsOperator(format!(
                "{expired}, and the agent cannot get a new one with a token from this cluster's issuer: {why}"
            )),
            RejoinMethod::Issuer { problem: None } => CertificateStanding::Expired(format!(
                "{expired}: the agent will get a new one with a token from this cluster's issuer once it \
                 reaches a federation server"
            )),
            RejoinMethod::Token { .. } if now <= last => CertificateStanding::Expired(format!(
                "{expired}: the agent renews it, if it reaches a federation server by {}",
                rfc3339(last)
            )),
            RejoinMethod::Token { advice, problem } => {
                let advice = advice.as_deref().unwrap_or(RESTART_WITH_TOKEN_ADVICE);
                let problem =
                    problem.as_ref().map(|why| format!(" (the current token cannot be used: {why})"));
                CertificateStanding::NeedsOperator(format!(
                    "{expired}, too long ago to be renewed. Create a join token with `sealane token create --cluster {cluster}`, and \
                     {advice}{}. If the date is wrong, set the clock of this machine",
                    problem.unwrap_or_default()
                ))
            }
        }
    }

    /// The message for the operator; `None` while the certificate is valid.
    #[must_use]
    pub fn message(&self) -> Option<&str> {
        match self {
            CertificateStanding::Valid => None,
            CertificateStanding::Expired(message) | CertificateStanding::NeedsOperator(message) => {
                Some(message)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_certificate_reports_date_and_rejoin_method() {
        let (end, day) = (Millis(1_795_219_200_000), 24 * 3_600_000);
        let west = "west".parse().unwrap();
        let of = |days: u64, rejoin: &RejoinMethod| {
            CertificateStanding::of(&west, end, end.plus(days * day), rejoin)
        };
        let by_token = RejoinMethod::Token { advice: Some("write it to /t".to_owned()), problem: None };
        assert_eq!(of(0, &by_token), CertificateStanding::Valid);
        let expired = "the certificate of cluster west's agent expired on 2026-11-21T00:00:00Z";
        let renewed = ": the agent renews it, if it reaches a federation server by 2026-12-21T00:00:00Z";
        assert_eq!(of(30, &by_token), CertificateStanding::Expired(format!("{expired}{renewed}")));
        let advice = ", too long ago to be renewed. Create a join token with `sealane token create --cluster west`, and write it \
                      to /t. If the date is wrong, set the clock of this machine";
        assert_eq!(of(31, &by_token), CertificateStanding::NeedsOperator(format!("{expired}{advice}")));
        let refused = RejoinMethod::Token { advice: None, problem: Some("it expired".to_owned()) };
        let message = of(31, &refused);
        let message = message.message().unwrap();
        assert!(message.contains(
            "(--join-token-file FILE) and with the same --dir (the current token cannot be used: it expired)"
        ));
        assert!(matches!(of(400, &RejoinMethod::Issuer { problem: None }), CertificateStanding::Expired(_)));
        let refused = RejoinMethod::Issuer { problem: Some("the token expired 40 days ago".to_owned()) };
        let why = ", and the agent cannot get a new one with a token from this cluster's issuer: the token expired 40 days ago";
        assert_eq!(of(1, &refused), CertificateStanding::NeedsOperator(format!("{expired}{why}")));
    }
}
