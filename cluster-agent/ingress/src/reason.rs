//! The types and reasons of conditions, as Gateway API names them.

use sealane_route::compile::RouteCondition;

pub(crate) const ACCEPTED: &str = "Accepted";
pub(crate) const PROGRAMMED: &str = "Programmed";
pub(crate) const RESOLVED_REFS: &str = "ResolvedRefs";
pub(crate) const CONFLICTED: &str = "Conflicted";
pub(crate) const OVERLAPPING_TLS: &str = "OverlappingTLSConfig";
pub(crate) const INSECURE_VALIDATION: &str = "InsecureFrontendValidationMode";

/// The types of all conditions that a translation gives to objects other than routes. Other types belong to other controllers.
pub const CONDITION_TYPES: [&str; 6] =
    [ACCEPTED, PROGRAMMED, RESOLVED_REFS, CONFLICTED, OVERLAPPING_TLS, INSECURE_VALIDATION];

/// The reason of a condition.
#[allow(missing_docs, reason = "Gateway API defines the variants")]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    BackendNotFound,
    ConfigurationChanged,
    Conflicted,
    HostnameConflict,
    Invalid,
    InvalidCaCertificateKind,
    InvalidCaCertificateRef,
    InvalidCertificateRef,
    InvalidClientCertificateRef,
    InvalidKind,
    InvalidParameters,
    InvalidRouteKinds,
    ListenersNotResolved,
    ListenersNotValid,
    NoMatchingListenerHostname,
    NoMatchingParent,
    NoValidCaCertificate,
    NotAllowed,
    NotAllowedByListeners,
    OverlappingHostnames,
    ParentNotAccepted,
    PortUnavailable,
    ProtocolConflict,
    RefNotPermitted,
    TargetNotFound,
    UnsupportedAddress,
    UnsupportedProtocol,
    UnsupportedValue,
}

impl Reason {
    /// Whether a condition has this reason.
    #[must_use]
    pub fn is_reason_of(self, condition: &RouteCondition) -> bool {
        condition.reason == self.as_str()
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::BackendNotFound => "BackendNotFound",
            Self::ConfigurationChanged => "ConfigurationChanged",
            Self::Conflicted => "Conflicted",
            Self::HostnameConflict => "HostnameConflict",
            Self::Invalid => "Invalid",
            Self::InvalidCaCertificateKind => "InvalidCACertificateKind",
            Self::InvalidCaCertificateRef => "InvalidCACertificateRef",
            Self::InvalidCertificateRef => "InvalidCertificateRef",
            Self::InvalidClientCertificateRef => "InvalidClientCertificateRef",
            Self::InvalidKind => "InvalidKind",
            Self::InvalidParameters => "InvalidParameters",
            Self::InvalidRouteKinds => "InvalidRouteKinds",
            Self::ListenersNotResolved => "ListenersNotResolved",
            Self::ListenersNotValid => "ListenersNotValid",
            Self::NoMatchingListenerHostname => "NoMatchingListenerHostname",
            Self::NoMatchingParent => "NoMatchingParent",
            Self::NoValidCaCertificate => "NoValidCACertificate",
            Self::NotAllowed => "NotAllowed",
            Self::NotAllowedByListeners => "NotAllowedByListeners",
            Self::OverlappingHostnames => "OverlappingHostnames",
            Self::ParentNotAccepted => "ParentNotAccepted",
            Self::PortUnavailable => "PortUnavailable",
            Self::ProtocolConflict => "ProtocolConflict",
            Self::RefNotPermitted => "RefNotPermitted",
            Self::TargetNotFound => "TargetNotFound",
            Self::UnsupportedAddress => "UnsupportedAddress",
            Self::UnsupportedProtocol => "UnsupportedProtocol",
            Self::UnsupportedValue => "UnsupportedValue",
        }
    }

    pub(crate) fn because(self, message: impl ToString) -> Cause {
        Cause { reason: self, message: message.to_string() }
    }
}

/// A reason with its message. One cause often decides several conditions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cause {
    pub(crate) reason: Reason,
    pub(crate) message: String,
}

impl Cause {
    pub(crate) fn to_false(&self, kind: &'static str) -> RouteCondition {
        RouteCondition { kind, is_true: false, reason: self.reason.as_str(), message: self.message.clone() }
    }

    pub(crate) fn to_true(&self, kind: &'static str) -> RouteCondition {
        RouteCondition { is_true: true, ..self.to_false(kind) }
    }
}

/// A condition that is true unless there is a failure.
pub(crate) fn condition(kind: &'static str, failure: Option<&Cause>) -> RouteCondition {
    let message = match kind {
        ACCEPTED => "The configuration is valid",
        PROGRAMMED => "The configuration is sent to the Gateway's proxies",
        _ => "All references are resolved",
    };
    failure.map_or_else(|| RouteCondition::holds(kind, message.to_owned()), |cause| cause.to_false(kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_has_only_its_own_reason() {
        let refused = Reason::NotAllowedByListeners.because("no listener allows it").to_false(ACCEPTED);
        assert!(Reason::NotAllowedByListeners.is_reason_of(&refused));
        assert!(!Reason::NotAllowed.is_reason_of(&refused));
    }
}
