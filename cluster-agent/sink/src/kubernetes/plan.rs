//! Plans the effects (API server actions) for one service by comparing the desired state with the observed one. No I/O.
//!
//! Effects come in execution order, and only those that can run now: a derived Service needs its ServiceImport's UID, and
//! its slices need the Service's. Dependent effects are planned after the response is observed. Unmanaged objects, and
//! objects written at a higher revision, are never touched.

mod feedback;
mod foreign_service;
mod headless;
mod readiness;

pub use feedback::WriteFeedback;
pub(super) use feedback::refusal_message;
pub use readiness::IP_FAMILY_NOT_SUPPORTED;

use super::api::McsApiVersions;
use super::cache::by_service::ServiceObjects;
use super::cache::object::{
    FEDERATION_ANNOTATION, ObjectKey, ObjectOwnership, ObjectPart, ObservedObject, OwnedFieldsDigest,
    REVISION_ANNOTATION, SinkKind,
};
use super::effect::{ApplyRequest, PlannedEvent, SinkEffect};
use super::gateways::KnownGateways;
use super::objects::backends::direct_backends;
use super::objects::derived::{self, ExtraServiceMetadata};
use super::objects::remote_networks;
use super::objects::slices::{DesiredSlice, slices};
use super::schema::UnsupportedFields;
use super::status_owner::StatusOwner;
use readiness::{ImportReadiness, ReadyState};
use sealane_agent_model::desired::{
    Condition, ConditionDraft, DesiredInputs, ImportSpec, ImportStatus, conditions, family_of,
    importable_metadata, shorten, validities,
};
use sealane_agent_model::gateway_ports::OpenGatewayPorts;
use sealane_agent_model::proxy_config::OutboundService;
use sealane_core::identity::FederationId;
use sealane_core::labels::{MANAGED_BY, MANAGER_NAME};
use sealane_core::model::service::{IpFamily, ServiceType};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::time::{Millis, Revision};
use sealane_core::view::Import;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The planning inputs common to all services.
#[derive(Debug, Clone, PartialEq)]
pub struct PlanContext {
    /// The name of this cluster.
    pub cluster: ClusterName,
    /// The cluster's Service IP families, the primary one first.
    pub families: Vec<IpFamily>,
    /// The served API versions of ServiceImports and ServiceExports.
    pub versions: McsApiVersions,
    /// The fields that the API server's schemas lack.
    pub missing: UnsupportedFields,
    /// The federation's id.
    pub federation: FederationId,
    /// The revision of this replica's view of the federation.
    pub revision: Revision,
    /// The revision at which this replica's view of the federation last changed. Objects are annotated with it, so replicas
    /// with the same view write the same content.
    pub changed: Revision,
    /// The `lastTransitionTime` for conditions that change now.
    pub now: Millis,
    /// Extra labels and annotations for derived Services.
    pub extra_metadata: ExtraServiceMetadata,
    /// This cluster's gateways, and the gateway ports on which each is known to listen.
    pub gateways: KnownGateways,
    /// The maximum number of headless import endpoints that may get a local address.
    pub address_budget: usize,
    /// Whether proxies may still be reconnecting after the agent's start.
    pub awaits_proxies: bool,
}

/// The planning state of one service.
struct ServicePlanner<'a> {
    sources: &'a DesiredInputs,
    context: &'a PlanContext,
    service: &'a ServiceKey,
    observed: &'a ServiceObjects,
    feedback: &'a WriteFeedback,
    effects: Vec<SinkEffect>,
    /// The objects that should exist.
    desired_objects: BTreeSet<ObjectKey>,
    /// The endpoint addresses that the service's slices should hold.
    desired_addresses: BTreeSet<IpAddr>,
    /// The content digest of the desired ServiceImport.
    import_digest: Option<OwnedFieldsDigest>,
    /// The message about an unmanaged object that blocks the import, if any.
    conflict: Option<String>,
    /// The gateways that listen on the import's gateway ports, each with its open ones.
    listening: OpenGatewayPorts,
}

