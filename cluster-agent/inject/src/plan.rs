//! Decides which sidecar a pod gets, from the pod, its namespace and the results of dry runs. Pure.

use super::dry_run::NamespaceState;
use super::egress::EgressCapturePlan;
use super::inbound::{HookToken, InboundCapturePlan};
use super::options::{InjectOptions, NamespaceMetadata, SidecarCaptureMode, requested_mode};
use super::patch::{self, CapturePlan};
use super::uid::ProxyUid;
use super::{INJECTED_BY, SidecarSettings, identity_header, sizing, strip};
use data_encoding::HEXLOWER;
use sealane_agent_model::index::{CaptureRequirement, PortSet};
use sealane_core::labels::MeshMode;
use sealane_core::name::Namespace;
use sealane_core::net::cidr::Cidr;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::sync::Arc;

/// The reason why a Fargate pod gets no traffic capture. Fargate refuses `NET_ADMIN` in its scheduler, after admission, so
/// no dry run reports it.
pub(super) const FARGATE_REASON: &str = "the pod runs on Fargate, which allows no container with NET_ADMIN";

/// Whether EKS has assigned the pod to Fargate. Its webhook sets both the scheduler and the label.
pub(super) fn is_fargate(pod: &Value) -> bool {
    pod["spec"]["schedulerName"] == "fargate-scheduler"
        || pod["metadata"]["labels"]["eks.amazonaws.com/fargate-profile"].is_string()
}

/// The sidecar variant that the cluster admits, according to dry runs. The string in each case is the API server's reason
/// for rejecting a more complete variant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum InjectionVerdict {
    /// Inject the sidecar that the pod requests.
    Requested,
    /// Inject a sidecar without traffic capture.
    Explicit(String),
    /// Inject a sidecar without traffic capture that runs with the pod's own UID.
    PodUid(String),
    /// Admit the pod without a sidecar.
    NoSidecar(String),
    /// The pod is rejected even without a sidecar.
    PodRefused(String),
}

impl InjectionVerdict {
    /// Chooses which sidecar to inject, if any, after a dry run refused the pod with the requested sidecar. Uses the dry-run
    /// results with a sidecar without capture, with one under the pod's UID, and with none.
    pub(super) fn fallback(requested: String, [explicit, pod_uid, bare]: [Option<String>; 3]) -> Self {
        match (explicit, pod_uid, bare) {
            (None, _, _) => InjectionVerdict::Explicit(requested),
            (_, None, _) => InjectionVerdict::PodUid(requested),
            (Some(reason), _, None) => InjectionVerdict::NoSidecar(reason),
            // The dry run refuses the pod for the same reason with and without a sidecar, so keep the sidecar: the admission
            // rule may apply only to the agent's dry runs, or a quota may free up.
            (_, _, Some(bare)) if is_same_cause(&requested, &bare) => InjectionVerdict::Requested,
            (Some(explicit), _, Some(bare)) if is_same_cause(&explicit, &bare) => {
                InjectionVerdict::Explicit(requested)
            }
            (_, _, Some(bare)) => InjectionVerdict::PodRefused(bare),
        }
    }
}

/// Whether two admission refusal messages from the API server have the same cause. Ignores quota amounts, and list indexes,
/// because adding the sidecar shifts those.
fn is_same_cause(one: &str, other: &str) -> bool {
    let cause = |refusal: &str| {
        let text = refusal.split(", requested: ").next().unwrap_or_default();
        text.split('[').map(|part| part.trim_start_matches(|c: char| c.is_ascii_digit())).collect::<String>()
    };
    cause(one) == cause(other)
}

/// The content of an admission response.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct AdmissionOutcome {
    pub(super) changes: Vec<Value>,
    /// A warning shown to the pod's creator.
    pub(super) warning: Option<String>,
    /// Why the pod is denied; `None` if it is admitted.
    pub(super) denial: Option<String>,
}

const EGRESS_UNKNOWN: &str = "the agent cannot list EgressPolicies, and the pod's sidecar depends on them. `sealane status` has the cause";

