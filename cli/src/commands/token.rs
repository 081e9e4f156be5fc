//! `sealane token create`: the secret is generated locally, and the servers see only its hash.

use crate::options::pattern;
use crate::version_check::NewerSetting;
use anyhow::{Context, Result, bail};
use clap::{ArgGroup, Args, Subcommand};
use sealane_client::admin;
use sealane_client::credentials::Context as AdminContext;
use sealane_client::output::{self, OutputFormat};
use sealane_client::rest::StatusClient;
use sealane_core::identity::FederationId;
use sealane_core::name::{ClusterName, TrustDomain};
use sealane_core::time::parse_duration;
use sealane_proto::federation::v1::create_token_request::Scope;
use sealane_proto::federation::v1::{ClusterScope, CreateTokenReply, CreateTokenRequest, ServerScope};
use sealane_runtime::file::{self, FileAccess};
use sealane_trust::bundle::RootHash;
use sealane_trust::join_token::{JoinToken, TokenKind};
use serde::Serialize;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

const HELP: &str = "\
Examples:
  sealane token create --cluster east --out east.token
  sealane token create --cluster edge --exports 'edge-*' --imports shop --ttl 10m --out edge.token
  sealane token create --cluster test --identities shop --out test.token
  sealane token create --server --out server.token

The token is a secret: pass it on as a file, never on a command line.

If the cluster is already a member, the token admits it again, for example after it was off for longer than its \
certificate is valid. Give the token to its agent with --join-token-file and the same --dir. The cluster keeps its id, \
its trust domain and its exports, and its agent's old key becomes invalid. The token works only together with that old key, \
so no other cluster can use it.";

/// Subcommands of `sealane token`.
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a single-use join token for one cluster or one server.
    #[command(after_help = HELP)]
    Create(CreateTokenArgs),
}

/// Arguments of `sealane token create`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("scope").required(true).args(["cluster", "server"]))]
pub struct CreateTokenArgs {
    /// Create a token for the cluster with this name: a new cluster, or an existing member that must rejoin.
    #[arg(long, value_name = "NAME")]
    pub cluster: Option<ClusterName>,
    /// Create a token for a federation server.
    #[arg(long)]
    pub server: bool,
    /// The cluster's trust domain [default: NAME.FEDERATION-TRUST-DOMAIN].
    #[arg(long, conflicts_with = "server")]
    pub trust_domain: Option<TrustDomain>,
    /// A pattern for the namespaces from which the cluster may export services: `*` matches any characters, and a leading
    /// `!` excludes namespaces. Repeat the option for several patterns [default: `*`, `!kube-*` and `!sealane-system`].
    #[arg(long, value_name = "PATTERN", value_parser = pattern, conflicts_with = "server")]
    pub exports: Vec<String>,
    /// A pattern for the namespaces into which the cluster may import services. Repeat the option for several patterns
    /// [default: `*`].
    #[arg(long, value_name = "PATTERN", value_parser = pattern, conflicts_with = "server")]
    pub imports: Vec<String>,
    /// A pattern for the namespaces whose identities other clusters accept from this cluster. Repeat the option for several
    /// patterns [default: `*`].
    #[arg(long, value_name = "PATTERN", value_parser = pattern, conflicts_with = "server")]
    pub identities: Vec<String>,
    /// How long the token is valid, such as 30m, 12h or 2d.
    #[arg(long, default_value = "1h", value_parser = parse_positive_duration)]
    pub ttl: Duration,
    /// Write the token to this file, with mode 0600 [default: standard output].
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
}

/// The output of `sealane token create` when the join token is written to a file.
#[derive(Debug, Serialize)]
struct TokenFileOutput {
    file: PathBuf,
    expires_ms: u64,
    /// Whether the token is for a cluster that is already a member, and lets it rejoin.
    member: bool,
}

/// The output for a token that is printed.
#[derive(Serialize)]
struct TokenOutput<'a> {
    token: &'a str,
    expires_ms: u64,
    /// Whether the token is for a cluster that is already a member, and lets it rejoin.
    member: bool,
}

/// Creates a join token.
///
/// # Errors
/// Fails if the request is refused, or the token cannot be written.
pub async fn run(context: &AdminContext, command: TokenCommand, format: OutputFormat) -> Result<()> {
    let TokenCommand::Create(args) = command;
    if let Some(file) = args.out.as_ref().filter(|f| f.exists()) {
        bail!("{} already exists: choose another file for the token", file.display());
    }
    let CreatedToken { token, expires_ms, member } = create(context, &args).await?;
    let text = token.to_text();
    if let Some(name) = args.cluster.as_ref().filter(|_| member) {
        // Print the notice to standard error, since standard output may have to contain only the token.
        let _ = writeln!(std::io::stderr(), "{}", readmission_notice(name));
    }
    let Some(path) = args.out else {
        let token_output = TokenOutput { token: &text, expires_ms, member };
        return output::print(format, &token_output, |token_output| token_output.token.to_owned());
    };
    file::write(&path, text.as_bytes(), FileAccess::Private)?;
    output::print(format, &TokenFileOutput { file: path, expires_ms, member }, |made| {
        format!("wrote {} (single use, valid for {})", made.file.display(), output::ago(args.ttl))
    })
}

