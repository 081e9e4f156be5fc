//! Programs that others wrote and nobody ships: Kubernetes, etcd, CoreDNS, Helm, OpenTofu, kind. They are built from Go modules,
//! once, into a cache outside the checkout.
//!
//! Law: what is built is stated in `tests/tools`, by go.mod, go.sum and the programs of our own there, and the cache's
//! folder bears their hash; a tool is in its place whole or not at all. OpenTofu needs a module of its own, `tests/tofu`, because
//! it replaces a library. kind has one too, `tests/kind`. Not here: what the tools are used for.

mod build;

use anyhow::{Context, Result, ensure};
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};

/// Where the tools are built; without it `~/.cache/sealane-tools`.
pub const CACHE: &str = "SEALANE_TOOLS";

/// One program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tool {
    name: &'static str,
    package: &'static str,
    module: Module,
}

/// Which module states a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Module {
    /// `tests/tools`.
    Tools,
    /// `tests/tofu`.
    Tofu,
    /// `tests/kind`.
    Kind,
}

impl Tool {
    /// The name of its binary.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Where its binary is; built first where it is missing, which takes from seconds to minutes and is said on
    /// standard error.
    ///
    /// # Errors
    /// When Go is missing, or does not build it.
    pub fn path(&self) -> Result<PathBuf> {
        make(&[self])?;
        self.binary()
    }

    /// The folder of its binary, and of the other tools, if it is built.
    ///
    /// # Errors
    /// When the cache's place is not known.
    pub fn folder(&self) -> Result<Option<PathBuf>> {
        let binary = self.binary()?;
        Ok(binary.parent().filter(|_| binary.exists()).map(Path::to_owned))
    }

    /// Where its binary is, or will be.
    fn binary(&self) -> Result<PathBuf> {
        Ok(bin(self.module)?.join(self.name))
    }

    /// The same as [`Tool::path`], without blocking the thread that asks.
    ///
    /// # Errors
    /// As [`Tool::path`].
    pub async fn ready(&'static self) -> Result<PathBuf> {
        tokio::task::spawn_blocking(|| self.path()).await.context("the build was not waited for")?
    }
}

/// The store of the API server.
pub static ETCD: Tool = Tool { name: "etcd", package: "go.etcd.io/etcd/server/v3", module: Module::Tools };
/// The API server.
pub static API_SERVER: Tool =
    Tool { name: "kube-apiserver", package: "k8s.io/kubernetes/cmd/kube-apiserver", module: Module::Tools };
/// Deployments, owner references, namespaces, ServiceAccounts, EndpointSlices: all that a cluster does by itself.
pub static CONTROLLERS: Tool = Tool {
    name: "kube-controller-manager",
    package: "k8s.io/kubernetes/cmd/kube-controller-manager",
    module: Module::Tools,
};
/// Which pod goes to which node.
pub static SCHEDULER: Tool =
    Tool { name: "kube-scheduler", package: "k8s.io/kubernetes/cmd/kube-scheduler", module: Module::Tools };
/// Runs the pods of a node.
pub static KUBELET: Tool =
    Tool { name: "kubelet", package: "k8s.io/kubernetes/cmd/kubelet", module: Module::Tools };
/// Makes the addresses of Services work on a node.
pub static KUBE_PROXY: Tool =
    Tool { name: "kube-proxy", package: "k8s.io/kubernetes/cmd/kube-proxy", module: Module::Tools };
/// The command of Kubernetes' users, without its translations.
pub static KUBECTL: Tool = Tool { name: "kubectl", package: "./kubectl", module: Module::Tools };
/// The DNS server of clusters.
pub static COREDNS: Tool = Tool { name: "coredns", package: "./coredns", module: Module::Tools };
/// Installs charts.
pub static HELM: Tool = Tool { name: "helm", package: "helm.sh/helm/v4/cmd/helm", module: Module::Tools };
/// What holds a pod's namespaces.
pub static PAUSE: Tool = Tool { name: "pause", package: "./pause", module: Module::Tools };
/// Checks Terraform modules, where nobody installed Terraform.
pub static TOFU: Tool =
    Tool { name: "tofu", package: "github.com/opentofu/opentofu/cmd/tofu", module: Module::Tofu };
/// Checks the configs of the lab that people run on Docker.
pub static KIND: Tool = Tool { name: "kind", package: "sigs.k8s.io/kind", module: Module::Kind };

/// Every tool that clusters need.
pub static ALL: [&Tool; 10] =
    [&ETCD, &API_SERVER, &KUBECTL, &CONTROLLERS, &SCHEDULER, &KUBELET, &KUBE_PROXY, &COREDNS, &PAUSE, &HELM];

/// Builds those of them that are missing, in one go: that is quicker than one after the other.
///
/// # Errors
/// When Go is missing, or does not build them.
pub fn make(tools: &[&Tool]) -> Result<()> {
    for module in [Module::Tools, Module::Tofu, Module::Kind] {
        let tools: Vec<&Tool> = tools.iter().copied().filter(|tool| tool.module == module).collect();
        let bin = bin(module)?;
        if !tools.iter().all(|tool| bin.join(tool.name).exists()) {
            build::build(&tools, &sources(module), &bin)
                .context("programs that the tests need can not be built")?;
        }
    }
    Ok(())
}

