//! Builds Envoy's configuration, the same on loopback and in pods. The outbound sidecar originates mTLS, the inbound sidecar
//! terminates it, and the gateway between them routes by SNI.

use crate::datapath::identities::{CALLED, CALLER, ROOT_CERT_FILE, TlsPeerFiles};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::Path;

pub(crate) const TYPES: &str = "type.googleapis.com/envoy.extensions";
/// The Envoy cluster name of a proxy's only upstream.
const UPSTREAM_CLUSTER: &str = "next";

/// The protocol between the two sidecars.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EnvoyProtocol {
    /// TCP, with one upstream connection per client connection.
    Tcp,
    /// HTTP/1.1 over pooled connections.
    Http1,
    /// HTTP/2 streams on one connection.
    Http2,
    /// HTTP/2 also towards the client and the application.
    Grpc,
}

impl EnvoyProtocol {
    /// The protocol that Envoy uses towards applications.
    fn application_protocol(self) -> Self {
        if self == EnvoyProtocol::Http2 { EnvoyProtocol::Http1 } else { self }
    }
}

/// A gateway's route for one SNI name.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SniRoute<'a> {
    /// The TLS server name (SNI) to match.
    pub(crate) name: &'a str,
    /// The upstream address.
    pub(crate) to: SocketAddr,
    /// The certificate directory, if the gateway terminates TLS. Otherwise it passes TLS through.
    pub(crate) terminate_with: Option<&'a Path>,
}

/// The outbound sidecar, which originates TLS with this SNI name.
pub(crate) fn outbound_sidecar(
    at: SocketAddr,
    next: SocketAddr,
    name: &str,
    files: &Path,
    protocol: EnvoyProtocol,
) -> Value {
    let chain = chain(UPSTREAM_CLUSTER, json!({}), protocol.application_protocol());
    let cluster = with_protocol(cluster(UPSTREAM_CLUSTER, next, Some(upstream(files, name))), protocol);
    bootstrap(&listener("out", at, vec![chain]), vec![cluster])
}

/// The inbound sidecar, which terminates TLS in front of the application.
pub(crate) fn inbound_sidecar(
    at: SocketAddr,
    application: SocketAddr,
    files: &Path,
    protocol: EnvoyProtocol,
) -> Value {
    let chain = chain(UPSTREAM_CLUSTER, downstream(files), protocol);
    let cluster =
        with_protocol(cluster(UPSTREAM_CLUSTER, application, None), protocol.application_protocol());
    bootstrap(&listener("in", at, vec![chain]), vec![cluster])
}

/// Disables the timeout of a sidecar's HTTP route, which is 15 s by default.
pub(crate) fn without_route_timeout(mut sidecar: Value) -> Value {
    let filter = "/static_resources/listeners/0/filter_chains/0/filters/0/typed_config";
    if let Some(route) = sidecar.pointer_mut(&format!("{filter}/route_config/virtual_hosts/0/routes/0/route"))
    {
        route["timeout"] = json!("0s");
    }
    sidecar
}

/// Sets the upstream protocol of an Envoy cluster.
pub(crate) fn with_protocol(mut cluster: Value, protocol: EnvoyProtocol) -> Value {
    if matches!(protocol, EnvoyProtocol::Http2 | EnvoyProtocol::Grpc) {
        cluster["typed_extension_protocol_options"] = json!({
            "envoy.extensions.upstreams.http.v3.HttpProtocolOptions": {
                "@type": format!("{TYPES}.upstreams.http.v3.HttpProtocolOptions"),
                "explicit_http_config": { "http2_protocol_options": {} },
            },
        });
    }
    cluster
}

