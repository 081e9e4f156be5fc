//! Tests the limits and conflicts that only the route compiler finds, and large inputs.

use super::*;
use serde_json::json;

fn route(name: &str, port: u16, kind: &str, matches: usize) -> Value {
    let matches: Vec<_> =
        (0..matches).map(|at| json!({"path": {"type": kind, "value": format!("/{at}")}})).collect();
    let rules: Vec<_> = matches.chunks(8).map(|matches| json!({"matches": matches})).collect();
    let parent =
        json!({"group": "multicluster.x-k8s.io", "kind": "ServiceImport", "name": "cart", "port": port});
    json!({"apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute", "metadata": {"name": name},
        "spec": {"parentRefs": [parent], "rules": rules}})
}

fn errors(text: String) -> Vec<(usize, FieldError)> {
    let objects = validate(Path::new("-"), text.into_bytes(), |_| None).unwrap();
    objects.into_iter().flat_map(|object| object.errors.unwrap()).collect()
}

#[test]
fn routes_that_every_agent_refuses_are_errors() {
    let regexes = |name, port, count| route(name, port, "RegularExpression", count);
    let federated = |mut route: Value| {
        route["metadata"]["annotations"] = json!({SCOPE_ANNOTATION: "federation"});
        route
    };
    let mut grpc = route("b", 80, "Exact", 1);
    (grpc["kind"], grpc["spec"]["rules"]) = (json!("GRPCRoute"), json!([{}]));
    let large = |port| federated(route(&format!("r{port}"), port, "PathPrefix", 2_048));
    let table = [
        (vec![regexes("a", 80, 513)], vec![1], "512 regular expressions on one port"),
        (vec![route("a", 80, "Exact", 2_049)], vec![1], "2048 matches on one port"),
        (vec![regexes("a", 80, 512), regexes("b", 80, 1)], vec![2], "512 regular expressions on one port"),
        (vec![regexes("a", 80, 512), regexes("b", 81, 1)], vec![], ""),
        (
            vec![federated(regexes("a", 80, 512)), federated(regexes("b", 81, 1))],
            vec![1, 2],
            "512 regular expressions",
        ),
        (vec![large(1), large(2), large(3)], vec![1, 2, 3], "at most 262144 can be federation-wide"),
        (vec![route("a", 80, "Exact", 1), grpc], vec![1], "GRPCRoute default/b takes precedence"),
    ];
    for (routes, lines, reason) in table {
        let found = errors(Vec::from_iter(routes.iter().map(Value::to_string)).join("\n"));
        assert_eq!(Vec::from_iter(found.iter().map(|(line, _)| *line)), lines, "{reason}: {found:?}");
        assert!(found.iter().all(|(_, error)| error.reason.ends_with(reason)), "{found:?}");
    }
}

#[test]
fn each_item_of_a_long_list_has_its_line() {
    let items = vec![route("a", 80, "Unknown", 1).to_string(); 50];
    let json = |separator| {
        format!(r#"{{"apiVersion": "v1", "kind": "List", "items": [{}]}}"#, items.join(separator))
    };
    let table = [
        (json(","), vec![1; 50]),
        (json(",\n"), (1..=50).collect()),
        (format!("\n---\n{{apiVersion: v1, kind: List, items: [{}]}}", items.join(",\n")), (3..53).collect()),
        (format!("apiVersion: v1\nkind: List\nitems:\n- {}", items.join("\n- ")), (4..54).collect()),
    ];
    for (text, lines) in table {
        assert_eq!(Vec::from_iter(errors(text).into_iter().map(|(line, _)| line)), lines);
    }
}

#[test]
fn second_definition_of_an_object_is_an_error_if_it_differs() {
    let policy = |mtls| {
        format!(
            "{{apiVersion: sealane.dev/v1alpha1, kind: AccessPolicy, metadata: {{name: p}}, spec: {{mtls: {mtls}}}}}"
        )
    };
    let text = ["Strict", "Strict", "Audit"].map(policy).join("\n---\n");
    let validated = validate(Path::new("-"), format!("---\n{text}").into_bytes(), |_| None).unwrap();
    assert_eq!(Vec::from_iter(validated.into_iter().map(|object| object.errors.unwrap().len())), [0, 0, 1]);
}
