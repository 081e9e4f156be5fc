//! The proxy's command-line arguments.

use super::spare_worker::SpareWorker;
use crate::config::snapshot::ImportPort;
use crate::identity::PodFiles;
use crate::listen::app_health::probe::AppProbe;
use crate::telemetry::capture_check::CaptureTestTarget;
use clap::{Parser, ValueEnum};
use sealane_core::identity::SpiffeId;
use sealane_core::labels::{HTTP_MAX_HEAD_BYTES, HTTP_MAX_HEADERS, HTTP_MAX_STREAMS};
use sealane_core::name::{NameError, Namespace, ServiceKey};
use sealane_core::net::cidr::Cidr;
use sealane_core::time::parse_duration;
use sealane_http::Limits;
use sealane_ingress::config::NAME_PREFIX;
use sealane_log::LogArgs;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::num::{NonZeroU32, NonZeroUsize};
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// Runs a Sealane proxy. A sidecar encrypts and authorizes the connections of one pod. A gateway forwards connections from
/// other networks into its cluster. An ingress serves a Gateway of Gateway API to clients outside the mesh.
#[derive(Debug, Clone, Parser)]
#[command(name = "sealane-proxy", version, after_help = EXAMPLES)]
pub struct Args {
    /// Whether this proxy is a sidecar, a gateway or an ingress.
    #[arg(long, value_enum)]
    pub(crate) role: Role,
    /// The file with a token from `sealane agent workload-token`. The proxy uses the token once to get its identity, and
    /// does not need it again while --dir holds that identity. A new token gets a new identity.
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// If the proxy needs the token but --token-file does not exist yet, wait for the file instead of stopping with an
    /// error.
    #[arg(long, requires = "token_file")]
    pub(crate) wait_for_token: bool,
    /// The file with a ServiceAccount token of this proxy's pod, instead of --token-file: a projected token with the
    /// audience sealane.dev/TRUST-DOMAIN. The proxy gets its identity with it, and renews it as long as the pod exists. It
    /// needs no --dir then. A gateway gets its identity only under the ServiceAccount sealane-gateway in the agent's
    /// namespace.
    #[arg(long, value_name = "FILE", conflicts_with = "token_file", requires_all = ["agent", "agent_root_file"])]
    pub(crate) service_account_token_file: Option<PathBuf>,
    /// The PEM file with this cluster's root certificate, which the proxy uses to verify the agent.
    #[arg(long, value_name = "FILE", requires = "service_account_token_file")]
    pub(crate) agent_root_file: Option<PathBuf>,
    /// The directory for the proxy's identity and its last configuration, so that it can restart while the agent is down. It
    /// is created with mode 0700.
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// The address of the agent, instead of the one in the token. Repeat the option for several addresses. Once the agent
    /// has responded there, the proxy saves the addresses in --dir.
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) agent: Vec<String>,
    /// The pod that this sidecar or ingress belongs to.
    #[arg(long, value_name = "NAMESPACE/NAME")]
    pub(crate) pod: Option<PodName>,
    /// The address to listen on for connections from other proxies. For a sidecar, the port must be the one in the
    /// pod's annotation sealane.dev/inbound-port.
    #[arg(long, value_name = "ADDR", value_parser = sealane_runtime::acceptor::parse_listen_address)]
    #[arg(required_if_eq_any = [("role", "sidecar"), ("role", "gateway")])]
    pub(crate) inbound: Option<SocketAddr>,
    /// The Gateway that this ingress serves, in the namespace of the proxy's identity. Its parameters set the limits for
    /// clients.
    #[arg(long, value_name = "NAME", required_if_eq("role", "ingress"), value_parser = parse_gateway_name)]
    #[arg(conflicts_with_all = ["max_connections_per_source", "max_rate_per_source", "http_max_head_bytes", "http_max_streams"])]
    pub(crate) gateway: Option<String>,
    /// The IP address at which an ingress opens the ports of its Gateway [default: all addresses].
    #[arg(long, value_name = "IP")]
    pub(crate) listen_address: Option<IpAddr>,
    /// The address at which an ingress answers the health checks of load balancers: GET /healthz, or /healthz?host=NAME.
    #[arg(long, value_name = "ADDR", value_parser = sealane_runtime::acceptor::parse_listen_address)]
    pub(crate) health_listen: Option<SocketAddr>,
    /// The directory in which an ingress saves its configuration with the Gateway's private keys, so that it can restart
    /// while the agent is down. Use a file system in memory. These keys are never saved in --dir.
    #[arg(long, value_name = "DIR")]
    pub(crate) key_dir: Option<PathBuf>,
    /// The directory with the client certificates that a gateway presents to outside hosts: NAMESPACE/NAME/tls.crt and tls.key for
    /// each ForeignService with `tls.clientCertificate`.
    #[arg(long, value_name = "DIR")]
    pub(crate) exit_certificates: Option<PathBuf>,
    /// The address at which other proxies reach --inbound, if it differs.
    #[arg(long, value_name = "ADDR", value_parser = sealane_runtime::acceptor::parse_listen_address)]
    pub(crate) advertise: Option<SocketAddr>,
    /// The address to listen on for /livez, /readyz and /metrics, and for clients on a loopback address also /config,
    /// /connections and POST /drain.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:0", value_parser = sealane_runtime::acceptor::parse_listen_address)]
    pub(crate) admin: SocketAddr,
    /// This sidecar's pod is meshed: report ready only once the agent has sent the configuration for calls inside the
    /// cluster.
    #[arg(long)]
    pub(crate) mesh: bool,
    /// Run as a worker of the node proxy, whose supervisor passes the listeners over standard input.
    #[arg(long, hide = true, requires_all = ["mesh", "capture", "capture_inbound"])]
    pub(crate) node_worker: bool,
    /// Serve the SPIFFE Workload API (X.509) on a Unix socket at PATH. Every process that can reach the socket gets this
    /// sidecar's certificate and private key.
    #[arg(long, value_name = "PATH")]
    pub(crate) workload_api: Option<PathBuf>,
    /// Listen on the address and ports of every import.
    #[arg(long)]
    pub(crate) listen_imports: bool,
    /// Listen on ADDR, and forward its connections to one port of one import. Repeat the option for several imports.
    #[arg(long, value_name = "NAMESPACE/NAME:PORT=ADDR")]
    pub(crate) outbound: Vec<OutboundListenerArg>,
    /// Listen on ADDR for connections that a firewall rule redirects to the proxy. The proxy handles
    /// connections to imports. In a meshed pod, it also handles connections to Services and to meshed pods.
    /// Other connections pass through unchanged. The rule must exclude the proxy's own connections: by the
    /// user that the proxy runs as, or by the mark 0x5ea1, which the proxy sets if it has CAP_NET_ADMIN.
    #[arg(long, value_name = "ADDR", value_parser = sealane_runtime::acceptor::parse_listen_address)]
    pub(crate) capture: Option<SocketAddr>,
    /// Forward the DNS queries that `sealane capture --capture-dns` redirects, and learn the addresses of outside hosts from
    /// the answers.
    #[arg(long, requires = "capture")]
    pub(crate) capture_dns: bool,
    /// The file with the nameservers and search domains for outside hosts. It is read at startup [default: /etc/resolv.conf].
    #[arg(long, value_name = "FILE")]
    pub(crate) resolv_conf: Option<PathBuf>,
    /// The file with fixed addresses of outside hosts. It is read at startup [default: /etc/hosts].
    #[arg(long, value_name = "FILE")]
    pub(crate) hosts_file: Option<PathBuf>,
    /// Connect from PORT to this address of a Service, at startup and then every hour, and report to the agent if the
    /// connection does not arrive at --capture. The firewall rule must redirect what the proxy sends from this port.
    #[arg(long, value_name = "PORT=HOST:PORT", requires = "capture")]
    pub(crate) test_capture: Option<CaptureTestTarget>,
    /// Do not connect to the agent or become ready until `sealane capture --wait-for-admin-port` has written its rules in this
    /// network namespace. Injected sidecars have this option.
    #[arg(long, requires = "test_capture")]
    pub(crate) wait_for_capture: bool,
    /// Listen on ADDR for connections to the application's own ports that a firewall rule redirects to the proxy. They come
    /// from callers without a proxy, and the pod's access policies decide whether they are allowed, reported or denied. The
    /// rule must exclude the proxy's own ports, and connections from the pod itself.
    #[arg(long, value_name = "ADDR", value_parser = sealane_runtime::acceptor::parse_listen_address)]
    pub(crate) capture_inbound: Option<SocketAddr>,
    /// The ports that the firewall rule redirects to --capture-inbound, unless it redirects all. The proxy reports to the agent if
    /// a policy needs another port.
    #[arg(long, value_name = "PORT,...", value_delimiter = ',', value_parser = parse_listed_port, requires = "capture_inbound")]
    pub(crate) capture_inbound_ports: Vec<u16>,
    /// Add the header sealane-client-id, with the caller's SPIFFE ID, to HTTP requests to these ports of the application,
    /// and remove what callers send under that name. These ports then accept only HTTP. A caller that bypasses the proxy can
    /// forge the header, so use --capture-inbound too.
    #[arg(long, value_name = "PORT,...", value_delimiter = ',', value_parser = parse_listed_port)]
    pub(crate) identity_header_ports: Vec<u16>,
    /// Listen on this port, at the IP address of --inbound, for HTTP requests to /app-health/CONTAINER/KIND, and answer them
    /// by probing the application (--app-probe). The kubelet uses this port in pods that reject callers without a proxy.
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) probe_port: Option<u16>,
    /// An application probe that --probe-port serves, written as in the pod's manifest but with a numeric port. Repeat the
    /// option for several probes. For an HTTP lifecycle hook, KIND is postStart/TOKEN or preStop/TOKEN, with a secret TOKEN.
    #[arg(long, value_name = "CONTAINER/KIND=JSON", requires = "probe_port")]
    pub(crate) app_probe: Vec<AppProbe>,
    /// Probe the other clusters, and report the results to the agent. A gateway always does this.
    #[arg(long)]
    pub(crate) probe: bool,
    /// How long the proxy still accepts connections after SIGTERM, while /readyz already fails. This gives load balancers
    /// time to switch to another proxy. --drain-timeout starts afterwards. A second SIGTERM ends this time early.
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = parse_duration)]
    pub(crate) linger: Duration,
    /// How long open connections may continue after SIGTERM. Until they have ended, local applications can open new outbound
    /// connections. A second SIGTERM closes all at once.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    pub(crate) drain_timeout: Duration,
    /// How long an open connection may continue after the called service is no longer exported, or the caller's cluster
    /// may no longer import it.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_duration)]
    pub(crate) revoked_timeout: Duration,
    /// The number of worker threads [default: the number of cores, at most 2].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=256))]
    pub(crate) workers: Option<u16>,
    /// The maximum number of open connections at --inbound. The same limit applies separately to connections of local
    /// applications to imports, and to their other connections.
    #[arg(long, value_name = "N", default_value = "20000")]
    pub(crate) max_connections: NonZeroUsize,
    /// The maximum number of open connections at --inbound from one source address. At the gateway ports for pods without a
    /// proxy, one pod is limited to a tenth of --max-connections.
    #[arg(long, value_name = "N", default_value = "10000")]
    pub(crate) max_connections_per_source: NonZeroUsize,
    /// The maximum number of new connections per second at --inbound from one source address.
    #[arg(long, value_name = "N", default_value = "20000")]
    pub(crate) max_rate_per_source: NonZeroU32,
    /// Accept connections at --inbound only from this range of source addresses. Repeat the option for several ranges
    /// [default: all addresses].
    #[arg(long, value_name = "CIDR")]
    pub(crate) allow_from: Vec<Cidr>,
    /// Require a PROXY protocol header on connections from this address range (load balancers) to a gateway's --inbound.
    /// All limits apply to the client address in the header. Repeat the option for several ranges.
    #[arg(long, value_name = "CIDR")]
    pub(crate) proxy_protocol_from: Vec<Cidr>,
    /// The maximum number of pipes for forwarding data inside the kernel (splicing); 0 turns splicing off.
    #[arg(long, value_name = "N", default_value_t = 512)]
    pub(crate) max_pipes: usize,
    /// The maximum size of an HTTP request head or response head, and of trailers, from 8192 to 1048576.
    #[arg(long, value_name = "BYTES", default_value_t = Limits::DEFAULT.max_head_bytes, value_parser = |text: &str| HTTP_MAX_HEAD_BYTES.parse(text).map(|bytes| bytes as usize))]
    pub(crate) http_max_head_bytes: usize,
    /// The maximum number of headers in an HTTP/1 head, from 32 to 10000.
    #[arg(long, value_name = "N", default_value_t = Limits::DEFAULT.max_headers, value_parser = |text: &str| HTTP_MAX_HEADERS.parse(text).map(|headers| headers as usize))]
    pub(crate) http_max_headers: usize,
    /// The maximum number of concurrent streams on a client's HTTP/2 connection, from 16 to 8192.
    #[arg(long, value_name = "N", default_value_t = Limits::DEFAULT.max_streams, value_parser = |text: &str| HTTP_MAX_STREAMS.parse(text))]
    pub(crate) http_max_streams: u32,
    /// Logging options.
    #[command(flatten)]
    pub(crate) log: LogArgs,
}

