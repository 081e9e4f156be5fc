//! Computes the DNS changes from the observed state.
//!
//! Invariant: a plan makes only changes that can be undone, and that can be distinguished from changes by other writers. If
//! DNS is configured outside the cluster, or a provider overwrites the configuration, the plan lists manual settings
//! instead.

use super::corefile::Corefile;
use super::delegation::{self, CorefileListener, TextEdit, ZONE, ZoneDelegation};
use super::observed::{CorednsDeployment, CorednsVersion, Distribution, DnsConfigMap, ObservedDns};
use super::stub_domains;
use clap::ValueEnum;
use serde::Serialize;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The first CoreDNS version that answers from ServiceImports.
const MIN_MULTICLUSTER_VERSION: CorednsVersion = CorednsVersion([1, 12, 2]);
/// The key of Sealane's server block in the ConfigMap `coredns-custom`.
const OWN_KEY: &str = "sealane.server";
/// The annotation on the ConfigMap `kube-dns` that records the `stubDomains` entry that Sealane wrote.
const STUB_DOMAIN_ANNOTATION: &str = "sealane.dev/stub-domain";

/// The ConfigMaps and keys that `sealane dns` writes.
const COREDNS_CONFIG: (&str, &str) = ("coredns", "Corefile");
const COREDNS_CUSTOM_CONFIG: (&str, &str) = ("coredns-custom", OWN_KEY);
const KUBE_DNS: (&str, &str) = ("kube-dns", "stubDomains");
/// The key of NodeLocal DNSCache's configuration in the ConfigMap `node-local-dns`.
const NODE_LOCAL_KEY: &str = "Corefile";

/// How the cluster's DNS server resolves `clusterset.local` names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DnsMethod {
    /// CoreDNS 1.12.2 or newer reads the ServiceImports directly.
    Multicluster,
    /// The DNS server forwards queries to the agents' Service `sealane-dns`.
    StubDomain,
}

/// The planned or applied DNS changes in a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DnsPlan {
    /// The cluster's distribution.
    pub cluster: Distribution,
    /// The DNS server that the cluster's pods use.
    pub server: String,
    /// The changes that the command makes.
    pub changes: Vec<DnsChange>,
    /// The settings that the user must make manually.
    pub by_hand: Vec<ManualSetting>,
    /// Further notes for the user about the DNS plan.
    pub notes: Vec<String>,
}

/// One change that a DNS plan makes in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum DnsChange {
    /// Write a ConfigMap.
    ConfigMap(ConfigMapWrite),
    /// Allow CoreDNS to read ServiceImports.
    Grant {
        /// The ServiceAccount of CoreDNS.
        service_account: String,
    },
    /// Revoke CoreDNS's permission to read ServiceImports.
    Revoke,
}

/// A write to one key of a ConfigMap in kube-system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ConfigMapWrite {
    /// The ConfigMap's name.
    pub name: &'static str,
    /// The key in the ConfigMap's data.
    pub key: &'static str,
    /// The new value; `None` removes the key.
    pub value: Option<String>,
    /// The part of the ConfigMap key's value that this write adds or removes.
    #[serde(skip)]
    pub(super) part: ValueDiff,
    #[serde(skip)]
    pub(super) annotations: BTreeMap<&'static str, Option<String>>,
    /// The resourceVersion that was read; `None` creates the ConfigMap.
    #[serde(skip)]
    pub(super) version: Option<String>,
    /// Whether to delete the whole ConfigMap: this command created it, and it has no other key.
    #[serde(skip)]
    pub(super) last: bool,
}

/// The difference between the old and the new value of a key in a DNS ConfigMap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ValueDiff {
    /// The DNS change adds this text to the ConfigMap key's value.
    Added(String),
    /// The DNS change removes this text, which Sealane wrote, from the ConfigMap key's value.
    Removed(String),
}

/// A DNS setting that the user must make, because `sealane dns` cannot make it or the provider would overwrite it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ManualSetting {
    /// Where the user must make the setting, and why in that place.
    pub place: String,
    /// The configuration text that the user must set manually.
    pub text: String,
}

