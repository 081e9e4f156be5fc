//! Envoy with `jwt_authn` or `ext_authz` in its inbound sidecar.

use super::policy::{AUDIENCE, AccessCase, BenchToken, ISSUER};
use crate::datapath::envoy::EnvoyProduct;
use crate::datapath::envoy::config::{self, EnvoyProtocol, TYPES};
use crate::datapath::peer::{ChainAddresses, PeerProduct};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::Path;

const AUTHORIZER_CLUSTER: &str = "authorizer";

pub(super) struct EnvoyWithFilter<'a> {
    pub(super) envoy: EnvoyProduct<'a>,
    pub(super) case: AccessCase,
    pub(super) token: &'a BenchToken,
    pub(super) authorizer: SocketAddr,
    /// A request that the filter admits.
    pub(super) request: &'a [u8],
}

fn jwt_authn(token: &BenchToken) -> Value {
    let provider = json!({
        "issuer": ISSUER,
        "audiences": [AUDIENCE],
        "local_jwks": { "inline_string": token.jwks },
        "from_headers": [{ "name": "Authorization", "value_prefix": "Bearer " }],
        // Sealane passes the token on to the application too.
        "forward": true,
        "jwt_cache_config": { "jwt_cache_size": 100 },
    });
    json!({
        "name": "envoy.filters.http.jwt_authn",
        "typed_config": {
            "@type": format!("{TYPES}.filters.http.jwt_authn.v3.JwtAuthentication"),
            "providers": { "login": provider },
            "rules": [{ "match": { "prefix": "/" }, "requires": { "provider_name": "login" } }],
        },
    })
}

fn ext_authz(protocol: EnvoyProtocol) -> Value {
    let (field, service) = match protocol {
        EnvoyProtocol::Grpc => (
            "grpc_service",
            json!({ "envoy_grpc": { "cluster_name": AUTHORIZER_CLUSTER }, "timeout": "10s" }),
        ),
        _ => {
            let uri = json!({ "uri": "http://authorizer", "cluster": AUTHORIZER_CLUSTER, "timeout": "10s" });
            ("http_service", json!({ "server_uri": uri }))
        }
    };
    json!({
        "name": "envoy.filters.http.ext_authz",
        "typed_config": {
            "@type": format!("{TYPES}.filters.http.ext_authz.v3.ExtAuthz"),
            "transport_api_version": "V3",
            // By default a failure gets 403, and would look like a refusal.
            "status_on_error": { "code": "ServiceUnavailable" },
            field: service,
        },
    })
}

fn prepend(list: &mut Value, first: Value) {
    *list = std::iter::once(first).chain(list.as_array().into_iter().flatten().cloned()).collect();
}

impl PeerProduct for EnvoyWithFilter<'_> {
    fn name(&self) -> &'static str {
        self.envoy.name()
    }

    fn readiness_request(&self) -> &[u8] {
        self.request
    }

    fn network(&self) -> u8 {
        self.envoy.network()
    }

    fn configurations(&self, plan: &ChainAddresses) -> [String; 3] {
        let [outbound, gateway, _] = self.envoy.configurations(plan);
        let mut inbound =
            config::inbound_sidecar(plan.inbound, plan.backend, &plan.files, self.envoy.protocol);
        let resources = &mut inbound["static_resources"];
        let filter = if self.case.has_authorizer() {
            let is_grpc = self.case == AccessCase::GrpcAuthorizer;
            let protocol = if is_grpc { EnvoyProtocol::Grpc } else { EnvoyProtocol::Http1 };
            let cluster = config::cluster(AUTHORIZER_CLUSTER, self.authorizer, None);
            prepend(&mut resources["clusters"], config::with_protocol(cluster, protocol));
            ext_authz(protocol)
        } else {
            jwt_authn(self.token)
        };
        let manager = &mut resources["listeners"][0]["filter_chains"][0]["filters"][0]["typed_config"];
        prepend(&mut manager["http_filters"], filter);
        [outbound, gateway, inbound.to_string()]
    }

    fn command(&self, configuration: &Path) -> Vec<String> {
        self.envoy.command(configuration)
    }
}