/// Plans the effects for one service.
#[must_use]
pub fn plan(
    sources: &DesiredInputs,
    context: &PlanContext,
    service: &ServiceKey,
    observed: &ServiceObjects,
    feedback: &WriteFeedback,
) -> Vec<SinkEffect> {
    let (effects, desired_objects, desired_addresses) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    let (import_digest, conflict) = (None, None);
    let listening = context.gateways.listening_on(&feedback.gateway_ports, observed);
    let mut planner = ServicePlanner {
        sources,
        context,
        service,
        observed,
        feedback,
        effects,
        desired_objects,
        desired_addresses,
        import_digest,
        conflict,
        listening,
    };
    let is_adopted = planner.release_adopted_service();
    let import_error = match sources.import(service) {
        Some(outbound) if outbound.foreign.is_some() && is_adopted => None,
        Some(outbound) if outbound.foreign.is_some() => {
            planner.plan_foreign_service(outbound);
            None
        }
        Some(outbound) => planner.plan_import(outbound),
        None => None,
    };
    planner.export(import_error);
    planner.plan_deletions();
    if context.awaits_proxies {
        defer_service_applies(&mut planner.effects);
    }
    planner.effects
}

/// Removes the applies of Services, and what depends on them. A Service makes an address or a port callable, and a proxy that
/// has not learned of it forwards such a call in plaintext. The endpoints of existing Services are still updated.
fn defer_service_applies(effects: &mut Vec<SinkEffect>) {
    let is_service = |effect: &mut SinkEffect| matches!(effect, SinkEffect::Apply(apply) if apply.key.kind == SinkKind::Service);
    let deferred = effects.extract_if(.., is_service).filter_map(|effect| effect.target()).collect();
    effects.retain(|effect| !effect.waits_for(&deferred));
}

