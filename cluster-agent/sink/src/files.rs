//! The sink (output writer) of a cluster without an API server: a directory of YAML files with the objects that an API
//! server would hold.
//!
//! The desired content is built per object and compared with what was written ([`diff`]). The [`OutputWriter`] applies the
//! difference.

mod diff;
mod routes;
mod transitions;
mod writer;

pub use diff::{FileAction, diff};
pub use transitions::ConditionHistory;
pub use writer::{OutputWriteError, OutputWriter, replace};

use sealane_agent_model::desired::{
    Condition, ConditionDraft, DesiredInputs, ImportSpec, ImportStatus, ReconcileKey, conditions, family_of,
    importable_metadata, shorten, slices, with_notes,
};
use sealane_agent_model::proxy_config::OutboundService;
use sealane_agent_model::routing::RouteStatuses;
use sealane_core::compute::reachability::{ImportDataplane, ReachContext, UnreachableImport, reach};
use sealane_core::labels::{MANAGED_BY, MANAGER_NAME};
use sealane_core::model::service::{IpFamily, ServiceType};
use sealane_core::name::ServiceKey;
use sealane_core::time::Millis;
use serde::Serialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// The first line of every managed file. The agent does not touch files without it.
pub const MANAGED_FILE_HEADER: &str = "# Written by sealane-agent. Changes are lost.\n";
/// The output directory's subdirectories.
pub const OUTPUT_FOLDERS: [&str; 6] =
    ["serviceimports", "endpointslices", "serviceexports", "routes", "gateways", "services"];
/// The `apiVersion` of ServiceImports and ServiceExports.
const MCS_API_VERSION: &str = "multicluster.x-k8s.io/v1beta1";

/// File contents by their path in the output directory.
pub type OutputFiles = BTreeMap<String, String>;

/// Sets the `lastTransitionTime` of Kubernetes status conditions in the output files.
#[derive(Debug, Clone, Copy)]
struct ConditionStamper<'a> {
    /// The previously written conditions.
    transitions: &'a ConditionHistory,
    /// The `lastTransitionTime` for conditions that change now.
    now: Millis,
}

impl ConditionStamper<'_> {
    fn stamp(&self, path: &str, drafts: Vec<(ConditionDraft, Option<i64>)>) -> Vec<Condition> {
        let before = self.transitions.of(path);
        drafts.into_iter().map(|(draft, generation)| draft.stamp(before, generation, self.now)).collect()
    }
}

/// The desired content of the output directory, updated incrementally.
#[derive(Debug, Default)]
pub struct DesiredFiles {
    sources: DesiredInputs,
    routes: RouteStatuses,
    output: OutputFiles,
    /// The output file paths of each import or export that has files.
    paths: BTreeMap<ReconcileKey, Vec<String>>,
}

impl DesiredFiles {
    /// The desired file contents, by path.
    #[must_use]
    pub fn output(&self) -> &OutputFiles {
        &self.output
    }

