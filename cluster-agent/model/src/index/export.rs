//! ServiceExports of `multicluster.x-k8s.io`, v1beta1 and v1alpha1 (their schemas are the same).

use super::foreign::MAX_LIST_ENTRIES;
use super::{FieldError, millis, name_of, namespace_of};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sealane_core::identity::SpiffeId;
use sealane_core::model::foreign::pattern_domain;
use sealane_core::model::service::{TRAFFIC_POLICY_ANNOTATION, TrafficPolicy};
use sealane_core::name::{ClusterName, ServiceKey, ServiceName};
use sealane_core::time::Millis;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

/// The annotation that names the clusters allowed to import, comma-separated; without it every cluster may.
pub const IMPORTERS_ANNOTATION: &str = "sealane.dev/importers";

/// The annotation that disables proxy sessions for a service, so that each connection has its own TLS connection.
const SESSIONS_ANNOTATION: &str = "sealane.dev/sessions";

/// The annotation that names the callers from foreign meshes: patterns of SPIFFE IDs, separated by commas or white space.
const FOREIGN_CALLERS_ANNOTATION: &str = "sealane.dev/foreign-callers";

/// The prefix of Sealane's annotations.
const ANNOTATION_PREFIX: &str = "sealane.dev/";
/// An unknown annotation with this prefix is taken as a misspelling of [`IMPORTERS_ANNOTATION`].
const IMPORTERS_TYPO_PREFIX: &str = "sealane.dev/import";

/// The clusters that may import a service; `None` allows every cluster.
pub type AllowedImporters = Option<BTreeSet<ClusterName>>;

/// A ServiceExport as its author writes it. The agent owns its status and does not read it here.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceExportObject {
    /// The ServiceExport's metadata.
    #[serde(default)]
    pub metadata: ObjectMeta,
    /// The ServiceExport's optional spec.
    #[serde(default)]
    pub spec: Option<ServiceExportSpec>,
}

/// The spec of a ServiceExport.
#[derive(Debug, Clone, PartialEq, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceExportSpec {
    /// The labels to export to importing clusters.
    #[serde(default)]
    pub exported_labels: Option<BTreeMap<String, String>>,
    /// The annotations to export to importing clusters.
    #[serde(default)]
    pub exported_annotations: Option<BTreeMap<String, String>>,
}

/// The fields of a ServiceExport that the agent uses.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ServiceExport {
    /// The labels to export to importing clusters.
    pub labels: BTreeMap<String, String>,
    /// The annotations to export to importing clusters.
    pub annotations: BTreeMap<String, String>,
    /// The clusters that may import the service.
    pub importers: AllowedImporters,
    /// The traffic policy, if the owner set one.
    pub traffic: Option<TrafficPolicy>,
    /// Whether multiplexed proxy sessions are disabled for the service.
    pub without_sessions: bool,
    /// The patterns of the foreign SPIFFE IDs that may call the service.
    pub foreign_callers: Vec<String>,
    /// Messages for the author about invalid annotations.
    pub notes: Vec<String>,
    /// The ServiceExport's creation time; 0 if it has none.
    pub created: Millis,
    /// The ServiceExport's generation, if it has one.
    pub generation: Option<i64>,
}