const EXAMPLES: &str = "Examples:
  A sidecar with one import on a local port:
    sealane proxy --role sidecar --token-file token --dir state --pod shop/cart-0 \\
      --inbound 10.0.0.7:15008 --outbound shop/stock:80=127.0.0.1:8081
  A gateway:
    sealane proxy --role gateway --token-file token --dir state --inbound 0.0.0.0:15443
  An ingress, with a token for the ServiceAccount sealane-ingress-public:
    sealane proxy --role ingress --gateway public --token-file token --dir state \\
      --key-dir /run/sealane-keys --health-listen 0.0.0.0:15021";

/// The role of a proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Role {
    /// Proxies the traffic of one pod.
    Sidecar,
    /// Accepts connections from other networks into its cluster.
    Gateway,
    /// Serves a Gateway of Gateway API to clients outside the mesh.
    Ingress,
}

impl Role {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Role::Sidecar => "sidecar",
            Role::Gateway => "gateway",
            Role::Ingress => "ingress",
        }
    }

    /// Rejects the identity of another role, for which the agent would send no configuration.
    ///
    /// # Errors
    /// Fails if the identity is for the other role. The error says how to get the right identity.
    fn check_identity(self, id: &SpiffeId, credential: CredentialKind) -> anyhow::Result<()> {
        let of_gateway = *id == SpiffeId::gateway(id.trust_domain());
        let (role, token, account) = match self {
            Role::Gateway if !of_gateway => {
                ("a gateway", "--gateway", "the ServiceAccount sealane-gateway in the agent's namespace")
            }
            Role::Sidecar if of_gateway => (
                "a sidecar",
                "--namespace and --service-account",
                "a ServiceAccount other than the gateways'",
            ),
            Role::Ingress
                if !id.workload_name().is_some_and(|(_, account)| account.starts_with(NAME_PREFIX)) =>
            {
                (
                    "an ingress",
                    "the Gateway's --namespace and --service-account sealane-ingress-GATEWAY",
                    "the ServiceAccount sealane-ingress-GATEWAY in the Gateway's namespace",
                )
            }
            Role::Gateway | Role::Sidecar | Role::Ingress => return Ok(()),
        };
        if credential == CredentialKind::ServiceAccount {
            anyhow::bail!("the identity {id} is not for {role}: run its pod under {account}");
        }
        anyhow::bail!(
            "the identity {id} is not for {role}: use another --dir for this proxy, and a token from `sealane agent \
             workload-token` with {token}"
        )
    }
}

