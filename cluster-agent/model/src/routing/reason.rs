//! The reasons that the agent gives in the conditions of routes and TrafficPolicies.

use sealane_route::compile::RouteCondition;

/// The reason of a condition. docs/reference/route-status.md explains each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RouteReason {
    AllCallers,
    BackendNotExported,
    BackendNotFound,
    BackendNotImported,
    Conflicted,
    Federated,
    IngressOnly,
    InvalidKind,
    NoMatchingParent,
    NonHttpPort,
    NotApplied,
    NotExported,
    OtherBackends,
    OutdatedAgents,
    OutdatedProxies,
    OutdatedServers,
    Pending,
    RefNotPermitted,
    SidecarsAndGateways,
    SidecarsOnly,
    SomeCallers,
    TargetPods,
    TooLarge,
    UnsupportedParent,
    UnsupportedValue,
}

impl RouteReason {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            RouteReason::AllCallers => "AllCallers",
            RouteReason::BackendNotExported => "BackendNotExported",
            RouteReason::BackendNotFound => "BackendNotFound",
            RouteReason::BackendNotImported => "BackendNotImported",
            RouteReason::Conflicted => "Conflicted",
            RouteReason::Federated => "Federated",
            RouteReason::IngressOnly => "IngressOnly",
            RouteReason::InvalidKind => "InvalidKind",
            RouteReason::NoMatchingParent => "NoMatchingParent",
            RouteReason::NonHttpPort => "NonHttpPort",
            RouteReason::NotApplied => "NotApplied",
            RouteReason::NotExported => "NotExported",
            RouteReason::OtherBackends => "OtherBackends",
            RouteReason::OutdatedAgents => "OutdatedAgents",
            RouteReason::OutdatedProxies => "OutdatedProxies",
            RouteReason::OutdatedServers => "OutdatedServers",
            RouteReason::Pending => "Pending",
            RouteReason::RefNotPermitted => "RefNotPermitted",
            RouteReason::SidecarsAndGateways => "SidecarsAndGateways",
            RouteReason::SidecarsOnly => "SidecarsOnly",
            RouteReason::SomeCallers => "SomeCallers",
            RouteReason::TargetPods => "TargetPods",
            RouteReason::TooLarge => "TooLarge",
            RouteReason::UnsupportedParent => "UnsupportedParent",
            RouteReason::UnsupportedValue => "UnsupportedValue",
        }
    }

    /// The condition `Accepted=False`.
    pub(super) fn rejected(self, message: impl ToString) -> RouteCondition {
        RouteCondition::rejected(self.as_str(), message)
    }

    /// The condition `ResolvedRefs=False`.
    pub(super) fn unresolved(self, message: String) -> RouteCondition {
        RouteCondition::unresolved(self.as_str(), message)
    }

    /// One of Sealane's own conditions. The reason decides its status.
    pub(super) fn condition(self, kind: &'static str, message: String) -> RouteCondition {
        let is_true = matches!(
            self,
            Self::AllCallers
                | Self::Federated
                | Self::SidecarsAndGateways
                | Self::SidecarsOnly
                | Self::IngressOnly
                | Self::SomeCallers
                | Self::TargetPods
                | Self::OtherBackends
        );
        RouteCondition { kind, is_true, reason: self.as_str(), message }
    }
}
