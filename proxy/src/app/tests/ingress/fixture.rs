//! An ingress with a mock agent, and the items and clients for its tests.

use super::*;
use rustls::pki_types::PrivateKeyDer;
use sealane_ingress::config::{GatewayConfig, VirtualHost, VirtualHostKey};
use sealane_ingress::hostname::HostPattern;
use sealane_route::kind::ObjectKind;
use sealane_route::table::{Backend, PortRoutes, Rule, WeightedBackend};

pub(super) struct TestIngress {
    pub(super) setup: AppFixture,
    pub(super) admin: SocketAddr,
    health: SocketAddr,
    pub(super) drain: Drain,
    tasks: Option<BackgroundTasks>,
    pub(super) version: u64,
}

impl TestIngress {
    pub(super) async fn start(first: wire::IngressDelta) -> Self {
        let mut ingress = Self::stopped(first).await;
        ingress.restart().await;
        ingress
    }

    pub(super) async fn stopped(first: wire::IngressDelta) -> Self {
        let (path, lifetime) = ("ns/shop/sa/sealane-ingress-public", Duration::from_secs(3600));
        let setup = AppFixture::of(path, lifetime, |cluster| vec![peer_item(cluster)]).await;
        *setup.agent.ingress.lock().unwrap() = Some(first);
        let (admin, health) = (closed_address(), closed_address());
        TestIngress { setup, admin, health, drain: Drain::default(), tasks: None, version: 3 }
    }

    pub(super) async fn restart(&mut self) {
        std::mem::take(&mut self.drain).kill();
        self.tasks = None;
        settle().await;
        let directory = self.setup.directory.path().display();
        let args = format!(
            "proxy --role ingress --gateway public --listen-address 127.0.0.1 --admin {} --health-listen {} \
             --token-file {directory}/token --dir {directory}/state --key-dir {directory}/keys",
            self.admin, self.health
        );
        self.tasks =
            Some(serve(Args::try_parse_from(args.split(' ')).unwrap(), self.drain.clone()).await.unwrap());
    }

    /// Sends a delta, and waits until it is applied.
    pub(super) async fn change(&mut self, delta: wire::IngressDelta) {
        self.version += 1;
        send_delta(&self.setup.agent, self.version, delta).await;
        eventually("the delta is applied", || self.report().0 == self.version).await;
    }

    /// The version and the error in the last report to the agent.
    pub(super) fn report(&self) -> (u64, String) {
        self.setup.agent.applied.lock().unwrap().last().cloned().unwrap_or_default()
    }

    pub(super) async fn health(&self, path: &str) -> u16 {
        get(self.health, path).await.0
    }

    pub(super) async fn expect_refusal(&self, reason: &str) {
        let series = format!("turned_away_total{{reason=\"{reason}\"}}");
        poll_until_ok(async || {
            let metrics = get(self.admin, "/metrics").await.1;
            metrics.contains(&series).then_some(()).ok_or(format!("no {series} in {metrics}"))
        })
        .await;
    }
}

pub(super) async fn send_delta(agent: &MockAgent, version: u64, delta: wire::IngressDelta) {
    let revision = Some(types::Revision { generation: 1, index: 9 });
    let delta = wire::ProxyDelta { version, revision, ingress: Some(delta), ..Default::default() };
    let replies = agent.replies.lock().unwrap().as_ref().unwrap().upgrade().unwrap();
    replies.send(Ok(wire::ProxyReply { kind: Some(wire::proxy_reply::Kind::Delta(delta)) })).await.unwrap();
}

/// A listener whose Secret has the name of its host. An empty host stands for all.
pub(super) fn listener_at(address: SocketAddr, protocol: ListenerProtocol, host: &str) -> Listener {
    Listener {
        name: format!("{host}:{}", address.port()),
        port: address.port(),
        protocol,
        hostname: HostPattern::parse(host).unwrap_or_default(),
        certificates: vec![host.to_owned()],
        client_validation: None,
    }
}