/// Why no plan can be made.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum DnsPlanError {
    #[error(
        "this cluster has no Deployment `coredns` in kube-system, and is neither GKE nor EKS Auto Mode: \
         configure its DNS server manually (see docs/guides/dns.md)"
    )]
    NoServer,
    #[error(
        "the ConfigMap kube-system/coredns has no Corefile: configure CoreDNS manually (see docs/guides/dns.md)"
    )]
    NoCorefile,
    #[error(
        "there is no Service `sealane-dns` with an address that the cluster's DNS could forward to: install the chart \
         sealane-cluster first, with dns.enabled, or give its namespace with --namespace"
    )]
    NoService,
    #[error(
        "CoreDNS {0} cannot read ServiceImports, which requires {MIN_MULTICLUSTER_VERSION} or newer: use --method stub-domain"
    )]
    TooOld(CorednsVersion),
    #[error("kube-dns cannot read ServiceImports, only CoreDNS can: use --method stub-domain")]
    NoPlugin,
    #[error(
        "cannot find out whether the pods of this GKE cluster use kube-dns or Cloud DNS: reading that from \
         a node's kubelet needs the permission to `get` the resource nodes/proxy"
    )]
    UnknownGkeDns,
    #[error("{key} in the ConfigMap kube-system/{name} cannot be changed: {why}")]
    Malformed { name: &'static str, key: &'static str, why: String },
    #[error(
        "another user or tool changed the {ZONE} configuration that `sealane dns apply` wrote to {key} of the \
         ConfigMap kube-system/{name}. Nothing was removed: remove it manually, and run the command again"
    )]
    Changed { name: &'static str, key: &'static str },
}

/// Plans the changes that make `clusterset.local` names resolve.
pub(super) fn apply(observed: &ObservedDns, requested: Option<DnsMethod>) -> Result<DnsPlan, DnsPlanError> {
    let mut plan = DnsPlan::of(observed);
    if observed.distribution == Distribution::Gke && observed.coredns.is_none() {
        if observed.cloud_dns.ok_or(DnsPlanError::UnknownGkeDns)? {
            plan.by_hand.push(cloud_dns());
        } else if requested == Some(DnsMethod::Multicluster) {
            return Err(DnsPlanError::NoPlugin);
        } else {
            kube_dns(observed, &mut plan)?;
        }
        return Ok(plan);
    }
    if observed.auto_mode {
        plan.by_hand.push(auto_mode(observed.service()?));
    }
    match &observed.coredns {
        Some(server) => coredns(observed, server, requested, &mut plan)?,
        None if observed.auto_mode => {}
        None => return Err(DnsPlanError::NoServer),
    }
    Ok(plan)
}

