//! Requests that hang. In one case the lease holder is paused (SIGSTOP, a long swap) between its lease check and its write,
//! and resumes after the next holder has written. In the other the API server is slow.

use super::*;
use http::{Method, Request, Response, StatusCode};
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams};
use kube::client::Body;
use tokio::sync::{mpsc, oneshot};

/// A request that is held back before it is sent.
struct Frozen {
    go: oneshot::Sender<()>,
    answered: oneshot::Receiver<StatusCode>,
}

/// A client that holds back its first request with this method and a matching path.
fn freezing(client: Client, method: Method, path: &'static str) -> (Client, mpsc::Receiver<Frozen>) {
    let (first, frozen) = mpsc::channel(1);
    let first = Arc::new(std::sync::Mutex::new(Some(first)));
    let send = tower::service_fn(move |request: Request<Body>| {
        let meant = request.method() == method && request.uri().path().contains(path);
        let first = if meant { first.lock().unwrap().take() } else { None };
        let client = client.clone();
        async move {
            let Some(first) = first else { return client.send(request).await };
            let ((go, gone), (answer, answered)) = (oneshot::channel(), oneshot::channel());
            let _ = first.send(Frozen { go, answered }).await;
            let _ = gone.await;
            let response: Response<Body> = client.send(request).await?;
            let _ = answer.send(response.status());
            Ok(response)
        }
    });
    (Client::new(send, "default"), frozen)
}

/// The ServiceImports of the namespace `shop`.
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
fn a_request_that_hangs_writes_over_nothing_and_holds_nothing_up() {
    with_plane("a_request_that_hangs_writes_over_nothing_and_holds_nothing_up", async |lab| {
        let mut bench = Bench::new(lab, 19).await?;
        what_the_next_holder_made_stays(&mut bench).await?;
        events_are_taken_in_while_the_ground_is_looked_at(&mut bench).await
    });
}

async fn what_the_next_holder_made_stays(bench: &mut Bench) -> Result<()> {
    bench.stop().await?;
    let client = bench.client().await?;
    let (former, mut frozen) = freezing(client.clone(), Method::PATCH, "/serviceimports/web");
    bench.start_with(former)?;
    bench.imports(&[import("web", &["10.2.0.1"])]);
    let frozen = frozen.recv().await.context("the sink ended")?;
    let imports = service_imports(client);
    let made =
        imports.patch("web", &PatchParams::apply("sealane-agent"), &applied("web", "10.96.7.7")).await?;
    let _ = frozen.go.send(());
    let answer = frozen.answered.await.context("the sink waited no longer")?;
    assert_eq!(answer, StatusCode::CONFLICT);
    assert_eq!(imports.get("web").await?, made);
    Ok(())
}

async fn events_are_taken_in_while_the_ground_is_looked_at(bench: &mut Bench) -> Result<()> {
    bench.stop().await?;
    let client = bench.client().await?;
    let (slow, mut frozen) = freezing(client.clone(), Method::GET, "/clusterproperties/");
    bench.start_with(slow)?;
    bench.imports(&[import("cart", &["10.2.0.1"])]);
    let frozen = frozen.recv().await.context("the sink ended")?;
    let imports = service_imports(client);
    imports.patch("late", &PatchParams::apply("somebody"), &applied("late", "10.96.7.8")).await?;
    let late = ServiceKey::parse("shop/late")?;
    bench.assigned.wait_for(|told| told.contains_key(&late)).await?;
    assert!(
        imports.get_opt("cart").await?.is_none(),
        "it is not known yet that nobody else federates the cluster"
    );
    ensure!(!frozen.go.is_closed(), "the look was over before the event was taken in");
    let _ = frozen.go.send(());
    bench.ready("cart").await?;
    Ok(())
}
