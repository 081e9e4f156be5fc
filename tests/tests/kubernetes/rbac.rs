//! The chart's RBAC permissions: each is used, none is missing, and an agent survives losing them.

#[path = "rbac/pod_patches.rs"]
mod pod_patches;

use super::history::{self, AuditLog};
use super::member::MemberCluster;
use anyhow::{Context, Result, ensure};
use sealane_agent_sink::kubernetes::objects::derived;
use sealane_demo::harness::wait::until_true;
use sealane_demo::harness::{LocalFederation, LocalLab};
use sealane_tests::charts::{RELEASE, objects, render};
use sealane_tests::control_plane::{ControlPlane, Shape, with_plane};
use sealane_tests::{WAIT_TIMEOUT, skip, tools};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The agent's user name.
pub(crate) const AGENT: &str = "system:serviceaccount:sealane-system:sealane-agent";

/// Grants the agent exactly the chart's permissions.
pub(crate) async fn grant(plane: &ControlPlane) -> Result<()> {
    grant_for(plane, false).await
}

/// Grants the chart's permanent permissions, or those that it adds during an uninstall.
pub(crate) async fn grant_for(plane: &ControlPlane, uninstall: bool) -> Result<()> {
    let rendered = objects(&render("sealane-cluster", None, &[RELEASE])?)?;
    let rights = ["Role", "RoleBinding", "ClusterRole", "ClusterRoleBinding"];
    let wanted = |o: &Value| {
        let of_hook = !o["metadata"]["annotations"]["helm.sh/hook"].is_null();
        rights.iter().any(|kind| o["kind"] == *kind) && of_hook == uninstall
    };
    let items: Vec<Value> = rendered.into_iter().filter(wanted).collect();
    plane.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string()).await
}

/// One RBAC permission: a verb on a resource (`serviceexports/status.multicluster.x-k8s.io`), optionally limited to names.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct RbacPermission {
    resource: String,
    verb: String,
    names: Vec<String>,
}

fn qualified(resource: &str, group: &str) -> String {
    if group.is_empty() { resource.to_owned() } else { format!("{resource}.{group}") }
}

/// The permissions of the agent and of the uninstall Job, as the chart renders them.
fn granted_permissions() -> Result<BTreeSet<RbacPermission>> {
    let mut rights = BTreeSet::new();
    for role in objects(&render("sealane-cluster", None, &[RELEASE])?)? {
        let of_agent =
            ["sealane-agent", "sealane-cleanup"].iter().any(|name| role["metadata"]["name"] == *name);
        let texts = |value: &Value| -> Vec<String> {
            value.as_array().into_iter().flatten().filter_map(|v| v.as_str().map(str::to_owned)).collect()
        };
        for rule in role["rules"].as_array().into_iter().flatten().filter(|_| of_agent) {
            for group in texts(&rule["apiGroups"]) {
                for resource in texts(&rule["resources"]) {
                    for verb in texts(&rule["verbs"]) {
                        let names = texts(&rule["resourceNames"]);
                        rights.insert(RbacPermission { resource: qualified(&resource, &group), verb, names });
                    }
                }
            }
        }
    }
    Ok(rights)
}

/// The permission that a request used.
struct PermissionUse {
    resource: String,
    verb: String,
    name: Option<String>,
    forbidden: bool,
    /// A second RBAC verb that the request also needs, such as `create` for a server-side apply that creates an object.
    implied_verb: Option<&'static str>,
}

/// Permissions that this test does not exercise, or only by chance, each with the reason.
const UNEXERCISED_PERMISSIONS: [(&str, &str, &str); 8] = [
    ("serviceexports.multicluster.x-k8s.io", "get", "its status was changed in the moment of a write"),
    ("serviceimports.multicluster.x-k8s.io", "get", "somebody made or changed it in the moment of a write"),
    ("accesspolicies.sealane.dev", "get", "there is none"),
    ("accesspolicies/status.sealane.dev", "patch", "there is none"),
    ("egresspolicies.sealane.dev", "get", "there is none"),
    ("egresspolicies/status.sealane.dev", "patch", "there is none"),
    ("events.events.k8s.io", "patch", "an Event happens again"),
    ("tokenreviews.authentication.k8s.io", "create", "no proxy comes with a ServiceAccount token"),
];

fn permission_used(event: &Value) -> Option<PermissionUse> {
    let object = &event["objectRef"];
    let text = |value: &Value| value.as_str().map(str::to_owned);
    let mut resource = text(&object["resource"])?;
    if let Some(part) = object["subresource"].as_str() {
        resource = format!("{resource}/{part}");
    }
    Some(PermissionUse {
        resource: qualified(&resource, object["apiGroup"].as_str().unwrap_or_default()),
        verb: text(&event["verb"])?,
        name: text(&object["name"]),
        forbidden: event["responseStatus"]["code"] == 403,
        implied_verb: match event["verb"].as_str() {
            // A server-side apply that creates an object needs both `patch` and `create`.
            Some("patch") if event["responseStatus"]["code"] == 201 => Some("create"),
            // A watch with `sendInitialEvents` also needs the verb `list`: the client falls back to a list if the API server
            // does not support that option.
            Some("watch") if event["requestURI"].to_string().contains("sendInitialEvents=true") => {
                Some("list")
            }
            _ => None,
        },
    })
}