/// A pod under review, and the cluster's settings for it.
#[derive(Debug)]
pub(super) struct PodReview {
    pub(super) namespace: Namespace,
    /// The pod under review, with any previously injected sidecar removed.
    pub(super) pod: Value,
    /// The patch that removes a previously injected sidecar, as in a pod created from a saved manifest.
    pub(super) removal: Vec<Value>,
    /// The cluster's Service ranges; empty while unknown.
    pub(super) ranges: Vec<Cidr>,
    /// The inbound capture that the pod's policies need.
    pub(super) required_capture: Option<CaptureRequirement>,
    pub(super) egress: Option<EgressCapturePlan>,
    /// Whether `egress` is unknown, because the agent cannot list EgressPolicies.
    pub(super) is_egress_unknown: bool,
    pub(super) hook_token: HookToken,
    pub(super) settings: Arc<SidecarSettings>,
}

/// A hash of the settings that a sidecar is injected with: image, agent address, token audience, namespace and Service
/// ranges.
pub(super) fn fingerprint(settings: &SidecarSettings, namespace: &Namespace, ranges: &[Cidr]) -> String {
    let ranges: Vec<String> = ranges.iter().map(ToString::to_string).collect();
    let inputs = json!([settings.image, settings.agent, settings.audience, namespace.as_str(), ranges]);
    HEXLOWER.encode(&Sha256::digest(inputs.to_string().as_bytes())[..8])
}

/// Whether the pod has a sidecar that was injected for another cluster, namespace or version.
pub(super) fn has_foreign_sidecar(pod: &Value, fingerprint: &str) -> bool {
    patch::has_injected_sidecar(pod) && pod["metadata"]["annotations"][INJECTED_BY] != fingerprint
}

impl PodReview {
    /// Removes the pod's sidecar, if it has one.
    pub(super) fn without_sidecar(self) -> Result<Self, String> {
        let removal = strip::sidecar(&self.pod);
        Ok(PodReview { pod: patch::apply(&self.pod, &removal)?, removal, ..self })
    }

    /// Returns the sidecar injection options for the pod and its namespace. If the pod gets no sidecar, returns the
    /// admission outcome as the error.
    pub(super) fn inject_options(
        &self,
        namespace: &NamespaceState,
    ) -> Result<InjectOptions, AdmissionOutcome> {
        let options = InjectOptions::of(&self.pod, &namespace.metadata, &self.settings.resources);
        let refused = |reason: String| self.refused(&reason, &namespace.metadata);
        let options = options.map_err(refused)?.ok_or_else(AdmissionOutcome::default)?;
        let resources = sizing::fit(&options.resources, &self.pod, &namespace.constraints);
        let resources = resources.map_err(refused)?;
        // A sidecar's capture rules never change, so it could not enforce a policy that the agent reads later.
        if options.meshed && self.is_egress_unknown {
            return Err(AdmissionOutcome {
                denial: Some(EGRESS_UNKNOWN.to_owned()),
                ..AdmissionOutcome::default()
            });
        }
        let egress = self.egress.clone().filter(|_| options.meshed);
        Ok(InjectOptions { resources, egress, ..options })
    }

    /// Whether the pod requests node mode.
    pub(super) fn requests_node_mode(&self, namespace: &NamespaceMetadata) -> bool {
        requested_mode(&self.pod, &namespace.labels) == Ok(MeshMode::Node)
    }

    /// The outcome for a pod in node mode: the patch with its init container, or the reason why it gets none.
    pub(super) fn node_outcome(
        &self,
        namespace: &NamespaceMetadata,
        patch: Result<Vec<Value>, String>,
    ) -> AdmissionOutcome {
        match patch {
            Ok(changes) => AdmissionOutcome {
                changes: [self.removal.clone(), changes].concat(),
                ..AdmissionOutcome::default()
            },
            Err(reason) => AdmissionOutcome {
                warning: Some(format!("the pod starts without waiting for the node proxy: {reason}")),
                ..self.refused(&reason, namespace)
            },
        }
    }

    /// Whether the requested sidecar captures connections.
    pub(super) fn captures(&self, options: &InjectOptions) -> bool {
        options.mode == SidecarCaptureMode::Redirect && !is_fargate(&self.pod)
    }

    /// Builds the admission response's patch and warning for a verdict (the sidecar variant that the cluster admits).
    pub(super) fn outcome(&self, options: &InjectOptions, verdict: &InjectionVerdict) -> AdmissionOutcome {
        let AdmissionOutcome { changes, warning, denial } = self.patch(options, verdict);
        AdmissionOutcome { changes: [self.removal.clone(), changes].concat(), warning, denial }
    }

