//! ServiceExports of `multicluster.x-k8s.io`, v1beta1 and v1alpha1 (their schemas are the same).

use super::foreign::MAX_LIST_ENTRIES;
use super::{FieldError, is_object_name, millis, name_of, namespace_of};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sealane_core::identity::SpiffeId;
use sealane_core::model::foreign::pattern_domain;
use sealane_core::model::service::{
    REQUIRE_POLICY_ANNOTATION, TCP_FAILOVER_ANNOTATION, TRAFFIC_POLICY_ANNOTATION, TrafficPolicy,
};
use sealane_core::name::{ClusterName, ServiceKey, ServiceName};
use sealane_core::text::is_likely_typo;
use sealane_core::time::Millis;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

/// The annotation that names the clusters allowed to import, comma-separated; without it every cluster may.
pub const IMPORTERS_ANNOTATION: &str = "sealane.dev/importers";

/// The annotation that disables proxy sessions for a service, so that each connection has its own TLS connection.
const SESSIONS_ANNOTATION: &str = "sealane.dev/sessions";

/// The annotation that names the callers from foreign meshes: patterns of SPIFFE IDs, separated by commas or white space.
const FOREIGN_CALLERS_ANNOTATION: &str = "sealane.dev/foreign-callers";

/// The annotation that says that this cluster admits other callers than the other exporters on purpose.
const ACCESS_DIFFERS_ANNOTATION: &str = "sealane.dev/access-differs";

/// All annotations of a ServiceExport.
const SUPPORTED_ANNOTATIONS: [&str; 7] = [
    IMPORTERS_ANNOTATION,
    TRAFFIC_POLICY_ANNOTATION,
    SESSIONS_ANNOTATION,
    FOREIGN_CALLERS_ANNOTATION,
    REQUIRE_POLICY_ANNOTATION,
    TCP_FAILOVER_ANNOTATION,
    ACCESS_DIFFERS_ANNOTATION,
];

/// The required policy of an export whose annotation has an invalid name. No AccessPolicy can have this name.
const INVALID_POLICY_NAME: &str = "(invalid name)";

