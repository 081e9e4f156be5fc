use super::*;

const COREFILE: &str =
    ".:53 {\n    kubernetes cluster.local in-addr.arpa {\n        pods insecure\n    }\n    reload\n}\n";
const OF_AKS: &str = ".:53 {\n    kubernetes cluster.local\n    reload\n    import custom/*.override\n}\nimport custom/*.server\n";

fn map(key: &str, value: &str) -> DnsConfigMap {
    DnsConfigMap {
        data: [(key.to_owned(), value.to_owned())].into(),
        version: "7".to_owned(),
        ..DnsConfigMap::default()
    }
}

/// A kubeadm cluster with this CoreDNS version and with agents installed.
fn kubeadm(version: [u32; 3]) -> ObservedDns {
    ObservedDns {
        distribution: Distribution::Kubeadm,
        coredns: Some(CorednsDeployment {
            version: Some(CorednsVersion(version)),
            account: "coredns".to_owned(),
            custom: false,
        }),
        corefile: Some(map("Corefile", COREFILE)),
        service: Some("10.96.0.53".parse().unwrap()),
        has_import_crd: true,
        ..ObservedDns::default()
    }
}

fn aks() -> ObservedDns {
    let mut found = ObservedDns { distribution: Distribution::Aks, ..kubeadm([1, 9, 4]) };
    found.corefile = Some(map("Corefile", OF_AKS));
    found.custom = Some(map("theirs.server", "acme.test {\n    forward . 10.0.0.1\n}"));
    if let Some(server) = &mut found.coredns {
        server.custom = true;
    }
    found
}

fn gke(cloud_dns: Option<bool>) -> ObservedDns {
    ObservedDns {
        distribution: Distribution::Gke,
        coredns: None,
        corefile: None,
        cloud_dns,
        kube_dns: Some(DnsConfigMap { version: "8".to_owned(), ..DnsConfigMap::default() }),
        ..kubeadm([0; 3])
    }
}

/// The cluster's state after a plan is applied.
fn after(mut found: ObservedDns, plan: &DnsPlan) -> ObservedDns {
    for change in &plan.changes {
        match change {
            DnsChange::Grant { service_account } => {
                (found.has_role, found.bound_account) = (true, Some(service_account.clone()));
            }
            DnsChange::Revoke => (found.has_role, found.bound_account) = (false, None),
            DnsChange::ConfigMap(write) => {
                let map = match write.name {
                    "coredns" => &mut found.corefile,
                    "coredns-custom" => &mut found.custom,
                    "kube-dns" => &mut found.kube_dns,
                    other => panic!("{other}"),
                };
                assert_eq!(write.version, map.as_ref().map(|map| map.version.clone()));
                let there =
                    map.get_or_insert_with(|| DnsConfigMap { is_managed: true, ..DnsConfigMap::default() });
                there.data.remove(write.key);
                there.data.extend(write.value.clone().map(|value| (write.key.to_owned(), value)));
                for (name, value) in &write.annotations {
                    there.annotations.remove(*name);
                    there.annotations.extend(value.clone().map(|value| ((*name).to_owned(), value)));
                }
                if write.last {
                    *map = None;
                }
            }
        }
    }
    found
}

/// Checks that applying the DNS plan a second time changes nothing, and that undoing it restores the original state. Returns
/// the first plan.
fn apply_twice_and_undo(found: &ObservedDns) -> DnsPlan {
    let plan = apply(found, None).unwrap();
    let applied = after(found.clone(), &plan);
    assert_ne!(applied, *found);
    assert!(apply(&applied, None).unwrap().changes.is_empty());
    assert_eq!(after(applied.clone(), &undo(&applied).unwrap()), *found);
    assert!(undo(found).unwrap().changes.is_empty());
    plan
}

/// What each change of the plan targets: a ConfigMap's name, `grant` or `revoke`.
fn about(plan: &DnsPlan) -> Vec<&str> {
    let about = |change: &DnsChange| match change {
        DnsChange::ConfigMap(write) => write.name,
        DnsChange::Grant { .. } => "grant",
        DnsChange::Revoke => "revoke",
    };
    plan.changes.iter().map(about).collect()
}

#[test]
fn new_coredns_uses_multicluster_plugin_and_gets_rbac() {
    let plan = apply_twice_and_undo(&kubeadm([1, 12, 2]));
    assert_eq!((about(&plan), plan.server.as_str()), (vec!["grant", "coredns"], "CoreDNS 1.12.2"));
    let plan = apply_twice_and_undo(&kubeadm([1, 12, 1]));
    assert_eq!(about(&plan), ["coredns"]);
    let DnsChange::ConfigMap(write) = &plan.changes[0] else { panic!("{plan:?}") };
    assert!(write.value.as_ref().unwrap().contains("forward . 10.96.0.53"), "{write:?}");
}

