//! `sealane uninstall`: removes what a cluster's agents wrote there.
//!
//! Invariant: only objects that Sealane manages are touched, which needs both Sealane's label and its entry in
//! `managedFields`. For objects with fixed names in Sealane's namespace the label is enough, because people may restore them
//! from a copy. Users' objects (ServiceExports, routes, policies, the join token) stay. The command is idempotent and needs no
//! working agent. The agents are stopped first, because they would recreate everything.

mod ingress;
mod kinds;
mod node_proxy;
mod ownership;
mod pagination;
mod routes;

use crate::k8s::KubeconfigArgs;
use crate::k8s::with_api_timeout;
use anyhow::{Context, Result, bail};
use clap::Args;
use kinds::{FIXED_NAME_OBJECTS, LABELLED_KINDS, WITH_OUR_CONDITIONS, built_in, served};
use kube::api::{ApiResource, DeleteParams, ListParams, Patch, PatchParams, Preconditions};
use kube::core::ObjectMeta;
use kube::{Api, Client};
use ownership::{AGENT_SELECTOR, OwnershipCheck};
use pagination::{PAGE_SIZE, PagedList};
use sealane_agent_k8s::object::LenientObject;
use sealane_agent_k8s::ownership::{has_agent_entry, is_managed};
use sealane_client::output;
use sealane_core::kind::Kind;
use sealane_core::labels::MANAGER_NAME;
use sealane_core::name::Namespace;
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long the agents may take to stop. This exceeds the longest shutdown delay (linger time) that the chart allows.
const AGENT_STOP_TIMEOUT: Duration = Duration::from_secs(90);
/// The interval between checks of whether the agents have stopped.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Arguments of `sealane uninstall`.
#[derive(Debug, Args)]
pub struct UninstallArgs {
    /// The namespace where the agents run.
    #[arg(long, env = "POD_NAMESPACE", default_value = "sealane-system")]
    pub namespace: Namespace,
    /// The cluster. In a pod, the default is the pod's own.
    #[command(flatten)]
    pub access: KubeconfigArgs,
    /// Remove the objects. Without --yes, the command only lists them, unless it runs in a pod of the cluster.
    #[arg(long)]
    pub yes: bool,
}

/// The examples of `sealane uninstall --help`.
pub const HELP: &str = "\
Examples:
  sealane uninstall --kube-context east         list what would be removed
  sealane uninstall --kube-context east --yes   remove it";

/// Removes the agents' objects from a cluster.
///
/// # Errors
/// Fails if the API server refuses a request, or the agents do not stop.
pub async fn uninstall(args: UninstallArgs) -> Result<()> {
    let is_remote = !args.access.is_in_cluster();
    let client = args.access.client_or_in_cluster().await?;
    let cleaner = Uninstaller { client, namespace: args.namespace };
    if is_remote {
        // Check that no agents run in another namespace, but only from outside the cluster. The chart's uninstall pod already
        // runs in the agents' namespace, and anyone could block it by giving pods elsewhere the agents' labels.
        cleaner.ensure_agents_in_namespace().await?;
        if !args.yes {
            return cleaner.print_dry_run().await;
        }
    }
    cleaner.remove_node_proxy().await?;
    cleaner.stop_agents().await?;
    for (kind, label) in LABELLED_KINDS {
        cleaner.delete_labelled(kind, label).await?;
    }
    cleaner.remove_ingress().await?;
    cleaner.remove_conditions().await?;
    cleaner.remove_route_statuses().await?;
    for (kind, name, proof) in FIXED_NAME_OBJECTS {
        cleaner.delete_named(kind, name, proof).await?;
    }
    // This comes last, because a retry of the steps above may have to release pods.
    cleaner.remove_node_rbac().await
}

struct Uninstaller {
    client: Client,
    namespace: Namespace,
}