/// Builds the Envoy configuration of a gateway that routes by SNI. It closes connections whose SNI name matches no route.
pub(crate) fn gateway(at: SocketAddr, routes: &[SniRoute<'_>]) -> Value {
    let chains = routes.iter().map(|route| {
        let mut properties = route.terminate_with.map_or_else(|| json!({}), downstream);
        properties["filter_chain_match"] = json!({ "server_names": [route.name] });
        chain(route.name, properties, EnvoyProtocol::Tcp)
    });
    let mut listener = listener("gateway", at, chains.collect());
    listener["listener_filters"] = json!([{
        "name": "envoy.filters.listener.tls_inspector",
        "typed_config": { "@type": format!("{TYPES}.filters.listener.tls_inspector.v3.TlsInspector") },
    }]);
    let targets = routes.iter().map(|route| cluster(route.name, route.to, None));
    bootstrap(&listener, targets.collect())
}

fn common(files: &Path, own: TlsPeerFiles, peer: TlsPeerFiles) -> Value {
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
            "trusted_ca": file(ROOT_CERT_FILE.to_owned()),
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

pub(crate) fn bootstrap(listener: &Value, clusters: Vec<Value>) -> Value {
    json!({ "static_resources": { "listeners": [listener], "clusters": clusters } })
}

pub(crate) fn address(at: SocketAddr) -> Value {
    json!({ "socket_address": { "address": at.ip().to_string(), "port_value": at.port() } })
}

pub(crate) fn listener(name: &str, at: SocketAddr, chains: Vec<Value>) -> Value {
    json!({ "name": name, "address": address(at), "filter_chains": chains })
}

/// A filter chain with these properties that proxies to an Envoy cluster.
pub(crate) fn chain(cluster: &str, mut properties: Value, protocol: EnvoyProtocol) -> Value {
    let filter = match protocol {
        EnvoyProtocol::Tcp => tcp_filter(cluster),
        EnvoyProtocol::Http1 => http_filter(cluster, "HTTP1"),
        EnvoyProtocol::Http2 | EnvoyProtocol::Grpc => http_filter(cluster, "HTTP2"),
    };
    properties["filters"] = json!([filter]);
    properties
}

/// An HTTP filter that only routes every request to one Envoy cluster.
fn http_filter(cluster: &str, codec: &str) -> Value {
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

fn tcp_filter(cluster: &str) -> Value {
    json!({
        "name": "envoy.filters.network.tcp_proxy",
        "typed_config": {
            "@type": format!("{TYPES}.filters.network.tcp_proxy.v3.TcpProxy"),
            "stat_prefix": cluster,
            "cluster": cluster,
        },
    })
}

pub(crate) fn cluster(name: &str, at: SocketAddr, transport: Option<Value>) -> Value {
    let mut cluster = json!({
        "name": name,
        "type": "STATIC",
        "connect_timeout": "5s",
        // Raise Envoy's circuit breaker thresholds: the defaults reject connections beyond 1,024.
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
    fn gateway_decrypts_only_routes_that_it_terminates() {
        let files = Path::new("/etc/envoy");
        let routes = [
            SniRoute { name: "a.internal", to: at("10.0.0.1:15008"), terminate_with: None },
            SniRoute { name: "b.internal", to: at("10.0.0.2:8080"), terminate_with: Some(files) },
        ];
        let config = gateway(at("0.0.0.0:15443"), &routes);
        let resources = &config["static_resources"];
        let chains = &resources["listeners"][0]["filter_chains"];
        for (number, route) in routes.iter().enumerate() {
            assert_eq!(chains[number]["filter_chain_match"], json!({ "server_names": [route.name] }));
            assert_eq!(chains[number]["filters"][0]["typed_config"]["cluster"], route.name);
            assert_eq!(resources["clusters"][number]["name"], route.name);
            assert_eq!(chains[number]["transport_socket"].is_object(), route.terminate_with.is_some());
        }
        let own = &chains[1]["transport_socket"]["typed_config"]["common_tls_context"];
        let certificate = &own["tls_certificates"][0]["certificate_chain"];
        assert_eq!(certificate, &json!({ "filename": "/etc/envoy/called.pem" }));
    }

    #[test]
    fn http2_is_spoken_between_the_proxies_alone() {
        let files = Path::new("/x");
        let first =
            outbound_sidecar(at("127.0.0.1:1"), at("127.0.0.1:2"), "a.internal", files, EnvoyProtocol::Http2);
        let last = inbound_sidecar(at("127.0.0.1:3"), at("127.0.0.1:4"), files, EnvoyProtocol::Http2);
        let protocol = |proxy: &Value| {
            let resources = &proxy["static_resources"];
            let filter = &resources["listeners"][0]["filter_chains"][0]["filters"][0]["typed_config"];
            (filter["codec_type"].clone(), resources["clusters"][0].to_string().contains("http2_protocol"))
        };
        assert_eq!([protocol(&first), protocol(&last)], [(json!("HTTP1"), true), (json!("HTTP2"), false)]);
    }

    #[test]
    fn both_ends_expect_each_other() {
        let files = Path::new("/x");
        let first =
            outbound_sidecar(at("127.0.0.1:1"), at("127.0.0.1:2"), "a.internal", files, EnvoyProtocol::Tcp);
        let last = inbound_sidecar(at("127.0.0.1:3"), at("127.0.0.1:4"), files, EnvoyProtocol::Tcp);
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