/// The credential that a proxy presents to the agent to get its identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CredentialKind {
    /// A workload token.
    Token,
    /// The ServiceAccount token of the proxy's pod.
    ServiceAccount,
}

impl Args {
    /// The first given flag that does not apply to this role, and the reason.
    pub(crate) fn inapplicable_flag(&self) -> Option<(&'static str, &'static str)> {
        use Role::{Gateway, Ingress, Sidecar};
        const SIDECAR_ONLY: &str = "a gateway accepts no connections from local applications";
        const GATEWAY_ONLY: &str = "load balancers are used in front of gateways, not sidecars";
        const NO_APPLICATION: &str = "a gateway has no application of its own";
        const INGRESS_ONLY: &str = "only --role ingress serves a Gateway";
        const FROM_GATEWAY: &str = "the Gateway defines the listeners of an ingress, and who may use them";
        // Each flag with the roles that it applies to, and why it does not apply to a sidecar or a gateway.
        let flags: &[(_, _, &[Role], _)] = &[
            ("--identity-header-ports", !self.identity_header_ports.is_empty(), &[Sidecar], NO_APPLICATION),
            ("--workload-api", self.workload_api.is_some(), &[Sidecar], NO_APPLICATION),
            ("--pod", self.pod.is_some(), &[Sidecar, Ingress], SIDECAR_ONLY),
            ("--mesh", self.mesh, &[Sidecar], SIDECAR_ONLY),
            ("--outbound", !self.outbound.is_empty(), &[Sidecar], SIDECAR_ONLY),
            ("--listen-imports", self.listen_imports, &[Sidecar], SIDECAR_ONLY),
            ("--capture", self.capture.is_some(), &[Sidecar], SIDECAR_ONLY),
            ("--capture-inbound", self.capture_inbound.is_some(), &[Sidecar], SIDECAR_ONLY),
            ("--probe-port", self.probe_port.is_some(), &[Sidecar], SIDECAR_ONLY),
            ("--proxy-protocol-from", !self.proxy_protocol_from.is_empty(), &[Gateway], GATEWAY_ONLY),
            ("--inbound", self.inbound.is_some(), &[Sidecar, Gateway], FROM_GATEWAY),
            ("--resolv-conf", self.resolv_conf.is_some(), &[Sidecar, Gateway], FROM_GATEWAY),
            ("--hosts-file", self.hosts_file.is_some(), &[Sidecar, Gateway], FROM_GATEWAY),
            ("--advertise", self.advertise.is_some(), &[Sidecar, Gateway], FROM_GATEWAY),
            ("--allow-from", !self.allow_from.is_empty(), &[Sidecar, Gateway], FROM_GATEWAY),
            ("--gateway", self.gateway.is_some(), &[Ingress], INGRESS_ONLY),
            ("--listen-address", self.listen_address.is_some(), &[Ingress], INGRESS_ONLY),
            ("--health-listen", self.health_listen.is_some(), &[Ingress], INGRESS_ONLY),
            (
                "--exit-certificates",
                self.exit_certificates.is_some(),
                &[Gateway],
                "only a gateway is an exit",
            ),
            ("--key-dir", self.key_dir.is_some(), &[Ingress], INGRESS_ONLY),
        ];
        let &(flag, _, _, why) =
            flags.iter().find(|(_, is_given, roles, _)| *is_given && !roles.contains(&self.role))?;
        Some((flag, if self.role == Ingress { FROM_GATEWAY } else { why }))
    }

