//! The cgroups (v1 or v2) of an environment. They also track its processes: each one stays in a cgroup even if its parent
//! dies.

use super::layout::NodePlan;
use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The cgroup v1 hierarchies in which a kubelet needs its cgroup.
const KUBELET_CONTROLLERS: [&str; 6] = ["cpu", "cpuacct", "cpuset", "memory", "pids", "name=systemd"];
/// The timeout for killed processes to exit.
const KILL_TIMEOUT: Duration = Duration::from_secs(20);

/// A mounted cgroup hierarchy.
#[derive(Debug, Clone, PartialEq, Eq)]
struct CgroupHierarchy {
    mount: PathBuf,
    /// The controllers of a v1 hierarchy, or `None` for v2.
    controllers: Option<BTreeSet<String>>,
}

/// The cgroups of one environment.
#[derive(Debug, Clone)]
pub(super) struct EnvironmentCgroups {
    name: String,
    hierarchies: Vec<CgroupHierarchy>,
}

impl EnvironmentCgroups {
    /// Creates a handle to the cgroups with this name. They need not exist yet.
    pub(super) fn of(name: &str) -> Result<Self> {
        let mounts = std::fs::read_to_string("/proc/self/mounts").context("no list of mounts")?;
        let hierarchies = hierarchies(&mounts);
        ensure!(!hierarchies.is_empty(), "no control groups are mounted on this machine");
        Ok(EnvironmentCgroups { name: name.to_owned(), hierarchies })
    }

    /// A node's cgroup, as the kubelet's `cgroupRoot`.
    pub(super) fn root(&self, node: NodePlan<'_>) -> String {
        format!("/{}/{}/{}", self.name, node.cluster.name, node.name())
    }

    /// Creates a node's cgroups, and returns the `cgroup.procs` files that its daemons must join.
    pub(super) fn make(&self, node: NodePlan<'_>) -> Result<Vec<PathBuf>> {
        let mut enter = Vec::new();
        for hierarchy in self.used() {
            let path = [&self.name, &node.cluster.name, &node.name(), "sys"].iter().try_fold(
                hierarchy.mount.clone(),
                |above, part| {
                    let group = above.join(part);
                    hierarchy.make(&above, &group).map(|()| group)
                },
            )?;
            enter.push(path.join("cgroup.procs"));
            // A kubelet gives its pods the default weight once for each core. The daemons get as much on two cores.
            hierarchy.raise_cpu_weight(&path, 2)?;
            // Every other node waits for the one with the control plane.
            if node.number == 0 {
                hierarchy.raise_cpu_weight(&self.node_group(node), 3)?;
            }
            // Otherwise all processes of the clusters together get only as much CPU as one process of another test.
            if sealane_lab::is_shared() {
                hierarchy.raise_cpu_weight(Path::new(&self.name), 4)?;
            }
        }
        Ok(enter)
    }

