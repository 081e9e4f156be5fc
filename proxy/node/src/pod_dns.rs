//! Copies a pod's `resolv.conf` and hosts file for its workers, which do not see the pod's file system.
//!
//! The copies are made once for each sandbox, so that the capture rules and all workers use the same nameservers.

use crate::pod_files::read_etc;
use crate::sandbox::read_proc;
use anyhow::Result;
use sealane_capture::dns_redirect::DnsRedirect;
use sealane_core::net::resolv_conf::{MAX_DNS_FILE_BYTES, ResolvConf};
use sealane_runtime::file::{self, FileAccess};
use std::path::{Path, PathBuf};

pub(crate) const DNS_FILES_MISSING: &str = "no container has a readable /etc/resolv.conf and /etc/hosts, so EgressPolicies use the node proxy's DNS settings";
const RESOLV_CONF: &str = "resolv.conf";
const HOSTS: &str = "hosts";

/// The DNS settings of one pod.
#[derive(Debug)]
pub(crate) struct PodDns {
    pub(crate) worker_flags: [String; 3],
    pub(crate) redirects: Vec<DnsRedirect>,
}

impl PodDns {
    /// Reads the copies in the pod's directory, if it has them.
    pub(crate) fn load(directory: &Path) -> Result<Option<Self>> {
        let resolv_conf = directory.join(RESOLV_CONF);
        if !file::exists(&resolv_conf)? {
            return Ok(None);
        }
        Ok(Some(PodDns {
            redirects: DnsRedirect::all(&ResolvConf::parse(&file::read_text(
                &resolv_conf,
                MAX_DNS_FILE_BYTES,
            )?)),
            // The worker always listens, so that a new policy need not replace it.
            worker_flags: [
                "--capture-dns".to_owned(),
                format!("--resolv-conf={}", resolv_conf.display()),
                format!("--hosts-file={}", directory.join(HOSTS).display()),
            ],
        }))
    }

    /// Copies the files of the first of these processes that has both.
    pub(crate) async fn copy(pod_uid: String, pids: Vec<u32>, directory: PathBuf) -> Result<Option<Self>> {
        let copy = move || {
            let read = |pid: u32| {
                let root = PathBuf::from(format!("/proc/{pid}/root"));
                read_etc(&root, HOSTS, MAX_DNS_FILE_BYTES).zip(read_etc(
                    &root,
                    RESOLV_CONF,
                    MAX_DNS_FILE_BYTES,
                ))
            };
            let mut containers =
                pids.into_iter().filter(|pid| is_container_of(&pod_uid, &read_proc(*pid, "mountinfo")));
            let Some((hosts, resolv_conf)) = containers.find_map(read) else { return Ok(None) };
            file::write(&directory.join(HOSTS), &hosts, FileAccess::Public)?;
            file::write(&directory.join(RESOLV_CONF), &resolv_conf, FileAccess::Public)?;
            Self::load(&directory)
        };
        tokio::task::spawn_blocking(copy).await?
    }
}

/// Whether the kubelet's hosts file of this pod is mounted for a process. The pause process has none, and a container that is
/// still starting sees the node's files.
fn is_container_of(pod_uid: &str, mountinfo: &str) -> bool {
    mountinfo.lines().any(|line| {
        let mut fields = line.split(' ').skip(3);
        fields.next().is_some_and(|source| source.contains(pod_uid)) && fields.next() == Some("/etc/hosts")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_container_that_still_has_the_nodes_root_is_skipped() {
        let starting =
            "1 0 8:1 /docker/hosts /etc/hosts rw\n2 0 8:1 /pods/u-1/etc-hosts /run/rootfs/etc/hosts rw";
        assert!(!is_container_of("u-1", starting));
        assert!(is_container_of("u-1", "2 0 8:1 /pods/u-1/etc-hosts /etc/hosts rw"));
    }
}
