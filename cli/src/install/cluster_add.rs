//! The arguments of `sealane cluster add`, and its request to the servers. The installation is in `cluster`.

use super::options::InstallOptions;
use crate::k8s::hub::{HubCluster, OTHER_VERSION_MESSAGE, ServerAccess};
use crate::options::pattern;
use crate::version_check::NewerSetting;
use anyhow::{Context, Result, ensure};
use clap::{ArgGroup, Args};
use sealane_agent::args::parse_ingress_namespaces;
use sealane_agent_ingress::inputs::IngressNamespaces;
use sealane_client::admin;
use sealane_client::credentials::Context as AdminContext;
use sealane_client::rest::StatusClient;
use sealane_core::identity::FederationId;
use sealane_core::name::{ClusterName, IssuerName, NetworkName, Subject, TrustDomain};
use sealane_core::text::encoding::decode;
use sealane_proto::federation::v1::add_cluster_request::{Discovery, GivenKeys, Issuer};
use sealane_proto::federation::v1::{AddClusterReply, AddClusterRequest};
use sealane_trust::bundle::RootHash;
use sealane_trust::{oidc, pem};
use serde::{Deserialize, Serialize};
use std::io::Read;
use std::path::{Path, PathBuf};

/// The default subject of a cluster's tokens: its agent's ServiceAccount.
pub(crate) const DEFAULT_SUBJECT: &str = "system:serviceaccount:sealane-system:sealane-agent";

/// The examples of `sealane cluster add --help`.
pub const HELP: &str = "\
Examples:
  sealane cluster add east --kube-context east --federation-context hub
  sealane cluster add west --kube-context west --federation-context hub --network flat --values west.yaml
  sealane cluster add green --kube-context green --federation-context hub --drained --identities shop
  sealane cluster add west --kube-context west --federation-context hub --dry-run > west-manifests.yaml
  kubectl --context east get --raw /openid/v1/jwks | sealane cluster add east --jwks - > east-values.yaml
  sealane cluster add east --oidc-issuer https://oidc.example.org/id/east --oidc-ca east-ca.pem
  sealane cluster add edge --jwks edge.json --oidc-issuer https://kubernetes.default.svc --exports 'edge-*' --imports shop
  helm install sealane-cluster charts/sealane-cluster --namespace sealane-system --values east-values.yaml

With --kube-context, the command also installs Sealane in the cluster. It runs helm and kubectl, with your kubeconfig. \
If the cluster has Sealane already, the command keeps its chart values and applies only the differences.

With --oidc-issuer and without --jwks, the federation servers fetch the keys that verify the cluster's tokens from the issuer \
(GET URL/.well-known/openid-configuration), so they must be able to reach that URL. They fetch the keys again when the issuer \
rotates them. With --jwks, the servers fetch nothing: they use the keys from that file until you add the cluster again. \
With neither flag, the command reads the keys from the cluster, and the servers use them as with --jwks. EKS is the exception: \
it rotates its keys, so the servers fetch them from its issuer.

The cluster's tokens must have the federation's id as their only audience, be valid for at most a day, and be signed \
with RS256, ES256 or ES384. If --oidc-issuer is given, they must name that issuer.";

