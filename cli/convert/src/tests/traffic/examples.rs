//! The inputs in `tests/convert`, and the limits of Gateway API's CRDs.

use super::*;

#[test]
fn the_examples_convert_without_errors_to_every_kind() {
    for (mesh, expected) in [
        ("istio", "Service Gateway HTTPRoute TLSRoute TCPRoute TrafficPolicy AccessPolicy EgressPolicy"),
        ("linkerd", "ReferenceGrant HTTPRoute GRPCRoute TCPRoute TrafficPolicy AccessPolicy EgressPolicy"),
        ("consul", "Service HTTPRoute TCPRoute AccessPolicy"),
        ("smi", "HTTPRoute TCPRoute AccessPolicy"),
    ] {
        let file = format!("{}/../../tests/convert/{mesh}.yaml", env!("CARGO_MANIFEST_DIR"));
        let conversion = convert(vec![(mesh.to_owned(), std::fs::read(file).unwrap())], &options()).unwrap();
        assert_eq!(conversion.findings.iter().find(|it| it.severity == Severity::Error), None);
        assert!(conversion.objects.iter().all(|it| it["metadata"]["namespace"] == "shop"));
        let mut found = kinds(&conversion);
        found.dedup();
        assert_eq!(found.join(" "), expected);
    }
}

#[test]
fn a_route_that_the_crd_would_refuse_is_an_error() {
    let headers = (0..17).map(|at| format!("h{at}: a")).collect::<Vec<_>>().join(", ");
    for fields in [
        "match: [{uri: {exact: /a//b}}]",
        "match: [{uri: {exact: /a%2Fb}}]",
        "headers: {request: {set: {a: ''}}}",
        "rewrite: {authority: Cart.}",
        "corsPolicy: {allowOrigins: [{exact: 'app://shop'}]}",
        "corsPolicy: {allowMethods: [PURGE]}",
        &format!("headers: {{response: {{add: {{{headers}}}}}}}"),
        &format!("rewrite: {{uri: /{}}}", "a".repeat(1024)),
    ] {
        assert_fails(&[&http_rules(&format!("{{{fields}, CART}}"))], "gives an invalid HTTPRoute");
    }
}
