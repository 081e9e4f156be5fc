//! A backend reference that does not resolve.
//!
//! Released proxies accept only a string for it. So its wire form is `REASON`, or `REASON; backend=NAMESPACE/NAME`.

use sealane_core::name::ServiceKey;
use serde::{Deserialize, Serialize};

const SEPARATOR: &str = "; backend=";

/// Why a backend reference does not resolve.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(from = "String", into = "String")]
#[error("{reason}")]
pub struct InvalidBackend {
    /// The message of the route's condition.
    pub reason: String,
    /// The service that was not found. `None` for a forbidden reference, which must not lower another tenant's success rate.
    pub missing: Option<ServiceKey>,
}

impl From<String> for InvalidBackend {
    fn from(wire: String) -> Self {
        match wire.rsplit_once(SEPARATOR).map(|(reason, service)| (reason, service.parse())) {
            Some((reason, Ok(service))) => {
                InvalidBackend { reason: reason.to_owned(), missing: Some(service) }
            }
            _ => InvalidBackend { reason: wire, missing: None },
        }
    }
}

impl From<InvalidBackend> for String {
    fn from(backend: InvalidBackend) -> Self {
        // A reason may quote what a user wrote.
        let reason = backend.reason.replace(SEPARATOR, ", backend=");
        match backend.missing {
            Some(service) => format!("{reason}{SEPARATOR}{service}"),
            None => reason,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wire_form_is_one_string_whose_reason_cannot_name_a_service() {
        for (missing, wire) in [(None, r#""gone""#), ("shop/v2".parse().ok(), r#""gone; backend=shop/v2""#)] {
            let backend = InvalidBackend { reason: "gone".to_owned(), missing };
            assert_eq!(serde_json::to_string(&backend).unwrap(), wire);
            assert_eq!(serde_json::from_str::<InvalidBackend>(wire).unwrap(), backend);
        }
        let quoting = InvalidBackend { reason: "kind x; backend=bank/pay".to_owned(), missing: None };
        assert_eq!(InvalidBackend::from(String::from(quoting)).missing, None);
    }
}
