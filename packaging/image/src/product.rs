//! Sealane's container image: `sealane` and `sealane-proxy`, their user, an empty /tmp, the public CA certificates, and
//! the licences.
//!
//! The image has no shell or package manager. The CA certificates are only for cluster token issuers and backup buckets:
//! Sealane's components trust only their own roots. A dynamically linked program gets the loader and shared libraries of its
//! build machine, because only those are known to match.

use crate::layer::LayerTree;
use crate::{OciImage, elf, write_platforms};
use anyhow::{Context, Result, ensure};
use data_encoding::BASE64;
use std::path::{Path, PathBuf};

/// The UID and GID of every Sealane process in a pod. The charts and the image build file use the same value.
pub const USER: u32 = 65532;

/// The standard path of the public CA bundle.
const CA_BUNDLE_PATH: &str = "etc/ssl/certs/ca-certificates.crt";

/// The directory of [`LICENSE_FILES`]. The Dockerfile and the Debian package use it too.
pub const LICENSE_DIRECTORY: &str = "usr/share/doc/sealane";

/// The names and contents of Sealane's licence and of the third-party notices.
pub const LICENSE_FILES: [(&str, &str); 2] = [
    ("LICENSE", include_str!("../../../LICENSE")),
    ("THIRD-PARTY-NOTICES", include_str!("../../../THIRD-PARTY-NOTICES")),
];

/// The path of the proxy-only program, which `sealane proxy` executes.
const PROXY_PATH: &str = "sealane-proxy";

/// The full image name that a pod's `sealane:VERSION` resolves to.
#[must_use]
pub fn name(version: &str) -> String {
    format!("docker.io/library/sealane:{version}")
}

/// The image name of this version.
#[must_use]
pub fn default_name() -> String {
    name(env!("CARGO_PKG_VERSION"))
}

/// Builds Sealane's container image. Without `proxy`, the proxy-only program, sidecars and gateways run in `binary`.
///
/// # Errors
/// Fails if a binary is not a supported ELF program or needs a missing library, or if their architectures differ.
pub fn image(binary: &Path, proxy: Option<&Path>, names: Vec<String>) -> Result<OciImage> {
    let labels = [
        ("org.opencontainers.image.title", "sealane"),
        ("org.opencontainers.image.description", "Joins clusters into a federation"),
        ("org.opencontainers.image.licenses", "Apache-2.0"),
        ("org.opencontainers.image.version", env!("CARGO_PKG_VERSION")),
    ];
    let mut image = program("sealane", binary, names)?;
    let mut files = LayerTree::new().file(CA_BUNDLE_PATH, 0o644, ca_bundle());
    for (name, text) in LICENSE_FILES {
        files = files.file(&format!("{LICENSE_DIRECTORY}/{name}"), 0o644, text);
    }
    // Put this layer between the C library's and the program's, because its files change only with the dependencies.
    let at = image.layers.len().saturating_sub(1);
    image.layers.insert(at, files.into());
    if let Some(proxy) = proxy {
        ensure!(
            elf::architecture(proxy)? == elf::architecture(binary)?,
            "{} and {} are for different architectures",
            proxy.display(),
            binary.display()
        );
        let libraries = elf::closure(binary)?;
        ensure!(
            elf::closure(proxy)?.keys().all(|needed| libraries.contains_key(needed)),
            "{} needs a library that {} does not: build them together",
            proxy.display(),
            binary.display()
        );
        image.layers.push(LayerTree::new().copy(PROXY_PATH, 0o755, proxy)?.into());
    }
    Ok(OciImage { labels: labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into(), ..image })
}

/// Writes one archive with an image per architecture, and returns its digest. `proxies` is empty, or has the proxy-only
/// program for each of `binaries`.
///
/// # Errors
/// Fails like [`image`], if two binaries have the same architecture, or if the archive cannot be written.
pub fn write(binaries: &[PathBuf], proxies: &[PathBuf], names: &[String], out: &Path) -> Result<String> {
    ensure!(proxies.is_empty() || proxies.len() == binaries.len(), "give one proxy binary for each binary");
    let build = |(at, binary): (usize, &PathBuf)| {
        image(binary, proxies.get(at).map(PathBuf::as_path), names.to_vec())
    };
    let images = binaries.iter().enumerate().map(build).collect::<Result<Vec<_>>>()?;
    match images.as_slice() {
        [only] => only.write(out),
        several => write_platforms(several, out),
    }
}

/// Builds an image of any program with its libraries, in the same way as Sealane's.
///
/// # Errors
/// Fails if the binary is not a supported ELF program, or needs a missing library.
pub fn program(name: &str, binary: &Path, names: Vec<String>) -> Result<OciImage> {
    let architecture = elf::architecture(binary)?;
    let needed = elf::closure(binary)?;
    ensure!(
        needed.is_empty() || architecture == crate::architecture(),
        "{} is for {architecture} and needs a C library, which this machine does not have: link it statically",
        binary.display()
    );
    ensure!(is_executable(binary)?, "{} is not executable", binary.display());
    let mut base = LayerTree::new()
        .file(
            "etc/passwd",
            0o644,
            format!("root:x:0:0:root:/:/nologin\nsealane:x:{USER}:{USER}:sealane:/:/nologin\n"),
        )
        .file("etc/group", 0o644, format!("root:x:0:\nsealane:x:{USER}:\n"))
        // Add `nsswitch.conf`: without it, the C library would query DNS before it reads /etc/hosts.
        .file("etc/nsswitch.conf", 0o644, "hosts: files dns\n")
        .directory("tmp", 0o1777);
    for (path, from) in &needed {
        base = base.copy(path, 0o755, from)?;
    }
    let program = LayerTree::new().copy(name, 0o755, binary)?;
    Ok(OciImage {
        names,
        entrypoint: vec![format!("/{name}")],
        user: format!("{USER}:{USER}"),
        directory: "/".to_owned(),
        architecture: architecture.to_owned(),
        // Rarely changing files go in the lower layer, so that an upgrade pulls only the program.
        layers: vec![base.into(), program.into()],
        ..OciImage::default()
    })
}

/// The public CA certificates as PEM.
pub(crate) fn ca_bundle() -> String {
    let encode = |der: &[u8]| {
        // 48 bytes fill a line of 64 characters.
        let lines = der.chunks(48).map(|line| BASE64.encode(line)).collect::<Vec<_>>().join("\n");
        format!("-----BEGIN CERTIFICATE-----\n{lines}\n-----END CERTIFICATE-----\n")
    };
    webpki_root_certs::TLS_SERVER_ROOT_CERTS.iter().map(|certificate| encode(certificate)).collect()
}

fn is_executable(path: &Path) -> Result<bool> {
    use std::os::unix::fs::PermissionsExt;
    let metadata = std::fs::metadata(path).with_context(|| format!("can not read {}", path.display()))?;
    Ok(metadata.permissions().mode() & 0o111 != 0)
}
