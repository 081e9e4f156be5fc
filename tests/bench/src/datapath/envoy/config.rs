//! Builds Envoy's configuration, the same on loopback and in pods. The outbound sidecar originates mTLS, the inbound sidecar
//! terminates it, and the gateway between them routes by SNI.

use crate::datapath::identities::{CALLED, CALLER, End, ROOT};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::Path;

const TYPES: &str = "type.googleapis.com/envoy.extensions";
/// The Envoy cluster name of a proxy's only upstream.
const NEXT: &str = "next";

/// The protocol between the two sidecars.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Speaks {
    /// TCP, with one upstream connection per client connection.
    Tcp,
    /// HTTP/1.1 over pooled connections.
    Http1,
    /// HTTP/2 streams on one connection.
    Http2,
}

impl Speaks {
    /// The matching protocol towards applications.
    fn outside(self) -> Self {
        if self == Speaks::Tcp { Speaks::Tcp } else { Speaks::Http1 }
    }
}

/// A gateway's route for one SNI name.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Passage<'a> {
    /// The TLS server name (SNI) to match.
    pub(crate) name: &'a str,
    /// The upstream address.
    pub(crate) to: SocketAddr,
    /// The certificate directory, if the gateway terminates TLS. Otherwise it passes TLS through.
    pub(crate) ends: Option<&'a Path>,
}

/// The outbound sidecar, which originates TLS with this SNI name.
pub(crate) fn first(at: SocketAddr, next: SocketAddr, name: &str, files: &Path, speaks: Speaks) -> Value {
    let chain = chain(NEXT, json!({}), speaks.outside());
    let mut cluster = cluster(NEXT, next, Some(upstream(files, name)));
    if speaks == Speaks::Http2 {
        cluster["typed_extension_protocol_options"] = json!({
            "envoy.extensions.upstreams.http.v3.HttpProtocolOptions": {
                "@type": format!("{TYPES}.upstreams.http.v3.HttpProtocolOptions"),
                "explicit_http_config": { "http2_protocol_options": {} },
            },
        });
    }
    bootstrap(&listener("out", at, vec![chain]), vec![cluster])
}

/// The inbound sidecar, which terminates TLS in front of the application.
pub(crate) fn last(at: SocketAddr, application: SocketAddr, files: &Path, speaks: Speaks) -> Value {
    let chain = chain(NEXT, downstream(files), speaks);
    bootstrap(&listener("in", at, vec![chain]), vec![cluster(NEXT, application, None)])
}