/// Arguments of `sealane cluster add`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("keys").required(true).multiple(true).args(["oidc_issuer", "jwks", "kube_context"]))]
pub struct AddArgs {
    /// The cluster's name in the federation.
    pub name: ClusterName,
    /// The kubeconfig context of the cluster. With it, the command also installs the CRDs, the agent and gateways in the
    /// cluster, and waits until they work. If you give no issuer, it reads the issuer's keys from the cluster;
    /// for EKS, which rotates them, the servers fetch them from the cluster's issuer.
    #[arg(long, value_name = "CONTEXT")]
    pub kube_context: Option<String>,
    /// The OIDC issuer of the cluster's tokens. Without --jwks, this must be an https URL where the servers can fetch the
    /// issuer's keys.
    #[arg(long, value_name = "URL")]
    pub oidc_issuer: Option<IssuerName>,
    /// A PEM file with the CA certificates that the servers trust when they fetch the issuer's keys; `-` reads standard
    /// input [default: the system CAs of the servers' machines].
    #[arg(long, value_name = "FILE", conflicts_with = "jwks")]
    pub oidc_ca: Option<PathBuf>,
    /// A JWKS file with the issuer's keys, as printed by `kubectl get --raw /openid/v1/jwks`; `-` reads standard input.
    #[arg(long, value_name = "FILE")]
    pub jwks: Option<PathBuf>,
    /// The subject that the cluster's tokens must have: the ServiceAccount of its agent.
    #[arg(long, default_value = DEFAULT_SUBJECT)]
    pub subject: Subject,
    /// The cluster's trust domain [default: NAME.FEDERATION-TRUST-DOMAIN, or a member's current trust domain].
    #[arg(long)]
    pub trust_domain: Option<TrustDomain>,
    /// A pattern for the namespaces from which the cluster may export services: `*` matches any characters, and a leading
    /// `!` excludes namespaces. Repeat the option for several patterns [default: `*`, `!kube-*` and `!sealane-system`, or a
    /// member's current patterns].
    #[arg(long, value_name = "PATTERN", value_parser = pattern)]
    pub exports: Vec<String>,
    /// A pattern for the namespaces into which the cluster may import services. Repeat the option for several patterns
    /// [default: `*`, or a member's current patterns].
    #[arg(long, value_name = "PATTERN", value_parser = pattern)]
    pub imports: Vec<String>,
    /// A pattern for the namespaces whose identities other clusters accept from this cluster. Repeat the option for several
    /// patterns [default: `*`, or a member's current patterns].
    #[arg(long, value_name = "PATTERN", value_parser = pattern)]
    pub identities: Vec<String>,
    /// Add the cluster drained, so that calls go to other exporters until `sealane cluster undrain`. A cluster that is already
    /// a member is drained now.
    #[arg(long)]
    pub drained: bool,
    /// The network of the cluster's pods, if they reach the pods of other clusters directly: use the same name in each of
    /// these clusters. Their pod addresses must not overlap, or calls would reach the wrong pods and fail. The command
    /// refuses the cluster if it finds an overlap [default: a network of its own, or for a member the one that it has].
    #[arg(long, value_name = "NAME", requires = "kube_context")]
    pub network: Option<NetworkName>,
    /// Also install the node proxy, a privileged DaemonSet that meshes the pods with the label sealane.dev/mesh=node without
    /// sidecars. It stays installed until the chart's value nodeProxy.enabled is false.
    #[arg(long, requires = "kube_context")]
    pub node_proxy: bool,
    /// Run the Gateways of the class `sealane` in these namespaces, separated by commas, or in all with `*`. The agent may
    /// then read Secrets and create Deployments there. Missing namespaces are created [default: none, or a member's list].
    #[arg(long, value_name = "NAMESPACES", requires = "kube_context", value_parser = parse_ingress_namespaces)]
    pub ingress_namespaces: Option<IngressNamespaces>,
    /// The installation options.
    #[command(flatten)]
    pub common: InstallOptions,
}

/// The settings that the cluster's agent needs to join. None of them is secret.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct JoinValues {
    pub(crate) cluster: String,
    pub(crate) federation: String,
    pub(crate) root: String,
    pub(crate) servers: Vec<String>,
    pub(crate) trust_domain: String,
}

/// Fails if the servers would ignore or refuse `--identities` or `--drained`. Call it before any other request.
pub(super) async fn ensure_supported(servers: ServerAccess<'_>, args: &AddArgs) -> Result<()> {
    let Some(setting) = NewerSetting::of(&args.identities, args.drained) else { return Ok(()) };
    let status = match servers {
        ServerAccess::Direct(context) => StatusClient::new(context.clone()).status().await?,
        ServerAccess::Kubernetes(hub) => hub.status().await?,
    };
    Ok(setting.check(status.command_version)?)
}

/// Allows a cluster to join with tokens from this issuer.
pub(crate) async fn admit(servers: ServerAccess<'_>, args: &AddArgs, issuer: Issuer) -> Result<JoinValues> {
    if args.common.dry_run {
        return preview(servers, args, &issuer).await;
    }
    match servers {
        ServerAccess::Direct(context) => add(context, args, issuer).await,
        ServerAccess::Kubernetes(hub) => add_in_pod(hub, args, &issuer, false).await,
    }
}

/// The join settings that `sealane cluster add --dry-run` prints. Changes nothing.
pub(crate) async fn preview(
    servers: ServerAccess<'_>,
    args: &AddArgs,
    issuer: &Issuer,
) -> Result<JoinValues> {
    match servers {
        ServerAccess::Direct(context) => preview_from_status(context, args).await,
        ServerAccess::Kubernetes(hub) => add_in_pod(hub, args, issuer, true).await,
    }
}

