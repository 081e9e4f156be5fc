//! Plans the effects for one service by comparing the desired state with the observed one. Pure.
//!
//! Effects come in execution order, and only those that can run now: a derived Service needs its ServiceImport's UID, and
//! its slices need the Service's. Dependent effects are planned after the response is observed. Unmanaged objects, and
//! objects written at a higher revision, are never touched.

mod feedback;
mod headless;
mod readiness;

pub use feedback::Learnt;
pub(super) use feedback::refused;
pub use readiness::UNSUPPORTED;

use super::api::Versions;
use super::cache::by_service::Scene;
use super::cache::object::{Digest, FEDERATION, Kind, ObjectKey, Owner, Part, REVISION, Seen};
use super::effect::{Apply, Effect, Note};
use super::gateways::Gateways;
use super::objects::backends::places;
use super::objects::derived::{self, Marks};
use super::objects::remote_networks;
use super::objects::slices::{Slice, slices};
use super::schema::Missing;
use super::status_owner::Claim;
use readiness::Standing;
use sealane_agent_model::desired::{
    Condition, Draft, ImportSpec, ImportStatus, Sources, conditions, crossing, family_of, shorten, validities,
};
use sealane_agent_model::gateway_ports::Listening;
use sealane_agent_model::proxy_config::Outbound;
use sealane_core::identity::FederationId;
use sealane_core::labels::{MANAGED_BY, MANAGER};
use sealane_core::model::service::{IpFamily, ServiceType};
use sealane_core::name::{ClusterName, ServiceKey};
use sealane_core::time::{Millis, Revision};
use sealane_core::view::Import;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The status message of a new import until the API server assigns an address.
const WAITING: &str = "waiting for an address of this cluster";

/// The planning inputs common to all services.
#[derive(Debug, Clone, PartialEq)]
pub struct Setting {
    /// The name of this cluster.
    pub cluster: ClusterName,
    /// The cluster's Service IP families, the primary one first.
    pub families: Vec<IpFamily>,
    /// The served API versions of ServiceImports and ServiceExports.
    pub versions: Versions,
    /// The fields that the API server's schemas lack.
    pub missing: Missing,
    /// The federation's id.
    pub federation: FederationId,
    /// The revision of the view.
    pub revision: Revision,
    /// The revision at which the view last changed. Objects are annotated with it, so replicas with the same view write the
    /// same content.
    pub changed: Revision,
    /// The `lastTransitionTime` for conditions that change now.
    pub now: Millis,
    /// Extra labels and annotations for derived Services.
    pub marks: Marks,
    /// This cluster's gateways.
    pub gateways: Gateways,
    /// The maximum number of headless import endpoints that may get a local address.
    pub addressed: usize,
}

/// The planning state of one service.
struct Planner<'a> {
    sources: &'a Sources,
    setting: &'a Setting,
    service: &'a ServiceKey,
    scene: &'a Scene,
    learnt: &'a Learnt,
    effects: Vec<Effect>,
    /// The objects that should exist.
    kept: BTreeSet<ObjectKey>,
    /// The endpoint addresses that the service's slices should hold.
    wanted: BTreeSet<IpAddr>,
    /// The digest of the desired import.
    import: Option<Digest>,
    /// The message about an unmanaged object that blocks the import, if any.
    in_the_way: Option<String>,
    /// The gateways that listen on the import's gateway ports, each with its open ones.
    heard: Listening,
}

/// Plans the effects for one service.
#[must_use]
pub fn plan(
    sources: &Sources,
    setting: &Setting,
    service: &ServiceKey,
    scene: &Scene,
    learnt: &Learnt,
) -> Vec<Effect> {
    let (effects, kept, wanted) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    let (import, in_the_way) = (None, None);
    let heard = setting.gateways.heard(&learnt.doors, scene);
    let mut planner = Planner {
        sources,
        setting,
        service,
        scene,
        learnt,
        effects,
        kept,
        wanted,
        import,
        in_the_way,
        heard,
    };
    let unmade = match sources.import(service) {
        Some(outbound) => planner.import(outbound),
        None => None,
    };
    planner.export(unmade);
    planner.removals();
    planner.effects
}

