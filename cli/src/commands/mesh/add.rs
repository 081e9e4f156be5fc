//! `sealane mesh add`: checks a foreign mesh's bundle, and writes its ForeignMesh.

use crate::k8s::tools::KubectlCluster;
use crate::manifest_input;
use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use sealane_agent_model::index::FieldError;
use sealane_agent_model::index::foreign::{BundleEndpoint, ForeignMeshSpec};
use sealane_client::output::{self, OutputFormat};
use sealane_core::identity::SpiffeId;
use sealane_core::model::endpoint::GatewayAddress;
use sealane_core::model::foreign::Dialect;
use sealane_core::name::{Namespace, ServiceName, TrustDomain};
use sealane_runtime::bundle_endpoint;
use sealane_trust::bundle::{RootHash, expiry};
use sealane_trust::clock;
use sealane_trust::spiffe_bundle::SpiffeBundle;
use sealane_trust::svid::root_domain;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

pub(super) const HELP: &str = "\
Examples:
  sealane mesh add legacy --trust-domain legacy.example --url https://spire.legacy.example:8443 --endpoint-id spiffe://legacy.example/spire/server --roots legacy.pem --kube-context east
  sealane mesh add partner --trust-domain partner.example --url https://bundle.partner.example
  sealane mesh add istio --trust-domain cluster.local --roots root-cert.pem --dialect Istio --gateway 203.0.113.7:15443

Without --kube-context, the command prints the ForeignMesh. Ask the other mesh's owner to confirm the fingerprints of the root \
certificates. A ForeignMesh alone allows no caller. Each ServiceExport lists its allowed callers in the annotation \
sealane.dev/foreign-callers.";

/// The flag that sets each field.
const FLAGS: [(&str, &str); 4] = [
    ("spec.bundle.url", "--url"),
    ("spec.bundle.roots", "--roots"),
    ("spec.bundle.maxAge", "--max-age"),
    ("spec.gateways", "--gateway"),
];

/// Arguments of `sealane mesh add`.
#[derive(Debug, Args)]
pub struct MeshAddArgs {
    /// The mesh's name in this cluster. It must differ from the names of the members.
    pub name: ServiceName,
    /// The mesh's trust domain, without `spiffe://`.
    #[arg(long, value_name = "DOMAIN")]
    pub trust_domain: TrustDomain,
    /// The mesh's bundle endpoint. Without it, the roots never change.
    #[arg(long)]
    pub url: Option<String>,
    /// The SPIFFE ID of the endpoint, for the profile https_spiffe. Without it, the profile is https_web.
    #[arg(long, value_name = "SPIFFE-ID", requires_all = ["url", "roots"])]
    pub endpoint_id: Option<SpiffeId>,
    /// The mesh's roots, as PEM or as a SPIFFE bundle; `-` for standard input. If --endpoint-id belongs to
    /// another trust domain, give the roots of that domain.
    #[arg(long, value_name = "FILE")]
    pub roots: Option<PathBuf>,
    /// How long the roots are trusted while no fetch succeeds, from 10m to 365d [default: 7d].
    #[arg(long, value_name = "TIME", requires = "url")]
    pub max_age: Option<String>,
    /// How the mesh expects to be called: SPIFFE or Istio.
    #[arg(long, default_value = "SPIFFE")]
    pub dialect: Dialect,
    /// A gateway through which the mesh's services are called. Repeat the option for several. Without it, proxies dial each
    /// service's host.
    #[arg(long = "gateway", value_name = "HOST:PORT")]
    pub gateways: Vec<GatewayAddress>,
    /// Do not fetch the bundle, as when only the cluster can reach the endpoint.
    #[arg(long, requires = "url")]
    pub skip_fetch: bool,
    /// Apply the object in the Kubernetes cluster of this kubeconfig context.
    #[arg(long, value_name = "CONTEXT")]
    pub kube_context: Option<String>,
    /// The namespace of the cluster's agent.
    #[arg(long, default_value = "sealane-system")]
    pub namespace: Namespace,
}

