//! Compares the CRDs and the redaction with the spec types.

use super::access::{IN_DENIED_HTTP, IN_DENY, IN_EXCEPTION, IN_HTTP, IN_RULE};
use super::reader::{field_names, read};
use super::*;
use crate::redact::{HIDDEN, redact};
use crate::validation::SpecError;
use serde_json::json;
use std::collections::BTreeSet;

const ACCESS_CRD: &str = include_str!("../../../../charts/sealane-crds/files/accesspolicies.yaml");
const EGRESS_CRD: &str = include_str!("../../../../charts/sealane-crds/files/egresspolicies.yaml");

/// A field of a CRD's `spec`.
struct CrdField {
    is_access: bool,
    /// The names from `spec` down. `[]` stands for the item of a list, and `*` for a key that the user chooses.
    path: Vec<String>,
    schema: Value,
}

impl CrdField {
    fn all() -> Vec<CrdField> {
        let of_crd = |(crd, is_access): (&str, bool)| {
            let mut crd: Value = serde_saphyr::from_str(crd).unwrap();
            let schema = crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"].take();
            CrdField { is_access, path: Vec::new(), schema }.with_descendants()
        };
        [(ACCESS_CRD, true), (EGRESS_CRD, false)].into_iter().flat_map(of_crd).collect()
    }

    fn with_descendants(self) -> Vec<CrdField> {
        let properties = self.schema["properties"].as_object().into_iter().flatten();
        let children = properties.map(|(name, schema)| (name.as_str(), schema));
        let children =
            children.chain([("[]", &self.schema["items"]), ("*", &self.schema["additionalProperties"])]);
        let child = |(name, schema): (&str, &Value)| CrdField {
            is_access: self.is_access,
            path: [&self.path[..], &[name.to_owned()]].concat(),
            schema: schema.clone(),
        };
        let children = children.filter(|(_, schema)| schema.is_object()).map(child);
        let descendants: Vec<_> = children.flat_map(CrdField::with_descendants).collect();
        descendants.into_iter().chain([self]).collect()
    }

    fn names(&self) -> Vec<&str> {
        self.path.iter().map(String::as_str).collect()
    }

    /// The fields that the types allow in this object.
    fn allowed_fields(&self) -> Vec<&'static str> {
        match (self.is_access, &self.names()[..]) {
            (true, []) => field_names::<AccessPolicySpec>().to_vec(),
            // `namespace` must be the policy's own. A CRD cannot check that, so it refuses the field.
            (true, ["targetRef"]) => {
                field_names::<TargetRef>().iter().copied().filter(|name| *name != "namespace").collect()
            }
            (true, ["rules", "[]"]) => IN_RULE.concat(),
            (true, [.., "[]", "http"]) => IN_HTTP.concat(),
            (true, [.., "deny"]) => IN_DENY.concat(),
            (true, [.., "deny", "http"]) => IN_DENIED_HTTP.concat(),
            (true, [.., "except"] | [.., "exceptAny", "[]"]) => IN_EXCEPTION.concat(),
            (true, [.., "token"]) => field_names::<TokenSpec>().to_vec(),
            (true, [.., "headers", "[]"]) => field_names::<HeaderMatchSpec>().to_vec(),
            (true, [.., "from", "[]"]) => field_names::<TokenLocationSpec>().to_vec(),
            (true, [.., "authorizer"]) => field_names::<AuthorizerSpec>().to_vec(),
            (false, []) => field_names::<EgressPolicySpec>().to_vec(),
            (false, ["rules", "[]"]) => field_names::<EgressRuleSpec>().to_vec(),
            (false, [.., "via"]) => field_names::<ViaSpec>().to_vec(),
            (_, ["podSelector"]) => vec!["matchLabels", "matchExpressions"],
            (_, ["podSelector", "matchExpressions", "[]"]) => vec!["key", "operator", "values"],
            (_, path) => panic!("no type for {path:?}"),
        }
    }

    /// A `spec` that has only this field.
    fn spec_with(&self, value: Value) -> Value {
        let wrap = |value, name: &String| if name == "[]" { json!([value]) } else { json!({name: value}) };
        self.path.iter().rev().fold(value, wrap)
    }

    /// Reads a `spec` that has only this field, and writes it again.
    fn round_trip(&self, value: Value) -> Result<Value, SpecError> {
        let (path, spec) = (FieldPath::spec(), self.spec_with(value));
        match self.is_access {
            true => read::<AccessPolicySpec>(&path, &spec).map(|spec| to_json(&spec)),
            false => read::<EgressPolicySpec>(&path, &spec).map(|spec| to_json(&spec)),
        }
    }
}

