//! Decides about described calls with the tables that proxies get, under the present policies or assumed ones. Pure.

use crate::route_queries::error::TrafficQueryError;
use sealane_agent_model::index::policy::{
    AccessPolicyObject, PodLabels, PodMtlsMode, PodSelector, header_errors,
};
use sealane_agent_model::index::{ClusterIndex, IndexedEgressPolicy, IndexedPolicy, KindKnowledge};
use sealane_api::access::AccessVerdict;
use sealane_api::observed_calls::{
    CallVerdict, CallVerdicts, ExitChoice, MessageBudget, MtlsCaller, OutsidePeer, Peer, SeenCall, Workload,
    WorkloadCalls, WorkloadKind,
};
use sealane_core::identity::SpiffeId;
use sealane_core::name::{NameError, Namespace, ServiceKey};
use sealane_core::text::name_list;
use sealane_route::access::{AccessDecision, AccessTable, CallerIdentity, DenialCause, PolicyMode};
use sealane_route::egress::{EgressPath, EgressTable};
use serde_json::Value;
use std::collections::BTreeSet;
use std::sync::Arc;

const ACCESS_POLICY: &str = "AccessPolicy";
const EGRESS_POLICY: &str = "EgressPolicy";
const MAX_NOTES: usize = 50;

/// Why a call is not allowed.
#[derive(PartialEq)]
struct Refusal {
    verdict: AccessVerdict,
    kind: &'static str,
    policies: Vec<String>,
    cause: String,
}

/// Lists the calls that are not allowed. With `assumed` policies, it leaves out the refusals that these have no part in.
pub(in crate::route_queries) fn check(
    present: &ClusterIndex,
    workloads: &[WorkloadCalls],
    assumed: Vec<Value>,
) -> Result<CallVerdicts, TrafficQueryError> {
    let AssumedPolicies { index, names, mut notes } = AssumedPolicies::parse(present, assumed, workloads)?;
    let mut refused = Vec::new();
    for (workload, entry) in workloads.iter().enumerate() {
        let before = WorkloadPolicies::of(present, &entry.workload)?;
        let after = WorkloadPolicies::of(&index, &entry.workload)?;
        for (call, seen) in entry.calls.iter().enumerate() {
            let Some(refusal) = after.refusal(seen) else { continue };
            let Refusal { verdict, kind, policies, cause } = &refusal;
            let is_assumed = policies.iter().any(|name| names.contains(&format!("{kind} {name}")));
            if names.is_empty() || is_assumed || before.refusal(seen).as_ref() != Some(&refusal) {
                let reason = format!("{kind} {}: {cause}", name_list(policies.iter().map(String::as_str)));
                refused.push(CallVerdict { workload, call, verdict: *verdict, reason });
            }
        }
    }
    let mut budget = MessageBudget::default();
    refused.sort_by_key(|refusal| refusal.verdict);
    refused.retain(|refusal| budget.fits(refusal));
    notes.truncate(MAX_NOTES);
    Ok(CallVerdicts { refused, incomplete: budget.is_exceeded(), notes })
}

/// The cluster's policies, with the assumed ones enforced.
struct AssumedPolicies {
    index: ClusterIndex,
    /// The assumed ones, as `KIND NAMESPACE/NAME`.
    names: BTreeSet<String>,
    notes: Vec<String>,
}

impl AssumedPolicies {
    fn parse(
        present: &ClusterIndex,
        objects: Vec<Value>,
        workloads: &[WorkloadCalls],
    ) -> Result<Self, TrafficQueryError> {
        let selects_nothing = |namespace: &str, selector: &PodSelector| {
            !workloads.iter().any(|WorkloadCalls { workload, .. }| {
                (workload.namespace == namespace || present.is_system(namespace))
                    && selector.selects(&PodLabels::from(workload.labels.clone()))
            })
        };
        let (mut access, mut egress, mut names, mut notes) =
            (Vec::new(), Vec::new(), BTreeSet::new(), Vec::new());
        for mut object in objects {
            if let Some(mode) = object.pointer_mut("/spec/mode").filter(|mode| **mode == "Audit") {
                *mode = "Enforce".into();
            }
            let (is_egress, mut errors) = (object["kind"] == EGRESS_POLICY, Vec::new());
            let header_flaws = object.as_object().map(header_errors).unwrap_or_default();
            let object = AccessPolicyObject { header_flaws, ..serde_json::from_value(object)? };
            let (name, is_unused);
            if is_egress {
                // The rules of a pod's policies add up, so no verdict follows from the assumed ones alone.
                if present.egress_knowledge == KindKnowledge::Unknown {
                    return Err(TrafficQueryError::UnknownEgressPolicies);
                }
                let (key, policy) = IndexedEgressPolicy::reduce(object, &mut errors)?;
                name = format!("{EGRESS_POLICY} {key}");
                is_unused = selects_nothing(key.namespace.as_str(), &policy.selector);
                egress.push((key, Arc::new(policy)));
            } else {
                let (key, policy) = IndexedPolicy::reduce(object, &mut errors)?;
                name = format!("{ACCESS_POLICY} {key}");
                if !policy.target.has_pods() && policy.target.exit(&key.namespace).is_none() {
                    notes.push(format!(
                        "{name} was not checked, because a Gateway's clients are not recorded"
                    ));
                }
                is_unused =
                    policy.target.has_pods() && selects_nothing(key.namespace.as_str(), &policy.selector);
                access.push((key, policy));
            }
            notes.extend(errors.iter().map(|error| format!("{name}: {error}")));
            if is_unused {
                notes.push(format!(
                    "{name} selects no known workload: check its namespace and its podSelector"
                ));
            }
            names.insert(name);
        }
        let mut index = present.only_policies_with(access);
        index.egress_policies.extend(egress);
        Ok(AssumedPolicies { index, names, notes })
    }
}

