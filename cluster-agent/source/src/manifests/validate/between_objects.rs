//! Finds conflicts between the objects of a run, whatever files they are in. [`super::gateways`] has those of Gateways.

use super::{InputObject, ValidatedObject, field_error};
use crate::manifests::documents::ParsedDocument;
use sealane_agent_ingress::PARAMETERS_KEY;
use sealane_agent_model::access_findings::{egress_warnings, rule_warnings};
use sealane_agent_model::index::{FieldError, IndexedObject};
use sealane_agent_model::routing::check_offline;
use sealane_core::text::is_likely_typo;
use sealane_route::object::{RouteTarget, RoutingObject};
use std::collections::{BTreeMap, BTreeSet};

/// Adds to `validated`, which has the result of each of `objects` by itself.
pub(super) fn check(objects: &[InputObject<'_>], validated: &mut [ValidatedObject]) {
    check_definitions(objects, validated);
    check_trust_domains(objects, validated);
    check_routes(objects, validated);
    check_access_rules(objects, validated);
    check_section_names(objects, validated);
    check_parameters(objects, validated);
}

/// Warns about a policy for a rule that its route lacks, if the run has that route.
fn check_section_names(objects: &[InputObject<'_>], validated: &mut [ValidatedObject]) {
    let routes = BTreeMap::from_iter(objects.iter().filter_map(|object| match &object.parsed {
        ParsedDocument::Valid(IndexedObject::Route(route) | IndexedObject::GatewayRoute(route), _) => {
            Some((&route.object.meta.key, &route.object))
        }
        _ => None,
    }));
    for (object, validated) in objects.iter().zip(validated) {
        let (target, effect) = match &object.parsed {
            ParsedDocument::Valid(IndexedObject::Route(policy), _) => {
                (policy.object.route_target.clone(), "has no effect")
            }
            ParsedDocument::Valid(IndexedObject::Policy(key, policy), _) => {
                let rule = policy.target.rule().map(str::to_owned);
                (
                    policy.target.route(key).map(|route| RouteTarget { route, rule }),
                    "applies to the whole route",
                )
            }
            _ => continue,
        };
        let is_missing =
            |target: &RouteTarget| routes.get(&target.route).is_some_and(|route| !target.is_in(route));
        if let Some(target) = target.filter(is_missing) {
            let reason = format!("names no valid rule of the {}, so the policy {effect}", target.route);
            validated
                .warnings
                .push(object.text.locate(FieldError::new("spec.targetRef.sectionName", reason)));
        }
    }
}

/// Warns about a Gateway whose `parametersRef` names a ConfigMap of the run without parameters, or misspells the name of one.
fn check_parameters(objects: &[InputObject<'_>], validated: &mut [ValidatedObject]) {
    let config_maps = Vec::from_iter(
        objects.iter().map(|object| &object.whole).filter(|whole| whole["kind"] == "ConfigMap"),
    );
    for (object, validated) in
        objects.iter().zip(validated).filter(|(_, validated)| validated.errors.is_some())
    {
        let Some(wanted) = object.whole["spec"]["infrastructure"]["parametersRef"]["name"].as_str() else {
            continue;
        };
        let namespace = &object.whole["metadata"]["namespace"];
        let local = config_maps.iter().filter(|whole| whole["metadata"]["namespace"] == *namespace);
        let mut named = local.filter_map(|whole| {
            Some((whole["metadata"]["name"].as_str()?, whole["data"].get(PARAMETERS_KEY)))
        });
        let reason = match named.clone().find(|(name, _)| *name == wanted) {
            Some((_, parameters)) => {
                parameters.is_none().then(|| format!("names a ConfigMap without the key {PARAMETERS_KEY}"))
            }
            None => named
                .find(|(name, parameters)| parameters.is_some() && is_likely_typo(wanted, name))
                .map(|(name, _)| format!("names no ConfigMap in these files; did you mean {name}?")),
        };
        let warning = reason.map(|reason| FieldError::new("spec.infrastructure.parametersRef.name", reason));
        validated.warnings.extend(warning.map(|warning| object.text.locate(warning)));
    }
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

#[cfg(test)]
mod tests {
    use super::super::{ExtraCheck, validate};
    use std::path::Path;

    const SITE: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: public, namespace: shop}
spec:
  gatewayClassName: sealane
  infrastructure: {parametersRef: {group: '', kind: ConfigMap, name: settings }}
  listeners: [{name: http, port: 80, protocol: HTTP}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, namespace: shop}
data: {parameters.yaml: 'replicas: 3'}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: site, namespace: shop}
spec: {parentRefs: [{name: public}], rules: [{name: admin, backendRefs: [{name: site, port: 80}]}]}
---
apiVersion: sealane.dev/v1alpha1
kind: TrafficPolicy
metadata: {name: admin, namespace: shop}
spec: {targetRef: {kind: HTTPRoute, name: site, sectionName: admin}, maxBodyBytes: 5}
---
apiVersion: sealane.dev/v1alpha1
kind: AccessPolicy
metadata: {name: admin, namespace: shop}
spec: {targetRef: {kind: HTTPRoute, name: site, sectionName: admin}, rules: [{http: {methods: [GET]}}]}
";

    #[test]
    fn misspelled_references_to_rules_and_parameters_get_warnings() {
        let no_check: ExtraCheck = |_| None;
        for (right, typo, expected) in [
            ("replicas: 3", "replicas: 4", [0, 0, 0, 0, 0]),
            ("name: settings }", "name: setings }", [1, 0, 0, 0, 0]),
            ("parameters.yaml", "parameters.yml", [1, 0, 0, 0, 0]),
            ("sectionName: admin", "sectionName: admins", [0, 0, 0, 1, 1]),
        ] {
            let objects =
                validate(Path::new("site.yaml"), SITE.replace(right, typo).into(), no_check).unwrap();
            assert_eq!(
                Vec::from_iter(objects.iter().map(|object| object.warnings.len())),
                expected,
                "{typo}"
            );
        }
    }
}