/// Plans the removal of everything that [`apply`] added.
pub(super) fn undo(observed: &ObservedDns) -> Result<DnsPlan, DnsPlanError> {
    let mut plan = DnsPlan::of(observed);
    let mut served = false;
    for (map, map_name) in [(&observed.corefile, COREDNS_CONFIG), (&observed.custom, COREDNS_CUSTOM_CONFIG)] {
        let Some((map, text)) = map.as_ref().and_then(|map| Some((map, map.data.get(map_name.1)?))) else {
            continue;
        };
        let next = delegation::undo(text).map_err(|why| malformed(map_name, &why))?;
        let TextEdit::Text(next) = next else { return Err(changed(map_name)) };
        served |= Corefile::read(&next).is_ok_and(|file| file.serves(ZONE));
        if next != *text {
            let part = ValueDiff::Removed(format!("the block of {ZONE}"));
            plan.changes.push(write(Some(map), map_name, next, part, BTreeMap::new()));
        }
    }
    if let Some(map) = &observed.kube_dns
        && let Some(mark) = map.annotations.get(STUB_DOMAIN_ANNOTATION)
    {
        let value = map.data.get(KUBE_DNS.1).map_or("", String::as_str);
        let next = stub_domains::undo(value, mark).map_err(|why| malformed(KUBE_DNS, &why))?;
        let TextEdit::Text(next) = next else { return Err(changed(KUBE_DNS)) };
        let part = ValueDiff::Removed(format!("the domain {ZONE}"));
        plan.changes.push(write(Some(map), KUBE_DNS, next, part, [(STUB_DOMAIN_ANNOTATION, None)].into()));
    }
    if served {
        plan.notes.push(format!(
            "CoreDNS still has a configuration for {ZONE} without the marker comment of `sealane dns \
             apply`, so that configuration and CoreDNS's permissions are kept. It may be your own, \
             or a tool such as `kubeadm upgrade` has dropped the comment. If the configuration is not \
             needed, delete it, and run this command again"
        ));
    } else if observed.has_role || observed.bound_account.is_some() {
        plan.changes.push(DnsChange::Revoke);
    }
    let of_eks =
        observed.corefile.as_ref().is_some_and(|map| map.is_managed_by_eks) && !plan.changes.is_empty();
    let elsewhere = observed.auto_mode || observed.cloud_dns == Some(true);
    if of_eks || elsewhere || observed.node_local.as_ref().is_some_and(serves) {
        plan.notes.push(format!("the manual configuration for {ZONE} is kept: remove it where you set it"));
    }
    Ok(plan)
}

impl DnsPlan {
    fn of(observed: &ObservedDns) -> Self {
        let server = match &observed.coredns {
            Some(CorednsDeployment { version: Some(version), .. }) => format!("CoreDNS {version}"),
            Some(_) => "CoreDNS".to_owned(),
            None if observed.distribution == Distribution::Gke => match observed.cloud_dns {
                Some(true) => "Cloud DNS".to_owned(),
                Some(false) => "kube-dns".to_owned(),
                None => "kube-dns or Cloud DNS".to_owned(),
            },
            None if observed.auto_mode => "CoreDNS on the nodes of EKS Auto Mode".to_owned(),
            None => "unknown".to_owned(),
        };
        DnsPlan {
            cluster: observed.distribution,
            server,
            changes: Vec::new(),
            by_hand: Vec::new(),
            notes: Vec::new(),
        }
    }
}

impl ObservedDns {
    fn service(&self) -> Result<IpAddr, DnsPlanError> {
        self.service.ok_or(DnsPlanError::NoService)
    }
}

/// Plans the changes for CoreDNS. The server block goes into the ConfigMap `coredns`, or into `coredns-custom` if a provider
/// manages `coredns`.
fn coredns(
    observed: &ObservedDns,
    server: &CorednsDeployment,
    requested: Option<DnsMethod>,
    plan: &mut DnsPlan,
) -> Result<(), DnsPlanError> {
    let main = observed.corefile.as_ref().ok_or(DnsPlanError::NoCorefile)?;
    let text = main.data.get(COREDNS_CONFIG.1).ok_or(DnsPlanError::NoCorefile)?;
    let file = Corefile::read(text).map_err(|why| malformed(COREDNS_CONFIG, &why))?;
    node_local(observed, &file, plan);
    let delegation = method(observed, server, requested)?;
    let listen = CorefileListener::for_zone(&file, "").unwrap_or_default();
    let custom = server.custom && file.imports_servers();
    let (map, map_name) =
        if custom { (observed.custom.as_ref(), COREDNS_CUSTOM_CONFIG) } else { (Some(main), COREDNS_CONFIG) };
    let before = map.and_then(|map| map.data.get(map_name.1)).map_or("", String::as_str);
    let is_foreign =
        custom && (file.serves(ZONE) || observed.custom.as_ref().is_some_and(has_foreign_zone_block));
    let next = match delegation::apply(before, &listen, delegation)
        .map_err(|why| malformed(map_name, &why))?
    {
        TextEdit::Text(next) if !is_foreign => next,
        _ => {
            plan.notes.push(format!(
                "another user or tool configured {ZONE} in CoreDNS, or changed what this command wrote: it is left unchanged"
            ));
            return Ok(());
        }
    };
    if delegation == ZoneDelegation::Plugin {
        if !(observed.has_role && observed.bound_account.as_ref() == Some(&server.account)) {
            plan.changes.push(DnsChange::Grant { service_account: server.account.clone() });
        }
        if !observed.has_import_crd {
            plan.notes.push(
                "this cluster has no CRD for ServiceImports yet: names resolve once the chart sealane-crds is installed"
                    .to_owned(),
            );
        }
    }
    if next != before {
        if main.is_managed_by_eks {
            plan.by_hand.push(ManualSetting {
                place: "the value `corefile` of the EKS add-on `coredns`. EKS manages the Corefile and may \
                     overwrite it"
                    .to_owned(),
                text: next.clone(),
            });
        }
        plan.notes.push(if file.has("reload") {
            "CoreDNS reloads its configuration within two minutes".to_owned()
        } else {
            "CoreDNS loads its new configuration only after a restart: kubectl -n kube-system rollout \
             restart deployment/coredns"
                .to_owned()
        });
        let part = ValueDiff::Added(delegation::block(&listen, delegation));
        plan.changes.push(write(map, map_name, next, part, BTreeMap::new()));
    }
    Ok(())
}