    /// Rejects an identity that does not match `--role`.
    ///
    /// # Errors
    /// Fails if the identity is for the other role. The error says how to get the right identity.
    pub(crate) fn check_identity(&self, id: &SpiffeId) -> anyhow::Result<()> {
        let credential = match self.service_account_token_file {
            Some(_) => CredentialKind::ServiceAccount,
            None => CredentialKind::Token,
        };
        self.role.check_identity(id, credential)
    }

    /// The ServiceAccount token file and root certificate file, if both are given.
    pub(crate) fn pod_files(&self) -> Option<PodFiles> {
        let (token, roots) = (self.service_account_token_file.clone()?, self.agent_root_file.clone()?);
        Some(PodFiles { token, roots })
    }

    /// The limits on HTTP messages and connections.
    pub(crate) fn http_limits(&self) -> Limits {
        Limits {
            max_head_bytes: self.http_max_head_bytes,
            max_headers: self.http_max_headers,
            max_streams: self.http_max_streams,
            peer: None,
            edge: None,
        }
    }

    /// The IP address of the listeners for which only a port is given.
    pub(crate) fn listen_ip(&self) -> IpAddr {
        self.inbound
            .map(|inbound| inbound.ip())
            .or(self.listen_address)
            .unwrap_or(Ipv6Addr::UNSPECIFIED.into())
    }

