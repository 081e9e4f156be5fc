//! Samples the memory, descriptors and disk of the components, and finds those that grow.

use anyhow::{Context, Result};
use sealane_demo::harness::ChildProcess;
use sealane_demo::topology::{DemoEnvironment, MESHED_CLIENT, SEARCH_PODS};
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

/// A resource, with the growth that does not count, in its unit.
type Resource = (&'static str, u64);
const MEMORY: Resource = ("KiB of memory", 2 * 1024);
const DESCRIPTORS: Resource = ("descriptors", 8);
const DISK: [(&str, Resource); 1] = [("", ("KiB on disk", 1024))];
/// The parts of a server's directory. The restart image and the history are compacted only at sizes that an hour does not reach.
const SERVER_DISK: [(&str, Resource); 4] = [
    ("store/log", ("KiB of log", 256)),
    ("store/snapshots", ("KiB of snapshots", 256)),
    ("store/state", ("KiB of restart image", 16 * 1024)),
    ("history", ("KiB of history", 4 * 1024)),
];

/// The samples of each component and resource.
#[derive(Debug, Default)]
pub(super) struct ResourceLog(BTreeMap<(String, Resource), Vec<u64>>);

impl ResourceLog {
    pub(super) fn sample(&mut self, world: &DemoEnvironment) -> Result<()> {
        for server in &world.federation.servers {
            self.add(server.process.as_ref(), &server.directory, &SERVER_DISK)?;
        }
        for site in world.sites() {
            self.add(site.agent.as_ref(), &site.state(), &DISK)?;
            self.add(site.gateway.as_ref(), &site.root().join("gateway"), &DISK)?;
        }
        let (east, west) = (&world.east, &world.west);
        for pod in
            [east.pod("client")?, east.pod(MESHED_CLIENT)?, west.pod("echo-1")?, west.pod(SEARCH_PODS[0])?]
        {
            self.add(pod.sidecar.as_ref(), &pod.state, &DISK)?;
        }
        Ok(())
    }

    fn add(
        &mut self,
        process: Option<&ChildProcess>,
        directory: &Path,
        parts: &[(&str, Resource)],
    ) -> Result<()> {
        let process = process.context("a process does not run")?;
        // The programs are not dumpable, so only root may list their descriptors. Since Linux 6.2 the size is their number.
        let descriptors = std::fs::metadata(format!("/proc/{}/fd", process.id()))?.len();
        anyhow::ensure!(descriptors > 0, "this kernel does not count descriptors: use Linux 6.2 or newer");
        let samples = [(MEMORY, anonymous_memory_kib(process)?), (DESCRIPTORS, descriptors)];
        let disk = parts.iter().map(|(part, resource)| (*resource, size(&directory.join(part)) / 1024));
        for (resource, value) in samples.into_iter().chain(disk) {
            self.0.entry((process.name().to_owned(), resource)).or_default().push(value);
        }
        Ok(())
    }

    /// The series whose last quarter is more than a tenth, plus the resource's allowance, above the second.
    pub(super) fn growing(&self) -> Vec<String> {
        let growing = self.0.iter().filter(|((_, (_, allowance)), samples)| {
            let [_, second, _, last] = quarter_medians(samples);
            last > second + second / 10 + allowance
        });
        growing.map(|((component, (unit, _)), _)| format!("{component}: {unit}")).collect()
    }
}

impl fmt::Display for ResourceLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|((component, (unit, _)), samples)| {
            writeln!(f, "{component}: {:?} {unit}", quarter_medians(samples))
        })
    }
}

/// The resident memory without the program's code, which would hide a small leak.
fn anonymous_memory_kib(process: &ChildProcess) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.id()))?;
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).context("no RssAnon")?;
    Ok(line.trim().trim_end_matches(" kB").parse()?)
}

fn quarter_medians(samples: &[u64]) -> [u64; 4] {
    std::array::from_fn(|quarter| {
        let mut part = samples[quarter * samples.len() / 4..(quarter + 1) * samples.len() / 4].to_vec();
        part.sort_unstable();
        part[part.len() / 2]
    })
}

/// The bytes of all files below a path. A file that vanishes meanwhile counts as empty.
fn size(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| size(&entry.path())).sum(),
        Err(_) => path.symlink_metadata().map_or(0, |file| file.len()),
    }
}

#[test]
fn steady_growth_counts_but_warm_up_does_not() {
    let series = |name: &str, samples: Vec<u64>| ((name.to_owned(), DESCRIPTORS), samples);
    let (leak, warm_up) = ((0..100).collect(), (0..100).map(|round| round.min(20)).collect());
    let log = ResourceLog([series("leak", leak), series("warm-up", warm_up)].into());
    assert_eq!(log.growing(), ["leak: descriptors"]);
}