/// The prefix of Sealane's annotations.
const ANNOTATION_PREFIX: &str = "sealane.dev/";
/// An unknown annotation with this prefix is taken as a misspelling of [`IMPORTERS_ANNOTATION`].
const IMPORTERS_TYPO_PREFIX: &str = "sealane.dev/import";
/// An unknown annotation whose name starts like this is taken as a misspelling of [`REQUIRE_POLICY_ANNOTATION`].
const REQUIRE_POLICY_TYPO_PREFIX: &str = "require";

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
    /// The name of the AccessPolicy that every exporter must enforce.
    pub required_policy: Option<String>,
    /// Whether plain TCP connections may move to another priority although their cluster still serves.
    pub allows_tcp_failover: bool,
    /// Whether this cluster admits other callers than the other exporters on purpose.
    pub is_access_difference_intended: bool,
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
        let mut choice = |name, values, otherwise| choice(&annotations, name, values, otherwise, &mut notes);
        let without_sessions =
            choice(SESSIONS_ANNOTATION, &["on", "off"][..], "callers keep sessions") == Some("off");
        let allows_tcp_failover =
            choice(TCP_FAILOVER_ANNOTATION, &["enabled", "disabled"], "TCP failover is disabled")
                == Some("enabled");
        let is_access_difference_intended =
            choice(ACCESS_DIFFERS_ANNOTATION, &["intended"], "differences are still reported").is_some();
        let mut required_policy =
            annotations.get(REQUIRE_POLICY_ANNOTATION).map(|text| policy_name(text, &mut notes));
        let foreign_callers =
            annotations.get(FOREIGN_CALLERS_ANNOTATION).map(|text| foreign_callers(text, &mut notes));
        let is_unknown =
            |name: &str| name.starts_with(ANNOTATION_PREFIX) && !SUPPORTED_ANNOTATIONS.contains(&name);
        for (name, text) in annotations.iter().filter(|(name, _)| is_unknown(name)) {
            let mut note = format!("metadata.annotations[{name}]: Sealane does not know this annotation");
            if importers.is_none() && name.starts_with(IMPORTERS_TYPO_PREFIX) {
                importers = Some(BTreeSet::new());
                note.push_str("; no cluster may import the service until sealane.dev/importers lists the allowed clusters");
            }
            if required_policy.is_none()
                && (name[ANNOTATION_PREFIX.len()..].starts_with(REQUIRE_POLICY_TYPO_PREFIX)
                    || is_likely_typo(name, REQUIRE_POLICY_ANNOTATION))
            {
                required_policy = Some(policy_name(text, &mut notes));
                note.push_str("; it counts as sealane.dev/require-policy, so rename it");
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
            required_policy,
            allows_tcp_failover,
            is_access_difference_intended,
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

/// The value of an annotation that takes one of `values`. Another value adds a note that ends with `otherwise`, and counts as absent.
fn choice(
    annotations: &BTreeMap<String, String>,
    name: &str,
    values: &[&'static str],
    otherwise: &str,
    notes: &mut Vec<String>,
) -> Option<&'static str> {
    let text = annotations.get(name)?.trim();
    let chosen = values.iter().copied().find(|value| *value == text);
    if chosen.is_none() {
        let text: String = text.chars().take(80).collect();
        notes.push(format!(
            "metadata.annotations[{name}]: {text:?} is not {}: {otherwise}",
            values.join(" or ")
        ));
    }
    chosen
}

/// Parses the name of the required policy. It fails closed: an invalid name requires a policy that cannot exist.
fn policy_name(text: &str, notes: &mut Vec<String>) -> String {
    let name = text.trim();
    if is_object_name(name) {
        return name.to_owned();
    }
    let name: String = name.chars().take(80).collect();
    notes.push(format!(
        "metadata.annotations[{REQUIRE_POLICY_ANNOTATION}]: {name:?} is not the name of one AccessPolicy, without its namespace: \
         the import is not served until the name is corrected"
    ));
    INVALID_POLICY_NAME.to_owned()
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

    fn annotated(name: &str, text: &str) -> ServiceExport {
        let object = json!({ "metadata": { "name": "cart", "annotations": { name: text } } });
        ServiceExport::reduce(serde_json::from_value(object).unwrap()).unwrap().1
    }

    #[test]
    fn invalid_or_misspelled_requirement_fails_closed() {
        for (name, text, required, notes) in [
            (REQUIRE_POLICY_ANNOTATION, " cart-deny ", Some("cart-deny"), 0),
            (REQUIRE_POLICY_ANNOTATION, "shop/cart-deny", Some(INVALID_POLICY_NAME), 1),
            (REQUIRE_POLICY_ANNOTATION, "", Some(INVALID_POLICY_NAME), 1),
            ("sealane.dev/required-policy", "cart-deny", Some("cart-deny"), 1),
            ("sealane.dev/requirePolicies", "cart-deny", Some("cart-deny"), 1),
            ("sealane.dev/reqire-policy", "cart-deny", Some("cart-deny"), 1),
            ("sealane.dev/policy", "cart-deny", None, 1),
        ] {
            let export = annotated(name, text);
            assert_eq!(
                (export.required_policy.as_deref(), export.notes.len()),
                (required, notes),
                "{name}: {text}"
            );
        }
        assert!(!is_object_name(INVALID_POLICY_NAME));
    }

    #[test]
    fn tcp_failover_and_intended_difference_need_their_exact_values() {
        for (text, is_set, notes) in [("enabled", true, 0), ("disabled", false, 0), ("true", false, 1)] {
            let export = annotated(TCP_FAILOVER_ANNOTATION, text);
            assert_eq!((export.allows_tcp_failover, export.notes.len()), (is_set, notes), "{text}");
            let (_, exported) = crate::catalog::exported_metadata(&export).unwrap();
            assert_eq!(sealane_core::model::service::allows_tcp_failover(&exported), is_set, "{text}");
        }
        for (text, is_set, notes) in [("intended", true, 0), ("yes", false, 1)] {
            let export = annotated(ACCESS_DIFFERS_ANNOTATION, text);
            assert_eq!((export.is_access_difference_intended, export.notes.len()), (is_set, notes), "{text}");
        }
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