impl RbacPermission {
    fn covers(&self, used: &PermissionUse) -> bool {
        let named = || used.name.as_ref().is_some_and(|name| self.names.contains(name));
        let verb = self.verb == used.verb || used.implied_verb.is_some_and(|verb| self.verb == verb);
        self.resource == used.resource && verb && (self.names.is_empty() || named())
    }
}

/// An agent joins, imports, exports, withdraws and is uninstalled with only the chart's permissions. No request is
/// forbidden, and the audit log shows that every permission is used.
#[test]
fn every_rbac_permission_is_used_and_none_is_missing() {
    let name = "every_rbac_permission_is_used_and_none_is_missing";
    if let Some(reason) = tools::missing(&[&tools::HELM]) {
        return skip(name, &reason);
    }
    with_plane(name, async |lab| {
        let audit = AuditLog::new(lab.path())?;
        let federation = LocalFederation::of(lab, 1).await?;
        let (mut east, mut west) = tokio::try_join!(
            MemberCluster::enrol(&federation, lab, Shape::new("east", 1), 1),
            MemberCluster::enrol(&federation, lab, audit.enable_on(Shape::new("west", 3)), 3),
        )?;
        grant(&west.plane).await?;
        simulate_gateway_upgrade(&west.plane).await?;
        // Simulate a stale entry in the agents' report ConfigMap, which this replica wrote before it restarted.
        let reports = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"a": "{}"},
            "metadata": {"name": "sealane-agent-reports", "namespace": "sealane-system"}});
        west.plane.apply(&reports.to_string()).await?;
        let kubeconfig = west.plane.kubeconfig_of(AGENT, "")?;
        east.start("a", None).await?;
        west.start("a", Some(&kubeconfig)).await?;
        exercise(&east, &west).await?;
        // Wait for the last permissions to be used: the other steps may finish before the agent's Lease is due for renewal.
        let last = [
            ("update", "leases.coordination.k8s.io"),
            ("get", "services"),
            ("get", "endpointslices.discovery.k8s.io"),
            ("patch", "configmaps"),
            ("get", "configmaps"),
            ("delete", "statefulsets.apps"),
        ];
        until_true("the Lease is renewed, and it is looked whose is in the way", WAIT_TIMEOUT, async || {
            let used: Vec<PermissionUse> = audit.of(AGENT)?.iter().filter_map(permission_used).collect();
            let seen = |(verb, resource)| used.iter().any(|u| u.verb == verb && u.resource == resource);
            Ok(last.into_iter().all(seen))
        })
        .await?;
        west.agents.clear();
        let rendered = objects(&render("sealane-cluster", None, &[])?)?;
        let set = rendered.iter().find(|o| o["kind"] == "StatefulSet").context("no StatefulSet")?;
        west.plane.apply(&set.to_string()).await?;
        grant_for(&west.plane, true).await?;
        let kubeconfig = kubeconfig.to_string_lossy();
        let args = ["uninstall", "--namespace", "sealane-system", "--kubeconfig", &kubeconfig, "--yes"];
        lab.launcher().run(&args).await?;

        let events = audit.of(AGENT)?;
        let used: Vec<PermissionUse> = events.iter().filter_map(permission_used).collect();
        let refused: Vec<String> = used
            .iter()
            .filter(|u| u.forbidden)
            .map(|u| format!("{} {} {:?}", u.verb, u.resource, u.name))
            .collect();
        ensure!(refused.is_empty(), "refused: {refused:#?}");
        let seldom = |right: &RbacPermission| {
            // `routes::status` uses these.
            right.resource.ends_with(".gateway.networking.k8s.io")
                || right.resource.starts_with("trafficpolicies")
                // `foreign` uses these.
                || right.resource.starts_with("foreign")
                || UNEXERCISED_PERMISSIONS.iter().any(|(r, v, _)| right.resource == *r && right.verb == *v)
        };
        let mut unused: Vec<RbacPermission> = granted_permissions()?.into_iter().collect();
        unused.retain(|right| !seldom(right) && !used.iter().any(|u| right.covers(u)));
        ensure!(unused.is_empty(), "given and not used: {unused:#?}");
        pod_patches::are_limited_and_end_with_the_uninstall(lab, &west.plane).await
    });
}