/// Listeners that all lead to `app`.
pub(super) fn gateway_delta(
    listeners: Vec<Listener>,
    settings: IngressSettings,
    app: SocketAddr,
) -> wire::IngressDelta {
    let backend =
        Backend::Local { service: "shop/cart".parse().unwrap(), address: ([0, 0, 0, 0], 80).into() };
    let rule = Rule {
        route: "shop/cart".to_owned(),
        index: 0,
        name: None,
        matches: Vec::new(),
        server_names: Vec::new(),
        filters: Default::default(),
        backends: vec![WeightedBackend { backend, weight: 1, filters: Default::default() }],
        timeouts: Default::default(),
        retry: None,
        policies: Vec::new(),
        session_persistence: None,
    };
    let host = |listener: &Listener| {
        let key = VirtualHostKey { listener: listener.name.clone(), hostname: HostPattern::ANY };
        let tables = vec![PortRoutes { kind: ObjectKind::TcpRoute, rules: vec![rule.clone()] }];
        serde_json::to_vec(&VirtualHost { key, tables }).unwrap()
    };
    wire::IngressDelta {
        virtual_hosts: listeners.iter().map(host).collect(),
        gateway: Some(serde_json::to_vec(&GatewayConfig { listeners, settings, is_missing: false }).unwrap()),
        ..endpoints_delta(&[app])
    }
}

pub(super) fn endpoints_delta(apps: &[SocketAddr]) -> wire::IngressDelta {
    let endpoint = |app: &SocketAddr| wire::LocalEndpoint {
        address: vec![127, 0, 0, 1],
        app_port: app.port().into(),
        ..Default::default()
    };
    let ports = vec![wire::LocalServicePort {
        port: 80,
        endpoints: apps.iter().map(endpoint).collect(),
        ..Default::default()
    }];
    let service = Some(wire::LocalService { service: service_key(), ports, ..Default::default() });
    wire::IngressDelta {
        backends: vec![wire::IngressBackend { service, ..Default::default() }],
        ..Default::default()
    }
}

/// A self-signed certificate in a Secret with the name of its host.
pub(super) fn certificate(host: &str) -> wire::IngressCertificate {
    certificate_with(host, &rcgen::PKCS_ECDSA_P256_SHA256)
}

pub(super) fn certificate_with(
    host: &str,
    algorithm: &'static rcgen::SignatureAlgorithm,
) -> wire::IngressCertificate {
    let key = rcgen::KeyPair::generate_for(algorithm).unwrap();
    let leaf = rcgen::CertificateParams::new([host.to_owned()]).unwrap().self_signed(&key).unwrap();
    wire::IngressCertificate {
        name: host.to_owned(),
        chain: vec![leaf.der().to_vec()],
        key: key.serialize_der(),
    }
}

/// A client that trusts only `server`. It splits its ClientHello into several records.
pub(super) fn client(
    version: &'static rustls::SupportedProtocolVersion,
    server: &wire::IngressCertificate,
    own: Option<&wire::IngressCertificate>,
) -> TlsConnector {
    client_with_provider(web_client_provider(), version, server, own)
}

pub(super) fn client_with_provider(
    provider: CryptoProvider,
    version: &'static rustls::SupportedProtocolVersion,
    server: &wire::IngressCertificate,
    own: Option<&wire::IngressCertificate>,
) -> TlsConnector {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(server.chain[0].clone().into()).unwrap();
    let builder = rustls::ClientConfig::builder_with_provider(Arc::new(provider));
    let builder = builder.with_protocol_versions(&[version]).unwrap().with_root_certificates(roots);
    let mut config = match own.cloned() {
        Some(own) => builder
            .with_client_auth_cert(
                vec![own.chain[0].clone().into()],
                PrivateKeyDer::try_from(own.key).unwrap(),
            )
            .unwrap(),
        None => builder.with_no_client_auth(),
    };
    config.max_fragment_size = Some(64);
    Arc::new(config).into()
}

pub(super) async fn connect(
    client: &TlsConnector,
    address: SocketAddr,
    name: &'static str,
) -> io::Result<TlsStream<TcpStream>> {
    client.connect(name.try_into().unwrap(), TcpStream::connect(address).await?).await
}

/// Calls [`echo_at_end`], which needs a half-close.
pub(super) async fn echo(stream: &mut (impl AsyncReadExt + AsyncWriteExt + Unpin)) -> io::Result<()> {
    stream.write_all(b"there").await?;
    stream.shutdown().await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    assert_eq!(answer, "there and back");
    Ok(())
}

/// Calls [`echo_at_end`] on a new TLS connection; `None` if that fails.
pub(super) async fn call(
    client: &TlsConnector,
    address: SocketAddr,
    name: &'static str,
) -> Option<HandshakeKind> {
    let mut stream = connect(client, address, name).await.ok()?;
    echo(&mut stream).await.ok()?;
    stream.get_ref().1.handshake_kind()
}
