//! Finds conflicts between the objects of a run, whatever files they are in. [`super::gateways`] has those of Gateways.

use super::{InputObject, ValidatedObject, field_error};
use crate::manifests::documents::ParsedDocument;
use sealane_agent_model::access_findings::{egress_warnings, rule_warnings};
use sealane_agent_model::index::{FieldError, IndexedObject};
use sealane_agent_model::routing::check_offline;
use sealane_route::object::RoutingObject;
use std::collections::{BTreeMap, BTreeSet};

/// Adds to `validated`, which has the result of each of `objects` by itself.
pub(super) fn check(objects: &[InputObject<'_>], validated: &mut [ValidatedObject]) {
    check_definitions(objects, validated);
    check_trust_domains(objects, validated);
    check_routes(objects, validated);
    check_access_rules(objects, validated);
}

/// Warns about policies with a scope, and about rules that match nobody, which depends on the trust domains of the ForeignMeshes.
fn check_access_rules(objects: &[InputObject<'_>], validated: &mut [ValidatedObject]) {
    let foreign = BTreeSet::from_iter(objects.iter().filter_map(|object| match &object.parsed {
        ParsedDocument::Valid(IndexedObject::ForeignMesh(_, mesh), _) => {
            Some(&mesh.spec.as_ref().ok()?.trust_domain)
        }
        _ => None,
    }));
    for (object, validated) in objects.iter().zip(validated) {
        let warnings = match &object.parsed {
            _ if !validated.errors.as_ref().is_some_and(Vec::is_empty) => continue,
            ParsedDocument::Valid(IndexedObject::Policy(key, policy), _) => {
                rule_warnings(key, policy, |domain| foreign.contains(domain))
            }
            ParsedDocument::Valid(IndexedObject::EgressPolicy(key, policy), _) => {
                egress_warnings(key, policy)
            }
            _ => continue,
        };
        validated
            .warnings
            .extend(warnings.into_iter().map(|finding| object.text.locate(field_error(finding))));
    }
}

fn check_definitions(objects: &[InputObject<'_>], validated: &mut [ValidatedObject]) {
    let mut definitions = BTreeMap::new();
    for (object, validated) in objects.iter().zip(validated) {
        let errors = validated.errors.as_mut().filter(|errors| errors.is_empty());
        let (Some(name), Some(errors)) = (&validated.object, errors) else { continue };
        let first = *definitions.entry(name.clone()).or_insert(object);
        if first.whole["spec"] != object.whole["spec"] {
            let reason = match first.file.0 == object.file.0 {
                true => "is defined twice in this file, with different specs".to_owned(),
                false => format!("is also defined in {}, with a different spec", first.file.1.display()),
            };
            errors.push(object.text.locate(FieldError::new("metadata.name", reason)));
        }
    }
}

/// An agent accepts at most one ForeignMesh of a trust domain.
fn check_trust_domains(objects: &[InputObject<'_>], validated: &mut [ValidatedObject]) {
    let mut owners = BTreeMap::new();
    for (object, validated) in objects.iter().zip(validated) {
        let ParsedDocument::Valid(IndexedObject::ForeignMesh(key, mesh), _) = &object.parsed else {
            continue;
        };
        let Ok(spec) = &mesh.spec else { continue };
        let owner = *owners.entry((&key.namespace, &spec.trust_domain)).or_insert(key);
        if owner != key {
            let error =
                FieldError::new("spec.trustDomain", format!("is also that of the ForeignMesh {owner}"));
            validated.errors.get_or_insert_default().push(object.text.locate(error));
        }
    }
}

/// Compiles the routes and TrafficPolicies of the mesh.
fn check_routes(objects: &[InputObject<'_>], validated: &mut [ValidatedObject]) {
    let mut routes = BTreeMap::new();
    for (at, object) in objects.iter().enumerate() {
        if let ParsedDocument::Valid(IndexedObject::Route(route), _) = &object.parsed {
            routes.insert(route.object.meta.key.to_string(), (at, &route.object));
        }
    }
    let report = check_offline(routes.values().map(|(_, route)| RoutingObject::clone(route)));
    for (key, reason) in report.refusals {
        let at = routes[&key.to_string()].0;
        validated[at]
            .errors
            .get_or_insert_default()
            .push(objects[at].text.locate(FieldError::new("spec", reason)));
    }
    for finding in report.findings {
        let at = routes[&finding.object].0;
        if validated[at].errors.as_ref().is_some_and(Vec::is_empty) {
            validated[at].warnings.push(objects[at].text.locate(field_error(finding)));
        }
    }
}
