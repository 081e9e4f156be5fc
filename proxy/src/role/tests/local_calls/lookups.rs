//! Lookups, subscriptions and agent outages.

use super::*;
use crate::config::items::local::LocalItem;
use crate::config::persist::ConfigStore;
use crate::config::subscriptions::SUBSCRIPTION_IDLE_TIMEOUT;
use futures::future::join_all;

#[tokio::test]
async fn other_destinations_are_forwarded_unchanged() {
    let mesh = Mesh::start().await;
    mesh.set_endpoints(Vec::new());
    let outside = app_at([127, 200, 0, 1].into(), "outside the ranges").await;
    assert_eq!(mesh.caller.call(outside).await.as_deref(), Ok("outside the ranges"));
    for (ip, greeting) in [(LOCALHOST, "negative answer"), (CLUSTER_IP, "unknown port")] {
        assert_eq!(mesh.caller.call(app_at(ip, greeting).await).await.as_deref(), Ok(greeting));
    }
    assert_eq!(mesh.agent.state().subscribed, [LOCALHOST, CLUSTER_IP].into());
    assert_eq!(mesh.caller.unresolved_calls(), 0);
}

#[tokio::test]
async fn memory_follows_subscriptions() {
    let (mesh, (listener, app)) = (Mesh::start().await, listener().await);
    let config = &mesh.caller.context.current;
    let cached = || config.load().local.keys().copied().collect::<Vec<_>>();
    let expire = || config.subscriptions.expire(Instant::now() + SUBSCRIPTION_IDLE_TIMEOUT);
    let idle = SocketAddr::from(([127, 77, 0, 2], 80));
    mesh.set_endpoints(vec![plaintext(app)]);
    mesh.agent
        .answer(idle.ip(), Kind::Service(local_service(80, vec![plaintext(greeting_app("idle").await)])));
    assert!(cached().is_empty());
    let _client = connect(&mesh.caller.context, SERVICE).await;
    let _server = listener.accept().await.unwrap();
    assert_eq!(mesh.caller.call(idle).await.as_deref(), Ok("idle"));
    assert_eq!(cached(), [CLUSTER_IP, idle.ip()]);
    eventually("only the destination with an open connection stays", || {
        expire();
        cached() == [CLUSTER_IP]
    })
    .await;
    assert_eq!(mesh.agent.state().subscribed, [CLUSTER_IP].into());
    assert_eq!(mesh.caller.call(idle).await.as_deref(), Ok("idle"));
}

#[tokio::test]
async fn unknown_destination_is_forwarded_or_refused_without_an_answer() {
    let cases = [(false, true), (true, true), (false, false), (true, false)];
    join_all(cases.map(async |(refuse_unknown, is_down)| {
        let mesh = Mesh::with(|config| config.refuse_unknown = refuse_unknown).await;
        mesh.agent.state().is_silent = true;
        if is_down {
            mesh.agent.stop(&mesh.caller).await;
        }
        let response = mesh.caller.call(greeting_app("hello").await).await;
        assert_eq!(response.ok().as_deref(), (!refuse_unknown).then_some("hello"));
        assert!(mesh.caller.context.metrics.text().contains("sealane_proxy_unresolved_calls_total 1\n"));
    }))
    .await;
}

#[tokio::test]
async fn stale_unmeshed_service_is_called_at_its_cluster_ip_only_without_an_agent() {
    for refuse_unknown in [false, true] {
        let mesh = Mesh::with(|config| config.refuse_unknown = refuse_unknown).await;
        let cluster_ip = app_at(CLUSTER_IP, "kube-proxy").await;
        let gone = (1..=20).map(|port| plaintext((CALLER, port).into())).collect();
        mesh.agent.answer(CLUSTER_IP, Kind::Service(local_service(cluster_ip.port(), gone)));
        assert!(mesh.caller.call(cluster_ip).await.is_err());
        mesh.agent.stop(&mesh.caller).await;
        let response = mesh.caller.call(cluster_ip).await;
        assert_eq!(response.ok().as_deref(), (!refuse_unknown).then_some("kube-proxy"));
        assert_eq!(mesh.caller.unresolved_calls(), u64::from(!refuse_unknown));
    }
}

#[tokio::test]
async fn invalid_configuration_fails_closed() {
    let unknown_mode = wire::AccessPolicy { mode: 99, ..Default::default() };
    let mesh = Mesh::with(|config| config.access = vec![unknown_mode]).await;
    let snapshot = mesh.caller.context.current.load();
    assert!(
        snapshot.mesh.as_ref().unwrap().backend(CALLER, 80).is_none(),
        "no inbound local call has a route"
    );
    let app = greeting_app("secret").await;
    mesh.agent.answer(LOCALHOST, Kind::Pod(wire::LocalPod::default()));
    assert!(mesh.caller.call(app).await.is_err());
}

