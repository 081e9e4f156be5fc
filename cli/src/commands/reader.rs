//! `sealane reader create`: a context for a read-only user. The key is generated locally, and the servers see only the CSR.

use crate::k8s::hub::{OTHER_VERSION_MESSAGE, ServerAccess};
use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand};
use sealane_client::admin;
use sealane_client::credentials::{Context as AdminContext, ServerAddress};
use sealane_client::output::{self, OutputFormat};
use sealane_core::name::{ServiceAccount, TrustDomain};
use sealane_core::time::Millis;
use sealane_proto::federation::v1::CreateReaderRequest;
use sealane_runtime::file::{self, FileAccess};
use sealane_runtime::key_file;
use sealane_trust::csr::{Csr, MAX_CSR};
use sealane_trust::key::PrivateKey;
use sealane_trust::{CertificateDer, clock, pem};
use serde::{Deserialize, Serialize};
use std::io::Read;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

const HELP: &str = "\
Examples:
  sealane reader create anna --out anna
  sealane reader create wall --out wall --ttl 7d --federation-context hub

Give the whole directory to the reader over a secure channel. With `--credentials DIR` the reader can run `sealane \
status`, `sealane ui` and every other command that changes nothing. The certificate cannot be taken back before it expires.";

/// Subcommands of `sealane reader`.
#[derive(Debug, Subcommand)]
pub enum ReaderCommand {
    /// Create a context for a read-only user.
    #[command(after_help = HELP)]
    Create(CreateReaderArgs),
    /// Sign the CSR on standard input. `create` runs this in a server's pod.
    #[command(hide = true)]
    Sign(ReaderIdentityArgs),
}

/// The reader's name and certificate lifetime.
#[derive(Debug, Clone, Args)]
pub struct ReaderIdentityArgs {
    /// The reader's name: lower-case letters, digits, `-` and `.`.
    pub name: ServiceAccount,
    /// How long the certificate is valid, from 1m to 90d.
    #[arg(long, value_name = "TIME", default_value = "90d", value_parser = super::token::parse_positive_duration)]
    pub ttl: Duration,
}

/// Arguments of `sealane reader create`.
#[derive(Debug, Clone, Args)]
pub struct CreateReaderArgs {
    /// The reader's name and certificate lifetime.
    #[command(flatten)]
    pub who: ReaderIdentityArgs,
    /// The directory for the new context. It must be empty or not exist yet.
    #[arg(long, value_name = "CONTEXT-DIR")]
    pub out: PathBuf,
}

/// The servers' response to a reader's certificate request. It contains no secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SignedReader {
    federation: String,
    trust_domain: String,
    servers: Vec<ServerAddress>,
    /// The certificate chain in PEM, leaf first.
    identity: String,
    /// The root certificates in PEM.
    roots: String,
    expires: String,
}

/// The output of `sealane reader create`.
#[derive(Debug, Serialize)]
struct CreateReaderOutput {
    context: PathBuf,
    expires: String,
}

/// Creates a reader's context.
///
/// # Errors
/// Fails if the request is refused, or the context cannot be written.
pub async fn create(servers: ServerAccess<'_>, args: &CreateReaderArgs, format: OutputFormat) -> Result<()> {
    let expires = write(servers, &args.who, &args.out).await?;
    output::print(format, &CreateReaderOutput { context: args.out.clone(), expires }, |made| {
        let directory = made.context.display();
        format!("wrote {directory}: it grants read-only access until {}", made.expires)
    })
}

/// Creates a read-only user's context like `create`, but prints nothing. Returns the expiry time.
pub(crate) async fn write(servers: ServerAccess<'_>, who: &ReaderIdentityArgs, out: &Path) -> Result<String> {
    prepare_directory(out)?;
    let key = PrivateKey::generate()?;
    let csr = Csr::create(&key)?;
    let signed = match servers {
        ServerAccess::Direct(context) => request_certificate(context, who, csr.der().to_vec()).await?,
        ServerAccess::Kubernetes(hub) => {
            let ttl = format!("--ttl={}s", who.ttl.as_secs());
            let args = ["--output=json", "reader", "sign", who.name.as_str(), &ttl].map(str::to_owned);
            let request = pem::encode("CERTIFICATE REQUEST", csr.der());
            serde_json::from_str(&hub.sealane(&args, request.as_bytes()).await?)
                .context(OTHER_VERSION_MESSAGE)?
        }
    };
    key_file::write(&out.join("identity.key"), &key)?;
    file::write(&out.join("identity.pem"), signed.identity.as_bytes(), FileAccess::Public)?;
    file::write(&out.join("roots.pem"), signed.roots.as_bytes(), FileAccess::Public)?;
    let domain: TrustDomain = signed.trust_domain.parse()?;
    AdminContext::write_file(out, &signed.federation, &domain, signed.servers)?;
    // Check now that the context loads, before it is handed to the reader.
    AdminContext::load(out)?;
    Ok(signed.expires)
}

fn prepare_directory(out: &Path) -> Result<()> {
    let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(out);
    made.with_context(|| format!("cannot create {}", out.display()))?;
    let mut entries = std::fs::read_dir(out).with_context(|| format!("cannot read {}", out.display()))?;
    if entries.next().is_some() {
        bail!("{} is not empty: choose another directory for the context", out.display());
    }
    Ok(())
}

/// Signs the CSR on standard input.
///
/// # Errors
/// Fails if the request is refused.
pub async fn sign(context: &AdminContext, who: &ReaderIdentityArgs, format: OutputFormat) -> Result<()> {
    let mut request = Vec::new();
    std::io::stdin().take(MAX_CSR as u64 + 1).read_to_end(&mut request)?;
    let signed = request_certificate(context, who, request).await?;
    output::print(format, &signed, |signed| signed.identity.clone())
}

async fn request_certificate(
    context: &AdminContext,
    who: &ReaderIdentityArgs,
    csr: Vec<u8>,
) -> Result<SignedReader> {
    let request = CreateReaderRequest { name: who.name.to_string(), csr, ttl_s: who.ttl.as_secs() };
    let mut client = admin::connect(context)?;
    let reply =
        admin::write(context, async || Ok(client.create_reader(request.clone()).await?.into_inner())).await?;
    let chain: Vec<CertificateDer<'static>> = reply.chain.into_iter().map(CertificateDer::from).collect();
    Ok(SignedReader {
        federation: context.federation().to_owned(),
        trust_domain: context.trust_domain().to_string(),
        servers: context.servers().to_vec(),
        identity: pem::encode_certificates(&chain),
        roots: pem::encode_certificates(context.roots()),
        expires: clock::rfc3339(Millis(reply.expires_ms)),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn context_directory_must_be_empty() {
        let directory = tempfile::tempdir().unwrap();
        let out = directory.path().join("anna");
        prepare_directory(&out).unwrap();
        prepare_directory(&out).unwrap();
        std::fs::write(out.join("identity.key"), "").unwrap();
        let refused = prepare_directory(&out).unwrap_err().to_string();
        assert!(refused.ends_with("is not empty: choose another directory for the context"), "{refused}");
    }
}
