//! Sidecars that come by themselves: a webhook of the API server adds one to each pod that asks for it.
//!
//! `options` reads what a pod and its namespace ask for, `sizing` and `uid` fit the sidecar to them, `inbound` plans inbound capture, `plan`
//! chooses the variant, and `patch` builds it. `reinvocation` handles reinvocation, and `strip` the sidecar of a saved pod. All these are pure.
//! `injector` drives them with the API server's answers from `dry_run`. `server` is the HTTPS server, `webhook_config` publishes its certificate,
//! and `namespaces` says which namespaces need the cluster's roots.
//!
//! Law: injection never makes a valid pod invalid. A pod that cannot get a sidecar is admitted as it is, with the reason in an
//! annotation. Only with the `failurePolicy` `Fail` is a pod refused, and only while the agent cannot decide.

mod dry_run;
mod inbound;
mod injector;
mod namespaces;
mod options;
mod patch;
mod plan;
mod reinvocation;
mod resources;
mod server;
mod sizing;
mod strip;
mod uid;
mod webhook_config;

pub use namespaces::follow as follow_namespaces;
pub use resources::{Amounts, Resources};

use clap::Args as ClapArgs;
use sealane_agent_identity::ca::{Ca, CaError};
use sealane_agent_identity::root_rotation::reconciler::Published;
use sealane_agent_identity::workload::audience;
use sealane_agent_k8s::Bell;
use sealane_agent_k8s::leader_election::Leadership;
use sealane_agent_model::index::Index;
use sealane_core::name::{DnsName, NameError, Namespace, TrustDomain};
use sealane_core::net::cidr::Cidr;
use sealane_trust::tls::Identity;
use std::net::SocketAddr;
use std::sync::{Arc, RwLock};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The annotation with the fingerprint of the configuration that a sidecar was injected for.
const INJECTED_BY: &str = "sealane.dev/injected-by";
/// Where a sidecar listens: for other proxies, for what the kernel redirects, and for probes and metrics.
const INBOUND: u16 = 15_008;
const CAPTURE: u16 = 15_001;
const ADMIN: u16 = 15_020;
/// From where a sidecar tests whether its pod's connections come to it.
const TEST: u16 = 15_003;
/// And where a policy minds callers that do not encrypt: for those that the kernel redirects, and for the kubelet's probes of the
/// application.
const CAPTURE_INBOUND: u16 = 15_006;
const PROBES: u16 = 15_021;

/// How sidecars are added to pods.
#[derive(Debug, Clone, PartialEq, Eq, ClapArgs)]
pub struct InjectArgs {
    /// The address to listen on for the API server, which asks there for the sidecars of new pods (HTTPS). Only for --source
    /// kubernetes [default: no sidecars are added].
    #[arg(
        long,
        value_name = "ADDR",
        requires = "sidecar_image",
        value_parser = sealane_runtime::acceptor::address
    )]
    pub inject_listen: Option<SocketAddr>,
    /// The image of the sidecars: that of this program.
    #[arg(long, value_name = "IMAGE", requires = "inject_listen")]
    pub sidecar_image: Option<String>,
    /// When nodes pull the image: Always, IfNotPresent or Never [default: as Kubernetes does it for such an image].
    #[arg(long, value_name = "POLICY", requires = "inject_listen")]
    pub sidecar_pull_policy: Option<String>,
    /// What a sidecar is given, unless its pod says otherwise.
    #[arg(long, value_name = "AMOUNTS", default_value = "cpu=10m,memory=24Mi")]
    pub sidecar_requests: Amounts,
    /// What a sidecar may take, unless its pod says otherwise.
    #[arg(long, value_name = "AMOUNTS", default_value = "memory=256Mi")]
    pub sidecar_limits: Amounts,
    /// A range of addresses (CIDR) of the cluster's Services: sidecars carry the connections that go there. Repeat the option for
    /// several ranges [default: the API server tells].
    #[arg(long = "service-range", value_name = "CIDR", requires = "inject_listen")]
    pub service_ranges: Vec<Cidr>,
}

/// What every sidecar is made with.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Settings {
    image: String,
    pull_policy: Option<String>,
    /// HOST:PORT of the agents.
    agent: String,
    /// Whom a pod's ServiceAccount token is for.
    audience: String,
    resources: Resources,
}

/// All that the webhook needs.
pub struct Webhook {
    /// The way to the API server.
    pub client: kube::Client,
    /// How people of the cluster are told.
    pub bell: Option<Bell>,
    /// The objects of the cluster, with the policies that apply to pods from their start on.
    pub index: Arc<RwLock<Index>>,
    /// Where the agents are.
    pub namespace: Namespace,
    /// Where proxies reach them, as HOST:PORT.
    pub agent: String,
    /// The cluster's trust domain.
    pub trust_domain: TrustDomain,
    /// The addresses of the cluster's Services; empty until they are known.
    pub ranges: watch::Receiver<Vec<Cidr>>,
    /// Who signs the webhook's certificate.
    pub ca: Arc<Ca>,
    /// How long that is valid.
    pub life: Duration,
    /// The roots by which the API server knows it.
    pub roots: watch::Receiver<Published>,
    /// Of several replicas one writes.
    pub leadership: Leadership,
    /// Where it tells why new pods do not get their sidecars yet. Until then the agent is not ready.
    pub awaited: watch::Sender<Option<String>>,
}

/// The webhook could not be begun.
#[derive(Debug, thiserror::Error)]
pub enum InjectError {
    /// There is no certificate for it.
    #[error("cannot make a certificate for the webhook that adds sidecars")]
    Certificate(#[from] CaError),
    /// Its Service has no name that a certificate can have.
    #[error("the webhook that adds sidecars has no name")]
    Name(#[from] NameError),
}

impl Webhook {
    /// Serves until stopped. What is wrong with the certificate is found before.
    ///
    /// # Errors
    /// When there is no certificate.
    pub fn begin(
        self,
        listener: TcpListener,
        args: &InjectArgs,
        stop: CancellationToken,
    ) -> Result<impl Future<Output = ()> + Send + use<>, InjectError> {
        let name = DnsName::parse(&format!("{}.{}.svc", webhook_config::SERVICE, self.namespace))?;
        let (issued, key) = self.ca.named(&name, self.life)?;
        let identity = Identity::new(issued.chain, &key).map_err(CaError::from)?;
        let settings = Arc::new(Settings {
            image: args.sidecar_image.clone().unwrap_or_default(),
            pull_policy: args.sidecar_pull_policy.clone(),
            agent: self.agent,
            audience: audience(&self.trust_domain),
            resources: Resources {
                requests: args.sidecar_requests.clone(),
                limits: args.sidecar_limits.clone(),
            },
        });
        let fails_open = watch::Sender::new(false);
        let webhook = injector::Injector::new(
            self.client.clone(),
            settings,
            self.index,
            self.ranges,
            fails_open.subscribe(),
        );
        // Before anybody can find the agent ready.
        self.awaited.send_replace(Some(webhook_config::UNTOLD.to_owned()));
        Ok(async move {
            tokio::join!(
                server::serve(listener, identity.clone(), webhook, stop.clone()),
                server::renew(self.ca, identity, (name, self.life), stop.clone()),
                webhook_config::keep(
                    self.client,
                    self.bell,
                    self.roots,
                    (self.leadership, self.awaited),
                    fails_open,
                    stop
                ),
            );
        })
    }
}