/// The notice that is printed when a join token is created for a cluster that is already a member.
fn readmission_notice(name: &ClusterName) -> String {
    format!(
        "cluster {name} is a member: this token admits it again, as the same cluster, and revokes the old \
         key of its agent. It works only if the agent has kept its --dir (on Kubernetes, its Secrets). For \
         a new cluster, choose another name"
    )
}

/// Creates a join token for one server.
///
/// # Errors
/// Fails if the request is refused.
pub async fn for_server(context: &AdminContext, ttl: Duration) -> Result<JoinToken> {
    let (exports, imports, identities) = (Vec::new(), Vec::new(), Vec::new());
    let args = CreateTokenArgs {
        cluster: None,
        server: true,
        trust_domain: None,
        exports,
        imports,
        identities,
        ttl,
        out: None,
    };
    Ok(create(context, &args).await?.token)
}

/// A token that the federation has registered.
struct CreatedToken {
    token: JoinToken,
    expires_ms: u64,
    member: bool,
}

async fn create(context: &AdminContext, args: &CreateTokenArgs) -> Result<CreatedToken> {
    if let Some(setting) = NewerSetting::of(&args.identities, false) {
        setting.check(StatusClient::new(context.clone()).status().await?.command_version)?;
    }
    let kind = if args.server { TokenKind::Server } else { TokenKind::Cluster };
    let root = RootHash::of(context.roots().first().context("roots.pem is empty")?);
    let servers = context.servers().iter().map(|s| s.grpc.clone()).collect();
    let federation: FederationId = context.federation().parse().context("context.json")?;
    let mut token = JoinToken::new(federation, kind, root, servers)?;
    let request = CreateTokenRequest {
        key: admin::idempotency_key()?,
        secret_hash: token.secret_hash().to_vec(),
        ttl_s: args.ttl.as_secs(),
        scope: Some(scope(args)),
    };
    let mut client = admin::connect(context)?;
    let reply =
        admin::write(context, async || Ok(client.create_token(request.clone()).await?.into_inner())).await?;
    apply_reply(context, &mut token, &reply)?;
    Ok(CreatedToken { token, expires_ms: reply.expires_ms, member: reply.member })
}

/// Copies the server addresses and the root certificate's hash from the server's reply into the join token. Rejects a root
/// certificate that the administrator's context does not trust.
fn apply_reply(context: &AdminContext, token: &mut JoinToken, reply: &CreateTokenReply) -> Result<()> {
    let hash: [u8; 32] =
        reply.root_hash.as_slice().try_into().context("the server's response has no root certificate")?;
    if !RootHash(hash).is_in(context.roots()) {
        bail!(
            "the server's root certificate is not in the context's roots.pem: the context belongs to another federation"
        );
    }
    token.root_hash = RootHash(hash);
    if !reply.servers.is_empty() {
        token.endpoints =
            reply.servers.iter().take(sealane_trust::join_token::MAX_ENDPOINTS).cloned().collect();
    }
    Ok(())
}

fn scope(args: &CreateTokenArgs) -> Scope {
    match &args.cluster {
        Some(name) => Scope::Cluster(ClusterScope {
            name: name.to_string(),
            trust_domain: args.trust_domain.as_ref().map(ToString::to_string).unwrap_or_default(),
            // Empty lists select the server's default namespace patterns.
            exports: args.exports.clone(),
            imports: args.imports.clone(),
            identities: args.identities.clone(),
        }),
        None => Scope::Server(ServerScope {}),
    }
}

/// Parses a duration of at least one second.
pub(super) fn parse_positive_duration(text: &str) -> Result<Duration, String> {
    let span = parse_duration(text).map_err(|error| error.to_string())?;
    if span.as_secs() == 0 { Err("must be at least 1s".to_owned()) } else { Ok(span) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_needs_a_unit() {
        assert_eq!(parse_positive_duration("90m").unwrap(), Duration::from_secs(5400));
        for bad in ["", "5", "s", "-1s", "0s", "1y", "1.5h", "999999999999999999d"] {
            assert!(parse_positive_duration(bad).is_err(), "{bad}");
        }
    }
}