#[test]
fn a_method_that_the_server_can_not_do_is_refused() {
    let wished = |found: &ObservedDns, method| apply(found, Some(method)).map(|plan| plan.changes.len());
    let old = kubeadm([1, 11, 4]);
    assert_eq!(wished(&old, DnsMethod::Multicluster), Err(DnsPlanError::TooOld(CorednsVersion([1, 11, 4]))));
    assert_eq!(wished(&gke(Some(false)), DnsMethod::Multicluster), Err(DnsPlanError::NoPlugin));
    assert_eq!(wished(&kubeadm([1, 13, 0]), DnsMethod::StubDomain), Ok(1));
    let alone = ObservedDns { service: None, ..old };
    assert_eq!(wished(&alone, DnsMethod::StubDomain), Err(DnsPlanError::NoService));
    assert_eq!(apply(&ObservedDns::default(), None), Err(DnsPlanError::NoServer));
}

#[test]
fn managed_corefile_gets_block_in_custom_config_map() {
    assert_eq!(about(&apply_twice_and_undo(&aks())), ["coredns-custom"]);
    // On k3s the ConfigMap `coredns-custom` does not exist at first, so `sealane dns undo` deletes it again.
    let plan = apply_twice_and_undo(&ObservedDns { custom: None, ..aks() });
    let DnsChange::ConfigMap(write) = &plan.changes[0] else { panic!("{plan:?}") };
    assert_eq!((write.key, &write.version), ("sealane.server", &None));
    let theirs = map("theirs.server", "clusterset.local {\n    forward . 10.0.0.1\n}");
    let plan = apply(&ObservedDns { custom: Some(theirs), ..aks() }, None).unwrap();
    assert!(plan.changes.is_empty() && plan.notes[0].contains("another user or tool"), "{plan:?}");
}

#[test]
fn gke_uses_stub_domains_or_manual_setting() {
    assert_eq!(about(&apply_twice_and_undo(&gke(Some(false)))), ["kube-dns"]);
    let plan = apply(&gke(Some(true)), None).unwrap();
    assert!(plan.changes.is_empty() && plan.by_hand[0].text.contains("--dns-name=clusterset.local."));
    assert_eq!(apply(&gke(None), None), Err(DnsPlanError::UnknownGkeDns));
}

#[test]
fn eks_managed_corefile_needs_manual_addon_setting() {
    let mut found = ObservedDns { distribution: Distribution::Eks, ..kubeadm([1, 12, 4]) };
    found.corefile.as_mut().unwrap().is_managed_by_eks = true;
    let plan = apply_twice_and_undo(&found);
    assert!(plan.by_hand[0].text.starts_with(COREFILE), "{plan:?}");
    // EKS Auto Mode nodes, with and without a CoreDNS Deployment for other nodes.
    found.auto_mode = true;
    assert_eq!(apply(&found, None).unwrap().by_hand.len(), 2);
    let plan = apply(&ObservedDns { coredns: None, ..found }, None).unwrap();
    assert!(plan.changes.is_empty() && plan.by_hand[0].text.contains("forward . 10.96.0.53"), "{plan:?}");
}

#[test]
fn nodelocal_dnscache_needs_manual_forward_block() {
    let cache = "cluster.local:53 {\n    errors\n    bind 169.254.20.10\n    forward . 10.96.0.10 {\n        force_tcp\n    }\n    \
                 health 169.254.20.10:8080\n    }\n.:53 {\n    forward . /etc/resolv.conf\n}\n";
    let mut found = kubeadm([1, 12, 2]);
    found.node_local = Some(map("Corefile", cache));
    let plan = apply_twice_and_undo(&found);
    let expected = "clusterset.local:53 {\n    errors\n    bind 169.254.20.10\n    forward . 10.96.0.10 {\n        force_tcp\n    }\n}";
    assert_eq!(plan.by_hand[0].text, expected);
    let kube_dns = Some(map("stubDomains", r#"{"clusterset.local":["10.96.0.53"]}"#));
    assert!(apply(&ObservedDns { kube_dns, ..found.clone() }, None).unwrap().by_hand.is_empty());
    found.node_local = Some(map("Corefile", &format!("{cache}{expected}\n")));
    assert!(apply(&found, None).unwrap().by_hand.is_empty());
}

#[test]
fn undo_keeps_rbac_of_a_block_that_lost_its_marker() {
    let found = kubeadm([1, 12, 2]);
    let mut applied = after(found.clone(), &apply(&found, None).unwrap());
    let text = applied.corefile.as_mut().unwrap().data.get_mut("Corefile").unwrap();
    *text = text.lines().filter(|line| !line.starts_with('#')).collect::<Vec<_>>().join("\n");
    let plan = undo(&applied).unwrap();
    assert!(plan.changes.is_empty() && plan.notes[0].contains("kubeadm upgrade"), "{plan:?}");
}

#[test]
fn undo_removes_nothing_if_our_block_was_changed() {
    let found = kubeadm([1, 12, 2]);
    let mut applied = after(found.clone(), &apply(&found, None).unwrap());
    let text = applied.corefile.as_mut().unwrap().data.get_mut("Corefile").unwrap();
    *text = text.replace("    loadbalance\n", "    loadbalance\n    log\n");
    assert_eq!(undo(&applied), Err(DnsPlanError::Changed { name: "coredns", key: "Corefile" }));
}