    /// Kills all processes in the cgroups, and removes the cgroups.
    pub(super) async fn clear(&self) -> Result<()> {
        let start = Instant::now();
        loop {
            let inside = self.processes();
            for pid in inside.iter().copied().filter_map(Pid::from_raw) {
                let _gone_meanwhile = kill_process(pid, Signal::KILL);
            }
            if inside.is_empty() && self.remove() {
                return Ok(());
            }
            ensure!(
                start.elapsed() < KILL_TIMEOUT,
                "processes of the control groups {} do not end: {inside:?}",
                self.name
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// The IDs of all processes in the environment's cgroups.
    fn processes(&self) -> BTreeSet<i32> {
        self.below(Path::new(&self.name))
    }

    /// The IDs of all processes of a cluster.
    pub(super) fn processes_of(&self, cluster: &str) -> BTreeSet<i32> {
        self.below(&Path::new(&self.name).join(cluster))
    }

    /// The IDs of the processes of a cluster, from one hierarchy. That is faster, but can miss a process that is changing its cgroups.
    pub(super) fn settled_processes_of(&self, cluster: &str) -> BTreeSet<i32> {
        let hierarchies = self.used().take(1).cloned().collect();
        EnvironmentCgroups { name: self.name.clone(), hierarchies }.processes_of(cluster)
    }

    /// The IDs of all processes of a node.
    pub(super) fn processes_on(&self, node: NodePlan<'_>) -> BTreeSet<i32> {
        self.below(&self.node_group(node))
    }

    fn below(&self, group: &Path) -> BTreeSet<i32> {
        let mut inside = BTreeSet::new();
        for group in self.hierarchies.iter().flat_map(|h| tree(&h.mount.join(group))) {
            let list = std::fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
            inside.extend(list.lines().filter_map(|line| line.parse::<i32>().ok()).filter(|pid| *pid > 0));
        }
        inside
    }

    fn remove(&self) -> bool {
        self.remove_tree(Path::new(&self.name))
    }

    /// Removes a node's cgroups. Returns whether all are gone.
    pub(super) fn remove_node(&self, node: NodePlan<'_>) -> bool {
        self.remove_tree(&self.node_group(node))
    }

    fn node_group(&self, node: NodePlan<'_>) -> PathBuf {
        Path::new(&self.name).join(&node.cluster.name).join(node.name())
    }

    fn remove_tree(&self, group: &Path) -> bool {
        let all = self.hierarchies.iter().flat_map(|h| tree(&h.mount.join(group)));
        // Try to remove every cgroup, even if one of them is not empty yet.
        all.filter(|group| std::fs::remove_dir(group).is_err()).count() == 0
    }

    fn used(&self) -> impl Iterator<Item = &CgroupHierarchy> {
        let version_1 = self.hierarchies.iter().any(|h| h.is_used() && h.controllers.is_some());
        self.hierarchies.iter().filter(move |h| h.is_used() && h.controllers.is_some() == version_1)
    }
}

impl CgroupHierarchy {
    fn is_used(&self) -> bool {
        match &self.controllers {
            Some(controllers) => KUBELET_CONTROLLERS.iter().any(|wanted| controllers.contains(*wanted)),
            None => true,
        }
    }

    /// Gives a cgroup a multiple of the default CPU weight.
    fn raise_cpu_weight(&self, group: &Path, factor: u32) -> Result<()> {
        let (file, weight) = match &self.controllers {
            None => ("cpu.weight", 100),
            Some(controllers) if controllers.contains("cpu") => ("cpu.shares", 1024),
            Some(_) => return Ok(()),
        };
        let file = self.mount.join(group).join(file);
        std::fs::write(&file, (weight * factor).to_string())
            .with_context(|| format!("can not write {}", file.display()))
    }

    fn make(&self, above: &Path, group: &Path) -> Result<()> {
        let failed = || format!("can not make the control group {}", group.display());
        if self.controllers.is_none() {
            // Enable the controllers in the parent's `subtree_control`. A kubelet needs hugetlb if the kernel has it.
            let offered = std::fs::read_to_string(above.join("cgroup.controllers")).with_context(failed)?;
            let hugetlb = offered.split_whitespace().filter(|controller| *controller == "hugetlb");
            for wanted in ["cpu", "cpuset", "memory", "pids"].into_iter().chain(hugetlb) {
                std::fs::write(above.join("cgroup.subtree_control"), format!("+{wanted}"))
                    .with_context(|| format!("{} does not hand down {wanted}", above.display()))?;
            }
        }
        match std::fs::create_dir(group) {
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
            made => made.with_context(failed)?,
        }
        if self.controllers.as_ref().is_some_and(|c| c.contains("cpuset")) {
            // `cpuset.cpus` and `cpuset.mems` are empty in a new cgroup, which prevents processes from joining it. Copy them
            // from the parent.
            for file in ["cpuset.cpus", "cpuset.mems"] {
                let value = std::fs::read_to_string(above.join(file)).with_context(failed)?;
                std::fs::write(group.join(file), value.trim()).with_context(failed)?;
            }
        }
        Ok(())
    }
}

fn hierarchies(mounts: &str) -> Vec<CgroupHierarchy> {
    let mut found: Vec<CgroupHierarchy> = Vec::new();
    for line in mounts.lines() {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, mount, kind, options, ..] = fields[..] else { continue };
        let controllers = match kind {
            "cgroup" => Some(options.split(',').map(str::to_owned).collect()),
            "cgroup2" => None,
            _ => continue,
        };
        let hierarchy = CgroupHierarchy { mount: mount.into(), controllers };
        if !found.contains(&hierarchy) {
            found.push(hierarchy);
        }
    }
    found
}

/// Lists a directory and all its subdirectories, deepest first.
fn tree(folder: &Path) -> Vec<PathBuf> {
    let mut all = Vec::new();
    if let Ok(entries) = std::fs::read_dir(folder) {
        for entry in entries.flatten().filter(|e| e.file_type().is_ok_and(|kind| kind.is_dir())) {
            all.extend(tree(&entry.path()));
        }
        all.push(folder.to_owned());
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn used(mounts: &str) -> Vec<String> {
        let groups = EnvironmentCgroups { name: "x".into(), hierarchies: hierarchies(mounts) };
        groups.used().map(|h| h.mount.display().to_string()).collect()
    }

    #[test]
    fn cgroup_v1_creates_only_the_kubelet_controllers() {
        let mounts = "tmpfs /sys/fs/cgroup tmpfs rw 0 0\n\
                      cgroup /sys/fs/cgroup/cpu,cpuacct cgroup rw,relatime,cpu,cpuacct 0 0\n\
                      cgroup /sys/fs/cgroup/devices cgroup rw,devices 0 0\n\
                      cgroup /sys/fs/cgroup/pids cgroup rw,pids 0 0\n\
                      cgroup2 /sys/fs/cgroup/unified cgroup2 rw 0 0\n";
        assert_eq!(used(mounts), ["/sys/fs/cgroup/cpu,cpuacct", "/sys/fs/cgroup/pids"]);
        assert_eq!(used("cgroup2 /sys/fs/cgroup cgroup2 rw,nsdelegate 0 0\n"), ["/sys/fs/cgroup"]);
    }

    #[test]
    fn a_tree_is_removed_from_below() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(folder.path().join("a/b")).unwrap();
        let names: Vec<_> = tree(folder.path())
            .iter()
            .map(|p| p.strip_prefix(folder.path()).unwrap().display().to_string())
            .collect();
        assert_eq!(names, ["a/b", "a", ""]);
    }
}