impl ServicePlanner<'_> {
    fn key(&self, kind: SinkKind, name: &str) -> ObjectKey {
        ObjectKey { kind, namespace: self.service.namespace.clone(), name: name.to_owned() }
    }

    /// Plans the writes for the ServiceImport, its derived Service and its EndpointSlices. Returns why the import cannot be
    /// created, if an unmanaged object or the API server prevents that.
    fn plan_import(&mut self, outbound: &OutboundService) -> Option<String> {
        let key = self.key(SinkKind::Import, self.service.name.as_str());
        let observed = self.observed;
        let current = observed.import();
        if let Some(message) = self.unmanaged_conflict(&key) {
            if let Some(current) = current {
                self.record_event(&key, current, true, "ForeignObject", message.clone());
            }
            return Some(message);
        }
        let derived = self.key(SinkKind::Service, &derived::name(self.service));
        let readiness = self.readiness(outbound, &derived);
        let body = self.import_body(outbound, &readiness, &derived.name);
        // A headless import has no Service to defer. Its slices and its DNS records wait for the ServiceImport.
        let is_headless = outbound.import.service_type == ServiceType::Headless;
        if !(self.context.awaits_proxies && is_headless && current.is_none()) {
            self.plan_apply(&key, current, body);
        }
        let Some(current) = current else {
            // The ServiceImport does not exist now. Keep its derived Service and slices, so that its address stays.
            self.desired_objects.extend(observed.iter().map(|(key, _)| key.clone()));
            return self.feedback.import_refusal(self.service);
        };
        let service = self.derived_service(outbound, current, &derived, &readiness);
        // kube-proxy matches endpoints by port name. On a rename, write the slices with the new name first, then the
        // Service, and delete the old slices last.
        let over = |effect: &mut SinkEffect| matches!(effect, SinkEffect::Apply(a) if a.key == derived && a.resource_version.is_some());
        let renamed = self.effects.pop_if(over);
        self.slices(outbound, current, service, &readiness);
        self.effects.extend(renamed);
        let ready = match self.conflict.take() {
            Some(message) => ReadyState::not_ready("Pending", message),
            None => self.apply_write_errors(readiness.state),
        };
        if let ReadyState::Ready(message) = &ready {
            self.warn_of_port_collisions(&outbound.import, &key, current, message);
        }
        self.import_status(outbound, &key, current, ready);
        None
    }

    /// The conflict message if an unmanaged object has this key, whatever its labels. Schedules a recheck for one that no
    /// watch covers.
    fn unmanaged_conflict(&mut self, key: &ObjectKey) -> Option<String> {
        if let Some(ObjectOwnership::Unmanaged(writers)) =
            self.observed.get(key).map(|current| &current.owner)
        {
            return Some(unmanaged_object_message(key, writers));
        }
        let writers = self.feedback.foreign.get(key)?;
        self.effects.push(SinkEffect::CheckUnmanaged(key.clone()));
        Some(unmanaged_object_message(key, writers))
    }

    /// The observed derived Service, unless it is missing or another writer created it.
    fn derived(&self, key: &ObjectKey) -> Option<&'_ ObservedObject> {
        self.observed.get(key).filter(|current| !matches!(current.owner, ObjectOwnership::Unmanaged(_)))
    }

    /// Sets the `Ready` condition of an otherwise ready import to false if its writes are rejected, mutated by admission, or
    /// repeatedly overwritten by another writer.
    fn apply_write_errors(&self, state: ReadyState) -> ReadyState {
        match (state, self.feedback.blocking_error(), self.feedback.minor_drift()) {
            (state @ ReadyState::NotReady { .. }, ..) => state,
            (_, Some(why), _) => ReadyState::not_ready("Failed", shorten(why)),
            (ReadyState::Ready(message), None, Some(what)) => {
                ReadyState::Ready(shorten(format!("{message}; {what}")))
            }
            (state, None, _) => state,
        }
    }

    fn import_body(&self, outbound: &OutboundService, readiness: &ImportReadiness, derived: &str) -> Value {
        let import = &outbound.import;
        let mut labels = importable_metadata(&import.labels);
        labels.insert(MANAGED_BY.to_owned(), MANAGER_NAME.to_owned());
        let mut annotations = importable_metadata(&import.annotations);
        if import.service_type == ServiceType::ClusterSetIp {
            annotations.insert(derived::DERIVED_SERVICE_ANNOTATION.to_owned(), derived.to_owned());
        }
        json!({
            "apiVersion": self.context.versions.of(SinkKind::Import),
            "kind": SinkKind::Import.as_str(),
            "metadata": { "labels": labels, "annotations": annotations },
            "spec": ImportSpec::of(import, &readiness.addresses, &readiness.families),
        })
    }

    /// Plans the derived Service. Returns its UID once it exists.
    fn derived_service(
        &mut self,
        outbound: &OutboundService,
        import: &ObservedObject,
        key: &ObjectKey,
        readiness: &ImportReadiness,
    ) -> Option<String> {
        let headless = outbound.import.service_type == ServiceType::Headless;
        if headless || readiness.families.is_empty() {
            return None;
        }
        self.conflict = self.unmanaged_conflict(key);
        if self.conflict.is_some() {
            return None;
        }
        let observed = self.observed;
        let current = observed.get(key);
        if let Some(current) = current
            && !current.addresses.is_empty()
            && derived::matching_addresses(&current.addresses, &readiness.families).is_empty()
        {
            // A Service's primary IP family is immutable, so recreate it, as soon as the apply need not wait.
            let (uid, version) = (current.uid.clone(), current.resource_version.clone());
            let delete = SinkEffect::Delete { key: key.clone(), uid, version, endpoints_move: false };
            self.effects.extend((!self.context.awaits_proxies).then_some(delete));
            self.desired_objects.insert(key.clone());
            return None;
        }
        let mut pinned = readiness.addresses.clone();
        if current.is_none() && self.feedback.taken_addresses.as_ref() == Some(&pinned) {
            // Another Service took the import's address. Report that in the import's status before taking a new address, if
            // the CRD has conditions.
            let reported = import.conditions.iter().any(|c| c.message == taken_message(&pinned));
            if !reported && !self.context.missing.lacks_conditions() {
                return None;
            }
            pinned.clear();
        }
        let owner = self.reference(SinkKind::Import, self.service.name.as_str(), &import.uid);
        let body =
            derived::body(outbound, &readiness.families, &pinned, Some(owner), &self.context.extra_metadata);
        self.plan_apply(key, current, body);
        current.map(|current| current.uid.clone())
    }

    fn reference(&self, kind: SinkKind, name: &str, uid: &str) -> Value {
        json!({ "apiVersion": self.context.versions.of(kind), "kind": kind.as_str(), "name": name, "uid": uid })
    }

    /// Plans the import's EndpointSlices once their owner exists: the derived Service, or the ServiceImport if it is
    /// headless.
    fn slices(
        &mut self,
        outbound: &OutboundService,
        import: &ObservedObject,
        service: Option<String>,
        readiness: &ImportReadiness,
    ) {
        let derived = derived::name(self.service);
        let headless = outbound.import.service_type == ServiceType::Headless;
        let owner = match (headless, service) {
            (true, _) => self.reference(SinkKind::Import, self.service.name.as_str(), &import.uid),
            (false, Some(uid)) => self.reference(SinkKind::Service, &derived, &uid),
            (false, None) => {
                // Keep all of the import's EndpointSlices while its derived Service is being recreated.
                let slices = self.observed.of(SinkKind::Slice).map(|(key, _)| key.clone());
                self.desired_objects.extend(slices);
                return;
            }
        };
        let mut backends = direct_backends(self.sources, outbound, &self.context.cluster);
        backends.retain(|backend| serves(&outbound.import, &readiness.families, backend.address));
        let far = match readiness.families.first() {
            Some(first) if !headless => {
                remote_networks::clusters(&outbound.marked_import(), &self.feedback.gateway_ports, *first)
            }
            _ => Vec::new(),
        };
        backends.extend(far.iter().flat_map(|far| far.backends(&self.listening, &readiness.families)));
        if headless {
            backends.extend(self.instances(outbound, import));
        }
        self.desired_addresses.extend(backends.iter().map(|backend| backend.address));
        for slice in slices(
            outbound,
            &backends,
            &far,
            &derived,
            self.observed,
            (&self.context.cluster, &self.context.missing),
        ) {
            self.slice(slice, &owner);
        }
    }

    /// Plans one slice.
    fn slice(&mut self, slice: DesiredSlice, owner: &Value) {
        let (observed, key) = (self.observed, self.key(SinkKind::Slice, &slice.name));
        if let Some(message) = self.unmanaged_conflict(&key) {
            self.conflict.get_or_insert(message);
            return;
        }
        let current = observed.get(&key);
        // Create no slice if a replica with a newer view of the federation wrote one of this service's slices: that replica
        // also decides which slices exist.
        if current.is_none()
            && observed.of(SinkKind::Slice).any(|(_, current)| self.is_from_newer_view(current))
        {
            return;
        }
        let body = json!({
            "apiVersion": "discovery.k8s.io/v1",
            "kind": SinkKind::Slice.as_str(),
            "metadata": {
                "labels": slice.labels,
                "annotations": slice.annotations,
                "ownerReferences": [owner],
            },
            "addressType": slice.family.as_str(),
            "endpoints": slice.endpoints,
            "ports": slice.ports,
        });
        self.plan_apply(&key, current, body);
    }

    fn import_status(
        &mut self,
        outbound: &OutboundService,
        key: &ObjectKey,
        current: &ObservedObject,
        ready: ReadyState,
    ) {
        let bad = matches!(ready, ReadyState::NotReady { .. });
        let condition = ready.into_draft().stamp(&current.conditions, current.generation, self.context.now);
        let same = |c: &Condition| (&c.status, &c.message) == (&condition.status, &condition.message);
        let changed = bad && !current.conditions.iter().any(same);
        let (reason, message) = (condition.reason.clone(), condition.message.clone());
        let status = json!(ImportStatus::of(&outbound.import.clusters, vec![condition]));
        let mut body = json!({ "status": status });
        body["status"]["endpointSliceObjects"] = json!("Present");
        let reported = self.status(key, current, body);
        // If the ServiceImport CRD has no status conditions, repeated Events are the only way to report the error.
        let lacks_conditions = bad && self.context.missing.lacks_conditions();
        if lacks_conditions || (reported && changed) {
            self.record_event(key, current, true, &reason, message);
        }
    }

    /// Plans the conditions of this cluster's export. `import_error` is why its local import could not be created.
    fn export(&mut self, import_error: Option<String>) {
        let (observed, sources) = (self.observed, self.sources);
        let key = self.key(SinkKind::Export, self.service.name.as_str());
        let (Some(current), Some(shard)) =
            (observed.export(), sources.common.catalog.shards.get(self.service))
        else {
            return;
        };
        if let StatusOwner::OtherController(message) =
            StatusOwner::of(&key, current, &validities(self.service))
        {
            return self.record_event(&key, current, true, "ForeignStatus", message);
        }
        let mut drafts = conditions(sources, self.service, shard, &current.conditions);
        if let Some(message) = import_error
            && let Some((ready, _)) = drafts.iter_mut().find(|(d, _)| d.kind == "Ready" && d.status == "True")
        {
            *ready = ConditionDraft::new("Ready", "False", "Failed", message);
        }
        let now = self.context.now;
        let stamped = drafts.into_iter().map(|(d, generation)| d.stamp(&current.conditions, generation, now));
        let conditions: Vec<Condition> = stamped.collect();
        let changed: Vec<Condition> = conditions.iter().filter(|c| differs(current, c)).cloned().collect();
        if !self.status(&key, current, json!({ "status": { "conditions": conditions } })) {
            return;
        }
        for condition in changed {
            let warning = match condition.kind.as_str() {
                "Conflict" => condition.status == "True",
                _ => condition.status == "False",
            };
            let good = condition.kind == "Ready" && condition.status == "True";
            let over = condition.kind == "Conflict"
                && current.conditions.iter().any(|c| c.kind == "Conflict" && c.status == "True");
            if warning || good || over {
                self.record_event(&key, current, warning, &condition.reason, condition.message);
            }
        }
    }

    /// Deletes managed objects that are no longer desired. Unmanaged ones stay.
    fn plan_deletions(&mut self) {
        let observed = self.observed;
        let endpoints_move = |key: &ObjectKey, current: &ObservedObject| {
            key.kind == SinkKind::Slice
                && current.addresses.iter().any(|address| self.desired_addresses.contains(address))
        };
        let is_managed = |current: &ObservedObject| {
            current.owner == ObjectOwnership::Managed && !self.is_from_newer_view(current)
        };
        let unwanted = |key: &ObjectKey| key.kind != SinkKind::Export && !self.desired_objects.contains(key);
        let gone = observed.iter().filter(|(key, current)| unwanted(key) && is_managed(current));
        let steps = gone.map(|(key, current)| {
            let (uid, version) = (current.uid.clone(), current.resource_version.clone());
            SinkEffect::Delete {
                key: key.clone(),
                uid,
                version,
                endpoints_move: endpoints_move(key, current),
            }
        });
        let steps: Vec<SinkEffect> = steps.collect();
        self.effects.extend(steps);
    }

    /// Whether an agent replica with a newer view of the federation wrote the object.
    fn is_from_newer_view(&self, current: &ObservedObject) -> bool {
        current.is_ahead_of(self.context.federation, self.context.revision)
    }

    /// Plans a server-side apply of an object, without its status, if it differs from the desired state.
    fn plan_apply(&mut self, key: &ObjectKey, current: Option<&ObservedObject>, mut body: Value) {
        self.desired_objects.insert(key.clone());
        if key.kind == SinkKind::Import {
            self.context.missing.prune(&mut body);
        }
        // Unlike the revision annotation, the federation annotation is part of the digest, so objects from older agents are
        // rewritten once.
        body["metadata"]["annotations"][FEDERATION_ANNOTATION] = json!(self.context.federation.to_string());
        let digest = OwnedFieldsDigest::of(key.kind, ObjectPart::Main, &body);
        if key.kind == SinkKind::Import {
            self.import_digest = Some(digest);
        }
        if current.is_some_and(|s| s.matches(ObjectPart::Main, digest) || self.is_from_newer_view(s)) {
            return;
        }
        body["metadata"]["annotations"][REVISION_ANNOTATION] = json!(self.context.changed.to_string());
        self.apply(key, current, (ObjectPart::Main, digest), body, digest);
    }

    /// Plans the apply of an object's status, once the rest of the object is up to date. Returns whether it planned one.
    fn status(&mut self, key: &ObjectKey, current: &ObservedObject, mut body: Value) -> bool {
        if key.kind == SinkKind::Import {
            self.context.missing.prune(&mut body);
        }
        let digest = OwnedFieldsDigest::of(key.kind, ObjectPart::Status, &body);
        let first = |effect: &SinkEffect| matches!(effect, SinkEffect::Apply(apply) if apply.key == *key);
        let unwritable = self.feedback.is_deferred(key);
        let later = (self.effects.iter().any(first) && !unwritable) || self.is_from_newer_view(current);
        if later || current.matches(ObjectPart::Status, digest) {
            return false;
        }
        let content = self.status_content_digest(key, body.clone());
        body["apiVersion"] = json!(self.context.versions.of(key.kind));
        body["kind"] = json!(key.kind.as_str());
        self.apply(key, Some(current), (ObjectPart::Status, digest), body, content);
        true
    }

    /// The digest of a status without its transition times. Any writer can raise a ServiceImport's generation, so the digest
    /// covers the desired import instead of `observedGeneration`.
    fn status_content_digest(&self, key: &ObjectKey, mut body: Value) -> OwnedFieldsDigest {
        for condition in body["status"]["conditions"].as_array_mut().into_iter().flatten() {
            condition["lastTransitionTime"] = Value::Null;
            if key.kind == SinkKind::Import {
                condition["observedGeneration"] = Value::Null;
            }
        }
        body["import"] = json!(
            self.import_digest.map(|digest| format!("{digest:x}")).filter(|_| key.kind == SinkKind::Import)
        );
        OwnedFieldsDigest::of(key.kind, ObjectPart::Status, &body)
    }

    fn apply(
        &mut self,
        key: &ObjectKey,
        current: Option<&ObservedObject>,
        (part, digest): (ObjectPart, OwnedFieldsDigest),
        mut body: Value,
        content: OwnedFieldsDigest,
    ) {
        body["metadata"]["name"] = json!(key.name);
        body["metadata"]["namespace"] = json!(key.namespace.as_str());
        let resource_version = current.map(|s| s.resource_version.clone());
        let force = current.is_some_and(|current| match key.kind {
            SinkKind::Export => {
                StatusOwner::of(key, current, &validities(self.service)) == StatusOwner::Agent
            }
            SinkKind::Import | SinkKind::Service | SinkKind::Slice => true,
        });
        self.effects.push(SinkEffect::Apply(ApplyRequest {
            key: key.clone(),
            part,
            body,
            digest,
            content,
            resource_version,
            force,
            claims_fields: current.is_some_and(|current| current.shared[part as usize]),
        }));
    }

    fn record_event(
        &mut self,
        regarding: &ObjectKey,
        current: &ObservedObject,
        warning: bool,
        reason: &str,
        message: String,
    ) {
        let (regarding, uid, reason) = (regarding.clone(), current.uid.clone(), reason.to_owned());
        self.effects.push(SinkEffect::RecordEvent(PlannedEvent { regarding, uid, warning, reason, message }));
    }
}

/// Whether a condition differs from the object's current ones.
fn differs(current: &ObservedObject, condition: &Condition) -> bool {
    let same = |c: &Condition| {
        (&c.kind, &c.status, &c.reason) == (&condition.kind, &condition.status, &condition.reason)
    };
    !current.conditions.iter().any(same)
}

pub(super) fn unmanaged_object_message(key: &ObjectKey, writers: &[String]) -> String {
    let writers = if writers.is_empty() { "others".to_owned() } else { writers.join(", ") };
    format!("{key} was made by {writers}; it is not taken over: remove or rename it")
}

fn taken_message(in_use: &[IpAddr]) -> String {
    let in_use: Vec<String> = in_use.iter().map(ToString::to_string).collect();
    format!("another Service took the address {}; clients get a new one", in_use.join(", "))
}

/// Whether an endpoint is included in an import. A virtual address routes only to endpoints of its own IP family, so other
/// families are left out. A headless import has no address and includes all.
fn serves(import: &Import, families: &[IpFamily], address: IpAddr) -> bool {
    let family = family_of(address);
    let headless = import.service_type == ServiceType::Headless;
    headless || import.ip_families.contains(&family) || families.contains(&family)
}

#[cfg(test)]
mod tests;