/// Computes the result of a dry run from the servers' list of clusters.
async fn preview_from_status(context: &AdminContext, args: &AddArgs) -> Result<JoinValues> {
    let client = StatusClient::new(context.clone());
    let clusters = client.clusters().await?;
    let cluster = args.name.to_string();
    let member = clusters.clusters.iter().find(|c| c.name == cluster).map(|c| c.trust_domain.clone());
    let existing =
        member.or_else(|| clusters.added.iter().find(|a| a.name == cluster).map(|a| a.trust_domain.clone()));
    let requested = args.trust_domain.as_ref().map(ToString::to_string);
    let trust_domain =
        requested.or(existing).unwrap_or_else(|| format!("{cluster}.{}", context.trust_domain()));
    let servers = client.servers().await?.servers.into_iter().filter_map(|server| server.address).collect();
    let root = root_pin(context)?;
    Ok(JoinValues { cluster, federation: context.federation().to_owned(), root, servers, trust_domain })
}

async fn add(context: &AdminContext, args: &AddArgs, issuer: Issuer) -> Result<JoinValues> {
    let request = AddClusterRequest {
        key: admin::idempotency_key()?,
        name: args.name.to_string(),
        trust_domain: args.trust_domain.as_ref().map(ToString::to_string).unwrap_or_default(),
        exports: args.exports.clone(),
        imports: args.imports.clone(),
        identities: args.identities.clone(),
        drained: args.drained,
        subject: args.subject.to_string(),
        issuer: Some(issuer),
        declared: false,
    };
    let mut client = admin::connect(context)?;
    let reply =
        admin::write(context, async || Ok(client.add_cluster(request.clone()).await?.into_inner())).await?;
    join_values(context, &args.name, reply)
}

/// Runs `sealane cluster add`, or its dry run, in a server's pod. Local files are passed on standard input.
async fn add_in_pod(hub: &HubCluster, args: &AddArgs, issuer: &Issuer, dry_run: bool) -> Result<JoinValues> {
    let (command, input) = pod_command(args, issuer, dry_run);
    let stdout = hub.sealane(&command, &input).await?;
    serde_json::from_str(&stdout).context(OTHER_VERSION_MESSAGE)
}

/// Builds the `sealane cluster add` command line to run in a server's pod, and the data for its standard input.
fn pod_command(args: &AddArgs, issuer: &Issuer, dry_run: bool) -> (Vec<String>, Vec<u8>) {
    let mut command = ["--output=json", "cluster", "add"].map(str::to_owned).to_vec();
    command.extend([args.name.to_string(), format!("--subject={}", args.subject)]);
    command.extend(args.trust_domain.iter().map(|domain| format!("--trust-domain={domain}")));
    command.extend(args.exports.iter().map(|pattern| format!("--exports={pattern}")));
    command.extend(args.imports.iter().map(|pattern| format!("--imports={pattern}")));
    command.extend(args.identities.iter().map(|pattern| format!("--identities={pattern}")));
    command.extend(args.drained.then(|| "--drained".to_owned()));
    let name = match issuer {
        Issuer::Keys(keys) => &keys.name,
        Issuer::Discovery(discovery) => &discovery.url,
    };
    command.extend((!name.is_empty()).then(|| format!("--oidc-issuer={name}")));
    command.extend(dry_run.then(|| "--dry-run".to_owned()));
    let input = match issuer {
        Issuer::Keys(keys) => {
            command.push("--jwks=-".to_owned());
            keys.jwks.clone()
        }
        Issuer::Discovery(discovery) if discovery.authorities.is_empty() => Vec::new(),
        Issuer::Discovery(discovery) => {
            command.push("--oidc-ca=-".to_owned());
            discovery
                .authorities
                .iter()
                .flat_map(|der| pem::encode("CERTIFICATE", der).into_bytes())
                .collect()
        }
    };
    (command, input)
}

/// Builds the OIDC issuer from the command-line options.
pub(crate) fn issuer(args: &AddArgs) -> Result<Issuer> {
    let name = args.oidc_issuer.as_ref().map(ToString::to_string).unwrap_or_default();
    let Some(path) = &args.jwks else {
        let authorities = match &args.oidc_ca {
            Some(path) => authorities(path).with_context(|| format!("--oidc-ca {}", path.display()))?,
            None => Vec::new(),
        };
        return Ok(Issuer::Discovery(Discovery { url: name, authorities }));
    };
    let jwks = read(path, oidc::MAX_DOCUMENT).with_context(|| format!("--jwks {}", path.display()))?;
    oidc::keys(&jwks).with_context(|| format!("--jwks {}", path.display()))?;
    Ok(Issuer::Keys(GivenKeys { name, jwks }))
}