/// The same, without blocking the thread that asks.
///
/// # Errors
/// As [`make`].
pub async fn ready(tools: &'static [&'static Tool]) -> Result<()> {
    tokio::task::spawn_blocking(|| make(tools)).await.context("the build was not waited for")?
}

/// Why these can not be had here, if they can not: they are not built, and there is no Go.
#[must_use]
pub fn missing(tools: &[&'static Tool]) -> Option<String> {
    let built = |tool: &&Tool| tool.binary().is_ok_and(|binary| binary.exists());
    (!tools.iter().all(built) && !build::go_is_there()).then(|| build::NO_GO.to_owned())
}

/// What the tools are made of, as one word that changes with it.
///
/// # Errors
/// When the module is not where it was when this was compiled.
pub fn version() -> Result<String> {
    hash(&sources(Module::Tools))
}

/// The cache's folder.
///
/// # Errors
/// When neither the variable nor a home is set.
pub fn cache() -> Result<PathBuf> {
    if let Some(folder) = std::env::var_os(CACHE) {
        return std::path::absolute(folder).context("no working directory");
    }
    let home = std::env::var_os("HOME")
        .with_context(|| format!("neither {CACHE} nor HOME is set: nowhere to build the tools"))?;
    Ok(Path::new(&home).join(".cache/sealane-tools"))
}

/// Where the tools of a module are, or will be.
fn bin(module: Module) -> Result<PathBuf> {
    Ok(cache()?.join(format!("programs-{}", hash(&sources(module))?)).join("bin"))
}

fn sources(module: Module) -> PathBuf {
    let folder = match module {
        Module::Tools => "tools",
        Module::Tofu => "tofu",
        Module::Kind => "kind",
    };
    Path::new(env!("CARGO_MANIFEST_DIR")).join(folder)
}

/// The first 12 hexadecimal digits of the hash of a module: of go.mod, go.sum and its own Go files.
fn hash(sources: &Path) -> Result<String> {
    let files = files(sources, &["mod", "sum", "go"])?;
    ensure!(!files.is_empty(), "{} is no Go module", sources.display());
    let mut hash = Sha256::new();
    for file in files {
        hash.update(std::fs::read(&file).with_context(|| format!("can not read {}", file.display()))?);
    }
    Ok(digits(&hash.finalize()))
}

/// The first 12 hexadecimal digits of a hash, by which what is made of other sources has another name.
pub(crate) fn digits(hash: &[u8]) -> String {
    hash.iter().take(6).map(|byte| format!("{byte:02x}")).collect()
}

/// The files below a folder that have one of these extensions, in a stated order. Hidden folders are left out.
///
/// # Errors
/// When a folder can not be read.
pub fn files(folder: &Path, extensions: &[&str]) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).with_context(|| format!("there is no {}", folder.display()))? {
        let entry = entry?;
        let path = entry.path();
        if path.is_dir() {
            if !entry.file_name().to_string_lossy().starts_with('.') {
                found.extend(files(&path, extensions)?);
            }
        } else if path.extension().is_some_and(|own| extensions.iter().any(|wanted| own == *wanted)) {
            found.push(path);
        }
    }
    found.sort();
    Ok(found)
}

/// The version that a module's go.mod requires of another, `v1.37.1`.
fn required(sources: &Path, module: &str) -> Result<String> {
    let path = sources.join("go.mod");
    let text = std::fs::read_to_string(&path).with_context(|| format!("can not read {}", path.display()))?;
    let version = text.lines().find_map(|line| {
        let mut words = line.split_whitespace().skip_while(|word| *word == "require");
        (words.next() == Some(module)).then(|| words.next()).flatten().map(str::to_owned)
    });
    version.filter(|v| v.starts_with('v')).with_context(|| format!("{} requires no {module}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_tool_is_a_program_that_the_module_states() {
        for tool in ALL.into_iter().chain([&TOFU, &KIND]) {
            let sources = sources(tool.module);
            let module = std::fs::read_to_string(sources.join("go.mod")).unwrap();
            let stated = module.lines().any(|line| line.trim().trim_start_matches("tool ") == tool.package);
            let own = tool.package.starts_with("./") && sources.join(tool.package).join("main.go").exists();
            assert!(stated || own, "{} is no tool of the module", tool.package);
        }
    }

    #[test]
    fn the_hash_changes_with_what_is_built() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("go.mod"), "module m\n\nrequire a.b/c v1.2.3 // indirect\n")
            .unwrap();
        let before = hash(folder.path()).unwrap();
        assert_eq!((before.len(), required(folder.path(), "a.b/c").unwrap()), (12, "v1.2.3".to_owned()));
        std::fs::write(folder.path().join("notes.txt"), "x").unwrap();
        assert_eq!(hash(folder.path()).unwrap(), before);
        std::fs::write(folder.path().join("go.sum"), "a.b/c v1.2.3 h1:x\n").unwrap();
        let summed = hash(folder.path()).unwrap();
        assert_ne!(summed, before);
        std::fs::create_dir(folder.path().join("own")).unwrap();
        std::fs::write(folder.path().join("own/main.go"), "package main\n").unwrap();
        assert_ne!(hash(folder.path()).unwrap(), summed);
    }
}
