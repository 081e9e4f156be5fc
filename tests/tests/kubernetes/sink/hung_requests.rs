//! Tests API requests of the sink (the agent's reconciler for imports) that hang. In one case the lease holder is paused
//! (SIGSTOP, a long swap) between its lease check and its write, and resumes after the next holder has written. In the other
//! case the API server is slow.

use super::*;
use http::{Method, Request, Response, StatusCode};
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams};
use kube::client::Body;
use tokio::sync::{mpsc, oneshot};

/// A Kubernetes API request that the test holds back until it releases it.
struct HeldRequest {
    release: oneshot::Sender<()>,
    answered: oneshot::Receiver<StatusCode>,
}

/// A client that holds back its first request with this method and a matching path.
fn client_holding_request(
    client: Client,
    method: Method,
    path: &'static str,
) -> (Client, mpsc::Receiver<HeldRequest>) {
    let (first, frozen) = mpsc::channel(1);
    let first = Arc::new(std::sync::Mutex::new(Some(first)));
    let send = tower::service_fn(move |request: Request<Body>| {
        let meant = request.method() == method && request.uri().path().contains(path);
        let first = if meant { first.lock().unwrap().take() } else { None };
        let client = client.clone();
        async move {
            let Some(first) = first else { return client.send(request).await };
            let ((release, gone), (answer, answered)) = (oneshot::channel(), oneshot::channel());
            let _ = first.send(HeldRequest { release, answered }).await;
            let _ = gone.await;
            let response: Response<Body> = client.send(request).await?;
            let _ = answer.send(response.status());
            Ok(response)
        }
    });
    (Client::new(send, "default"), frozen)
}

/// An API client for the ServiceImports in the namespace `shop`.
fn service_imports(client: Client) -> Api<DynamicObject> {
    let kind = GroupVersionKind::gvk("multicluster.x-k8s.io", "v1beta1", "ServiceImport");
    Api::namespaced_with(client, "shop", &ApiResource::from_gvk_with_plural(&kind, "serviceimports"))
}

/// A ServiceImport patch from another writer, with this address.
fn applied(name: &str, address: &str) -> Patch<Value> {
    Patch::Apply(json!({
        "apiVersion": "multicluster.x-k8s.io/v1beta1",
        "kind": "ServiceImport",
        "metadata": {
            "name": name,
            "labels": { "app.kubernetes.io/managed-by": "sealane-agent" },
            "annotations": { "sealane.dev/revision": "1.99" },
        },
        "spec": { "type": "ClusterSetIP", "ips": [address], "ports": [{ "port": 81, "protocol": "TCP" }] },
    }))
}

#[test]
fn hung_request_overwrites_nothing_and_blocks_nothing() {
    with_plane("hung_request_overwrites_nothing_and_blocks_nothing", async |lab| {
        let mut fixture = SinkFixture::new(lab, 19).await?;
        check_stale_write_overwrites_nothing(&mut fixture).await?;
        check_events_are_processed_during_preflight(&mut fixture).await
    });
}

async fn check_stale_write_overwrites_nothing(fixture: &mut SinkFixture) -> Result<()> {
    fixture.stop().await?;
    let client = fixture.client().await?;
    let (old_client, mut frozen) =
        client_holding_request(client.clone(), Method::PATCH, "/serviceimports/web");
    fixture.start_with(old_client)?;
    fixture.set_imports(&[import("web", &["10.2.0.1"])]);
    let frozen = frozen.recv().await.context("the sink ended")?;
    let imports = service_imports(client);
    let made =
        imports.patch("web", &PatchParams::apply("sealane-agent"), &applied("web", "10.96.7.7")).await?;
    let _ = frozen.release.send(());
    let answer = frozen.answered.await.context("the sink waited no longer")?;
    assert_eq!(answer, StatusCode::CONFLICT);
    assert_eq!(imports.get("web").await?, made);
    Ok(())
}

async fn check_events_are_processed_during_preflight(fixture: &mut SinkFixture) -> Result<()> {
    fixture.stop().await?;
    let client = fixture.client().await?;
    let (slow, mut frozen) = client_holding_request(client.clone(), Method::GET, "/clusterproperties/");
    fixture.start_with(slow)?;
    fixture.set_imports(&[import("cart", &["10.2.0.1"])]);
    let frozen = frozen.recv().await.context("the sink ended")?;
    let imports = service_imports(client);
    imports.patch("late", &PatchParams::apply("somebody"), &applied("late", "10.96.7.8")).await?;
    let late = ServiceKey::parse("shop/late")?;
    fixture.assigned.wait_for(|assigned| assigned.contains_key(&late)).await?;
    assert!(
        imports.get_opt("cart").await?.is_none(),
        "it is not known yet that nobody else federates the cluster"
    );
    ensure!(!frozen.release.is_closed(), "the look was over before the event was taken in");
    let _ = frozen.release.send(());
    fixture.ready("cart").await?;
    Ok(())
}