fn method(
    observed: &ObservedDns,
    server: &CorednsDeployment,
    requested: Option<DnsMethod>,
) -> Result<ZoneDelegation, DnsPlanError> {
    let has_plugin = server.version.is_some_and(|version| version >= MIN_MULTICLUSTER_VERSION);
    let method =
        requested.unwrap_or(if has_plugin { DnsMethod::Multicluster } else { DnsMethod::StubDomain });
    match (method, server.version) {
        (DnsMethod::Multicluster, Some(version)) if !has_plugin => Err(DnsPlanError::TooOld(version)),
        (DnsMethod::Multicluster, _) => Ok(ZoneDelegation::Plugin),
        (DnsMethod::StubDomain, _) => Ok(ZoneDelegation::Stub(observed.service()?)),
    }
}

/// Plans for kube-dns, and for GKE's NodeLocal DNSCache, which reads the same ConfigMap.
fn kube_dns(observed: &ObservedDns, plan: &mut DnsPlan) -> Result<(), DnsPlanError> {
    let servers = stub_domains::servers(observed.service()?);
    let map = observed.kube_dns.as_ref();
    let before = map.and_then(|map| map.data.get(KUBE_DNS.1)).map_or("", String::as_str);
    let mark = map.and_then(|map| map.annotations.get(STUB_DOMAIN_ANNOTATION)).map(String::as_str);
    match stub_domains::apply(before, mark, &servers).map_err(|why| malformed(KUBE_DNS, &why))? {
        TextEdit::Unmanaged => {
            plan.notes
                .push(format!("another user or tool configured {ZONE} in kube-dns: it is left unchanged"));
        }
        TextEdit::Text(next) if next != before => {
            let part = ValueDiff::Added(format!("{ZONE:?}: {servers}"));
            plan.changes.push(write(
                map,
                KUBE_DNS,
                next,
                part,
                [(STUB_DOMAIN_ANNOTATION, Some(servers))].into(),
            ));
        }
        TextEdit::Text(_) => {}
    }
    Ok(())
}

