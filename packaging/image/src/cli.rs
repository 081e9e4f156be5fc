//! The command line of the image packer.

use crate::product;
use anyhow::Result;
use clap::{Args, Parser, Subcommand};
use std::io::Write;
use std::path::PathBuf;

const EXAMPLES: &str = r"Examples:
  cargo build --release -p sealane -p sealane-proxy
  cargo run -p sealane-image -- build --binary target/release/sealane \
    --proxy-binary target/release/sealane-proxy --out sealane.oci.tar
  ctr -n k8s.io images import sealane.oci.tar
  kind load image-archive sealane.oci.tar --name sealane-east
  skopeo copy --preserve-digests oci-archive:sealane.oci.tar \
    docker://registry.example.org/sealane:0.5.0";

/// Builds the container image of Sealane, as an OCI archive.
#[derive(Debug, Parser)]
#[command(name = "sealane-image", after_help = EXAMPLES)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Build the image from a binary. The same binary on the same machine gives the same digest.
    Build(Build),
}

#[derive(Debug, Args)]
struct Build {
    /// The `sealane` binary. If it is not static, the image also gets the shared libraries that it needs. Repeat the option
    /// with a static binary for each architecture to get a multi-architecture image.
    #[arg(long = "binary", value_name = "FILE", required = true)]
    binaries: Vec<PathBuf>,
    /// The `sealane-proxy` binary, which sidecars and gateways then run. Give it once for each --binary, in the same order
    /// [default: they run `sealane`, which needs more memory].
    #[arg(long = "proxy-binary", value_name = "FILE")]
    proxies: Vec<PathBuf>,
    /// The archive to write.
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// The full name that the image has when it is imported. Repeat the option for several names [default:
    /// docker.io/library/sealane:VERSION].
    #[arg(long = "tag", value_name = "REGISTRY/PATH:TAG")]
    tags: Vec<String>,
}

/// Runs the command in this process's arguments, and prints each name of the image with its digest.
///
/// # Errors
/// Fails like [`product::write`].
pub fn run() -> Result<()> {
    let Command::Build(build) = Cli::parse().command;
    let names = if build.tags.is_empty() { vec![product::default_name()] } else { build.tags };
    let digest = product::write(&build.binaries, &build.proxies, &names, &build.out)?;
    let mut out = std::io::stdout().lock();
    for name in names {
        writeln!(out, "{name}@{digest}")?;
    }
    Ok(())
}