    /// Whether the proxy accepts outbound connections from local applications.
    pub(crate) fn has_outbound(&self) -> bool {
        !self.outbound.is_empty() || self.listen_imports || self.capture.is_some()
    }

    /// Builds the Tokio runtime.
    ///
    /// # Errors
    /// Fails if the system is out of threads or file descriptors.
    pub(crate) fn runtime(&self) -> io::Result<Runtime> {
        let cores = || std::thread::available_parallelism().map_or(1, usize::from).min(2);
        let mut builder = match self.workers.map_or_else(cores, usize::from) {
            // With a single worker, use Tokio's current-thread runtime, which avoids work-stealing overhead on every
            // message.
            1 => Builder::new_current_thread(),
            workers => {
                let mut several = Builder::new_multi_thread();
                SpareWorker::install(several.worker_threads(workers), workers);
                several
            }
        };
        builder.enable_all().build()
    }
}

/// A pod's namespace and name, as given to `--pod`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PodName {
    /// The pod's namespace.
    pub(crate) namespace: Namespace,
    /// The pod's name.
    pub(crate) name: String,
}

impl FromStr for PodName {
    type Err = NameError;
    fn from_str(s: &str) -> Result<Self, NameError> {
        let bad = |rule| NameError { kind: "pod", input: s.chars().take(80).collect(), rule };
        let (namespace, name) = s.split_once('/').ok_or_else(|| bad("must be written NAMESPACE/NAME"))?;
        if !is_object_name(name) {
            return Err(bad("its name must have 1 to 253 characters, only a-z, 0-9, '-' and '.'"));
        }
        Ok(PodName { namespace: Namespace::parse(namespace)?, name: name.to_owned() })
    }
}