/// Plans for NodeLocal DNSCache, which forwards only the cluster's own zone to the cluster's DNS server.
fn node_local(observed: &ObservedDns, main: &Corefile, plan: &mut DnsPlan) {
    let Some(text) = observed.node_local.as_ref().and_then(|map| map.data.get(NODE_LOCAL_KEY)) else {
        return;
    };
    // Nothing to add if kube-dns has a stub domain for `clusterset.local`: NodeLocal DNSCache generates a server block for
    // each stub domain, and rejects two blocks for one zone.
    if observed
        .kube_dns
        .as_ref()
        .and_then(|map| map.data.get(KUBE_DNS.1))
        .is_some_and(|it| stub_domains::serves(it))
    {
        return;
    }
    let cache = match Corefile::read(text) {
        Ok(cache) => cache,
        Err(why) => {
            plan.notes.push(format!(
                "NodeLocal DNSCache must forward {ZONE} to CoreDNS, but this cannot be verified from its \
                 Corefile: {why}"
            ));
            return;
        }
    };
    let own = main.blocks.iter().find_map(|block| block.directive("kubernetes").flatten().next());
    let own = own.map_or("cluster.local", |zone| zone.trim_end_matches('.'));
    let block = cache.blocks.iter().find(|block| block.port(own).is_some());
    if let Some(block) = block.filter(|_| !cache.serves(ZONE)) {
        let key = format!("{ZONE}{}", block.port(own).unwrap_or_default());
        plan.by_hand.push(ManualSetting {
            place: "the Corefile of NodeLocal DNSCache (ConfigMap kube-system/node-local-dns), as an \
                 additional block. Without it, the cache forwards these queries to DNS servers outside the \
                 cluster"
                .to_owned(),
            text: block.copy(text, &key, "health"),
        });
    }
}

fn cloud_dns() -> ManualSetting {
    ManualSetting {
        place: "Cloud DNS, as a forwarding zone of this cluster. Cloud DNS cannot reach Kubernetes Service \
             addresses: first put an internal load balancer (port 53, UDP and TCP) in front of the agents' \
             port 5353, and allow traffic from 35.199.192.0/19. ADDRESS is the load balancer's address"
            .to_owned(),
        text: format!(
            "gcloud dns managed-zones create sealane-clusterset --dns-name={ZONE}. --visibility=private \\\n    \
             --description=Sealane --gkeclusters=projects/PROJECT/locations/LOCATION/clusters/CLUSTER \\\n    \
             --forwarding-targets=ADDRESS"
        ),
    }
}

fn auto_mode(service: IpAddr) -> ManualSetting {
    ManualSetting {
        place: "the Corefile in the ConfigMap that the NodeClass of EKS Auto Mode names, as one more block \
                (https://docs.aws.amazon.com/eks/latest/userguide/auto-coredns.html). If the other blocks have a `bind` \
                line, copy it too"
            .to_owned(),
        text: delegation::block(&CorefileListener::default(), ZoneDelegation::Stub(service)),
    }
}

/// Whether a server block in `coredns-custom` that Sealane did not write answers for `clusterset.local`.
fn has_foreign_zone_block(custom: &DnsConfigMap) -> bool {
    let mut blocks =
        custom.data.iter().filter(|(key, _)| key.ends_with(".server") && key.as_str() != OWN_KEY);
    blocks.any(|(_, text)| Corefile::read(text).is_ok_and(|file| file.serves(ZONE)))
}

fn serves(map: &DnsConfigMap) -> bool {
    map.data.get(NODE_LOCAL_KEY).is_some_and(|text| Corefile::read(text).is_ok_and(|file| file.serves(ZONE)))
}

fn write(
    map: Option<&DnsConfigMap>,
    (name, key): (&'static str, &'static str),
    value: String,
    part: ValueDiff,
    annotations: BTreeMap<&'static str, Option<String>>,
) -> DnsChange {
    // Remove a key that becomes empty, except the Corefile, which must exist.
    let value = Some(value).filter(|value| !value.trim().is_empty() || key == COREDNS_CONFIG.1);
    let last = value.is_none() && map.is_some_and(|map| map.is_managed && map.data.len() <= 1);
    let version = map.map(|map| map.version.clone());
    DnsChange::ConfigMap(ConfigMapWrite { name, key, value, part, annotations, version, last })
}

fn malformed((name, key): (&'static str, &'static str), why: &impl ToString) -> DnsPlanError {
    DnsPlanError::Malformed { name, key, why: why.to_string() }
}

fn changed((name, key): (&'static str, &'static str)) -> DnsPlanError {
    DnsPlanError::Changed { name, key }
}

#[cfg(test)]
mod tests;