impl ServiceExport {
    /// Reduces a ServiceExport object to the fields that the agent uses.
    ///
    /// # Errors
    /// Fails if a field violates the API's rules or the federation's naming rules.
    pub fn reduce(object: ServiceExportObject) -> Result<(ServiceKey, Self), FieldError> {
        let meta = object.metadata;
        let name = ServiceName::parse(name_of(&meta)?).map_err(|e| FieldError::new("metadata.name", e))?;
        let key = ServiceKey { namespace: namespace_of(&meta)?, name };
        let spec = object.spec.unwrap_or_default();
        let annotations = meta.annotations.unwrap_or_default();
        let mut notes = Vec::new();
        let mut importers = annotations.get(IMPORTERS_ANNOTATION).map(|text| clusters(text, &mut notes));
        let traffic = annotations.get(TRAFFIC_POLICY_ANNOTATION).and_then(|text| traffic(text, &mut notes));
        let without_sessions =
            annotations.get(SESSIONS_ANNOTATION).is_some_and(|text| is_off(text, &mut notes));
        let foreign_callers =
            annotations.get(FOREIGN_CALLERS_ANNOTATION).map(|text| foreign_callers(text, &mut notes));
        let supported = [
            IMPORTERS_ANNOTATION,
            TRAFFIC_POLICY_ANNOTATION,
            SESSIONS_ANNOTATION,
            FOREIGN_CALLERS_ANNOTATION,
        ];
        for name in annotations
            .keys()
            .filter(|name| name.starts_with(ANNOTATION_PREFIX) && !supported.contains(&name.as_str()))
        {
            let mut note = format!("metadata.annotations[{name}]: Sealane does not know this annotation");
            if importers.is_none() && name.starts_with(IMPORTERS_TYPO_PREFIX) {
                importers = Some(BTreeSet::new());
                note.push_str("; no cluster may import the service until sealane.dev/importers lists the allowed clusters");
            }
            notes.push(note);
        }
        let export = ServiceExport {
            labels: spec.exported_labels.unwrap_or_default(),
            annotations: spec.exported_annotations.unwrap_or_default(),
            importers,
            traffic,
            without_sessions,
            foreign_callers: foreign_callers.unwrap_or_default(),
            notes,
            created: millis(meta.creation_timestamp),
            generation: meta.generation,
        };
        Ok((key, export))
    }
}

/// Parses a ServiceExport's traffic policy annotation. An invalid value adds a note for the export's author.
fn traffic(text: &str, notes: &mut Vec<String>) -> Option<TrafficPolicy> {
    let traffic = TrafficPolicy::parse(text.trim());
    if traffic.is_none() {
        let text: String = text.chars().take(80).collect();
        notes.push(format!(
            "metadata.annotations[{TRAFFIC_POLICY_ANNOTATION}]: {text:?} is not local, spread or zone: callers use their own \
             cluster's setting"
        ));
    }
    traffic
}

/// Whether the annotation's value disables multiplexed proxy sessions. A value other than `on` or `off` adds a note for the
/// author and leaves sessions on.
fn is_off(text: &str, notes: &mut Vec<String>) -> bool {
    let text = text.trim();
    if !matches!(text, "on" | "off") {
        let text: String = text.chars().take(80).collect();
        notes.push(format!(
            "metadata.annotations[{SESSIONS_ANNOTATION}]: {text:?} is not on or off: callers keep sessions"
        ));
    }
    text == "off"
}

/// Parses the foreign callers annotation. An invalid entry admits nobody and adds a note.
fn foreign_callers(text: &str, notes: &mut Vec<String>) -> Vec<String> {
    let entries = text.split(|c: char| c == ',' || c.is_whitespace()).filter(|entry| !entry.is_empty());
    let is_valid =
        |entry: &&str| pattern_domain(entry).is_some() && SpiffeId::parse(&entry.replace('*', "x")).is_ok();
    let (mut valid, invalid): (Vec<&str>, Vec<&str>) = entries.partition(is_valid);
    let field = format!("metadata.annotations[{FOREIGN_CALLERS_ANNOTATION}]");
    if let Some(entry) = invalid.first() {
        let entry: String = entry.chars().take(80).collect();
        notes.push(format!(
            "{field}: {entry:?} admits nobody: write spiffe://DOMAIN/PATH, with * only in the path"
        ));
    }
    if valid.len() > MAX_LIST_ENTRIES {
        notes.push(format!("{field}: only the first {MAX_LIST_ENTRIES} entries count"));
        valid.truncate(MAX_LIST_ENTRIES);
    }
    valid.into_iter().map(str::to_owned).collect()
}

