//! The agent's certificates as `/status` shows them, and what is said of the one towards the store once it has expired. Pure.

use crate::enroll::START_WITH_IT;
use sealane_agent_model::timestamp::rfc3339;
use sealane_core::name::ClusterName;
use sealane_core::time::Millis;
use sealane_trust::svid::Svid;
use sealane_trust::verify::last_renewal;
use serde::Serialize;

/// One certificate.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct CertificateReport {
    /// Who it speaks for.
    pub spiffe_id: String,
    /// When it ends.
    pub not_after: String,
    /// The same, for metrics.
    #[serde(skip)]
    pub end: Millis,
}

impl CertificateReport {
    /// Describes a certificate.
    #[must_use]
    pub fn of(svid: &Svid) -> Self {
        let (spiffe_id, end) = (svid.spiffe_id.to_string(), svid.not_after);
        CertificateReport { spiffe_id, not_after: rfc3339(end), end }
    }
}

/// Whether the store takes the agent's certificate.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Standing {
    /// As far as the agent knows.
    #[default]
    Valid,
    /// It has expired, and the agent gets another one by itself: when.
    Expired(String),
    /// It has expired, and a person must help: how.
    Over(String),
}

/// By what an agent whose certificate has expired can come back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WayBack {
    /// By the tokens of the cluster's own issuer, whenever it likes.
    Issuer {
        /// Why the last one did not help, where the next one may not either.
        problem: Option<String>,
    },
    /// By a join token that a person makes.
    Token {
        /// What the person does with it; `None` where the agent does not look for one.
        advice: Option<String>,
        /// Why the token that is there does not help.
        problem: Option<String>,
    },
}

impl Standing {
    /// As of now, by the certificate's end.
    #[must_use]
    pub fn of(cluster: &ClusterName, end: Millis, now: Millis, way: &WayBack) -> Self {
        if now <= end {
            return Standing::Valid;
        }
        let expired = format!("the certificate of cluster {cluster}'s agent expired on {}", rfc3339(end));
        let last = last_renewal(end);
        match way {
            WayBack::Issuer { problem: Some(why) } => Standing::Over(format!(
                "{expired}, and the agent gets no new one by a token of this cluster's issuer: {why}"
            )),
            WayBack::Issuer { problem: None } => Standing::Expired(format!(
                "{expired}: the agent gets a new one by a token of this cluster's issuer, once it reaches a federation server"
            )),
            WayBack::Token { .. } if now <= last => Standing::Expired(format!(
                "{expired}: the agent renews it, if it reaches a federation server by {}",
                rfc3339(last)
            )),
            WayBack::Token { advice, problem } => {
                let advice = advice.as_deref().unwrap_or(START_WITH_IT);
                let problem = problem.as_ref().map(|why| format!(" (the present one does not help: {why})"));
                Standing::Over(format!(
                    "{expired}, too long ago to be renewed. Create a join token with `sealane token create --cluster {cluster}`, and \
                     {advice}{}. If the date is wrong, set the clock of this machine",
                    problem.unwrap_or_default()
                ))
            }
        }
    }

    /// What is to say of it; `None` while it is valid.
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
            "(--join-token-file FILE) and with the same --dir (the present one does not help: it expired)"
        ));
        assert!(matches!(of(400, &WayBack::Issuer { problem: None }), Standing::Expired(_)));
        let refused = WayBack::Issuer { problem: Some("the token expired 40 days ago".to_owned()) };
        let why = ", and the agent gets no new one by a token of this cluster's issuer: the token expired 40 days ago";
        assert_eq!(of(1, &refused), Standing::Over(format!("{expired}{why}")));
    }
}