impl Uninstaller {
    /// Fails if the agents run in another namespace, where they would recreate everything.
    async fn ensure_agents_in_namespace(&self) -> Result<()> {
        let resource = built_in(Kind::Pod);
        let pods: Api<LenientObject> = Api::all_with(self.client.clone(), &resource);
        let found =
            api_call("list the agents' pods", pods.list(&ListParams::default().labels(AGENT_SELECTOR)))
                .await?;
        let elsewhere = |namespace: &&String| namespace.as_str() != self.namespace.as_str();
        match found.items.iter().filter_map(|pod| pod.metadata.namespace.as_ref()).find(elsewhere) {
            Some(namespace) => bail!(
                "the agents of this cluster run in the namespace {namespace}, not in {}. Nothing was removed: give \
                 --namespace {namespace}. If those pods are not agents and only have the same labels, delete them",
                self.namespace
            ),
            None => Ok(()),
        }
    }

    /// Prints what would be removed.
    async fn print_dry_run(&self) -> Result<()> {
        output::line("nothing was removed; with --yes, the command removes these objects:")?;
        if let Some(daemon_set) = self.find_node_proxy().await? {
            output::line(&format!("{:24} {}", Kind::DaemonSet, display_name(&daemon_set)))?;
        }
        for (kind, object) in self.find_gateway_workloads().await? {
            output::line(&format!("{:24} {}", kind.name(), display_name(&object)))?;
        }
        for kind in kinds::CLUSTER_RBAC_KINDS {
            if let Some(object) = self.find_node_rbac(kind).await? {
                output::line(&format!("{:24} {}", kind.name(), display_name(&object)))?;
            }
        }
        for (kind, label) in LABELLED_KINDS {
            let Some(resource) = served(&self.client, kind).await? else { continue };
            let all: Api<LenientObject> = Api::all_with(self.client.clone(), &resource);
            let mut pages = PagedList::new(&all, kind, Some(format!("{label}={MANAGER_NAME}")));
            let mut count = 0;
            while let Some(page) = pages.next().await? {
                count += page.iter().filter(|object| is_managed(&object.metadata, label)).count();
            }
            output::line(&format!("{:24} {count}", kind.name()))?;
        }
        for (kind, name, proof) in
            [(Kind::StatefulSet, MANAGER_NAME, OwnershipCheck::Chart)].into_iter().chain(FIXED_NAME_OBJECTS)
        {
            if let Some((_, object)) = self.get_named(kind, name).await?
                && proof.holds(&object)
            {
                output::line(&format!("{:24} {name}", kind.name()))?;
            }
        }
        Ok(())
    }

