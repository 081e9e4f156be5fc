//! Builds the images that every node has. There is no registry.

use super::command::{command_with_args, output, run};
use super::config::CONTAINERD_SOCKET;
use super::state::ProcessIdentity;
use crate::oci::layer::LayerTree;
use crate::oci::{ImageLayer, OciImage, write_together};
use crate::tools;
use anyhow::{Context, Result, ensure};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use tempfile::NamedTempFile;

/// The pause image, which holds a pod's namespaces.
pub const PAUSE_IMAGE: &str = "registry.k8s.io/pause:3.10";
/// The name of the CoreDNS image.
pub(super) const COREDNS_IMAGE: &str = "registry.k8s.io/coredns/coredns:v1.15.0";
/// A userland image with `socat` as its entrypoint, which an MCS API conformance suite requires.
pub(super) const SOCAT_IMAGE: &str = "docker.io/alpine/socat:1.7.4.4";
/// The Debian userland image without an entrypoint, so a pod's arguments are the whole command.
const NETSHOOT_IMAGE: &str = "docker.io/nicolaka/netshoot:v0.15";

/// The userland image with etcd, PostgreSQL and Redis.
const DATABASE_IMAGE: &str = "sealane.test/databases:1";
const DATABASE_PACKAGES: &str = "dash,grep,coreutils,libc-bin,curl,postgresql,redis-server,redis-sentinel";

/// The Debian packages in the userland image.
const DEBIAN_PACKAGES: &str = "dash,grep,mawk,coreutils,socat,netcat-openbsd,bind9-dnsutils,curl,iproute2";
const DEBIAN_SUITE: &str = "bookworm";
/// Package directories that no test reads. They hold more than half of the files, which every node would unpack.
const EXCLUDED_PATHS: [&str; 3] = ["/usr/share/doc", "/usr/share/locale", "/usr/share/man"];
/// The timeout for building the userland image, whose packages come from a mirror.
const BUILD_TIMEOUT: Duration = Duration::from_secs(600);
/// The timeout for importing one image archive.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(300);

/// Returns the image archives, and builds any that are missing.
pub(super) async fn archives(progress: &dyn Fn(&str)) -> Result<Vec<PathBuf>> {
    let folder = tools::cache()?.join("images");
    std::fs::create_dir_all(&folder).with_context(|| format!("can not make {}", folder.display()))?;
    let mut archives = Vec::new();
    for (name, tool) in [(PAUSE_IMAGE, &tools::PAUSE), (COREDNS_IMAGE, &tools::COREDNS)] {
        archives.push(program(&folder, name, tool).await?);
    }
    archives.push(user_lands(&folder, progress).await?);
    Ok(archives)
}

/// Builds a container image that holds one statically linked program, and returns its archive's path.
async fn program(folder: &Path, name: &str, tool: &'static tools::GoTool) -> Result<PathBuf> {
    let binary = tool.ready().await?;
    let archive = folder.join(format!("{}-{}.tar", tool.name(), tools::version()?));
    let entrypoint = format!("/{}", tool.name());
    write(&archive, || {
        Ok(vec![OciImage {
            names: vec![name.to_owned()],
            entrypoint: vec![entrypoint.clone()],
            layers: vec![LayerTree::new().copy(&entrypoint, 0o755, &binary)?.into()],
            ..OciImage::default()
        }])
    })?;
    Ok(archive)
}

/// Builds the userland image under the names `SOCAT_IMAGE` and `NETSHOOT_IMAGE`. They share an archive, so that a node reads
/// and hashes it once.
async fn user_lands(folder: &Path, progress: &dyn Fn(&str)) -> Result<PathBuf> {
    let archive = folder.join(format!("user-land-{}.tar", packages_hash(DEBIAN_PACKAGES)));
    if archive.exists() {
        return Ok(archive);
    }
    progress("making the images of the user land from Debian's packages (once)");
    let layers = vec![user_land(folder, DEBIAN_PACKAGES).await?, links()];
    let image = |name: &str, entrypoint: Option<&str>| OciImage {
        names: vec![name.to_owned()],
        entrypoint: entrypoint.into_iter().map(str::to_owned).collect(),
        environment: [("PATH".to_owned(), "/usr/sbin:/usr/bin:/sbin:/bin".to_owned())].into(),
        layers: layers.clone(),
        ..OciImage::default()
    };
    write(&archive, || Ok(vec![image(SOCAT_IMAGE, Some("/usr/bin/socat")), image(NETSHOOT_IMAGE, None)]))?;
    Ok(archive)
}