/// The policies that select one workload.
#[derive(Default)]
pub(super) struct WorkloadPolicies {
    access: AccessTable,
    /// The policy that sets `mtls: Strict`.
    strict: Option<String>,
    egress: EgressTable,
}

impl WorkloadPolicies {
    pub(super) fn of(index: &ClusterIndex, workload: &Workload) -> Result<Self, NameError> {
        let namespace = Namespace::parse(&workload.namespace)?;
        let without_pod = |access| WorkloadPolicies { access, ..WorkloadPolicies::default() };
        Ok(match workload.kind {
            WorkloadKind::Endpoints => without_pod(index.access_to(&namespace, None)),
            WorkloadKind::Exit => {
                without_pod(index.access_to_exit(&ServiceKey { namespace, name: workload.name.parse()? }))
            }
            WorkloadKind::Pods => {
                let labels = PodLabels::from(workload.labels.clone());
                let strict = index
                    .mtls_for_labels(&namespace, &labels)
                    .filter(|(_, mode)| *mode == PodMtlsMode::Strict);
                WorkloadPolicies {
                    access: index.access_for_labels(&namespace, Some(&labels)),
                    strict: strict.map(|(key, _)| key.to_string()),
                    egress: index.egress_from(&namespace, &labels),
                }
            }
        })
    }

    /// Adds what a suggestion must know about the present policies.
    pub(super) fn annotate(&self, entry: &mut WorkloadCalls) {
        entry.enforced_policies = self.enforced_access();
        for call in &mut entry.calls {
            if let Peer::Outside(to) = &mut call.peer
                && let Ok(EgressPath::Via(via)) = self.egress.decide(&to.at(call.port).destination()).path
            {
                let clusters = via.clusters.iter().map(ToString::to_string).collect();
                to.via = Some(ExitChoice { service: via.service.to_string(), clusters });
            }
        }
    }

    fn enforced_access(&self) -> Vec<String> {
        let enforced = self.access.policies().iter().filter(|policy| policy.mode == PolicyMode::Enforce);
        enforced.map(|policy| policy.name.clone()).collect()
    }

    fn refusal(&self, call: &SeenCall) -> Option<Refusal> {
        match &call.peer {
            Peer::Mtls { caller, .. } => self.access_refusal(Some(&caller_identity(caller).ok()?), call.port),
            Peer::Plaintext(_) => self.access_refusal(None, call.port),
            Peer::Outside(to) => self.egress_refusal(to, call.port),
        }
    }

    fn access_refusal(&self, caller: Option<&CallerIdentity>, port: u16) -> Option<Refusal> {
        let refusal = |verdict, policies, cause: &str| Refusal {
            verdict,
            kind: ACCESS_POLICY,
            policies,
            cause: cause.to_owned(),
        };
        let decision = match (caller, &self.strict) {
            (Some(caller), _) => self.access.decide(caller, port),
            (None, None) => self.access.decide_plaintext(port),
            (None, Some(policy)) => {
                return Some(refusal(AccessVerdict::Denied, vec![policy.clone()], "mtls is Strict"));
            }
        };
        if let AccessDecision::Denied(denials) = decision {
            let cause = denials.iter().map(|denial| denial.cause).find(|cause| *cause != DenialCause::NoRule);
            let cause = cause.map_or("no rule allows it".to_owned(), |cause| cause.to_string());
            return Some(refusal(
                AccessVerdict::Denied,
                denials.into_iter().map(|it| it.policy).collect(),
                &cause,
            ));
        }
        let is_restricted = self.access.request_rules(caller, port)?.restricts_caller();
        is_restricted.then(|| {
            refusal(AccessVerdict::Conditional, self.enforced_access(), "http rules decide each request")
        })
    }

    fn egress_refusal(&self, to: &OutsidePeer, port: u16) -> Option<Refusal> {
        let (cause, denial) = to.at(port).refusal(&self.egress)?;
        Some(Refusal {
            verdict: if cause.is_conditional() { AccessVerdict::Conditional } else { AccessVerdict::Denied },
            kind: EGRESS_POLICY,
            policies: denial.policies.iter().map(|policy| policy.name.clone()).collect(),
            cause: cause.to_string(),
        })
    }
}

fn caller_identity(caller: &MtlsCaller) -> Result<CallerIdentity, NameError> {
    let id = SpiffeId::parse(&caller.identity)?;
    Ok(match &caller.cluster {
        Some(cluster) => CallerIdentity::new(&id, &cluster.parse()?),
        None => CallerIdentity::foreign(&id),
    })
}