/// A listener for one port of one import.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OutboundListenerArg {
    /// The import and port to forward to.
    pub(crate) import: ImportPort,
    /// The address to listen on.
    pub(crate) listen: SocketAddr,
}

/// An invalid value of an option.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ArgError {
    #[error("{0:?} is not valid: write NAMESPACE/NAME:PORT=ADDR, as in shop/cart:80=127.0.0.1:8080")]
    OutboundListener(String),
    #[error(transparent)]
    Name(#[from] sealane_core::name::NameError),
    #[error("expected port numbers from 1 to 65535, separated by commas")]
    PortList,
    #[error("expected the name of a Gateway, without its namespace")]
    GatewayName,
}

impl FromStr for OutboundListenerArg {
    type Err = ArgError;
    fn from_str(s: &str) -> Result<Self, ArgError> {
        let bad = || ArgError::OutboundListener(s.to_owned());
        let (import, listen) = s.split_once('=').ok_or_else(bad)?;
        let (service, port) = import.split_once(':').ok_or_else(bad)?;
        let service = ServiceKey::parse(service)?;
        let port: u16 = port.parse().ok().filter(|p| *p > 0).ok_or_else(bad)?;
        Ok(OutboundListenerArg {
            import: ImportPort { service, port },
            listen: listen.parse().map_err(|_| bad())?,
        })
    }
}

fn parse_gateway_name(text: &str) -> Result<String, ArgError> {
    is_object_name(text).then(|| text.to_owned()).ok_or(ArgError::GatewayName)
}

fn is_object_name(name: &str) -> bool {
    let good = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || matches!(b, b'-' | b'.');
    (1..=253).contains(&name.len()) && name.bytes().all(good)
}

