//! A worker of the node proxy looks imports up. The import has no endpoint, so a call to it is reset. An application listens at
//! its address, and answers the calls that bypass the import.

use super::*;
use crate::config::subscriptions::SUBSCRIPTION_IDLE_TIMEOUT;
use crate::supervisor::SupervisorLink;
use prost::Message;
use sealane_runtime::descriptor_channel::DescriptorChannel;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;

/// An address in the ranges of the imports, and outside those of the cluster.
const IMPORT_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 200, 0, 1));
const BYPASSED: &str = "the call bypassed the import";

struct Worker {
    agent: MockAgent,
    caller: Caller,
    import: SocketAddr,
}

impl Worker {
    async fn start() -> Self {
        Self::with(|_, _| ()).await
    }

    /// `configure` may change the agent's mesh configuration, and take the supervisor's import away.
    async fn with(configure: impl FnOnce(&mut wire::MeshConfig, &mut Option<wire::ProxyItem>)) -> Self {
        let (cluster, import) = (TestCluster::new("east"), app_at(IMPORT_IP, BYPASSED).await);
        let (agent, item) = (MockAgent::start(&cluster).await, import_item(import));
        let mut fallback = Some(item.clone());
        {
            let mut state = agent.state();
            state.mesh.import_lookups =
                Some(wire::ImportLookups { ranges: vec!["127.200.0.0/16".to_owned()] });
            state.mesh.refuse_unknown = true;
            state.imports.insert(IMPORT_IP, item);
            configure(&mut state.mesh, &mut fallback);
        }
        let (supervisor, theirs) = DescriptorChannel::pair().unwrap();
        if let Some(item) = fallback {
            tokio::spawn(answer_queries(supervisor, item));
        }
        let mut context = TestProxy::new(&cluster, WEB).context;
        let link = SupervisorLink::new(DescriptorChannel::new(theirs).unwrap());
        Arc::get_mut(&mut context).unwrap().supervisor = Some(Arc::new(link));
        Worker { caller: Caller::with_context(context, &agent, None).await, agent, import }
    }

    fn has_import(&self) -> bool {
        self.caller.context.current.load().outbound.contains_key(&service())
    }

    async fn assert_calls_the_import(&self) {
        assert_ne!(self.caller.call(self.import).await.as_deref(), Ok(BYPASSED));
        assert_eq!(last_connection(&self.caller.context, "outbound")["service"], "shop/cart");
        assert_eq!(self.caller.unresolved_calls(), 0);
    }

    /// Sends a delta with these deletes, and waits until the worker has applied it.
    async fn send(&self, full: bool, deletes: Vec<Vec<u8>>) {
        let mut changes = self.caller.context.current.changes();
        self.agent.state().send(full, &[], deletes);
        changes.changed().await.unwrap();
    }
}

fn import_item(address: SocketAddr) -> wire::ProxyItem {
    let ConfigItem::Outbound(OutboundItem { mut import, .. }) = outbound(Vec::new()) else { unreachable!() };
    (import.ports[0].name, import.ports[0].port) = (PortName::parse("db").unwrap(), address.port());
    let (import, addresses) = (Some(import.to_wire()), vec![field::address_bytes(address.ip())]);
    let outbound = wire::Outbound { import, addresses, ..Default::default() };
    wire::ProxyItem { kind: Some(wire::proxy_item::Kind::Outbound(outbound)) }
}

async fn answer_queries(channel: DescriptorChannel, item: wire::ProxyItem) {
    while let Ok((bytes, _)) = channel.receive().await {
        let kind = wire::WorkerMessage::decode(&bytes[..]).unwrap().kind;
        let Some(wire::worker_message::Kind::Imports(query)) = kind else { continue };
        let found = (query.address == field::address_bytes(IMPORT_IP)).then(|| item.encode_to_vec());
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&wire::ImportItems { items: found.into_iter().collect() }.encode_to_vec(), 0)
            .unwrap();
        let answer = wire::SupervisorAnswer { id: query.id, ..Default::default() };
        channel.send(&answer.encode_to_vec(), &[file.as_fd()]).await.unwrap();
    }
}

#[tokio::test]
async fn an_import_is_held_only_while_it_is_called() {
    let worker = Worker::start().await;
    assert!(!worker.has_import());
    worker.assert_calls_the_import().await;
    eventually("the idle import is dropped", || {
        worker.caller.context.current.subscriptions.expire(Instant::now() + SUBSCRIPTION_IDLE_TIMEOUT);
        !worker.has_import()
    })
    .await;
    worker.assert_calls_the_import().await;
}

#[tokio::test]
async fn the_first_call_to_an_import_needs_no_agent() {
    for is_down in [true, false] {
        let worker = Worker::start().await;
        worker.agent.state().is_silent = true;
        if is_down {
            worker.agent.stop(&worker.caller).await;
            let outside = app_at([127, 200, 0, 2].into(), "outside the mesh").await;
            assert_eq!(worker.caller.call(outside).await.as_deref(), Ok("outside the mesh"));
        }
        worker.assert_calls_the_import().await;
    }
}

#[tokio::test]
async fn a_kept_answer_keeps_its_import_until_the_next_answer() {
    // The agent sent these deltas before it learned that the address is subscribed.
    for (full, deletes) in [(true, Vec::new()), (false, vec![field::address_bytes(IMPORT_IP)])] {
        let worker = Worker::start().await;
        worker.assert_calls_the_import().await;
        worker.send(full, deletes).await;
        assert!(worker.has_import());
        worker.agent.state().imports.clear();
        worker.agent.state().send(false, &[IMPORT_IP], Vec::new());
        eventually("the import that no longer exists is dropped", || !worker.has_import()).await;
    }
}

#[tokio::test]
async fn a_call_is_refused_if_neither_agent_nor_supervisor_answers() {
    let worker = Worker::with(|mesh, fallback| (mesh.refuse_unknown, *fallback) = (false, None)).await;
    worker.agent.stop(&worker.caller).await;
    assert_eq!(worker.caller.call(worker.import).await, Err(ErrorKind::ConnectionReset));
    assert_eq!(worker.caller.unresolved_calls(), 1);
}

#[tokio::test]
async fn the_fallback_does_not_admit_another_port_of_a_local_address() {
    let worker = Worker::with(|mesh, _| mesh.lookup_ranges.push("127.200.0.0/16".to_owned())).await;
    worker.agent.stop(&worker.caller).await;
    worker.assert_calls_the_import().await;
    assert_eq!(worker.caller.call(app_at(IMPORT_IP, BYPASSED).await).await, Err(ErrorKind::ConnectionReset));
}

#[tokio::test]
async fn a_worker_subscribes_to_the_imports_that_an_older_agent_sent_unasked() {
    let worker = Worker::with(|mesh, _| mesh.import_lookups = None).await;
    worker.agent.state().send(false, &[IMPORT_IP], Vec::new());
    eventually("the import arrives", || worker.has_import()).await;
    worker.assert_calls_the_import().await;
    assert_eq!(worker.caller.context.current.subscriptions.begin_stream(), [IMPORT_IP]);
}
