//! Reports the rollout of a ForeignMesh or a ForeignService, which may be an exit.

use super::{RolloutInputs, generation, local_object, pending, rejected};
use sealane_agent_model::foreign::ForeignConfig;
use sealane_agent_model::index::FieldError;
use sealane_agent_model::index::foreign::{ForeignMeshSpec, ForeignServiceSpec, IndexedForeign};
use sealane_agent_sink::kubernetes::foreign_status::ForeignStatuses;
use sealane_api::agent_routes::{ObjectRollout, OwnObject, RoutingDocument};
use sealane_core::diagnostics::foreign::{ForeignHealth, ForeignKind, ForeignReport};
use sealane_core::name::{ClusterName, ServiceKey};
use serde_json::Value;
use std::sync::Arc;
use tokio::sync::watch;

/// The outputs of the controller of foreign meshes.
#[derive(Debug, Clone)]
pub struct ForeignSources {
    /// The reports, with their objects.
    pub statuses: watch::Receiver<ForeignStatuses>,
    /// What proxies get of these objects.
    pub config: watch::Receiver<Option<Arc<ForeignConfig>>>,
}

impl ForeignSources {
    /// The controller publishes the configuration first. So in this order, it is at least as new as the reports.
    fn read(&self) -> (ForeignStatuses, Arc<ForeignConfig>) {
        let statuses = self.statuses.borrow().clone();
        (statuses, self.config.borrow().clone().unwrap_or_default())
    }
}

pub(super) fn check_mesh(
    inputs: &RolloutInputs<'_>,
    key: &ServiceKey,
    document: &RoutingDocument,
) -> ObjectRollout {
    let ((objects, reports), config) = inputs.foreign.read();
    let Some(mesh) = objects.meshes.get(key) else { return ObjectRollout::default() };
    let report = reports.iter().find(|report| report.kind == ForeignKind::Mesh && report.object == *key);
    let name = ClusterName::parse(key.name.as_str()).ok();
    let lagging = inputs.lagging_unless(|applied, _| {
        // The mesh's gateways and dialect are part of its services.
        let has_services = applied.foreign().services == config.services;
        has_services
            && name.as_ref().is_none_or(|name| applied.foreign().meshes.get(name) == config.meshes.get(name))
    });
    let own = own_object(mesh, report, document, ForeignMeshSpec::parse);
    ObjectRollout { own: Some(own), lagging, ..ObjectRollout::default() }
}

pub(super) fn check_service(
    inputs: &RolloutInputs<'_>,
    key: &ServiceKey,
    document: &RoutingDocument,
) -> ObjectRollout {
    let ((objects, reports), config) = inputs.foreign.read();
    let Some(service) = objects.services.get(key) else { return ObjectRollout::default() };
    let report = reports.iter().find(|report| report.kind == ForeignKind::Service && report.object == *key);
    let lagging = inputs.lagging_unless(|applied, _| {
        // Gateways get an exit with the catalog.
        applied.catalog.foreign.services.get(key).is_some_and(|applied| applied.spec == service.spec)
            && applied.foreign().services.get(key) == config.services.get(key)
    });
    let own = own_object(service, report, document, ForeignServiceSpec::parse);
    ObjectRollout { own: Some(own), lagging, ..ObjectRollout::default() }
}

fn own_object<T: PartialEq>(
    object: &IndexedForeign<T>,
    report: Option<&ForeignReport>,
    document: &RoutingDocument,
    parse: fn(&Value) -> Result<T, FieldError>,
) -> OwnObject {
    let obstacle = match (&object.spec, report) {
        (Err(error), _) => Some(rejected(error)),
        (Ok(_), None) => Some(pending("its agent has not checked it yet")),
        (Ok(_), Some(report)) if report.health.is_usable() => None,
        (Ok(_), Some(report))
            if (report.kind, report.health) == (ForeignKind::Mesh, ForeignHealth::NotAccepted) =>
        {
            Some(rejected(&report.message))
        }
        // A bundle, a service's ForeignMesh or an exit's ServiceExport may arrive a moment later.
        (Ok(_), Some(report)) => Some(pending(&report.message)),
    };
    let has_content = document.spec.as_ref().is_none_or(|spec| parse(spec) == object.spec);
    let degraded = report.filter(|report| report.health == ForeignHealth::Degraded);
    OwnObject {
        warnings: Vec::from_iter(degraded.map(|report| report.message.clone())),
        ..local_object(generation(object.generation), has_content, obstacle)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_api::routes::RolloutState::{Pending, Rejected};
    use sealane_core::time::Millis;
    use serde_json::json;

    #[test]
    fn only_what_no_other_object_can_correct_is_rejected() {
        let document = RoutingDocument { spec: Some(json!(1)), ..RoutingDocument::default() };
        for (kind, health, spec, expected) in [
            (ForeignKind::Mesh, ForeignHealth::Degraded, Ok(json!(1)), (true, None, 1)),
            (ForeignKind::Mesh, ForeignHealth::Ready, Ok(json!(2)), (false, None, 0)),
            (ForeignKind::Mesh, ForeignHealth::Untrusted, Ok(json!(1)), (true, Some(Pending), 0)),
            (ForeignKind::Mesh, ForeignHealth::NotAccepted, Ok(json!(1)), (true, Some(Rejected), 0)),
            (ForeignKind::Service, ForeignHealth::NotAccepted, Ok(json!(1)), (true, Some(Pending), 0)),
            (
                ForeignKind::Service,
                ForeignHealth::NotAccepted,
                Err(FieldError::new("a", "b")),
                (false, Some(Rejected), 0),
            ),
        ] {
            let object = IndexedForeign {
                spec,
                created: Millis(0),
                generation: None,
                uid: None,
                conditions: Vec::new(),
            };
            let report = ForeignReport {
                kind,
                object: "shop/a".parse().unwrap(),
                mesh: None,
                health,
                message: String::new(),
            };
            let own = own_object(&object, Some(&report), &document, |spec| Ok(spec.clone()));
            assert_eq!(
                (own.has_content, own.obstacle.map(|it| it.state), own.warnings.len()),
                expected,
                "{report:?}"
            );
        }
    }
}
