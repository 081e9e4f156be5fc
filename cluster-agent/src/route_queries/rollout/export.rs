//! Reports the rollout of a ServiceExport: the cluster's own export, and its import of that name. The servers compare both with
//! their state.

use super::{RolloutInputs, generation, local_object, manifest, pending, rejected};
use sealane_agent_model::catalog::{ExportShard, exported_metadata};
use sealane_agent_model::index::ServiceExport;
use sealane_agent_model::proxy_config::{RequiredPolicy, SharedProxyConfig};
use sealane_api::agent_routes::{ExportSettings, ImportSettings, ObjectRollout, Obstacle, RoutingDocument};
use sealane_core::model::service::InvalidExportReason;
use sealane_core::name::ServiceKey;
use serde_json::Value;

pub(super) fn check(
    inputs: &RolloutInputs<'_>,
    key: &ServiceKey,
    document: &RoutingDocument,
) -> ObjectRollout {
    let export = inputs.index().exports.get(key).cloned();
    let own = export.map(|export| {
        let is_same = |spec: &Value| {
            let object = serde_json::from_value(manifest(document, spec)).ok();
            object.and_then(|object| ServiceExport::reduce(object).ok()).is_some_and(|(_, wanted)| {
                export == ServiceExport { created: export.created, generation: export.generation, ..wanted }
            })
        };
        let obstacle = obstacle(key, &export, inputs.config.catalog.shards.get(key).map(AsRef::as_ref))
            .or_else(|| missing_policy(inputs.config, key));
        local_object(generation(export.generation), document.spec.as_ref().is_none_or(is_same), obstacle)
    });
    let current = ProxySettings::of(inputs.config, key);
    let lagging = inputs.lagging_unless(|applied, _| ProxySettings::of(applied, key) == current);
    ObjectRollout { own, lagging, export: current.export, import: current.import, ..ObjectRollout::default() }
}

/// All that ServiceExports of one name decide in a proxy's configuration.
#[derive(PartialEq)]
struct ProxySettings {
    export: Option<ExportSettings>,
    import: Option<ImportSettings>,
    without_sessions: bool,
    foreign_callers: Vec<String>,
    required_policy: Option<RequiredPolicy>,
}

impl ProxySettings {
    fn of(config: &SharedProxyConfig, key: &ServiceKey) -> Self {
        let shard = config.catalog.shards.get(key);
        let importers = config.inbound.get(key).into_iter().flat_map(|inbound| &inbound.importers);
        ProxySettings {
            export: shard.and_then(|shard| ExportSettings::of(&shard.export, importers)),
            import: config.outbound.get(key).map(|outbound| ImportSettings::from(&*outbound.import)),
            without_sessions: shard.is_some_and(|shard| shard.without_sessions),
            foreign_callers: shard.map(|shard| shard.foreign_callers.clone()).unwrap_or_default(),
            required_policy: config.inbound.get(key).and_then(|inbound| inbound.required_policy.clone()),
        }
    }
}

fn missing_policy(config: &SharedProxyConfig, key: &ServiceKey) -> Option<Obstacle> {
    let required =
        config.inbound.get(key)?.required_policy.as_ref().filter(|required| required.is_missing)?;
    Some(pending(format!(
        "the required AccessPolicy {}/{} does not protect its endpoints",
        key.namespace, required.name
    )))
}

/// Why the proxies' configuration does not have all of `export`.
fn obstacle(key: &ServiceKey, export: &ServiceExport, shard: Option<&ExportShard>) -> Option<Obstacle> {
    if let Some(note) = export.notes.first() {
        return Some(rejected(note));
    }
    let Some(shard) = shard else { return Some(pending("its agent has not exported it yet")) };
    let spec = match &shard.export.spec {
        Ok(spec) => spec,
        Err(InvalidExportReason::NoService) => return Some(pending(format!("there is no Service {key}"))),
        Err(InvalidExportReason::InvalidServiceType) => {
            return Some(rejected(format!("Service {key} is of a type that cannot be exported")));
        }
    };
    let (labels, annotations) = match exported_metadata(export) {
        Ok(metadata) => metadata,
        Err(errors) => return Some(rejected(errors.join("; "))),
    };
    let is_current = (&spec.labels, &spec.annotations) == (&labels, &annotations)
        && shard.export.importers == export.importers
        && spec.protection.required_policy == export.required_policy
        && (shard.without_sessions, &shard.foreign_callers)
            == (export.without_sessions, &export.foreign_callers);
    (!is_current).then(|| pending("its agent exports another version"))
}
