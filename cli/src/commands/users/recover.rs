//! `sealane admin recover`: creates an administrator with the root key.
//!
//! The root key signs a short-lived certificate for the administrator `root-key`, who then runs `sealane admin create`. So
//! the servers record the new administrator, and the history shows that the root key was used.

use super::create::{self, CreateUserArgs};
use crate::k8s::hub::ServerAccess;
use anyhow::{Context, Result, ensure};
use clap::Args;
use sealane_client::credentials::{Context as AdminContext, ServerAddress};
use sealane_client::output::OutputFormat;
use sealane_core::state::{ROOT_KEY_ADMIN, UserRole};
use sealane_federation::app::ServerDirectory;
use sealane_federation::identity::pki::{self, MAX_PEM_FILE_BYTES};
use sealane_federation::identity::root_lineage::RootKey;
use sealane_runtime::file;
use sealane_trust::clock;
use sealane_trust::issue::Validity;
use sealane_trust::key::PrivateKey;
use std::path::PathBuf;
use std::time::Duration;

/// The examples of `--help`.
pub(super) const HELP: &str = "\
Examples:
  sealane admin recover ada --dir s1 --out ada
  sealane admin recover ada --dir s2 --root-key root.key --out ada

Run this on the machine of a running server. Afterwards revoke the lost context with `sealane admin revoke`. On \
Kubernetes, use `sealane admin create --federation-context` instead: each server's pod has an administrator's context.";

/// The lifetime of the certificate of `root-key`, which cannot be revoked.
const ROOT_KEY_CERT_TTL: Duration = Duration::from_secs(10 * 60);

/// Arguments of `sealane admin recover`.
#[derive(Debug, Clone, Args)]
pub struct RecoverAdminArgs {
    /// The new administrator and their context.
    #[command(flatten)]
    pub create: CreateUserArgs,
    /// The data directory of a running server. It is only read.
    #[arg(long)]
    pub dir: PathBuf,
    /// The file with the federation's root key, which only its owner may read (mode 0600). The default is DIR/pki/root.key.
    #[arg(long, value_name = "FILE")]
    pub root_key: Option<PathBuf>,
}

/// Creates an administrator's context.
///
/// # Errors
/// Fails if the key is not the federation's root key, or the server does not respond.
pub async fn run(args: &RecoverAdminArgs, format: OutputFormat) -> Result<()> {
    let server = ServerDirectory::load(&args.dir)?.identity;
    let validity = Validity::starting(clock::now(), ROOT_KEY_CERT_TTL);
    let root = load_root(args)?;
    // The leaf expires with its issuer.
    let issuer =
        root.authority().intermediate(PrivateKey::generate()?, "Sealane root key holder", validity)?;
    let directory = tempfile::tempdir().context("cannot create a temporary directory")?;
    pki::write_admin(&issuer, directory.path(), &ROOT_KEY_ADMIN.parse()?, 0)?;
    let address = ServerAddress { grpc: server.address, status: server.status_address };
    let federation = server.federation.to_string();
    AdminContext::write_file(directory.path(), &federation, &server.trust_domain, vec![address])?;
    let context = AdminContext::load(directory.path())?;
    directory.close().context("cannot delete the temporary context")?;
    create::run(ServerAccess::Direct(&context), UserRole::Admin, &args.create, format).await
}

fn load_root(args: &RecoverAdminArgs) -> Result<RootKey> {
    let default = args.dir.join("pki/root.key");
    ensure!(
        args.root_key.is_some() || default.exists(),
        "{} does not exist, because only the server that created the federation has the root key: give a copy with \
         --root-key",
        default.display()
    );
    let path = args.root_key.as_ref().unwrap_or(&default);
    let key = file::read_private(path, MAX_PEM_FILE_BYTES)?;
    RootKey::new(pki::read_lineage(&args.dir)?, &key).with_context(|| {
        format!("{} is not the root key of the federation in {}", path.display(), args.dir.display())
    })
}