/// Values of the schema's type. An enum gives all of its values.
fn examples(schema: &Value) -> Vec<Value> {
    match (schema["enum"].as_array(), schema["type"].as_str()) {
        (Some(values), _) => values.clone(),
        _ if schema["x-kubernetes-int-or-string"] == true => {
            vec![schema["minimum"].clone(), json!(format!("{}-{}", schema["minimum"], schema["maximum"]))]
        }
        (_, Some("boolean")) => vec![json!(true), json!(false)],
        (_, Some("string")) => vec![json!("text")],
        (_, Some("integer")) => vec![schema["minimum"].clone(), schema["maximum"].clone()],
        (_, Some("array")) => examples(&schema["items"]).into_iter().map(|item| json!([item])).collect(),
        (_, Some("object")) => vec![json!({})],
        _ => panic!("no example for {schema}"),
    }
}

#[test]
fn each_object_of_a_crd_has_the_fields_of_its_type() {
    for field in CrdField::all() {
        let Some(properties) = field.schema["properties"].as_object() else { continue };
        let expected = BTreeSet::from_iter(field.allowed_fields());
        assert_eq!(BTreeSet::from_iter(properties.keys().map(String::as_str)), expected, "{:?}", field.path);
        // This CEL rule refuses unknown fields by counting the known ones.
        let mut rules = field.schema["x-kubernetes-validations"].as_array().into_iter().flatten();
        let count = rules.find_map(|rule| rule["rule"].as_str()?.strip_prefix("size(dyn(self)) =="));
        let terms =
            count.unwrap_or_else(|| panic!("{:?} accepts unknown fields", field.path)).split("has(self.");
        let counted = terms.skip(1).filter_map(|term| Some(term.split_once(')')?.0.trim_matches('_')));
        assert_eq!(BTreeSet::from_iter(counted), expected, "{:?}", field.path);
    }
}

#[test]
fn each_field_of_an_access_rule_has_a_place() {
    let placed = [IN_RULE, IN_HTTP, IN_DENY, IN_DENIED_HTTP, IN_EXCEPTION].concat().concat();
    assert_eq!(BTreeSet::from_iter(&placed), BTreeSet::from_iter(field_names::<AccessRuleSpec>()));
}

#[test]
fn the_types_read_and_write_each_field_of_a_crd() {
    for field in CrdField::all() {
        for value in examples(&field.schema) {
            assert_eq!(field.round_trip(value.clone()), Ok(field.spec_with(value)));
        }
    }
}

#[test]
fn the_types_refuse_a_null_and_a_list_in_place_of_an_object() {
    // The agent reads the selector with the type that it also uses for matching.
    for field in
        CrdField::all().iter().filter(|field| field.path.first().is_some_and(|name| name != "podSelector"))
    {
        assert!(field.round_trip(Value::Null).is_err(), "{:?}", field.path);
        assert!(field.schema["type"] != "object" || field.round_trip(json!([])).is_err(), "{:?}", field.path);
    }
}

#[test]
fn lists_have_the_limits_of_the_crds() {
    for field in CrdField::all() {
        let Some(limit) = field.schema["maxItems"].as_u64().map(|limit| limit as usize) else { continue };
        match field.names()[..] {
            ["podSelector", ..] => {}
            ["rules"] => assert_eq!(limit, if field.is_access { MAX_LIST_ITEMS } else { MAX_EGRESS_RULES }),
            _ => {
                let expected = ValueError::ItemCount { count: 0, limit }.to_string();
                assert_eq!(field.round_trip(json!([])).unwrap_err().reason, expected, "{:?}", field.path);
                assert_eq!(field.schema["minItems"], 1, "{:?}", field.path);
            }
        }
    }
}

#[test]
fn redaction_hides_only_claims_keys_and_header_values() {
    // The list of a claim's values is hidden as a whole.
    let is_list =
        |names: &[&str]| matches!(names, [.., "claims", "*"] | [.., "headers", "[]", "values" | "notValues"]);
    for field in
        CrdField::all().iter().filter(|field| !field.names().strip_suffix(&["[]"]).is_some_and(is_list))
    {
        let is_secret =
            matches!(field.names()[..], [.., "jwks" | "caBundle" | "prefix"]) || is_list(&field.names());
        for value in examples(&field.schema) {
            let expected = if is_secret { json!(HIDDEN) } else { value.clone() };
            assert_eq!(redact(&field.spec_with(value)), field.spec_with(expected));
        }
    }
}
