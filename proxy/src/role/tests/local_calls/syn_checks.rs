//! A worker's verdicts on queued SYNs. The test acts as the supervisor.

use super::*;
use crate::outbound::syn_check;
use crate::supervisor::SupervisorLink;
use sealane_capture::syn_check::{SynAnswer, SynQuery, SynVerdict};
use sealane_runtime::descriptor_channel::DescriptorChannel;

struct Worker {
    mesh: Mesh,
    channel: DescriptorChannel,
}

impl Worker {
    async fn start() -> Self {
        let cluster = TestCluster::new("east");
        let agent = MockAgent::start(&cluster).await;
        let (channel, theirs) = DescriptorChannel::pair().unwrap();
        let mut link = SupervisorLink::new(DescriptorChannel::pair().unwrap().0);
        link.syn_channel = Some(DescriptorChannel::new(theirs).unwrap());
        let mut context = TestProxy::new(&cluster, WEB).context;
        Arc::get_mut(&mut context).unwrap().supervisor = Some(Arc::new(link));
        tokio::spawn(syn_check::serve(Arc::clone(&context)));
        let caller = Caller::with_context(context, &agent, None).await;
        Worker { mesh: Mesh { cluster, agent, caller }, channel }
    }

    async fn verdict(&self, destination: SocketAddr) -> SynVerdict {
        let query = SynQuery { id: 7, source: SocketAddr::new(CALLER, 40_000), destination };
        self.channel.send(&query.encode(), &[]).await.unwrap();
        let answer = SynAnswer::decode(&self.channel.receive().await.unwrap().0).unwrap();
        assert_eq!(answer.id, query.id);
        answer.verdict
    }

    /// Repeats the query, because the agent's answer may be late.
    async fn expect(&self, destination: SocketAddr, verdict: SynVerdict) {
        let repeat = async { while self.verdict(destination).await != verdict {} };
        assert!(timeout(WAIT_TIMEOUT, repeat).await.is_ok(), "no {verdict:?} for {destination}");
    }
}

fn idle_server(ip: IpAddr) -> (std::net::TcpListener, SocketAddr) {
    let server = std::net::TcpListener::bind((ip, 0)).unwrap();
    server.set_nonblocking(true).unwrap();
    let address = server.local_addr().unwrap();
    (server, address)
}

#[tokio::test]
async fn a_service_is_refused_until_it_has_an_endpoint() {
    let (worker, (server, app)) = (Worker::start().await, idle_server(LOCALHOST));
    worker.mesh.set_endpoints(Vec::new());
    worker.expect(SERVICE, SynVerdict::Refuse).await;
    assert_eq!(last_connection(&worker.mesh.caller.context, "outbound")["service"], "shop/cart");
    worker.mesh.set_endpoints(vec![plaintext(app)]);
    worker.expect(SERVICE, SynVerdict::Accept).await;
    assert_eq!(server.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    let undeclared = idle_server(CLUSTER_IP).1;
    worker.expect(undeclared, SynVerdict::Refuse).await;
}

#[tokio::test]
async fn a_server_outside_the_mesh_sees_one_connection() {
    let (worker, (server, app)) = (Worker::start().await, listener().await);
    let closed = idle_server(app.ip()).1;
    worker.expect(closed, SynVerdict::Refuse).await;
    worker.expect(app, SynVerdict::Accept).await;
    worker.expect(app, SynVerdict::Accept).await;
    server.accept().await.unwrap().0.write_all(b"first").await.unwrap();
    assert_eq!(worker.mesh.caller.call(app).await.as_deref(), Ok("first"));
    assert_eq!(server.into_std().unwrap().accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}

#[tokio::test]
async fn a_silent_server_is_deferred_until_it_answers() {
    let (worker, (server, app)) = (Worker::start().await, listener().await);
    // A listener with a full backlog drops SYNs.
    socket2::SockRef::from(&server).listen(0).unwrap();
    let _waiting = TcpStream::connect(app).await.unwrap();
    worker.expect(app, SynVerdict::Defer).await;
    server.accept().await.unwrap();
    worker.expect(app, SynVerdict::Accept).await;
}

#[tokio::test]
async fn an_address_without_an_answer_is_not_dialled() {
    let (worker, (server, app)) = (Worker::start().await, idle_server(CLUSTER_IP));
    worker.mesh.agent.state().is_silent = true;
    assert_eq!(worker.verdict(app).await, SynVerdict::Accept);
    worker.mesh.agent.stop(&worker.mesh.caller).await;
    assert_eq!(worker.verdict(app).await, SynVerdict::Accept);
    assert_eq!(server.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}

#[tokio::test]
async fn an_address_that_an_egress_policy_refuses_is_not_dialled() {
    let (worker, (server, app)) = (Worker::start().await, idle_server(egress::OTHER_IP));
    worker.mesh.agent.set_egress(&worker.mesh.caller, wire::AccessMode::Enforce, Vec::new()).await;
    assert_eq!(worker.verdict(app).await, SynVerdict::Accept);
    assert_eq!(server.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}