/// Creates the gateway StatefulSet of an earlier chart, and the ready Deployment that replaces it.
async fn simulate_gateway_upgrade(plane: &ControlPlane) -> Result<()> {
    let set = "gateway.enabled=true,gateway.service.type=ClusterIP";
    let rendered = objects(&render("sealane-cluster", None, &[set])?)?;
    let gateways = rendered.iter().find(|o| o["kind"] == "Deployment").context("no Deployment")?;
    let mut legacy = gateways.clone();
    legacy["kind"] = json!("StatefulSet");
    legacy["metadata"]["annotations"] = json!({"sealane.dev/former-gateway": "true"});
    legacy["spec"] = json!({
        "serviceName": "sealane-gateway",
        "selector": gateways["spec"]["selector"],
        "template": gateways["spec"]["template"],
    });
    let items = json!({"apiVersion": "v1", "kind": "List", "items": [legacy, gateways]});
    plane.apply(&items.to_string()).await?;
    let status = json!({"observedGeneration": 1, "replicas": 2, "updatedReplicas": 2, "readyReplicas": 2, "availableReplicas": 2});
    let patch = format!("--patch={}", json!({"status": status}));
    let args = ["patch", "deployment/sealane-gateway", "--namespace=sealane-system"];
    plane.kubectl(&[&args[..], &["--subresource=status", "--type=merge", &patch]].concat()).await.map(drop)
}

async fn exercise(east: &MemberCluster, west: &MemberCluster) -> Result<()> {
    east.serve("web", 80, "10.1.0.1").await?;
    east.export("web").await?;
    west.wait_for_import("web", &["10.1.0.1"]).await?;
    let ours = west.managed_objects().await?;
    let slice = ours.iter().find(|name| name.starts_with("endpointslice")).context("web has no slice")?;
    west.serve("cart", 80, "10.2.0.1").await?;
    west.export("cart").await?;
    west.wait_for_condition("cart", "Ready", "Exported").await?;
    east.wait_for_import("cart", &["10.2.0.1"]).await?;
    east.plane.kubectl(&["delete", "serviceexport/web", "--namespace=shop"]).await?;
    until_true("web is gone from west", WAIT_TIMEOUT, async || {
        Ok(west.managed_objects().await?.iter().all(|name| !name.ends_with("/web") && name != slice))
    })
    .await?;
    // Create objects that Sealane does not manage under the names of an import's EndpointSlice and Service.
    let mut theirs = MemberCluster::slice("theirs", &["10.3.0.1"]);
    theirs["metadata"]["name"] = json!(slice.rsplit('/').next());
    west.plane.apply(&theirs.to_string()).await?;
    let derived = derived::name(&"shop/late".parse()?);
    west.plane.kubectl(&["create", "service", "clusterip", &derived, "--tcp=1", "--namespace=shop"]).await?;
    east.export("web").await?;
    east.serve("late", 80, "10.1.0.2").await?;
    east.export("late").await
}

/// The agents of both clusters lose all their permissions on cluster objects, and then regain them.
#[test]
fn revoking_and_restoring_rbac_permissions_deletes_nothing() {
    let name = "revoking_and_restoring_rbac_permissions_deletes_nothing";
    if let Some(reason) = tools::missing(&[&tools::HELM]) {
        return skip(name, &reason);
    }
    with_plane(name, async |lab| {
        let (_federation, mut east, mut west) = pair_with_chart_rbac(lab).await?;
        east.serve("web", 80, "10.1.0.1").await?;
        east.export("web").await?;
        west.wait_for_import("web", &["10.1.0.1"]).await?;
        let since = history::resource_version(&west.plane).await?;
        for member in [&mut east, &mut west] {
            member.plane.kubectl(&["delete", "clusterrolebinding/sealane-agent"]).await?;
            // Kill the API server to end the agent's open watches, which would keep working after the permission is revoked.
            member.plane.kill_server();
            member.plane.restart_server().await?;
            let lost = |s: &Value| {
                let said = s["source"]["unavailable"].as_str().unwrap_or_default();
                said.contains("this agent may not list") || said.contains("this agent may not watch")
            };
            member.wait_for_status("the lost right is named", "a", lost).await?;
        }
        east.serve("web", 80, "10.1.0.2").await?;
        for member in [&east, &west] {
            grant(&member.plane).await?;
        }
        west.wait_for_import("web", &["10.1.0.2"]).await?;
        let changes = history::changes(&west.plane.archive(lab).await?, &since).await?;
        let removals: Vec<_> = changes.iter().filter(|c| c.is_removal()).collect();
        ensure!(removals.is_empty(), "{removals:#?}");
        for member in [&east, &west] {
            member
                .wait_for_status("nothing is missing any more", "a", |s| s["source"]["unavailable"].is_null())
                .await?;
        }
        Ok(())
    });
}

/// Two members whose agents have only the chart's permissions.
async fn pair_with_chart_rbac(lab: &LocalLab) -> Result<(LocalFederation, MemberCluster, MemberCluster)> {
    let federation = LocalFederation::of(lab, 1).await?;
    let member = async |name: &'static str, index: u8| -> Result<MemberCluster> {
        let mut member = MemberCluster::enrol(&federation, lab, Shape::new(name, index), index).await?;
        grant(&member.plane).await?;
        let kubeconfig = member.plane.kubeconfig_of(AGENT, "")?;
        member.start("a", Some(&kubeconfig)).await?;
        Ok(member)
    };
    let (east, west) = tokio::try_join!(member("east", 1), member("west", 3))?;
    Ok((federation, east, west))
}
