//! The table of reasons. A row says which condition a reason sets, and which finding it gives.

use crate::diagnostics::findings::FindingKind;

/// The type of a policy's condition that is derived from reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConditionType {
    /// The policy is valid.
    Accepted,
    /// No traffic can bypass the policy.
    Enforced,
    /// Everything that the policy names exists.
    ResolvedRefs,
    /// The agent has the keys of every token issuer.
    KeysReady,
    /// Every authorizer has a ready endpoint.
    AuthorizerReady,
    /// A broader rule admits what a rule of the policy limits.
    Shadowed,
}

impl ConditionType {
    /// The condition's name in an object's status.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Accepted => "Accepted",
            Self::Enforced => "Enforced",
            Self::ResolvedRefs => "ResolvedRefs",
            Self::KeysReady => "KeysReady",
            Self::AuthorizerReady => "AuthorizerReady",
            Self::Shadowed => "Shadowed",
        }
    }

    /// The condition of an object that has no report for it.
    #[must_use]
    pub const fn without_reports(self) -> ReasonCondition {
        let (status, reason) = match self {
            Self::Accepted | Self::Enforced | Self::ResolvedRefs => ("True", self.as_str()),
            Self::KeysReady | Self::AuthorizerReady => ("True", "Ready"),
            Self::Shadowed => ("False", "NoBroaderRule"),
        };
        ReasonCondition { kind: self, status, reason }
    }
}

/// A condition without its message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReasonCondition {
    /// The type.
    pub kind: ConditionType,
    /// `True`, `False` or `Unknown`.
    pub status: &'static str,
    /// The reason, as released versions spell it.
    pub reason: &'static str,
}