/// Parses one element of a list of ports.
fn parse_listed_port(text: &str) -> Result<u16, ArgError> {
    let port = text.parse::<u16>().ok().filter(|port| *port > 0);
    port.ok_or(ArgError::PortList)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn clap_definition_is_valid() {
        Args::command().debug_assert();
    }

    #[test]
    fn sidecar_flags_are_rejected_for_gateway() {
        let inapplicable = |role, more: &[&str]| {
            let args = ["sealane-proxy", "--role", role, "--inbound", "127.0.0.1:0"];
            Args::try_parse_from(args.iter().chain(more)).unwrap().inapplicable_flag().map(|(flag, _)| flag)
        };
        for more in [["--pod", "shop/cart-0"], ["--outbound", "shop/cart:80=127.0.0.1:1"]] {
            assert_eq!(inapplicable("gateway", &more), Some(more[0]));
            assert_eq!(inapplicable("sidecar", &more), None);
        }
        assert_eq!(inapplicable("gateway", &["--probe"]), None);
        let balancers = ["--proxy-protocol-from", "10.0.0.0/8"];
        assert_eq!(inapplicable("gateway", &balancers), None);
        assert_eq!(inapplicable("sidecar", &balancers), Some(balancers[0]));
    }

    #[test]
    fn identity_header_ports_and_http_limits_are_parsed_or_rejected() {
        let parse = |role, more: &[&str]| {
            Args::try_parse_from(
                ["sealane-proxy", "--role", role, "--inbound", "127.0.0.1:0"].iter().chain(more),
            )
        };
        let ports = ["--identity-header-ports", "8080,9090"];
        assert_eq!(parse("sidecar", &ports).unwrap().identity_header_ports, [8080, 9090]);
        assert_eq!(parse("gateway", &ports).unwrap().inapplicable_flag().unwrap().0, ports[0]);
        assert_eq!(parse("sidecar", &[]).unwrap().http_limits(), Limits::default());
        let limits = ["--http-max-head-bytes=8192", "--http-max-headers=50", "--http-max-streams=100"];
        let expected =
            Limits { max_head_bytes: 8192, max_headers: 50, max_streams: 100, peer: None, edge: None };
        assert_eq!(parse("gateway", &limits).unwrap().http_limits(), expected);
        for invalid in ["http", "0", "80,65536"] {
            let error = parse("sidecar", &[ports[0], invalid]).map(drop).unwrap_err().to_string();
            assert!(error.contains("expected port numbers from 1 to 65535, separated by commas"), "{error}");
        }
        for invalid in ["--http-max-head-bytes=8191", "--http-max-streams=0"] {
            assert!(parse("sidecar", &[invalid]).is_err(), "{invalid}");
        }
    }

    #[test]
    fn an_ingress_needs_a_gateway_instead_of_an_inbound_address() {
        let check = |flags: &str| {
            let args = Args::try_parse_from(format!("proxy --role {flags}").split(' ')).ok()?;
            Some(args.inapplicable_flag().map_or("", |(flag, _)| flag))
        };
        assert_eq!(check("ingress --gateway public --pod shop/a"), Some(""));
        assert_eq!(check("ingress --gateway public --inbound 127.0.0.1:0"), Some("--inbound"));
        assert_eq!(check("gateway --gateway public --inbound 127.0.0.1:0"), Some("--gateway"));
        for invalid in [
            "ingress",
            "sidecar",
            "gateway",
            "ingress --gateway shop/a",
            "ingress --gateway a --http-max-streams 50",
        ] {
            assert_eq!(check(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn identity_must_match_role() {
        let domain = "east.test".parse().unwrap();
        let workload = SpiffeId::workload(&domain, &"shop".parse().unwrap(), &"cart".parse().unwrap());
        let gateway = SpiffeId::gateway(&domain);
        for credential in [CredentialKind::Token, CredentialKind::ServiceAccount] {
            assert!(
                Role::Gateway.check_identity(&gateway, credential).is_ok()
                    && Role::Sidecar.check_identity(&workload, credential).is_ok()
            );
            assert!(Role::Sidecar.check_identity(&gateway, credential).is_err());
        }
        let refusal =
            |credential| Role::Gateway.check_identity(&workload, credential).unwrap_err().to_string();
        let of_token = refusal(CredentialKind::Token);
        assert!(
            of_token.contains("is not for a gateway") && of_token.ends_with("with --gateway"),
            "{of_token}"
        );
        assert_eq!(
            refusal(CredentialKind::ServiceAccount),
            "the identity spiffe://east.test/ns/shop/sa/cart is not for a gateway: run its pod under the ServiceAccount \
             sealane-gateway in the agent's namespace"
        );
    }

    #[test]
    fn outbound_flag_is_parsed_or_rejected() {
        let read: OutboundListenerArg = "shop/cart:80=[::1]:8080".parse().unwrap();
        let import = ImportPort { service: ServiceKey::parse("shop/cart").unwrap(), port: 80 };
        assert_eq!(read, OutboundListenerArg { import, listen: "[::1]:8080".parse().unwrap() });
        for bad in [
            "shop/cart:80",
            "shop/cart=127.0.0.1:1",
            "cart:80=127.0.0.1:1",
            "shop/cart:0=127.0.0.1:1",
            "a/b:1=x",
        ] {
            assert!(bad.parse::<OutboundListenerArg>().is_err(), "{bad}");
        }
    }
}
