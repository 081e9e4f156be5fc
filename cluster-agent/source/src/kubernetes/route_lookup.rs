//! Asks the API server whether an object that `sealane wait` names exists. The watch cannot tell, because it may lag.

use super::collection::Collection;
use kube::Client;
use kube::api::ListParams;
use kube::core::Request;
use sealane_agent_model::index::IndexedObjectKey;
use serde_json::Value;

/// What the API server says about an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RouteLookup {
    /// The object exists.
    Found,
    /// Its kind is served, but it does not exist.
    NotFound,
    /// Its kind is not served in a version that the agent reads.
    KindNotServed,
}

/// Looks an object up with a consistent read; `None` if that fails. The caller sets the timeout.
pub async fn look_up_route(client: &Client, key: &IndexedObjectKey) -> Option<RouteLookup> {
    let (namespace, name) = match key {
        IndexedObjectKey::Route(key) => (Some(key.namespace.clone()), key.name.as_str()),
        IndexedObjectKey::Policy(key) | IndexedObjectKey::EgressPolicy(key) => {
            (Some(key.namespace.clone()), key.name.as_str())
        }
        IndexedObjectKey::Grant(key) => (Some(key.namespace.clone()), key.name.as_str()),
        IndexedObjectKey::Export(key)
        | IndexedObjectKey::ForeignMesh(key)
        | IndexedObjectKey::ForeignService(key) => (Some(key.namespace.clone()), key.name.as_str()),
        // The agent may read Secrets and ConfigMaps only in some namespaces.
        IndexedObjectKey::Ingress(_, name) if key.kind().is_custom() => {
            (name.namespace.parse().ok(), name.name.as_str())
        }
        _ => return None,
    };
    // Unlike a GET of the object, a list responds with 404 only if the kind is missing.
    let by_name = ListParams::default().fields(&format!("metadata.name={name}"));
    let routes = Collection { kind: key.kind(), namespace };
    for collection in routes.paths().into_iter().map(Request::new) {
        let response = client.send(collection.list_metadata(&by_name).ok()?.map(Into::into)).await.ok()?;
        match response.status().as_u16() {
            200 => {
                let list: Value =
                    serde_json::from_slice(&response.into_body().collect_bytes().await.ok()?).ok()?;
                return Some(if list["items"][0].is_null() {
                    RouteLookup::NotFound
                } else {
                    RouteLookup::Found
                });
            }
            404 => {}
            _ => return None,
        }
    }
    Some(RouteLookup::KindNotServed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::client::Body;
    use sealane_route::kind::ObjectKind;
    use sealane_route::object::ObjectKey;

    #[tokio::test]
    async fn only_a_definite_response_says_that_a_route_is_missing() {
        let key = IndexedObjectKey::Route(ObjectKey {
            kind: ObjectKind::TcpRoute,
            namespace: "shop".parse().unwrap(),
            name: "db".to_owned(),
        });
        for (status, body, expected) in [
            (200, r#"{"items": [{}]}"#, Some(RouteLookup::Found)),
            (200, r#"{"items": []}"#, Some(RouteLookup::NotFound)),
            (404, "404 page not found", Some(RouteLookup::KindNotServed)),
            (403, "{}", None),
            (503, "{}", None),
        ] {
            let api = tower::service_fn(move |request: http::Request<Body>| async move {
                assert!(request.uri().query().unwrap().ends_with("fieldSelector=metadata.name%3Ddb"));
                let is_served = request.uri().path().ends_with("/v1alpha2/namespaces/shop/tcproutes");
                http::Response::builder()
                    .status(if is_served { status } else { 404_u16 })
                    .body(Body::from(body.as_bytes().to_vec()))
            });
            assert_eq!(look_up_route(&Client::new(api, "default"), &key).await, expected, "{status} {body}");
        }
    }
}