macro_rules! reasons {
    (@option) => { None };
    (@option $value:expr) => { Some($value) };
    (@name $name:ident) => { stringify!($name) };
    (@name $name:ident $text:literal) => { $text };
    ($(
        $(#[$doc:meta])*
        $name:ident $(, condition($kind:ident = $status:ident $(as $text:literal)?))? $(, finding($finding:ident, $lead:literal))?;
    )*) => {
        /// The reason of an [`ObjectReport`](super::ObjectReport).
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum ReportReason {
            $($(#[$doc])* $name,)*
        }

        impl ReportReason {
            /// The condition that the reason sets.
            #[must_use]
            pub const fn condition(self) -> Option<ReasonCondition> {
                match self {
                    $(Self::$name => reasons!(@option $(ReasonCondition {
                        kind: ConditionType::$kind,
                        status: stringify!($status),
                        reason: reasons!(@name $name $($text)?),
                    })?),)*
                }
            }

            /// The kind of the reason's finding, and the words that come before the report's message there.
            pub(super) const fn finding(self) -> Option<(FindingKind, &'static str)> {
                match self {
                    $(Self::$name => reasons!(@option $((FindingKind::$finding, $lead))?),)*
                }
            }
        }
    };
}

reasons! {
    /// The agent cannot read its manifest directory.
    DirectoryUnreadable;
    /// The agent cannot list or watch a kind.
    KindUnreadable;
    /// The object, or a part of it, is invalid. The source reports that with the file, so it gives no finding.
    Invalid, condition(Accepted = False);
    /// A route or a TrafficPolicy has failed conditions. Other reports give its findings.
    RouteConditionsFail;

    /// An AccessPolicy has neither rules nor `mtls`.
    NoRules, condition(Enforced = False), finding(Unused, "is empty: ");
    /// The policy selects no pod.
    NoPods, condition(Enforced = False);
    /// The selector matches no pod, but some pods have a similar label.
    SelectorTypo, finding(NoEffect, "");
    /// The selector matches none of the pods in its scope.
    SelectorUnused, finding(Unused, "");
    /// Sealane does not serve the Gateway in `targetRef`.
    NoGateway, condition(Enforced = False), finding(NoEffect, "has no target: ");
    /// The ForeignService in `targetRef` is no exit.
    NoExit, condition(Enforced = False);
    /// The policy is in audit mode.
    Audit, condition(Enforced = False);
    /// A deny rule names a Service's port instead of the pod's.
    DenyOnServicePort, condition(Enforced = False), finding(NoEffect, "names the wrong port: ");
    /// A route of a Gateway serves a denied host, and also a host that the deny rule does not name.
    DenyMissesHosts, condition(Enforced = False), finding(NoEffect, "can be bypassed: ");
    /// A Gateway has too many routes and access rules to look for such a route.
    TooManyRoutes, condition(Enforced = Unknown);
    /// A deny rule has a cluster or an identity pattern that matches no caller.
    DenyMatchesNobody, condition(Enforced = False);
    /// Selected pods have no proxy.
    PodsWithoutProxy, condition(Enforced = False);
    /// Selected pods in node mode have no ready worker.
    WorkerNotReady, condition(Enforced = False);
    /// Selected pods accept plaintext callers.
    Unencrypted, condition(Enforced = False);
    /// The traffic of selected pods is not redirected to their proxies.
    NotCaptured, condition(Enforced = False);
    /// Selected pods have containers that may change the capture rules.
    PrivilegedContainers, condition(Enforced = False);
    /// Selected pods have too many labels to store, so the allow rules of policies for other pods apply to them too.
    TooManyLabels, condition(Enforced = False);
    /// Selected pods declare UDP ports, whose callers no proxy checks.
    UdpPorts, condition(Enforced = False);
    /// Selected pods exclude ports or address ranges from capture.
    ExcludedPorts, condition(Enforced = False);
    /// Selected pods in node mode have a probe on a port of the rules.
    ProbePorts, condition(Enforced = False);
    /// Selected pods in node mode can start before their workers.
    StartsUncaptured, condition(Enforced = False);
    /// The proxies of selected pods are too old for the policy.
    OutdatedProxies, condition(Enforced = False);
    /// Proxies ignore a valid EgressPolicy, because they are too old.
    EgressUnsupported, finding(Outdated, "needs newer proxies in ");
    /// Selected pods started without the capture rules for UDP that their policies need now.
    UdpNotRejected, condition(Enforced = False);
    /// The policies of selected pods allow more UDP destinations than their capture rules can have.
    TooManyUdpRules, condition(Enforced = False);
    /// A Service forwards UDP to outside endpoints that a policy with the check `ServiceEndpoints` does not allow.
    UdpServiceEndpoints, condition(Enforced = False);
    /// Selected pods ignore an EgressPolicy in audit mode, because an enforced one selects them too.
    Overridden, condition(Enforced = False);

    /// A rule names a cluster that is not a member.
    UnknownCluster, condition(ResolvedRefs = False), finding(UnknownCluster, "");
    /// An identity pattern fits the trust domain of no cluster or foreign mesh.
    UnknownTrustDomain, condition(ResolvedRefs = False), finding(NoEffect, "");
    /// No caller's identity has the form of a pattern.
    ImpossibleIdentity, condition(ResolvedRefs = False), finding(NoEffect, "");
    /// A rule's `clusters` or `namespaces` exclude every caller that one of its identity patterns matches.
    ConflictingFields, condition(ResolvedRefs = False), finding(NoEffect, "");
    /// A rule lists several scopes as one value.
    ScopeWithSpace, finding(NoEffect, "");
    /// A broader rule admits what a rule limits.
    BroaderRule, condition(Shadowed = True), finding(Unused, "overlaps a broader rule: ");
    /// The policies of a pod are too large to compare.
    TooManyRules, condition(Shadowed = Unknown);

    /// An enforced rule has no usable exit.
    ExitNotFound, condition(ResolvedRefs = False), finding(MissingBackend, "");
    /// An exit is missing, but the rule has another, or is only audited.
    UnneededExitNotFound, condition(ResolvedRefs = False as "ExitNotFound"), finding(NoEffect, "");

    /// The first fetch of a key set has not ended.
    KeysFetching, condition(KeysReady = Unknown as "Fetching");
    /// A key set cannot be refreshed, and has not expired yet.
    KeysStale, condition(KeysReady = True as "Stale"), finding(KeysUnavailable, "uses old keys: ");
    /// A key set cannot be fetched.
    KeysFetchFailed, condition(KeysReady = False as "FetchFailed"), finding(KeysUnavailable, "cannot check tokens: ");
    /// The agent may not connect to the address of an issuer.
    KeysAddressNotAllowed, condition(KeysReady = False as "AddressNotAllowed"), finding(KeysUnavailable, "cannot check tokens: ");
    /// A key set has no usable key.
    NoUsableKey, condition(KeysReady = False), finding(KeysUnavailable, "cannot check tokens: ");
    /// The agent fetches too many key sets.
    TooManyKeySources, condition(KeysReady = False as "TooManySources"), finding(KeysUnavailable, "cannot check tokens: ");

    /// The agent has not looked for the authorizers yet.
    AuthorizerPending, condition(AuthorizerReady = Unknown as "Pending");
    /// An authorizer's Service does not exist.
    ServiceNotFound, condition(AuthorizerReady = False), finding(AuthorizerUnavailable, "cannot ask its authorizer: ");
    /// An authorizer is not imported.
    ImportNotFound, condition(AuthorizerReady = False), finding(AuthorizerUnavailable, "cannot ask its authorizer: ");
    /// No ReferenceGrant lets a route use an authorizer of another namespace.
    AuthorizerNotPermitted, condition(AuthorizerReady = False as "RefNotPermitted"), finding(AuthorizerUnavailable, "cannot ask its authorizer: ");
    /// An authorizer lacks the named port.
    PortNotFound, condition(AuthorizerReady = False), finding(AuthorizerUnavailable, "cannot ask its authorizer: ");
    /// An authorizer has no ready endpoint.
    NoEndpoints, condition(AuthorizerReady = False), finding(AuthorizerUnavailable, "cannot ask its authorizer: ");

    // Routes and TrafficPolicies have conditions for each parent, which the route compiler sets.
    /// The `spec` of a route or a TrafficPolicy is invalid.
    InvalidSpec, finding(Invalid, "is invalid: ");
    /// A route's reference to a parent is invalid.
    InvalidParent, finding(Invalid, "has an invalid parent: ");
    /// A route's rule is invalid.
    InvalidRule, finding(InvalidRule, "has an invalid rule: ");
    /// An importer cannot read the federation-wide objects of a service.
    ReceivedUnreadable, finding(Invalid, "has federation-wide objects that an importer ignores: ");
    /// The parent does not accept the object.
    NotAccepted, finding(NotAccepted, "is not accepted: ");
    /// A Gateway does not accept a route.
    NotAcceptedByGateway, finding(NotAccepted, "is not accepted by ");
    /// A Gateway drops a rule of a route.
    InvalidRuleAtGateway, finding(InvalidRule, "has an invalid rule at ");
    /// A Gateway cannot resolve a backend of a route.
    UnusableBackendAtGateway, finding(MissingBackend, "has an unusable backend at ");
    /// A route's Gateway or ListenerSet does not exist.
    ParentNotFound, finding(Unused, "");
    /// The parent uses another object instead.
    Conflicted, finding(Conflicted, "is not accepted: ");
    /// Other routes take all traffic of a route.
    RouteShadowed, finding(Shadowed, "");
    /// Another rule takes all traffic of a rule.
    RuleShadowed, finding(NoEffect, "");
    /// A rule has no backend with a weight.
    NoBackend, finding(RuleFails, "");
    /// A filter cannot run.
    UnusableFilter, finding(RuleFails, "has a filter that cannot run: ");
    /// A backend that gets traffic does not resolve.
    UnusableBackend, finding(MissingBackend, "has a backend that cannot be used: ");
    /// A backend with the weight 0 does not resolve.
    UnneededBackendUnusable, finding(Unused, "has a backend that cannot be used: ");
    /// A mirror does not resolve.
    UnusableMirror, finding(NoEffect, "has a mirror that cannot be used: ");
    /// One setting prevents what another asks for.
    ConflictingSettings, finding(NoEffect, "");
    /// A TrafficPolicy has a setting for requests, but its port is not parsed as HTTP.
    NeedsHttp, finding(NoEffect, "");
    /// The object makes callers parse a port as HTTP that seems to have another protocol.
    ProtocolMismatch, finding(ProtocolMismatch, "");
    /// A TrafficPolicy names a cluster that may not be a member. Only the servers can confirm that.
    UnconfirmedCluster, finding(UnknownCluster, "");
    /// A TrafficPolicy names a region that may have no cluster. Only the servers can confirm that.
    UnconfirmedRegion, finding(UnknownRegion, "");
    /// A TrafficPolicy names a rule that no route has.
    UnknownRule, finding(UnknownRule, "names rules that no route of its target has: ");
    /// A TrafficPolicy injects errors or delays.
    FaultInjected, finding(FaultInjected, "");
    /// A TrafficPolicy has a rate limit in a cluster that does not export its target.
    RateLimitUnused, finding(Unused, "");
    /// The object is marked as federation-wide, but is not sent to other clusters.
    NotFederated, finding(NotFederated, "is not federation-wide. ");
    /// Proxies, agents or servers are too old for a route or a TrafficPolicy.
    OutdatedComponents, finding(Outdated, "does not apply everywhere. ");
}