/// Parses the importers annotation. It fails closed: an invalid cluster name admits no cluster and adds a note.
fn clusters(text: &str, notes: &mut Vec<String>) -> BTreeSet<ClusterName> {
    let names = text.split(',').map(str::trim).filter(|name| !name.is_empty());
    let (mut admitted, mut wrong) = (BTreeSet::new(), Vec::new());
    for name in names {
        match ClusterName::parse(name) {
            Ok(name) => drop(admitted.insert(name)),
            Err(error) => wrong.push(error),
        }
    }
    if let Some(first) = wrong.first() {
        let more = match wrong.len() {
            1 => String::new(),
            several => format!(" (and {} more)", several - 1),
        };
        notes.push(format!(
            "metadata.annotations[{IMPORTERS_ANNOTATION}]: {first}{more}; such a name matches no cluster"
        ));
    }
    admitted
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn importers(text: Option<&str>) -> (Option<Vec<String>>, Vec<String>) {
        let annotations = text.map(|text| json!({ IMPORTERS_ANNOTATION: text }));
        let object =
            json!({ "metadata": { "name": "cart", "namespace": "shop", "annotations": annotations } });
        let (_, export) = ServiceExport::reduce(serde_json::from_value(object).unwrap()).unwrap();
        let named = export.importers.map(|names| names.iter().map(ToString::to_string).collect());
        (named, export.notes)
    }

    #[test]
    fn misspelled_importers_annotation_fails_closed() {
        let reduced = |name: &str| {
            let object = json!({ "metadata": { "name": "cart", "annotations": { name: "west" } } });
            let (_, export) = ServiceExport::reduce(serde_json::from_value(object).unwrap()).unwrap();
            (export.importers, export.notes.len())
        };
        assert_eq!(reduced("sealane.dev/importer"), (Some(BTreeSet::new()), 1));
        assert_eq!(reduced("sealane.dev/weight"), (None, 1));
        assert_eq!(reduced("example.org/importer"), (None, 0));
    }

    #[test]
    fn traffic_annotation_sets_the_policy() {
        let reduced = |text: &str| {
            let object =
                json!({ "metadata": { "name": "cart", "annotations": { TRAFFIC_POLICY_ANNOTATION: text } } });
            let (_, export) = ServiceExport::reduce(serde_json::from_value(object).unwrap()).unwrap();
            (export.traffic, export.notes)
        };
        assert_eq!(reduced("spread"), (Some(TrafficPolicy::Spread), vec![]));
        let note = "metadata.annotations[sealane.dev/traffic]: \"everywhere\" is not local, spread or zone: \
             callers use their own cluster's setting";
        assert_eq!(reduced("everywhere"), (None, vec![note.to_owned()]));
    }

    #[test]
    fn the_owner_turns_sessions_off() {
        let reduced = |text: &str| {
            let object =
                json!({ "metadata": { "name": "cart", "annotations": { SESSIONS_ANNOTATION: text } } });
            let (_, export) = ServiceExport::reduce(serde_json::from_value(object).unwrap()).unwrap();
            (export.without_sessions, export.notes)
        };
        assert_eq!(reduced("off"), (true, vec![]));
        assert_eq!(reduced("on"), (false, vec![]));
        let note =
            "metadata.annotations[sealane.dev/sessions]: \"no\" is not on or off: callers keep sessions";
        assert_eq!(reduced("no"), (false, vec![note.to_owned()]));
    }

    #[test]
    fn only_listed_clusters_may_import_and_typos_fail_closed() {
        let named = |names: &[&str]| Some(names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>());
        assert_eq!(importers(None), (None, vec![]));
        assert_eq!(importers(Some(" west, east,")), (named(&["east", "west"]), vec![]));
        assert_eq!(importers(Some("")), (named(&[]), vec![]));
        let rule =
            "must have 1 to 63 characters, only a-z, 0-9 and '-', and begin and end with a letter or digit";
        let note = |detail: &str| {
            vec![format!(
                "metadata.annotations[sealane.dev/importers]: invalid cluster name {detail}; such a name \
                 matches no cluster"
            )]
        };
        assert_eq!(importers(Some("east, West")), (named(&["east"]), note(&format!("\"West\": {rule}"))));
        let all = importers(Some("east west;north, *"));
        assert_eq!(all, (named(&[]), note(&format!("\"east west;north\": {rule} (and 1 more)"))));
    }
}