    /// Admits the pod without a sidecar, and records why. Denies a pod that asks for the identity header.
    pub(super) fn refused(&self, reason: &str, namespace: &NamespaceMetadata) -> AdmissionOutcome {
        let verdict = InjectionVerdict::NoSidecar(reason.to_owned());
        let denial =
            identity_header::is_requested(&self.pod, namespace).then(|| identity_header::denial(reason));
        AdmissionOutcome { denial, ..self.outcome(&InjectOptions::default(), &verdict) }
    }

    /// The JSON patch and warning for [`PodReview::pod`], given a verdict (the sidecar variant that the cluster admits).
    pub(super) fn patch(&self, options: &InjectOptions, verdict: &InjectionVerdict) -> AdmissionOutcome {
        let denial = |reason: &str| {
            (!options.identity_header_ports.is_empty()).then(|| identity_header::denial(reason))
        };
        match verdict {
            InjectionVerdict::Requested => {
                self.inject(options, is_fargate(&self.pod).then_some(FARGATE_REASON))
            }
            InjectionVerdict::Explicit(reason) => self.inject(options, Some(reason)),
            InjectionVerdict::PodUid(reason) => self
                .inject(&InjectOptions { uid: ProxyUid::of_pod(&self.pod), ..options.clone() }, Some(reason)),
            InjectionVerdict::NoSidecar(reason) => AdmissionOutcome {
                changes: patch::refuse(&self.pod, reason),
                warning: Some(format!("the pod gets no sidecar: {reason}")),
                denial: denial(reason),
            },
            // No warning is needed: the API server itself tells the pod's creator why it refuses the pod. The status
            // annotation matters only if the pod is admitted after all.
            InjectionVerdict::PodRefused(reason) => AdmissionOutcome {
                changes: patch::refuse(
                    &self.pod,
                    &format!("a dry run refused the pod even without a sidecar: {reason}"),
                ),
                warning: None,
                denial: denial(reason),
            },
        }
    }

    /// Builds the admission outcome that adds the sidecar. `no_capture`, if set, is the reason why traffic capture is
    /// forbidden.
    fn inject(&self, options: &InjectOptions, no_capture: Option<&str>) -> AdmissionOutcome {
        let is_captured = options.mode == SidecarCaptureMode::Redirect && no_capture.is_none();
        let mut notes = Vec::new();
        if let Some(reason) = no_capture.filter(|_| options.mode == SidecarCaptureMode::Redirect) {
            notes.push(format!(
                "its connections are not captured, only those to ports of sealane.dev/outbound: {reason}"
            ));
        }
        let inbound_ports = match options.identity_header_ports.is_empty() {
            true => self.required_capture.as_ref().map(|required| required.ports.clone()),
            false => Some(PortSet::All),
        };
        let inbound = inbound_ports.map(|ports| match is_captured {
            true => InboundCapturePlan::of(&self.pod, ports, &options.open_ports, self.hook_token),
            false => Err("no connection of the pod is captured".to_owned()),
        });
        let uncaptured = inbound.as_ref().and_then(|inbound| inbound.as_ref().err());
        if let (Some(CaptureRequirement { policy, .. }), Some(reason)) = (&self.required_capture, uncaptured)
        {
            notes.push(format!(
                "plaintext callers reach it whatever the AccessPolicy {policy} says: {reason}"
            ));
        }
        // Put this warning first, because a long status is truncated.
        notes.splice(..0, identity_header::warning(options, uncaptured.map(String::as_str)));
        let inbound = inbound.and_then(Result::ok);
        let capture = match is_captured {
            true => CapturePlan::Redirect(&self.ranges, inbound.as_ref()),
            false => CapturePlan::Explicit,
        };
        let note = (!notes.is_empty()).then(|| notes.join("; "));
        let mut changes = patch::inject(&self.pod, options, (capture, note.as_deref()), &self.settings);
        let fingerprint = fingerprint(&self.settings, &self.namespace, &self.ranges);
        changes.push(json!({"op": "add", "path": patch::annotation_path(INJECTED_BY), "value": fingerprint}));
        AdmissionOutcome { changes, warning: note, denial: None }
    }
}

#[cfg(test)]
pub(super) mod tests;