    async fn stop_agents(&self) -> Result<()> {
        self.delete_named(Kind::StatefulSet, MANAGER_NAME, OwnershipCheck::Chart).await?;
        let pods: Api<LenientObject> = self.namespaced_api(Kind::Pod);
        let chosen = ListParams::default().labels(AGENT_SELECTOR).limit(PAGE_SIZE);
        let deadline = Instant::now() + AGENT_STOP_TIMEOUT;
        loop {
            let left = api_call("list the agents' pods", pods.list(&chosen)).await?.items;
            let Some(pod) = left.first() else { return Ok(()) };
            if Instant::now() >= deadline {
                let name = pod.metadata.name.as_deref().unwrap_or_default();
                bail!(
                    "the pod {name} did not stop within {} s: delete it, and try again",
                    AGENT_STOP_TIMEOUT.as_secs()
                );
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Deletes the agents' objects of one kind in all namespaces.
    async fn delete_labelled(&self, kind: Kind, label: &str) -> Result<()> {
        let Some(resource) = served(&self.client, kind).await? else { return Ok(()) };
        let all: Api<LenientObject> = Api::all_with(self.client.clone(), &resource);
        let mut pages = PagedList::new(&all, kind, Some(format!("{label}={MANAGER_NAME}")));
        while let Some(page) = pages.next().await? {
            for object in page {
                if !is_managed(&object.metadata, label) {
                    warn_skipped(
                        kind,
                        &display_name(&object.metadata),
                        "it has the label of Sealane's agents, but was not created by them",
                    );
                    continue;
                }
                let api = match &object.metadata.namespace {
                    Some(namespace) => Api::namespaced_with(self.client.clone(), namespace, &resource),
                    None => all.clone(),
                };
                delete(&api, kind, &object.metadata).await?;
            }
        }
        Ok(())
    }

    /// Removes the status conditions that the agents wrote from ServiceExports and AccessPolicies, which belong to users.
    async fn remove_conditions(&self) -> Result<()> {
        for kind in WITH_OUR_CONDITIONS {
            let Some(resource) = served(&self.client, kind).await? else { continue };
            let all: Api<LenientObject> = Api::all_with(self.client.clone(), &resource);
            let mut pages = PagedList::new(&all, kind, None);
            while let Some(page) = pages.next().await? {
                for object in page.iter().filter(|object| has_agent_entry(&object.metadata)) {
                    self.remove_conditions_of(&resource, &object.metadata).await?;
                }
            }
        }
        Ok(())
    }

    async fn remove_conditions_of(&self, resource: &ApiResource, object: &ObjectMeta) -> Result<()> {
        let (Some(namespace), Some(name)) = (&object.namespace, &object.name) else { return Ok(()) };
        // A server-side apply of an empty object removes all fields that the agents applied before.
        let nothing = json!({
            "apiVersion": resource.api_version,
            "kind": resource.kind,
            "metadata": {"name": name, "namespace": namespace},
        });
        let api: Api<LenientObject> = Api::namespaced_with(self.client.clone(), namespace, resource);
        let params = PatchParams { force: true, ..PatchParams::apply(MANAGER_NAME) };
        let (kind, patch) = (resource.kind.as_str(), Patch::Apply(&nothing));
        let what = format!("remove the conditions of {kind} {}", display_name(object));
        api_call(&what, api.patch_status(name, &params, &patch)).await?;
        tracing::info!(kind, name = display_name(object), "removed the conditions");
        Ok(())
    }

    /// Deletes one of our objects with a fixed name.
    async fn delete_named(&self, kind: Kind, name: &str, proof: OwnershipCheck) -> Result<()> {
        let Some((api, object)) = self.get_named(kind, name).await? else { return Ok(()) };
        if !proof.holds(&object) {
            warn_skipped(kind, name, proof.failure_message());
            return Ok(());
        }
        delete(&api, kind, &object).await
    }

    /// Gets one of our objects with a fixed name, in our namespace or, for a ClusterProperty, cluster-wide.
    async fn get_named(&self, kind: Kind, name: &str) -> Result<Option<(Api<LenientObject>, ObjectMeta)>> {
        let Some(resource) = served(&self.client, kind).await? else { return Ok(None) };
        let api: Api<LenientObject> = match kind.is_namespaced() {
            true => self.namespaced_api(kind),
            false => Api::all_with(self.client.clone(), &resource),
        };
        let found = api_call(&format!("get {} {name}", kind.name()), api.get_metadata_opt(name)).await?;
        Ok(found.map(|object| (api, object.metadata)))
    }

    fn namespaced_api(&self, kind: Kind) -> Api<LenientObject> {
        Api::namespaced_with(self.client.clone(), self.namespace.as_str(), &built_in(kind))
    }
}

/// Deletes an object with a UID precondition, so that a recreated one of the same name stays.
async fn delete(api: &Api<LenientObject>, kind: Kind, object: &ObjectMeta) -> Result<()> {
    let name = display_name(object);
    let this = Preconditions { uid: object.uid.clone(), resource_version: None };
    let params = DeleteParams { preconditions: Some(this), ..DeleteParams::background() };
    match with_api_timeout(api.delete(object.name.as_deref().unwrap_or_default(), &params)).await? {
        Ok(_) => tracing::info!(kind = kind.name(), name, "deleted"),
        // Ignore a 404: the object is already deleted.
        Err(kube::Error::Api(status)) if status.code == 404 => {}
        Err(error) => return Err(error).with_context(|| format!("cannot delete {} {name}", kind.name())),
    }
    Ok(())
}

fn warn_skipped(kind: Kind, name: &str, why: &str) {
    tracing::warn!(kind = kind.name(), name, why, "left an object as it is");
}

async fn api_call<T>(what: &str, request: impl Future<Output = Result<T, kube::Error>>) -> Result<T> {
    with_api_timeout(request)
        .await
        .and_then(|a| a.map_err(Into::into))
        .with_context(|| format!("cannot {what}"))
}

fn display_name(object: &ObjectMeta) -> String {
    let name = object.name.as_deref().unwrap_or_default();
    object.namespace.as_ref().map_or_else(|| name.to_owned(), |n| format!("{n}/{name}"))
}

#[cfg(test)]
mod tests;