/// Runs the command.
///
/// # Errors
/// Fails if an option is invalid, the bundle cannot be fetched, or the object cannot be applied.
pub async fn run(args: &MeshAddArgs, format: OutputFormat) -> Result<()> {
    let given = args.roots.as_deref().map(read_roots).transpose()?;
    let mut object = object(args, given.as_ref());
    let spec = ForeignMeshSpec::parse(&object["spec"]).map_err(|FieldError { field, reason, .. }| {
        anyhow!("{}: {reason}", FLAGS.iter().find(|(own, _)| *own == field).map_or(&*field, |(_, flag)| flag))
    })?;
    let mut roots = spec.first_roots().to_vec();
    if let Some(BundleEndpoint { url, id, .. }) = spec.endpoint.as_ref().filter(|_| !args.skip_fetch) {
        let fetched = bundle_endpoint::fetch(url, id.as_ref().map(|id| (id, spec.roots.as_slice()))).await;
        let advice =
            if id.is_some() { "--endpoint-id and --roots" } else { "whether it needs --endpoint-id" };
        let fetched = fetched.map_err(|error| {
            anyhow!("cannot fetch the bundle from {url}: {error}. Check --url, and {advice}")
        })?;
        ensure!(
            !fetched.roots.is_empty(),
            "the bundle at {url} has no X.509 root, so nobody would be trusted"
        );
        // The given roots may be about to expire.
        if !roots.is_empty() {
            object["spec"]["bundle"]["roots"] = json!(fetched.to_pem());
        }
        roots = fetched.roots;
    }
    let ends: Vec<_> = roots.iter().filter_map(|root| Some((root, expiry(root)?))).collect();
    for (root, end) in &ends {
        let root = root.as_slice().into();
        if let Some(named) = root_domain(&root).filter(|named| *named != spec.trust_domain) {
            output::print_progress(&format!(
                "warning: the next root names the trust domain {named}: check --trust-domain"
            ));
        }
        let hash = RootHash::of(&root);
        output::print_progress(&format!(
            "root of {}: SHA-256 {hash}, expires {}",
            spec.trust_domain,
            clock::rfc3339(*end)
        ));
    }
    ensure!(
        roots.is_empty() || ends.iter().any(|(_, end)| *end > clock::now()),
        "all of these roots have expired"
    );
    let Some(context) = &args.kube_context else {
        let yaml = serde_saphyr::to_string(&object).context("cannot write YAML")?;
        return output::print(format, &object, |_| yaml.trim_end().to_owned());
    };
    let applied = KubectlCluster::new(context).apply("sealane-mesh-add", &object).await;
    applied.context(
        "cannot apply the ForeignMesh; it needs the CRD from this version of the chart sealane-crds",
    )?;
    let name = &args.name;
    output::print(format, &object, |_| {
        format!("applied the ForeignMesh {name} in {context}; next: sealane mesh show {name} --help")
    })
}

fn read_roots(path: &Path) -> Result<SpiffeBundle> {
    let parsed = manifest_input::read(path)
        .and_then(|text| SpiffeBundle::parse_pem_or_document(&text).map_err(|error| error.to_string()));
    let name = manifest_input::display_name(path);
    let roots = parsed.map_err(|reason| {
        anyhow!("--roots {name}: {reason}. Give the mesh's CA certificates, as PEM or as a SPIFFE bundle")
    })?;
    ensure!(!roots.roots.is_empty(), "--roots {name}: the bundle has no X.509 root");
    Ok(roots)
}

fn object(args: &MeshAddArgs, roots: Option<&SpiffeBundle>) -> Value {
    let bundle = [
        ("url", args.url.clone()),
        ("endpointID", args.endpoint_id.as_ref().map(ToString::to_string)),
        ("maxAge", args.max_age.clone()),
        ("roots", roots.map(SpiffeBundle::to_pem)),
    ];
    let bundle: Value = bundle.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
    let mut spec = json!({"trustDomain": args.trust_domain.as_str(), "dialect": args.dialect.to_string(), "bundle": bundle});
    if !args.gateways.is_empty() {
        spec["gateways"] = args.gateways.iter().map(ToString::to_string).collect();
    }
    let metadata = json!({"name": args.name.as_str(), "namespace": args.namespace.as_str()});
    json!({"apiVersion": "sealane.dev/v1alpha1", "kind": "ForeignMesh", "metadata": metadata, "spec": spec})
}