/// A gateway. It closes connections with any other SNI name.
pub(crate) fn gateway(at: SocketAddr, passages: &[Passage<'_>]) -> Value {
    let chains = passages.iter().map(|passage| {
        let mut properties = passage.ends.map_or_else(|| json!({}), downstream);
        properties["filter_chain_match"] = json!({ "server_names": [passage.name] });
        chain(passage.name, properties, Speaks::Tcp)
    });
    let mut listener = listener("gateway", at, chains.collect());
    listener["listener_filters"] = json!([{
        "name": "envoy.filters.listener.tls_inspector",
        "typed_config": { "@type": format!("{TYPES}.filters.listener.tls_inspector.v3.TlsInspector") },
    }]);
    let targets = passages.iter().map(|passage| cluster(passage.name, passage.to, None));
    bootstrap(&listener, targets.collect())
}

fn common(files: &Path, own: End, peer: End) -> Value {
    let file = |name: String| json!({ "filename": files.join(name) });
    json!({
        "tls_params": {
            "tls_minimum_protocol_version": "TLSv1_3",
            "tls_maximum_protocol_version": "TLSv1_3",
        },
        "tls_certificates": [{
            "certificate_chain": file(format!("{}.pem", own.file)),
            "private_key": file(format!("{}.pem.key", own.file)),
        }],
        "validation_context": {
            "trusted_ca": file(ROOT.to_owned()),
            "match_typed_subject_alt_names": [{ "san_type": "URI", "matcher": { "exact": peer.id } }],
        },
        "alpn_protocols": ["sealane-tcp/1"],
    })
}

fn upstream(files: &Path, name: &str) -> Value {
    json!({
        "name": "envoy.transport_sockets.tls",
        "typed_config": {
            "@type": format!("{TYPES}.transport_sockets.tls.v3.UpstreamTlsContext"),
            "sni": name,
            "max_session_keys": 0,
            "common_tls_context": common(files, CALLER, CALLED),
        },
    })
}

/// The filter chain settings that terminate mutual TLS.
fn downstream(files: &Path) -> Value {
    json!({
        "transport_socket": {
            "name": "envoy.transport_sockets.tls",
            "typed_config": {
                "@type": format!("{TYPES}.transport_sockets.tls.v3.DownstreamTlsContext"),
                "require_client_certificate": true,
                "disable_stateless_session_resumption": true,
                "disable_stateful_session_resumption": true,
                "common_tls_context": common(files, CALLED, CALLER),
            },
        },
    })
}

fn bootstrap(listener: &Value, clusters: Vec<Value>) -> Value {
    json!({ "static_resources": { "listeners": [listener], "clusters": clusters } })
}

fn address(at: SocketAddr) -> Value {
    json!({ "socket_address": { "address": at.ip().to_string(), "port_value": at.port() } })
}

fn listener(name: &str, at: SocketAddr, chains: Vec<Value>) -> Value {
    json!({ "name": name, "address": address(at), "filter_chains": chains })
}

/// A filter chain with these properties that proxies to an Envoy cluster.
fn chain(cluster: &str, mut properties: Value, hears: Speaks) -> Value {
    let filter = match hears {
        Speaks::Tcp => bytes(cluster),
        Speaks::Http1 => requests(cluster, "HTTP1"),
        Speaks::Http2 => requests(cluster, "HTTP2"),
    };
    properties["filters"] = json!([filter]);
    properties
}

/// An HTTP filter that only routes every request to one Envoy cluster.
fn requests(cluster: &str, codec: &str) -> Value {
    let route = json!({ "match": { "prefix": "/" }, "route": { "cluster": cluster } });
    json!({
        "name": "envoy.filters.network.http_connection_manager",
        "typed_config": {
            "@type": format!("{TYPES}.filters.network.http_connection_manager.v3.HttpConnectionManager"),
            "stat_prefix": cluster,
            "codec_type": codec,
            "generate_request_id": false,
            "route_config": { "virtual_hosts": [{ "name": cluster, "domains": ["*"], "routes": [route] }] },
            "http_filters": [{
                "name": "envoy.filters.http.router",
                "typed_config": { "@type": format!("{TYPES}.filters.http.router.v3.Router") },
            }],
        },
    })
}

fn bytes(cluster: &str) -> Value {
    json!({
        "name": "envoy.filters.network.tcp_proxy",
        "typed_config": {
            "@type": format!("{TYPES}.filters.network.tcp_proxy.v3.TcpProxy"),
            "stat_prefix": cluster,
            "cluster": cluster,
        },
    })
}

fn cluster(name: &str, at: SocketAddr, transport: Option<Value>) -> Value {
    let mut cluster = json!({
        "name": name,
        "type": "STATIC",
        "connect_timeout": "5s",
        // The default circuit breakers reject connections beyond 1,024.
        "circuit_breakers": { "thresholds": [{ "max_connections": 100_000, "max_pending_requests": 100_000 }] },
        "load_assignment": {
            "cluster_name": name,
            "endpoints": [{ "lb_endpoints": [{ "endpoint": { "address": address(at) } }] }],
        },
    });
    if let Some(transport) = transport {
        cluster["transport_socket"] = transport;
    }
    cluster
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[test]
    fn a_gateway_decrypts_only_the_sessions_that_it_ends() {
        let files = Path::new("/etc/envoy");
        let passages = [
            Passage { name: "a.internal", to: at("10.0.0.1:15008"), ends: None },
            Passage { name: "b.internal", to: at("10.0.0.2:8080"), ends: Some(files) },
        ];
        let told = gateway(at("0.0.0.0:15443"), &passages);
        let resources = &told["static_resources"];
        let chains = &resources["listeners"][0]["filter_chains"];
        for (number, passage) in passages.iter().enumerate() {
            assert_eq!(chains[number]["filter_chain_match"], json!({ "server_names": [passage.name] }));
            assert_eq!(chains[number]["filters"][0]["typed_config"]["cluster"], passage.name);
            assert_eq!(resources["clusters"][number]["name"], passage.name);
            assert_eq!(chains[number]["transport_socket"].is_object(), passage.ends.is_some());
        }
        let own = &chains[1]["transport_socket"]["typed_config"]["common_tls_context"];
        let certificate = &own["tls_certificates"][0]["certificate_chain"];
        assert_eq!(certificate, &json!({ "filename": "/etc/envoy/called.pem" }));
    }

    #[test]
    fn http2_is_spoken_between_the_proxies_alone() {
        let files = Path::new("/x");
        let first = first(at("127.0.0.1:1"), at("127.0.0.1:2"), "a.internal", files, Speaks::Http2);
        let last = last(at("127.0.0.1:3"), at("127.0.0.1:4"), files, Speaks::Http2);
        let speaks = |proxy: &Value| {
            let resources = &proxy["static_resources"];
            let filter = &resources["listeners"][0]["filter_chains"][0]["filters"][0]["typed_config"];
            (filter["codec_type"].clone(), resources["clusters"][0].to_string().contains("http2_protocol"))
        };
        assert_eq!([speaks(&first), speaks(&last)], [(json!("HTTP1"), true), (json!("HTTP2"), false)]);
    }

    #[test]
    fn both_ends_expect_each_other() {
        let files = Path::new("/x");
        let first = first(at("127.0.0.1:1"), at("127.0.0.1:2"), "a.internal", files, Speaks::Tcp);
        let last = last(at("127.0.0.1:3"), at("127.0.0.1:4"), files, Speaks::Tcp);
        let opens = &first["static_resources"]["clusters"][0]["transport_socket"]["typed_config"];
        let ends =
            &last["static_resources"]["listeners"][0]["filter_chains"][0]["transport_socket"]["typed_config"];
        let expected = |end: &Value| {
            let context = &end["common_tls_context"]["validation_context"];
            context["match_typed_subject_alt_names"][0]["matcher"]["exact"].clone()
        };
        assert_eq!((expected(opens), expected(ends)), (json!(CALLED.id), json!(CALLER.id)));
        assert_eq!(
            (&opens["sni"], &ends["require_client_certificate"]),
            (&json!("a.internal"), &json!(true))
        );
    }
}