impl Planner<'_> {
    fn key(&self, kind: Kind, name: &str) -> ObjectKey {
        ObjectKey { kind, namespace: self.service.namespace.clone(), name: name.to_owned() }
    }

    /// Plans the import and its dependents. Returns why it cannot be created, if an unmanaged object or the API server
    /// prevents that.
    fn import(&mut self, outbound: &Outbound) -> Option<String> {
        let key = self.key(Kind::Import, self.service.name.as_str());
        let scene = self.scene;
        let seen = scene.import();
        if let Some(message) = self.stranger(&key) {
            if let Some(seen) = seen {
                self.tell(&key, seen, true, "ForeignObject", message.clone());
            }
            return Some(message);
        }
        let derived = self.key(Kind::Service, &derived::name(self.service));
        let standing = self.standing(outbound, &derived);
        let body = self.import_body(outbound, &standing, &derived.name);
        self.main(&key, seen, body);
        let Some(seen) = seen else {
            // Keep the dependents of a deleted import, so that its address stays.
            self.kept.extend(scene.objects.keys().cloned());
            return self.learnt.unmade(self.service);
        };
        let service = self.derived_service(outbound, seen, &derived, &standing);
        // kube-proxy matches endpoints by port name. On a rename, write the slices with the new name first, then the
        // Service, and delete the old slices last.
        let over =
            |effect: &mut Effect| matches!(effect, Effect::Apply(a) if a.key == derived && a.over.is_some());
        let renamed = self.effects.pop_if(over);
        self.slices(outbound, seen, service, &standing);
        self.effects.extend(renamed);
        let ready = match self.in_the_way.take() {
            Some(message) => Draft::new("Ready", "False", "Pending", message),
            None => self.unhindered(standing.draft),
        };
        self.import_status(outbound, &key, seen, ready);
        None
    }

    /// The conflict message if an unmanaged object has this key, whatever its labels. Schedules a recheck for one that no
    /// watch covers.
    fn stranger(&mut self, key: &ObjectKey) -> Option<String> {
        if let Some(Owner::Foreign(writers)) = self.scene.objects.get(key).map(|seen| &seen.owner) {
            return Some(foreign(key, writers));
        }
        let writers = self.learnt.foreign.get(key)?;
        self.effects.push(Effect::Look(key.clone()));
        Some(foreign(key, writers))
    }

    /// The derived Service, if it is managed.
    fn derived(&self, key: &ObjectKey) -> Option<&'_ Seen> {
        self.scene.objects.get(key).filter(|seen| !matches!(seen.owner, Owner::Foreign(_)))
    }

    /// Marks an otherwise ready import as failed if its writes are rejected, mutated or contested.
    fn unhindered(&self, ready: Draft) -> Draft {
        if ready.status != "True" && ready.message != WAITING {
            return ready;
        }
        match (self.learnt.hindrance(), self.learnt.slight()) {
            (Some(why), _) => Draft::new("Ready", "False", "Failed", shorten(why)),
            (None, Some(what)) if ready.status == "True" => {
                Draft { message: shorten(format!("{}; {what}", ready.message)), ..ready }
            }
            (None, _) => ready,
        }
    }

    fn import_body(&self, outbound: &Outbound, standing: &Standing, derived: &str) -> Value {
        let import = &outbound.import;
        let mut labels = crossing(&import.labels);
        labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
        let mut annotations = crossing(&import.annotations);
        if import.service_type == ServiceType::ClusterSetIp {
            annotations.insert(derived::ANNOTATION.to_owned(), derived.to_owned());
        }
        json!({
            "apiVersion": self.setting.versions.of(Kind::Import),
            "kind": Kind::Import.as_str(),
            "metadata": { "labels": labels, "annotations": annotations },
            "spec": ImportSpec::of(import, &standing.addresses, &standing.families),
        })
    }

    /// Plans the derived Service. Returns its UID once it exists.
    fn derived_service(
        &mut self,
        outbound: &Outbound,
        import: &Seen,
        key: &ObjectKey,
        standing: &Standing,
    ) -> Option<String> {
        let headless = outbound.import.service_type == ServiceType::Headless;
        if headless || standing.families.is_empty() {
            return None;
        }
        self.in_the_way = self.stranger(key);
        if self.in_the_way.is_some() {
            return None;
        }
        let scene = self.scene;
        let seen = scene.objects.get(key);
        if let Some(seen) = seen
            && !seen.addresses.is_empty()
            && derived::fitting(&seen.addresses, &standing.families).is_empty()
        {
            // A Service's primary IP family is immutable, so recreate it.
            let (uid, version) = (seen.uid.clone(), seen.resource_version.clone());
            self.effects.push(Effect::Delete { key: key.clone(), uid, version, moves: false });
            self.kept.insert(key.clone());
            return None;
        }
        let mut pinned = standing.addresses.clone();
        if seen.is_none() && self.learnt.taken.as_ref() == Some(&pinned) {
            // Report the lost address in the status before taking a new one, if the CRD has conditions.
            let said = import.conditions.iter().any(|c| c.message == taken_message(&pinned));
            if !said && !self.setting.missing.mute() {
                return None;
            }
            pinned.clear();
        }
        let owner = self.reference(Kind::Import, self.service.name.as_str(), &import.uid);
        let body = derived::body(outbound, &standing.families, &pinned, owner, &self.setting.marks);
        self.main(key, seen, body);
        seen.map(|seen| seen.uid.clone())
    }

    fn reference(&self, kind: Kind, name: &str, uid: &str) -> Value {
        json!({ "apiVersion": self.setting.versions.of(kind), "kind": kind.as_str(), "name": name, "uid": uid })
    }

    /// Plans the slices, once their owner exists.
    fn slices(&mut self, outbound: &Outbound, import: &Seen, service: Option<String>, standing: &Standing) {
        let derived = derived::name(self.service);
        let headless = outbound.import.service_type == ServiceType::Headless;
        let owner = match (headless, service) {
            (true, _) => self.reference(Kind::Import, self.service.name.as_str(), &import.uid),
            (false, Some(uid)) => self.reference(Kind::Service, &derived, &uid),
            (false, None) => {
                // Keep all slices while the Service is recreated.
                let slices = self.scene.of(Kind::Slice).map(|(key, _)| key.clone());
                self.kept.extend(slices);
                return;
            }
        };
        let mut places = places(self.sources, outbound, &self.setting.cluster);
        places.retain(|place| serves(&outbound.import, &standing.families, place.address));
        let far = match standing.families.first() {
            Some(first) if !headless => {
                remote_networks::clusters(&outbound.import, &self.learnt.doors, *first)
            }
            _ => Vec::new(),
        };
        places.extend(far.iter().flat_map(|far| far.places(&self.heard, &standing.families)));
        if headless {
            places.extend(self.instances(outbound, import));
        }
        self.wanted.extend(places.iter().map(|place| place.address));
        for slice in slices(outbound, &places, &far, &derived, self.scene, &self.setting.missing) {
            self.slice(slice, &owner);
        }
    }

    /// Plans one slice.
    fn slice(&mut self, slice: Slice, owner: &Value) {
        let (scene, key) = (self.scene, self.key(Kind::Slice, &slice.name));
        if let Some(message) = self.stranger(&key) {
            self.in_the_way.get_or_insert(message);
            return;
        }
        let seen = scene.objects.get(&key);
        // A replica with a newer view also decides which slices exist.
        if seen.is_none() && scene.of(Kind::Slice).any(|(_, seen)| self.ahead(seen)) {
            return;
        }
        let body = json!({
            "apiVersion": "discovery.k8s.io/v1",
            "kind": Kind::Slice.as_str(),
            "metadata": {
                "labels": slice.labels,
                "annotations": slice.annotations,
                "ownerReferences": [owner],
            },
            "addressType": slice.family.as_str(),
            "endpoints": slice.endpoints,
            "ports": slice.ports,
        });
        self.main(&key, seen, body);
    }

    fn import_status(&mut self, outbound: &Outbound, key: &ObjectKey, seen: &Seen, ready: Draft) {
        let condition = ready.stamp(&seen.conditions, seen.generation, self.setting.now);
        let bad = condition.status != "True" && condition.message != WAITING;
        let same = |c: &Condition| (&c.status, &c.message) == (&condition.status, &condition.message);
        let news = bad && !seen.conditions.iter().any(same);
        let (reason, message) = (condition.reason.clone(), condition.message.clone());
        let status = json!(ImportStatus::of(&outbound.import.clusters, vec![condition]));
        let mut body = json!({ "status": status });
        body["status"]["endpointSliceObjects"] = json!("Present");
        let said = self.status(key, seen, body);
        // Without conditions in the CRD, repeated Events are the only report.
        let unsaid = bad && self.setting.missing.mute();
        if unsaid || (said && news) {
            self.tell(key, seen, true, &reason, message);
        }
    }

    /// Plans the conditions of this cluster's export. `import_error` is why its local import could not be created.
    fn export(&mut self, unmade: Option<String>) {
        let (scene, sources) = (self.scene, self.sources);
        let key = self.key(Kind::Export, self.service.name.as_str());
        let (Some(seen), Some(shard)) = (scene.export(), sources.common.catalog.shards.get(self.service))
        else {
            return;
        };
        if let Claim::Theirs(message) = Claim::of(&key, seen, &validities(self.service)) {
            return self.tell(&key, seen, true, "ForeignStatus", message);
        }
        let mut drafts = conditions(sources, self.service, shard, &seen.conditions);
        if let Some(message) = unmade
            && let Some((ready, _)) = drafts.iter_mut().find(|(d, _)| d.kind == "Ready" && d.status == "True")
        {
            *ready = Draft::new("Ready", "False", "Failed", message);
        }
        let now = self.setting.now;
        let stamped = drafts.into_iter().map(|(d, generation)| d.stamp(&seen.conditions, generation, now));
        let conditions: Vec<Condition> = stamped.collect();
        let news: Vec<Condition> = conditions.iter().filter(|c| differs(seen, c)).cloned().collect();
        if !self.status(&key, seen, json!({ "status": { "conditions": conditions } })) {
            return;
        }
        for condition in news {
            let warning = match condition.kind.as_str() {
                "Conflict" => condition.status == "True",
                _ => condition.status == "False",
            };
            let good = condition.kind == "Ready" && condition.status == "True";
            let over = condition.kind == "Conflict"
                && seen.conditions.iter().any(|c| c.kind == "Conflict" && c.status == "True");
            if warning || good || over {
                self.tell(&key, seen, warning, &condition.reason, condition.message);
            }
        }
    }

    /// Deletes managed objects that are no longer desired. Unmanaged ones stay.
    fn removals(&mut self) {
        let scene = self.scene;
        let moves = |key: &ObjectKey, seen: &Seen| {
            key.kind == Kind::Slice && seen.addresses.iter().any(|address| self.wanted.contains(address))
        };
        let ours = |seen: &Seen| seen.owner == Owner::Ours && !self.ahead(seen);
        let unwanted = |key: &ObjectKey| key.kind != Kind::Export && !self.kept.contains(key);
        let gone = scene.objects.iter().filter(|(key, seen)| unwanted(key) && ours(seen));
        let steps = gone.map(|(key, seen)| {
            let (uid, version) = (seen.uid.clone(), seen.resource_version.clone());
            Effect::Delete { key: key.clone(), uid, version, moves: moves(key, seen) }
        });
        let steps: Vec<Effect> = steps.collect();
        self.effects.extend(steps);
    }

    /// Whether a replica with a newer view wrote the object.
    fn ahead(&self, seen: &Seen) -> bool {
        seen.is_ahead_of(self.setting.federation, self.setting.revision)
    }

    /// Plans an apply of an object's main part if it differs.
    fn main(&mut self, key: &ObjectKey, seen: Option<&Seen>, mut body: Value) {
        self.kept.insert(key.clone());
        if key.kind == Kind::Import {
            self.setting.missing.prune(&mut body);
        }
        // Unlike the revision, this annotation is part of the digest, so objects from older agents are rewritten once.
        body["metadata"]["annotations"][FEDERATION] = json!(self.setting.federation.to_string());
        let digest = Digest::of(key.kind, Part::Main, &body);
        if key.kind == Kind::Import {
            self.import = Some(digest);
        }
        if seen.is_some_and(|s| s.is(Part::Main, digest) || self.ahead(s)) {
            return;
        }
        body["metadata"]["annotations"][REVISION] = json!(self.setting.changed.to_string());
        self.apply(key, seen, (Part::Main, digest), body, digest);
    }

    /// Plans a status apply once the main part is current. Returns whether it added an effect.
    fn status(&mut self, key: &ObjectKey, seen: &Seen, mut body: Value) -> bool {
        if key.kind == Kind::Import {
            self.setting.missing.prune(&mut body);
        }
        let digest = Digest::of(key.kind, Part::Status, &body);
        let first = |effect: &Effect| matches!(effect, Effect::Apply(apply) if apply.key == *key);
        let unwritable = self.learnt.keeps_back(key);
        let later = (self.effects.iter().any(first) && !unwritable) || self.ahead(seen);
        if later || seen.is(Part::Status, digest) {
            return false;
        }
        let content = self.said(key, body.clone());
        body["apiVersion"] = json!(self.setting.versions.of(key.kind));
        body["kind"] = json!(key.kind.as_str());
        self.apply(key, Some(seen), (Part::Status, digest), body, content);
        true
    }

    /// The digest of a status without transition times. Any writer can raise an import's generation, so the desired import's
    /// digest replaces it.
    fn said(&self, key: &ObjectKey, mut body: Value) -> Digest {
        for condition in body["status"]["conditions"].as_array_mut().into_iter().flatten() {
            condition["lastTransitionTime"] = Value::Null;
            if key.kind == Kind::Import {
                condition["observedGeneration"] = Value::Null;
            }
        }
        body["import"] =
            json!(self.import.map(|digest| format!("{digest:x}")).filter(|_| key.kind == Kind::Import));
        Digest::of(key.kind, Part::Status, &body)
    }

    fn apply(
        &mut self,
        key: &ObjectKey,
        seen: Option<&Seen>,
        (part, digest): (Part, Digest),
        mut body: Value,
        content: Digest,
    ) {
        body["metadata"]["name"] = json!(key.name);
        body["metadata"]["namespace"] = json!(key.namespace.as_str());
        let over = seen.map(|s| s.resource_version.clone());
        let force = seen.is_some_and(|seen| match key.kind {
            Kind::Export => Claim::of(key, seen, &validities(self.service)) == Claim::Ours,
            Kind::Import | Kind::Service | Kind::Slice => true,
        });
        self.effects.push(Effect::Apply(Apply {
            key: key.clone(),
            part,
            body,
            digest,
            content,
            over,
            force,
            claims: seen.is_some_and(|seen| seen.shared[part as usize]),
        }));
    }

    fn tell(&mut self, about: &ObjectKey, seen: &Seen, warning: bool, reason: &str, message: String) {
        let (about, uid, reason) = (about.clone(), seen.uid.clone(), reason.to_owned());
        self.effects.push(Effect::Tell(Note { about, uid, warning, reason, message }));
    }
}

/// Whether a condition differs from the object's current ones.
fn differs(seen: &Seen, condition: &Condition) -> bool {
    let same = |c: &Condition| {
        (&c.kind, &c.status, &c.reason) == (&condition.kind, &condition.status, &condition.reason)
    };
    !seen.conditions.iter().any(same)
}

pub(super) fn foreign(key: &ObjectKey, writers: &[String]) -> String {
    let writers = if writers.is_empty() { "others".to_owned() } else { writers.join(", ") };
    format!("{key} was made by {writers}; it is not taken over: remove or rename it")
}

fn taken_message(taken: &[IpAddr]) -> String {
    let taken: Vec<String> = taken.iter().map(ToString::to_string).collect();
    format!("another Service took the address {}; clients get a new one", taken.join(", "))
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
