//! DNS setup for `clusterset.local` in a cluster that joined. Self-managed DNS servers, as with kubeadm and kind, are
//! configured automatically. Otherwise the command to run is printed.

use crate::dns::{Distribution, DnsCluster as Dns, DnsPlan};
use crate::k8s::KubeconfigArgs;
use crate::k8s::tools::{KubectlCluster, NAMESPACE};
use anyhow::{Context, Result};
use sealane_client::output::print_progress;
use sealane_core::name::Namespace;
use std::io::Write;
use tempfile::NamedTempFile;

/// Makes `clusterset.local` names resolve in the cluster, or prints what the user must configure.
pub(super) async fn configure_dns(cluster: &KubectlCluster, context: &str) -> Result<()> {
    let (dns, plan) = match plan_dns(cluster, context).await {
        Ok(found) => found,
        // Do not fail the installation: a cluster with an unsupported DNS server is still a member.
        Err(why) => {
            print_progress(&manual_step_message(context, Some(&why)));
            return Ok(());
        }
    };
    if is_self_managed(plan.cluster) {
        let made = dns.apply(None).await?;
        notes(&made, context).iter().for_each(|line| print_progress(line));
    } else if !plan.changes.is_empty() || !plan.by_hand.is_empty() {
        print_progress(&manual_step_message(context, None));
    }
    Ok(())
}

/// Connects to the cluster, and plans its DNS changes.
async fn plan_dns(cluster: &KubectlCluster, context: &str) -> Result<(Dns, DnsPlan)> {
    let file = kubeconfig(cluster).await?;
    let access =
        KubeconfigArgs { kubeconfig: Some(file.path().to_owned()), kube_context: Some(context.to_owned()) };
    let dns = Dns::new(access.client().await?, Namespace::parse(NAMESPACE)?);
    let plan = dns.plan(None).await?;
    Ok((dns, plan))
}

/// Writes the cluster's kubeconfig to one private file. The user's kubeconfig may be spread over several files.
async fn kubeconfig(cluster: &KubectlCluster) -> Result<NamedTempFile> {
    let text = cluster.kubectl(&["config", "view", "--raw", "--minify", "--flatten"], b"").await?;
    let mut file = NamedTempFile::new().context("cannot create a temporary file for the kubeconfig")?;
    file.write_all(text.as_bytes()).context("cannot write a temporary file for the kubeconfig")?;
    Ok(file)
}

/// Whether changes to the DNS server's configuration persist on this distribution. Managed cloud platforms overwrite them.
fn is_self_managed(distribution: Distribution) -> bool {
    matches!(distribution, Distribution::Kind | Distribution::Kubeadm)
}

/// The message for when the user must configure DNS.
fn manual_step_message(context: &str, why: Option<&anyhow::Error>) -> String {
    let why = why.map(|why| format!(" ({why:#})")).unwrap_or_default();
    format!(
        "  pods of this cluster cannot resolve clusterset.local yet{why}: `sealane dns plan --kube-context \
         {context}` shows what to configure"
    )
}

/// The notes to print after the changes were applied.
fn notes(plan: &DnsPlan, context: &str) -> Vec<String> {
    let by_hand = (!plan.by_hand.is_empty()).then(|| manual_step_message(context, None));
    plan.notes.iter().map(|note| format!("  {note}")).chain(by_hand).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dns::ManualSetting;

    #[test]
    fn only_self_managed_dns_is_changed() {
        use Distribution::{Aks, Eks, Gke, Kind, Kubeadm, Other};
        let changed = [Eks, Gke, Aks, Kind, Kubeadm, Other].map(is_self_managed);
        assert_eq!(changed, [false, false, false, true, true, false]);
    }

    #[test]
    fn manual_steps_are_printed() {
        let mut plan = DnsPlan {
            cluster: Distribution::Kubeadm,
            server: "CoreDNS 1.12.2".to_owned(),
            changes: Vec::new(),
            by_hand: Vec::new(),
            notes: vec!["wait".to_owned()],
        };
        assert_eq!(notes(&plan, "east"), ["  wait"]);
        plan.by_hand.push(ManualSetting { place: "there".to_owned(), text: "this".to_owned() });
        assert_eq!(notes(&plan, "east"), ["  wait".to_owned(), manual_step_message("east", None)]);
        let why = anyhow::anyhow!("no CoreDNS");
        assert!(manual_step_message("east", Some(&why)).starts_with(
            "  pods of this cluster cannot resolve clusterset.local yet (no CoreDNS): `sealane dns plan \
             --kube-context east`"
        ));
    }
}