    /// Applies new inputs. Returns the paths whose content may have changed.
    ///
    /// # Errors
    /// Fails if an object cannot be serialized as YAML, which is a bug. The next call retries it.
    pub fn update(
        &mut self,
        sources: DesiredInputs,
        transitions: &ConditionHistory,
        now: Millis,
    ) -> Result<BTreeSet<String>, serde_saphyr::ser::Error> {
        let stamps = ConditionStamper { transitions, now };
        let mut made = Vec::new();
        for subject in sources.changed_since(&self.sources) {
            let files = match &subject {
                ReconcileKey::Import(service) => import(&sources, service, stamps)?,
                ReconcileKey::Export(service) => export(&sources, service, stamps)?,
            };
            made.push((subject, files));
        }
        let mut touched = BTreeSet::new();
        for (subject, files) in made {
            for path in self.paths.remove(&subject).unwrap_or_default() {
                self.output.remove(&path);
                touched.insert(path);
            }
            touched.extend(files.keys().cloned());
            if !files.is_empty() {
                self.paths.insert(subject, files.keys().cloned().collect());
            }
            self.output.extend(files);
        }
        self.sources = sources;
        Ok(touched)
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ServiceImportFile {
    api_version: &'static str,
    kind: &'static str,
    metadata: FileObjectMeta,
    spec: ImportSpec,
    status: ImportStatus,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ServiceExportFile {
    api_version: &'static str,
    kind: &'static str,
    metadata: FileObjectMeta,
    status: ExportFileStatus,
}

#[derive(Debug, Serialize)]
struct ExportFileStatus {
    conditions: Vec<Condition>,
}

#[derive(Debug, Serialize)]
struct FileObjectMeta {
    name: String,
    namespace: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    labels: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    annotations: BTreeMap<String, String>,
}

impl FileObjectMeta {
    fn of(service: &ServiceKey) -> Self {
        let (name, namespace) = (service.name.to_string(), service.namespace.to_string());
        FileObjectMeta { name, namespace, labels: BTreeMap::new(), annotations: BTreeMap::new() }
    }
}

fn import(
    sources: &DesiredInputs,
    service: &ServiceKey,
    stamps: ConditionStamper<'_>,
) -> Result<OutputFiles, serde_saphyr::ser::Error> {
    let mut files = OutputFiles::new();
    let Some(outbound) = sources.import(service) else { return Ok(files) };
    if outbound.foreign.is_some() {
        let path = format!("services/{}.{}.yaml", service.namespace, service.name);
        return Ok(OutputFiles::from([(path, render(&foreign_service(outbound))?)]));
    }
    let path = format!("serviceimports/{}.{}.yaml", service.namespace, service.name);
    let text = render(&service_import(sources, outbound, &path, stamps))?;
    files.insert(path, text);
    for slice in slices(&outbound.marked_import()) {
        let name = slice.metadata.name.clone().unwrap_or_default();
        files.insert(format!("endpointslices/{}.{name}.yaml", service.namespace), render(&slice)?);
    }
    Ok(files)
}

/// The Service of a ForeignService, which tells its address.
fn foreign_service(outbound: &OutboundService) -> serde_json::Value {
    let import = &outbound.import;
    let mut metadata = FileObjectMeta::of(&import.service);
    metadata.labels.insert(MANAGED_BY.to_owned(), MANAGER_NAME.to_owned());
    let ports: Vec<_> =
        import.ports.iter().map(|port| json!({"name": port.name.as_str(), "port": port.port})).collect();
    let spec = json!({"clusterIP": outbound.addresses.first(), "ports": ports});
    json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec})
}

fn service_import(
    sources: &DesiredInputs,
    outbound: &OutboundService,
    path: &str,
    stamps: ConditionStamper<'_>,
) -> ServiceImportFile {
    let import = &outbound.import;
    // Take the ServiceImport's IP families from its virtual addresses: proxies accept connections on them regardless of the
    // endpoints' IP family.
    let families: Vec<IpFamily> = match import.service_type {
        ServiceType::Headless => import.ip_families.clone(),
        ServiceType::ClusterSetIp => outbound.addresses.iter().map(|a| family_of(*a)).collect(),
    };
    let mut metadata = FileObjectMeta::of(&import.service);
    metadata.labels = importable_metadata(&import.labels);
    metadata.labels.insert(MANAGED_BY.to_owned(), MANAGER_NAME.to_owned());
    metadata.annotations = importable_metadata(&import.annotations);
    let conditions = stamps.stamp(path, vec![(ready(sources, outbound), None)]);
    ServiceImportFile {
        api_version: MCS_API_VERSION,
        kind: "ServiceImport",
        metadata,
        spec: ImportSpec::of(import, &outbound.addresses, &families),
        status: ImportStatus::of(&import.clusters, conditions),
    }
}

fn ready(sources: &DesiredInputs, outbound: &OutboundService) -> ConditionDraft {
    let import = &outbound.import;
    if import.service_type == ServiceType::ClusterSetIp && outbound.addresses.is_empty() {
        let message = "it has no address: none is left in this cluster's --address-range, or the agent cannot save one \
                       in its --dir";
        return ConditionDraft::new("Ready", "False", "Pending", message.to_owned());
    }
    let context =
        ReachContext::of(import, ImportDataplane::Sidecars, |cluster| sources.common.has_gateways(cluster));
    let gaps = match reach(import, &context) {
        Ok(gaps) => gaps,
        Err(UnreachableImport { reason, message }) => {
            return ConditionDraft::new("Ready", "False", &reason, shorten(message));
        }
    };
    let (candidates, clusters) = (import.in_use().count(), import.clusters.len());
    let message =
        format!("endpoints and gateways that lead to it: {candidates}; clusters that export it: {clusters}");
    ConditionDraft::new("Ready", "True", "Ready", with_notes(message, &gaps.sentences()))
}

fn export(
    sources: &DesiredInputs,
    service: &ServiceKey,
    stamps: ConditionStamper<'_>,
) -> Result<OutputFiles, serde_saphyr::ser::Error> {
    let Some(shard) = sources.common.catalog.shards.get(service) else { return Ok(OutputFiles::new()) };
    let path = format!("serviceexports/{}.{}.yaml", service.namespace, service.name);
    let conditions = conditions(sources, service, shard, stamps.transitions.of(&path));
    let conditions = stamps.stamp(&path, conditions);
    let text = render(&ServiceExportFile {
        api_version: MCS_API_VERSION,
        kind: "ServiceExport",
        metadata: FileObjectMeta::of(service),
        status: ExportFileStatus { conditions },
    })?;
    Ok(OutputFiles::from([(path, text)]))
}

fn render<T: Serialize>(object: &T) -> Result<String, serde_saphyr::ser::Error> {
    Ok(format!("{MANAGED_FILE_HEADER}{}", serde_saphyr::to_string(object)?))
}

#[cfg(test)]
mod tests;
