//! `sealane.dev/local-name`: whether a Service's own name and cluster IP lead to its import.

use super::{ClusterIndex, FieldError, FieldErrors, MeshChanges, NamespacePart, is_api_server};
use sealane_core::labels::LOCAL_NAME;
use sealane_core::model::service::{InternalTrafficPolicy, ServiceKind};
use sealane_core::name::{Namespace, ServiceKey};
use std::collections::BTreeMap;

/// What a Service's local name leads to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocalNameScope {
    /// Only its endpoints in this cluster.
    Cluster,
    /// Those, and the endpoints of the import with the same name.
    ClusterSet,
}

type Metadata<'a> = Option<&'a BTreeMap<String, String>>;

impl LocalNameScope {
    /// What an object asks for; its annotation wins over its label. An unknown value is reported and counts as `cluster`, so that
    /// a misspelt opt-out moves no calls.
    pub(super) fn requested(
        annotations: Metadata<'_>,
        labels: Metadata<'_>,
        field_errors: &mut FieldErrors,
    ) -> Option<Self> {
        let mut parse = |field: &str, all: Metadata<'_>| {
            Some(match all?.get(LOCAL_NAME)?.as_str() {
                "clusterset" => LocalNameScope::ClusterSet,
                "cluster" => LocalNameScope::Cluster,
                other => {
                    let reason = format!("{other:?} is not clusterset or cluster, so it counts as cluster");
                    field_errors.push(FieldError::new(format!("metadata.{field}[{LOCAL_NAME}]"), reason));
                    LocalNameScope::Cluster
                }
            })
        };
        let (annotation, label) = (parse("annotations", annotations), parse("labels", labels));
        annotation.or(label)
    }
}

impl NamespacePart {
    /// The default for the namespace's Services.
    pub(super) fn local_name(&self) -> Option<LocalNameScope> {
        LocalNameScope::requested(Some(&self.annotations), Some(&self.labels), &mut FieldErrors::new())
    }

    /// The errors to report for unknown values of `sealane.dev/local-name`.
    #[must_use]
    pub fn local_name_errors(&self) -> FieldErrors {
        let mut errors = FieldErrors::new();
        LocalNameScope::requested(Some(&self.annotations), Some(&self.labels), &mut errors);
        errors
    }
}

impl ClusterIndex {
    /// Whether meshed callers and Gateways treat a Service as the import with its name. The import need not exist.
    #[must_use]
    pub fn uses_clusterset_name(&self, key: &ServiceKey) -> bool {
        self.services.get(key).is_some_and(|service| {
            let scope = service.local_name.or_else(|| self.namespaces.get(&key.namespace)?.local_name());
            scope == Some(LocalNameScope::ClusterSet)
                && !matches!(service.facts.kind, ServiceKind::Headless | ServiceKind::ExternalName)
                && service.facts.internal_traffic_policy == InternalTrafficPolicy::Cluster
                && !is_api_server(key)
        })
    }

    /// Marks the Services of a namespace that sets a default.
    pub(super) fn mark_local_names(&self, namespace: &Namespace, changes: &mut MeshChanges) {
        if self.namespaces.get(namespace).and_then(NamespacePart::local_name).is_some() {
            let following = self.services.range(ServiceKey::first_of(namespace)..).map(|(key, _)| key);
            self.mark_cluster_ips(following.take_while(|key| key.namespace == *namespace), changes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::{IndexChange, IndexedObject, service};
    use serde_json::{Value, from_value, json};

    fn put_namespace(index: &mut ClusterIndex, mut metadata: Value) -> MeshChanges {
        metadata["name"] = "default".into();
        let (name, part) = NamespacePart::reduce(from_value(json!({"metadata": metadata})).unwrap()).unwrap();
        let mut changes = MeshChanges::default();
        index.apply_tracked(IndexChange::Put(IndexedObject::Namespace(name, part)), &mut changes);
        changes
    }

    fn put_service(
        index: &mut ClusterIndex,
        mut metadata: Value,
        mut spec: Value,
    ) -> (ServiceKey, FieldErrors) {
        metadata.as_object_mut().unwrap().entry("name").or_insert("cart".into());
        spec["ports"] = json!([{"port": 80}]);
        let (object, mut errors) = (json!({"metadata": metadata, "spec": spec}), FieldErrors::new());
        let (key, service) = service::reduce(from_value(object).unwrap(), &mut errors).unwrap();
        index.apply(IndexChange::Put(IndexedObject::Service(key.clone(), service)));
        (key, errors)
    }

    fn with(field: &str, value: &str) -> Value {
        json!({field: {LOCAL_NAME: value}})
    }

    #[test]
    fn a_service_overrides_its_namespace_and_some_services_are_left_alone() {
        let (none, on) = (|| json!({}), || with("labels", "clusterset"));
        let both = json!({"annotations": {LOCAL_NAME: "cluster"}, "labels": {LOCAL_NAME: "clusterset"}});
        let table = [
            (none(), none(), none(), false),
            (none(), on(), none(), true),
            (none(), with("annotations", "clusterset"), none(), true),
            (on(), none(), none(), true),
            (with("annotations", "clusterset"), none(), json!({"type": "NodePort"}), true),
            (with("labels", "cluster"), on(), none(), true),
            (on(), with("labels", "cluster"), none(), false),
            (on(), both, none(), false),
            (on(), with("annotations", "clustr"), none(), false),
            (on(), on(), json!({"clusterIP": "None"}), false),
            (on(), on(), json!({"type": "ExternalName"}), false),
            (on(), on(), json!({"internalTrafficPolicy": "Local"}), false),
            (on(), json!({"name": "kubernetes"}), none(), false),
        ];
        for (row, (namespace, metadata, spec, expected)) in table.into_iter().enumerate() {
            let mut index = ClusterIndex::default();
            put_namespace(&mut index, namespace);
            let (key, _) = put_service(&mut index, metadata, spec);
            assert_eq!(index.uses_clusterset_name(&key), expected, "row {row}");
        }
    }

    #[test]
    fn an_unknown_value_is_reported() {
        let mut index = ClusterIndex::default();
        let (key, mut errors) = put_service(&mut index, with("annotations", "true"), json!({}));
        put_namespace(&mut index, with("labels", "ClusterSet"));
        errors.extend(index.namespaces[&key.namespace].local_name_errors());
        let fields: Vec<&str> = errors.iter().map(|error| error.field.as_str()).collect();
        assert_eq!(
            fields,
            ["metadata.annotations[sealane.dev/local-name]", "metadata.labels[sealane.dev/local-name]"]
        );
    }

    #[test]
    fn a_change_of_the_namespace_marks_its_services() {
        let mut index = ClusterIndex::default();
        let (key, _) = put_service(&mut index, json!({}), json!({"clusterIP": "10.96.0.1"}));
        for metadata in [with("labels", "clusterset"), json!({})] {
            let changes = put_namespace(&mut index, metadata);
            assert_eq!((Vec::from_iter(changes.services), changes.addresses.len()), (vec![key.clone()], 1));
        }
    }
}
