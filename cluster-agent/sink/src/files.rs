//! The sink of a manifest cluster: a directory of YAML files with the objects that an API server would hold.
//!
//! The desired content is built per object and compared with what was written ([`diff`]). The [`OutputWriter`] applies the
//! difference.

mod diff;
mod transitions;
mod writer;

pub use diff::{Action, diff};
pub use transitions::Transitions;
pub use writer::{WriteError, Writer, replace};

use sealane_agent_model::desired::{
    Condition, Draft, ImportSpec, ImportStatus, Sources, Subject, conditions, crossing, family_of, shorten,
    slices, with_notes,
};
use sealane_agent_model::proxy_config::Outbound;
use sealane_core::compute::reachability::{Front, Ground, OutOfReach, reach};
use sealane_core::labels::{MANAGED_BY, MANAGER};
use sealane_core::model::service::{IpFamily, ServiceType};
use sealane_core::name::ServiceKey;
use sealane_core::time::Millis;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// The first line of every managed file. The agent does not touch files without it.
pub const MARK: &str = "# Written by sealane-agent. Changes are lost.\n";
/// The output directory's subdirectories, one for each object kind.
pub const FOLDERS: [&str; 3] = ["serviceimports", "endpointslices", "serviceexports"];
/// The `apiVersion` of ServiceImports and ServiceExports.
const API: &str = "multicluster.x-k8s.io/v1beta1";

/// File contents by their path in the output directory.
pub type Output = BTreeMap<String, String>;

/// Sets the transition times of conditions.
#[derive(Debug, Clone, Copy)]
struct Stamps<'a> {
    /// The previously written conditions.
    transitions: &'a Transitions,
    /// The `lastTransitionTime` for conditions that change now.
    now: Millis,
}

impl Stamps<'_> {
    fn stamp(&self, path: &str, drafts: Vec<(Draft, Option<i64>)>) -> Vec<Condition> {
        let before = self.transitions.of(path);
        drafts.into_iter().map(|(draft, generation)| draft.stamp(before, generation, self.now)).collect()
    }
}

/// The desired content of the output directory, updated incrementally.
#[derive(Debug, Default)]
pub struct Desired {
    sources: Sources,
    output: Output,
    /// The output file paths of each import or export that has files.
    paths: BTreeMap<Subject, Vec<String>>,
}

impl Desired {
    /// The desired file contents, by path.
    #[must_use]
    pub fn output(&self) -> &Output {
        &self.output
    }

    /// Applies new inputs. Returns the paths whose content may have changed.
    ///
    /// # Errors
    /// Fails if an object cannot be serialized as YAML, which is a bug. The next call retries it.
    pub fn follow(
        &mut self,
        sources: Sources,
        transitions: &Transitions,
        now: Millis,
    ) -> Result<BTreeSet<String>, serde_saphyr::ser::Error> {
        let stamps = Stamps { transitions, now };
        let mut made = Vec::new();
        for subject in sources.changed_since(&self.sources) {
            let files = match &subject {
                Subject::Import(service) => import(&sources, service, stamps)?,
                Subject::Export(service) => export(&sources, service, stamps)?,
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
struct ServiceImport {
    api_version: &'static str,
    kind: &'static str,
    metadata: Metadata,
    spec: ImportSpec,
    status: ImportStatus,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ServiceExport {
    api_version: &'static str,
    kind: &'static str,
    metadata: Metadata,
    status: ExportStatus,
}

#[derive(Debug, Serialize)]
struct ExportStatus {
    conditions: Vec<Condition>,
}

#[derive(Debug, Serialize)]
struct Metadata {
    name: String,
    namespace: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    labels: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    annotations: BTreeMap<String, String>,
}

impl Metadata {
    fn of(service: &ServiceKey) -> Self {
        let (name, namespace) = (service.name.to_string(), service.namespace.to_string());
        Metadata { name, namespace, labels: BTreeMap::new(), annotations: BTreeMap::new() }
    }
}

fn import(
    sources: &Sources,
    service: &ServiceKey,
    stamps: Stamps<'_>,
) -> Result<Output, serde_saphyr::ser::Error> {
    let mut files = Output::new();
    let Some(outbound) = sources.import(service) else { return Ok(files) };
    let path = format!("serviceimports/{}.{}.yaml", service.namespace, service.name);
    let text = render(&service_import(sources, outbound, &path, stamps))?;
    files.insert(path, text);
    for slice in slices(&outbound.import) {
        let name = slice.metadata.name.clone().unwrap_or_default();
        files.insert(format!("endpointslices/{}.{name}.yaml", service.namespace), render(&slice)?);
    }
    Ok(files)
}

fn service_import(sources: &Sources, outbound: &Outbound, path: &str, stamps: Stamps<'_>) -> ServiceImport {
    let import = &outbound.import;
    // Proxies accept connections on these addresses regardless of the endpoints' IP family.
    let families: Vec<IpFamily> = match import.service_type {
        ServiceType::Headless => import.ip_families.clone(),
        ServiceType::ClusterSetIp => outbound.addresses.iter().map(|a| family_of(*a)).collect(),
    };
    let mut metadata = Metadata::of(&import.service);
    metadata.labels = crossing(&import.labels);
    metadata.labels.insert(MANAGED_BY.to_owned(), MANAGER.to_owned());
    metadata.annotations = crossing(&import.annotations);
    let conditions = stamps.stamp(path, vec![(ready(sources, outbound), None)]);
    ServiceImport {
        api_version: API,
        kind: "ServiceImport",
        metadata,
        spec: ImportSpec::of(import, &outbound.addresses, &families),
        status: ImportStatus::of(&import.clusters, conditions),
    }
}

fn ready(sources: &Sources, outbound: &Outbound) -> Draft {
    let import = &outbound.import;
    if import.service_type == ServiceType::ClusterSetIp && outbound.addresses.is_empty() {
        let message = "it has no address: none is left in this cluster's --address-range, or the agent cannot save one \
                       in its --dir";
        return Draft::new("Ready", "False", "Pending", message.to_owned());
    }
    let ground = Ground::of(import, Front::Sidecars, |cluster| sources.common.stands_in(cluster));
    let gaps = match reach(import, &ground) {
        Ok(gaps) => gaps,
        Err(OutOfReach { reason, message }) => {
            return Draft::new("Ready", "False", &reason, shorten(message));
        }
    };
    let (candidates, clusters) = (import.in_use().count(), import.clusters.len());
    let message =
        format!("endpoints and gateways that lead to it: {candidates}; clusters that export it: {clusters}");
    Draft::new("Ready", "True", "Ready", with_notes(message, &gaps.sentences()))
}

fn export(
    sources: &Sources,
    service: &ServiceKey,
    stamps: Stamps<'_>,
) -> Result<Output, serde_saphyr::ser::Error> {
    let Some(shard) = sources.common.catalog.shards.get(service) else { return Ok(Output::new()) };
    let path = format!("serviceexports/{}.{}.yaml", service.namespace, service.name);
    let conditions = conditions(sources, service, shard, stamps.transitions.of(&path));
    let conditions = stamps.stamp(&path, conditions);
    let text = render(&ServiceExport {
        api_version: API,
        kind: "ServiceExport",
        metadata: Metadata::of(service),
        status: ExportStatus { conditions },
    })?;
    Ok(Output::from([(path, text)]))
}

fn render<T: Serialize>(object: &T) -> Result<String, serde_saphyr::ser::Error> {
    Ok(format!("{MARK}{}", serde_saphyr::to_string(object)?))
}

#[cfg(test)]
mod tests;