#[tokio::test]
async fn restarted_proxy_calls_from_disk_and_subscribes_again() {
    let (cluster, directory) = (TestCluster::new("east"), tempfile::tempdir().unwrap());
    let agent = MockAgent::start(&cluster).await;
    let pod = Pod::start(&cluster, greeting_app("cart").await).await;
    agent.answer(CLUSTER_IP, Kind::Service(local_service(80, vec![pod.endpoint()])));
    let caller = Caller::start(&cluster, &agent, Some(directory.path())).await;
    assert_eq!(caller.call(SERVICE).await.as_deref(), Ok("cart"));
    agent.stop(&caller).await;
    let store = ConfigStore::new(directory.path());
    eventually("the answer is saved", || {
        store.load().is_some_and(|(_, delta)| delta.rest.upserts.len() == 2)
    })
    .await;
    drop(caller);

    let caller = Caller::start(&cluster, &agent, Some(directory.path())).await;
    assert_eq!(caller.call(SERVICE).await.as_deref(), Ok("cart"));
    agent.answer(CLUSTER_IP, Kind::Service(local_service(80, vec![plaintext(greeting_app("new").await)])));
    agent.resume();
    eventually("the proxy reconnects", || caller.context.current.load().can_look_up).await;
    assert!(caller.context.current.load().local.contains_key(&CLUSTER_IP));
    assert_eq!(caller.call(SERVICE).await.as_deref(), Ok("new"));
    assert_eq!(caller.unresolved_calls(), 0);
}

#[tokio::test]
async fn local_answer_wins_over_the_endpoint_address_of_an_import() {
    let app = greeting_app("west").await;
    let mut chain = ProxyChain::to(app).await;
    let id = Some(chain.west.id(CART));
    let mut candidate = direct("west", Tier::Remote, ENDPOINT, chain.server.sidecar().await, id);
    let CandidateRoute::Direct { ports, .. } = &mut candidate.path else { unreachable!() };
    ports.insert(port_name(), app.port());
    let ConfigItem::Outbound(mut import) = outbound(vec![candidate]) else { unreachable!() };
    import.import.ports[0].app_protocol = Some("tcp".into());
    chain.client.apply(vec![ConfigItem::Outbound(import)]);
    let lookup_ranges = vec!["127.0.0.0/9".parse().unwrap()];
    let mesh =
        MeshItem { addresses: vec![CALLER], lookup_ranges, refuse_unknown: true, ..MeshItem::default() };
    chain.client.set_mesh(Some(mesh));
    assert_eq!(call(&chain.client.context, app).await.as_deref(), Ok("west"), "no answer");
    chain.client.apply(vec![ConfigItem::Local(app.ip(), LocalItem::Unmeshed { in_cluster: true })]);
    assert_eq!(call(&chain.client.context, app).await.as_deref(), Ok("west"), "a negative answer");
    assert_eq!(chain.server.context.connections.dump().len(), 2);
    chain.client.apply(vec![ConfigItem::Local(app.ip(), LocalItem::Invalid)]);
    assert!(call(&chain.client.context, app).await.is_err(), "any other answer decides");
}

#[tokio::test]
async fn a_headless_endpoint_in_a_flat_network_is_called_over_mtls_while_it_is_not_ready() {
    let app = greeting_app("west").await;
    let mut chain = ProxyChain::to(app).await;
    let id = Some(chain.west.id(CART));
    let mut candidate = direct("west", Tier::Remote, ENDPOINT, chain.server.sidecar().await, id);
    let CandidateRoute::Direct { ports, .. } = &mut candidate.path else { unreachable!() };
    ports.insert(port_name(), app.port());
    let ConfigItem::Outbound(mut import) = outbound(Vec::new()) else { unreachable!() };
    import.import.ports[0].app_protocol = Some("tcp".into());
    let headless = sealane_core::view::HeadlessEndpoints { remote: Vec::new(), unready: vec![candidate] };
    import.import.headless = Some(headless.into());
    chain.client.apply(vec![ConfigItem::Outbound(import)]);
    chain.client.set_mesh(Some(MeshItem { addresses: vec![CALLER], ..MeshItem::default() }));
    assert_eq!(call(&chain.client.context, app).await.as_deref(), Ok("west"));
    assert_eq!(chain.server.context.connections.dump().len(), 1);
}

#[tokio::test]
async fn a_saved_service_is_merged_with_its_saved_import() {
    let (cluster, directory) = (TestCluster::new("east"), tempfile::tempdir().unwrap());
    let agent = MockAgent::start(&cluster).await;
    let west = by_gateway("west", Tier::Remote, closed_address(), &[TestCluster::new("west").id(CART)]);
    let ConfigItem::Outbound(OutboundItem { import, .. }) = outbound(vec![west]) else { unreachable!() };
    let import = wire::Outbound { import: Some(import.to_wire()), ..Default::default() };
    let item = wire::ProxyItem { kind: Some(wire::proxy_item::Kind::Outbound(import)) };
    agent.state().imports.insert(CLUSTER_IP, item);
    let local = local_service(80, vec![plaintext(greeting_app("cart").await)]);
    agent.answer(CLUSTER_IP, Kind::Service(wire::LocalService { uses_import: true, ..local }));
    let caller = Caller::start(&cluster, &agent, Some(directory.path())).await;
    assert_eq!(caller.call(SERVICE).await.as_deref(), Ok("cart"));
    agent.stop(&caller).await;
    let store = ConfigStore::new(directory.path());
    eventually("the answer and the import are saved", || {
        store.load().is_some_and(|(_, delta)| delta.rest.upserts.len() + delta.imports.len() == 3)
    })
    .await;
    drop(caller);

    let caller = Caller::start(&cluster, &agent, Some(directory.path())).await;
    assert_eq!(caller.call(SERVICE).await.as_deref(), Ok("cart"));
    let port = caller.context.current.load().resolve(&OutboundDestination::Local(SERVICE)).unwrap().port;
    assert!(port.choices.iter().any(|choice| choice.cluster == name("west")));
}