fn authorities(path: &Path) -> Result<Vec<Vec<u8>>> {
    let found = pem::certificates(&read(path, pem::MAX_PEM)?)?;
    Ok(found.iter().map(|authority| authority.to_vec()).collect())
}

/// Reads a file or standard input. Reads one byte beyond the limit, so that oversized input is reported as such.
fn read(path: &Path, max_size: usize) -> Result<Vec<u8>> {
    let limit = max_size as u64 + 1;
    let mut bytes = Vec::new();
    if path == Path::new("-") {
        std::io::stdin().take(limit).read_to_end(&mut bytes)?;
    } else {
        std::fs::File::open(path)?.take(limit).read_to_end(&mut bytes)?;
    }
    Ok(if bytes.len() > max_size { bytes } else { decode(&bytes).into_bytes() })
}

/// Converts the servers' reply into the agent's join settings, and rejects a root or federation that the administrator's
/// context does not trust.
fn join_values(context: &AdminContext, name: &ClusterName, reply: AddClusterReply) -> Result<JoinValues> {
    let server_root = RootHash(
        reply.root_hash.as_slice().try_into().context("the server's response has no root certificate")?,
    );
    ensure!(
        server_root.is_in(context.roots()),
        "the server's root certificate is not in the context's roots.pem: the context belongs to another federation"
    );
    let federation = FederationId(
        reply.federation.as_slice().try_into().context("the server's response has no federation id")?,
    );
    ensure!(
        federation.to_string() == context.federation(),
        "the server belongs to the federation {federation}, but the context belongs to {}",
        context.federation()
    );
    Ok(JoinValues {
        cluster: name.to_string(),
        federation: federation.to_string(),
        root: root_pin(context)?,
        servers: reply.servers,
        trust_domain: reply.trust_domain,
    })
}

/// The hash for `join.root`: that of the context's newest root. During a rotation the servers' reply names the previous root,
/// which every context knows, but that pin stops working when the root is retired.
fn root_pin(context: &AdminContext) -> Result<String> {
    Ok(RootHash::of(context.roots().first().context("roots.pem is empty")?).to_string())
}

