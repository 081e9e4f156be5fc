use super::*;
use crate::config::{Listener, ListenerProtocol, VirtualHost, VirtualHostKey};
use crate::hostname::HostPattern;
use crate::request::NormalizedRequest;
use crate::router::{Decision, Handshake, RequestAddress, Router, index_tables};
use sealane_route::access::PolicyMode;
use sealane_route::matches::DescribedRequest;
use sealane_route::table::PortRoutes;
use serde_json::{Value, json};

/// A table whose rules have these paths.
fn table(kind: ObjectKind, paths: &[Value]) -> PortRoutes {
    let rules = paths.iter().enumerate().map(|(index, path)| {
        let matches = json!([{"path": path, "headers": [], "query": []}]);
        json!({"route": "shop/site", "index": index, "matches": matches, "server_names": [], "backends": [],
               "filters": {"mirrors": []}, "timeouts": {}})
    });
    serde_json::from_value(json!({"kind": kind, "rules": Vec::from_iter(rules)})).unwrap()
}

fn router(tables: Vec<PortRoutes>) -> Router {
    let listener = Listener {
        name: "http".to_owned(),
        port: 80,
        protocol: ListenerProtocol::Http,
        hostname: HostPattern::ANY,
        certificates: Vec::new(),
        client_validation: None,
    };
    let key = VirtualHostKey { listener: listener.name.clone(), hostname: HostPattern::ANY };
    Router::new(&[listener], [(&key, &index_tables(VirtualHost { key: key.clone(), tables }))])
}

/// The kind and the index of the rule that a request matches, and the indexes of the rules whose policies apply.
fn decide(router: &Router, protected: &[usize], sent: &DescribedRequest) -> (ObjectKind, usize, Vec<usize>) {
    let policy = |rule: &usize| AccessPolicy {
        route: Some(RouteScope {
            route: "shop/site".to_owned(),
            kind: ObjectKind::HttpRoute,
            rule: Some(*rule),
            section: rule.to_string(),
        }),
        ..AccessPolicy::new("shop/login", PolicyMode::Enforce, Vec::new())
    };
    let access = GatewayAccess::new(&protected.iter().map(policy).collect());
    let request = NormalizedRequest::new(sent, true).unwrap();
    let to = RequestAddress { port: 80, handshake: Handshake::Plaintext, host: "" };
    let Decision::Rule { listener, table, matched } = router.decide(to, &request) else {
        panic!("{sent:?} has no rule")
    };
    let rules = ProtectedRules::new(&access, listener, "");
    let applying =
        rules.applying(table, matched, &request).iter().map(|own| own.matched().rule.index).collect();
    (table.routes().kind, matched.rule.index, applying)
}

#[test]
fn no_spelling_of_a_path_escapes_the_policy_of_its_rule() {
    let paths = [
        json!({"Prefix": ""}),
        json!({"Prefix": "/admin"}),
        json!({"Prefix": "/admin/help"}),
        json!({"Value": {"Regex": "/v[0-9]/keys"}}),
        json!({"Value": {"Regex": ".*[.]css"}}),
        json!({"Value": {"Regex": "/api/Users/.*"}}),
    ];
    let router = router(vec![table(ObjectKind::HttpRoute, &paths)]);
    for (path, rule, protected) in [
        ("/", 0, &[][..]),
        ("/administrator", 0, &[]),
        ("/admin/x", 1, &[1]),
        ("//x/../%61dmin", 1, &[1]),
        ("/admin/help/x", 2, &[]),
        ("/admin/HELP", 1, &[1]),
        ("/ADMIN/x", 0, &[1]),
        ("/admin;a=b/x", 0, &[1]),
        ("/admin%2Fx", 0, &[1]),
        ("/admin\\x", 0, &[1]),
        ("/%2561dmin.", 0, &[1]),
        ("/v1/keys", 3, &[3]),
        ("/V1/keys;x/", 0, &[3]),
        ("/admin/site.css", 4, &[]),
        ("/admin/users;.css", 4, &[1]),
        ("/api/Users;x/", 0, &[5]),
    ] {
        let (_, found, applying) = decide(&router, &[1, 3, 5], &DescribedRequest::new("GET", path));
        assert_eq!((found, &applying[..]), (rule, protected), "{path}");
    }
}

#[test]
fn escapes_match_in_any_case() {
    let mut path = PathMatch::Prefix("/%7eann/caf%c3%A9".to_owned());
    crate::path::normalize_match(&mut path);
    let router = router(vec![table(ObjectKind::HttpRoute, &[json!({"Prefix": ""}), json!(path)])]);
    for path in ["/~ann/caf%C3%A9", "/%7Eann/caf%c3%a9/x"] {
        assert_eq!(decide(&router, &[], &DescribedRequest::new("GET", path)).1, 1, "{path}");
    }
}

#[test]
fn a_grpc_route_takes_other_requests_only_if_no_http_route_matches() {
    let grpc = table(ObjectKind::GrpcRoute, &[json!({"Grpc": {}})]);
    let router = router(vec![grpc, table(ObjectKind::HttpRoute, &[json!({"Prefix": "/ui"})])]);
    for (path, content_type, expected) in [
        ("/ui/x", "text/html", ObjectKind::HttpRoute),
        ("/ui/x", "application/grpc+proto", ObjectKind::GrpcRoute),
        ("/cart.Cart/Add", "application/json", ObjectKind::GrpcRoute),
    ] {
        let headers = vec![("content-type".to_owned(), content_type.to_owned())];
        let request = DescribedRequest { headers, ..DescribedRequest::new("POST", path) };
        assert_eq!(decide(&router, &[], &request).0, expected, "{path} {content_type}");
    }
}