/// Builds the image of `tests/databases` once, and returns its archive.
///
/// # Errors
/// Fails if etcd cannot be built, or Debian's packages cannot be had.
pub async fn database_image() -> Result<PathBuf> {
    let folder = tools::cache()?.join("images");
    let archive =
        folder.join(format!("databases-{}-{}.tar", packages_hash(DATABASE_PACKAGES), tools::version()?));
    if archive.exists() {
        return Ok(archive);
    }
    let files = LayerTree::new().copy("/usr/bin/etcd", 0o755, &tools::ETCD.ready().await?)?;
    // PostgreSQL refuses to run as root, and needs a user that the system knows.
    let files =
        files.directory("tmp", 0o1777).file("etc/passwd", 0o644, "postgres:x:999:999::/tmp:/bin/sh\n");
    let image = OciImage {
        names: vec![DATABASE_IMAGE.to_owned()],
        environment: [("PATH".to_owned(), "/usr/lib/postgresql/15/bin:/usr/bin:/bin".to_owned())].into(),
        layers: vec![user_land(&folder, DATABASE_PACKAGES).await?, files.into()],
        ..OciImage::default()
    };
    write(&archive, || Ok(vec![image]))?;
    Ok(archive)
}

fn packages_hash(packages: &str) -> String {
    tools::short_hash(&sealane_trust::sha256(
        format!("{DEBIAN_SUITE} {packages} {EXCLUDED_PATHS:?}").as_bytes(),
    ))
}

/// Builds the image layer with the files of the Debian packages.
async fn user_land(folder: &Path, packages: &str) -> Result<ImageLayer> {
    let whole = NamedTempFile::new_in(folder).context("no temporary file")?;
    let (include, path) = (format!("--include={packages}"), whole.path().display().to_string());
    let arguments = ["--quiet", "--format=tar", "--variant=extract", &include, DEBIAN_SUITE, &path];
    run(&mut command_with_args("mmdebstrap", &arguments), BUILD_TIMEOUT).await?;
    let mut filter =
        command_with_args("mmtarfilter", &EXCLUDED_PATHS.map(|unread| format!("--path-exclude={unread}/*")));
    filter.stdin(File::open(&path).with_context(|| format!("can not open {path}"))?);
    let filtered = output(&mut filter, BUILD_TIMEOUT).await?;
    ensure!(filtered.status.success(), "mmtarfilter: {}", String::from_utf8_lossy(&filtered.stderr).trim());
    Ok(ImageLayer::Tar(filtered.stdout))
}

/// An image layer with the symlinks and files that the Debian packages' install scripts would create.
fn links() -> ImageLayer {
    let tree = LayerTree::new().symlink("bin/nc", "nc.openbsd").symlink("usr/bin/awk", "mawk");
    tree.directory("tmp", 0o1777).file("etc/passwd", 0o644, "root:x:0:0:root:/root:/bin/sh\n").into()
}

/// Builds the images and writes their OCI archive atomically, unless that file exists.
fn write(archive: &Path, images: impl FnOnce() -> Result<Vec<OciImage>>) -> Result<()> {
    if !archive.exists() {
        write_together(&images()?, archive)?;
    }
    Ok(())
}

/// Imports an archive into a node. Returns the image names that containerd prints.
pub(super) async fn import(init: ProcessIdentity, archive: &Path) -> Result<String> {
    let file = File::open(archive).with_context(|| format!("can not open {}", archive.display()))?;
    // Pass the archive on stdin, because its path may not be visible in the node's mount namespace.
    let ctr = ["ctr", "--address", CONTAINERD_SOCKET, "--namespace=k8s.io", "images", "import", "-"];
    let mut command = super::node::enter(init, &ctr);
    command.stdin(Stdio::from(file));
    let output = output(&mut command, IMPORT_TIMEOUT).await?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{} can not be imported: {}", archive.display(), stderr.trim());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
