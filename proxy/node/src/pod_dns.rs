//! Copies a pod's `resolv.conf` and hosts file for its workers, which do not see the pod's file system.
//!
//! The copies are made once for each sandbox, so that the capture rules and all workers use the same nameservers.

use crate::pod_files::read_etc;
use crate::sandbox::read_proc;
use anyhow::Result;
use sealane_capture::resolv_conf::{DnsRedirect, MAX_DNS_FILE_BYTES, ResolvConf};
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
            redirects: ResolvConf::parse(&file::read_text(&resolv_conf, MAX_DNS_FILE_BYTES)?).redirects(),
            // The worker always listens, so that a new policy need not replace it.
            worker_flags: [
                "--capture-dns".to_owned(),
                format!("--resolv-conf={}", resolv_conf.display()),
                format!("--hosts-file={}", directory.join(HOSTS).display()),
            ],
        }))
    }

    /// Copies the files of the first of these processes that has both.
    pub(crate) async fn copy(pids: Vec<u32>, directory: PathBuf) -> Result<Option<Self>> {
        let copy = move || {
            let read = |pid| Some([read_mounted(pid, HOSTS)?, read_mounted(pid, RESOLV_CONF)?]);
            let Some([hosts, resolv_conf]) = pids.into_iter().find_map(read) else { return Ok(None) };
            file::write(&directory.join(HOSTS), &hosts, FileAccess::Public)?;
            file::write(&directory.join(RESOLV_CONF), &resolv_conf, FileAccess::Public)?;
            Self::load(&directory)
        };
        tokio::task::spawn_blocking(copy).await?
    }
}

/// Reads a file that the runtime has mounted into a container's `/etc`. Any other file there is from the image or the node.
fn read_mounted(pid: u32, name: &str) -> Option<Vec<u8>> {
    let path = format!("/etc/{name}");
    read_proc(pid, "mountinfo").lines().find(|line| line.split(' ').nth(4) == Some(&path))?;
    read_etc(Path::new(&format!("/proc/{pid}/root")), name, MAX_DNS_FILE_BYTES)
}
