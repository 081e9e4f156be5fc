//! The names of `clusterset.local` in a cluster that joined: its own DNS server learns them where nobody but its owner configures
//! it, as with kubeadm and kind. Elsewhere people are told the command that does it.

use super::say;
use crate::dns::{Cluster as Dns, Distribution, Plan};
use crate::k8s::Access;
use crate::k8s::tools::{Cluster, NAMESPACE};
use anyhow::{Context, Result};
use sealane_core::name::Namespace;
use std::io::Write;
use tempfile::NamedTempFile;

/// Makes the names resolve, or says what is left to do for that.
pub(super) async fn resolve(cluster: &Cluster, context: &str) -> Result<()> {
    let (dns, plan) = match look(cluster, context).await {
        Ok(found) => found,
        // A cluster whose DNS server is an unknown one is a member all the same.
        Err(why) => {
            say(&left(context, Some(&why)));
            return Ok(());
        }
    };
    if is_its_owners(plan.cluster) {
        let made = dns.apply(None).await?;
        told(&made, context).iter().for_each(|line| say(line));
    } else if !plan.changes.is_empty() || !plan.by_hand.is_empty() {
        say(&left(context, None));
    }
    Ok(())
}

/// The way to the cluster's DNS server, and what would have to be changed there.
async fn look(cluster: &Cluster, context: &str) -> Result<(Dns, Plan)> {
    let file = kubeconfig(cluster).await?;
    let access = Access { kubeconfig: Some(file.path().to_owned()), kube_context: Some(context.to_owned()) };
    let dns = Dns::new(access.client().await?, Namespace::parse(NAMESPACE)?);
    let plan = dns.plan(None).await?;
    Ok((dns, plan))
}

/// What kubectl knows of the way to the cluster, in one file that nobody else can read: people may have several.
async fn kubeconfig(cluster: &Cluster) -> Result<NamedTempFile> {
    let text = cluster.kubectl(&["config", "view", "--raw", "--minify", "--flatten"], b"").await?;
    let mut file = NamedTempFile::new().context("cannot create a temporary file for the kubeconfig")?;
    file.write_all(text.as_bytes()).context("cannot write a temporary file for the kubeconfig")?;
    Ok(file)
}

/// Whether a change of the DNS server's configuration stays: clouds write their own one again.
fn is_its_owners(distribution: Distribution) -> bool {
    matches!(distribution, Distribution::Kind | Distribution::Kubeadm)
}

/// What people have to do where this command does not.
fn left(context: &str, why: Option<&anyhow::Error>) -> String {
    let why = why.map(|why| format!(" ({why:#})")).unwrap_or_default();
    format!(
        "  pods of this cluster do not find names of clusterset.local yet{why}: `sealane dns plan --kube-context {context}` \
         shows what is to be done"
    )
}

/// What people should know of changes that were made.
fn told(plan: &Plan, context: &str) -> Vec<String> {
    let by_hand = (!plan.by_hand.is_empty()).then(|| left(context, None));
    plan.notes.iter().map(|note| format!("  {note}")).chain(by_hand).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dns::Setting;

    #[test]
    fn only_clusters_whose_owners_configure_the_dns_server_are_changed() {
        use Distribution::{Aks, Eks, Gke, Kind, Kubeadm, Other};
        let changed = [Eks, Gke, Aks, Kind, Kubeadm, Other].map(is_its_owners);
        assert_eq!(changed, [false, false, false, true, true, false]);
    }

    #[test]
    fn people_are_told_what_is_left_to_them() {
        let mut plan = Plan {
            cluster: Distribution::Kubeadm,
            server: "CoreDNS 1.12.2".to_owned(),
            changes: Vec::new(),
            by_hand: Vec::new(),
            notes: vec!["wait".to_owned()],
        };
        assert_eq!(told(&plan, "east"), ["  wait"]);
        plan.by_hand.push(Setting { place: "there".to_owned(), text: "this".to_owned() });
        assert_eq!(told(&plan, "east"), ["  wait".to_owned(), left("east", None)]);
        let why = anyhow::anyhow!("no CoreDNS");
        assert!(left("east", Some(&why)).starts_with(
            "  pods of this cluster do not find names of clusterset.local yet (no CoreDNS): `sealane dns plan --kube-context east`"
        ));
    }
}