/// Formats the settings as values for the chart.
pub(super) fn format_values(added: &JoinValues, dry_run: bool) -> String {
    let may = if dry_run { "was not changed. It could join" } else { "may join" };
    let mut text = format!(
        "# Cluster {} {may}, with the trust domain {}. These are values for the chart sealane-cluster; none of them \
         is secret.\njoin:\n  method: serviceAccount\n  cluster: {}\n  federation: {:?}\n  root: {:?}\n  servers:\n",
        added.cluster, added.trust_domain, added.cluster, added.federation, added.root
    );
    for server in &added.servers {
        text.push_str(&format!("    - {server:?}\n"));
    }
    text.pop();
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use sealane_client::credentials::ServerAddress;
    use sealane_core::identity::ServerId;
    use sealane_federation::identity::pki::ServerPki;
    use sealane_federation::identity::root_lineage::RootKey;
    use sealane_trust::clock;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        args: AddArgs,
    }

    #[test]
    fn keys_come_from_a_file_or_from_an_issuer() {
        let parse =
            |more: &[&str]| Line::try_parse_from(["add", "east"].iter().chain(more)).map(|line| line.args);
        assert!(parse(&[]).is_err());
        assert!(parse(&["--jwks", "f", "--oidc-ca", "c"]).is_err());
        assert!(parse(&["--jwks", "f", "--oidc-issuer", "https://a"]).is_ok());
        // With `--kube-context`, the token issuer's keys can be read from the cluster. Without that option nothing is
        // installed, so installation options such as `--network` are rejected.
        assert!(parse(&["--kube-context", "east", "--network", "flat"]).is_ok());
        assert!(parse(&["--jwks", "f", "--network", "flat"]).is_err());
        assert!(parse(&["--jwks", "f", "--values", "v"]).is_err());
        let args = parse(&["--oidc-issuer", "https://a.example"]).unwrap();
        assert_eq!(args.subject.as_str(), "system:serviceaccount:sealane-system:sealane-agent");
        let expected = Discovery { url: "https://a.example".to_owned(), authorities: Vec::new() };
        assert_eq!(issuer(&args).unwrap(), Issuer::Discovery(expected));
    }

    #[test]
    fn pod_command_passes_local_files_on_stdin() {
        let parse = |more: &[&str]| Line::try_parse_from(["add", "east"].iter().chain(more)).unwrap().args;
        let keys = Issuer::Keys(GivenKeys { name: String::new(), jwks: b"keys".to_vec() });
        let args = parse(&[
            "--jwks",
            "east.json",
            "--exports",
            "!kube-*",
            "--trust-domain",
            "a.test",
            "--identities",
            "shop",
            "--drained",
        ]);
        let (command, input) = pod_command(&args, &keys, false);
        assert_eq!(input, b"keys");
        let subject = "--subject=system:serviceaccount:sealane-system:sealane-agent";
        let expected = ["--output=json", "cluster", "add", "east", subject, "--trust-domain=a.test"];
        assert_eq!(
            command,
            [&expected[..], &["--exports=!kube-*", "--identities=shop", "--drained", "--jwks=-"]].concat()
        );
        // The command line that is built for the server's pod must be accepted by the CLI's own parser.
        let line = std::iter::once("sealane").chain(command.iter().map(String::as_str));
        assert!(crate::args::Args::try_parse_from(line).is_ok());

        let args = parse(&["--oidc-issuer", "https://a.example", "--oidc-ca", "ca.pem"]);
        let discovery = Discovery { url: "https://a.example".to_owned(), authorities: vec![vec![1, 2, 3]] };
        let (command, input) = pod_command(&args, &Issuer::Discovery(discovery), false);
        assert!(command.ends_with(&["--oidc-issuer=https://a.example".to_owned(), "--oidc-ca=-".to_owned()]));
        assert!(input.starts_with(b"-----BEGIN CERTIFICATE-----\nAQID\n"));
        assert!(pod_command(&args, &keys, true).0.contains(&"--dry-run".to_owned()));

        // An OIDC issuer that was detected in the cluster is passed to the server's pod as `--oidc-issuer`.
        let detected = Discovery { url: "https://b.example".to_owned(), authorities: Vec::new() };
        let (command, _) =
            pod_command(&parse(&["--kube-context", "east"]), &Issuer::Discovery(detected), false);
        assert_eq!(command.last().unwrap(), "--oidc-issuer=https://b.example");
    }

    #[test]
    fn file_without_keys_is_named_in_error() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("jwks.json");
        std::fs::write(&path, "{}").unwrap();
        let path = path.to_string_lossy().into_owned();
        let line = Line::try_parse_from(["add", "east", "--jwks", &path]).unwrap();
        let stdout = format!("{:#}", issuer(&line.args).unwrap_err());
        assert!(stdout.starts_with(&format!("--jwks {path}: this is not a set of keys")), "{stdout}");
    }

    #[test]
    fn output_is_chart_values() {
        let added = JoinValues {
            cluster: "east".to_owned(),
            federation: "07".repeat(16),
            root: "08".repeat(32),
            servers: vec!["[fd00::1]:7443".to_owned(), "b:7443".to_owned()],
            trust_domain: "east.fed".to_owned(),
        };
        let parsed: serde_json::Value = serde_saphyr::from_str(&format_values(&added, false)).unwrap();
        let join = serde_json::json!({
            "method": "serviceAccount", "cluster": "east", "federation": "07".repeat(16), "root": "08".repeat(32),
            "servers": ["[fd00::1]:7443", "b:7443"],
        });
        assert_eq!(parsed, serde_json::json!({ "join": join }));
    }

    #[test]
    fn join_values_pin_the_newest_root_of_the_context() {
        let (federation, domain) = (FederationId([7; 16]), TrustDomain::parse("fed.test").unwrap());
        let hash = |root: &RootKey| RootHash::of(root.lineage().current());
        let pin = |context_root: &RootKey, server_root: &RootKey| {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path();
            let pki = ServerPki::create_under_root(path, context_root, ServerId(1)).unwrap();
            pki.write_admin(path, &"root".parse().unwrap(), 0).unwrap();
            let server = ServerAddress { grpc: "a:7443".to_owned(), status: "a:7444".to_owned() };
            AdminContext::write_file(path, &federation.to_string(), &domain, vec![server]).unwrap();
            let reply = AddClusterReply {
                federation: federation.0.to_vec(),
                root_hash: hash(server_root).0.to_vec(),
                ..Default::default()
            };
            let values = join_values(&AdminContext::load(path).unwrap(), &"east".parse().unwrap(), reply);
            values.ok().map(|values| values.root)
        };
        let previous = RootKey::generate(&domain).unwrap();
        let current = previous.rotate(clock::now()).unwrap();
        // During a rotation, the server's reply names the previous root.
        assert_eq!(pin(&current, &previous), Some(hash(&current).to_string()));
        assert_eq!(pin(&previous, &previous), Some(hash(&previous).to_string()));
        assert_eq!(pin(&current, &RootKey::generate(&domain).unwrap()), None);
    }
}
