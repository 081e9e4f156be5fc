//! DNS setup for `clusterset.local` in a cluster that joined. Self-managed DNS servers, as with kubeadm and kind, are
//! configured automatically. Otherwise the command to run is printed.

use crate::dns::{Distribution, DnsCluster as Dns, DnsPlan};
use crate::k8s::KubeconfigArgs;
use crate::k8s::tools::NAMESPACE;
use anyhow::Result;
use sealane_client::output::print_progress;
use sealane_core::name::Namespace;

/// Makes `clusterset.local` names resolve in the cluster. Returns what the user must do instead, if anything.
pub(super) async fn configure_dns(context: &str) -> Result<Option<String>> {
    let (dns, plan) = match plan_dns(context).await {
        Ok(found) => found,
        // Do not fail the installation: a cluster with an unsupported DNS server is still a member.
        Err(why) => return Ok(Some(manual_step_message(context, Some(&why)))),
    };
    let needs_user = if is_self_managed(plan.cluster) {
        let made = dns.apply(None).await?;
        made.notes.iter().for_each(|note| print_progress(&format!("  {note}")));
        !made.by_hand.is_empty()
    } else {
        !plan.changes.is_empty() || !plan.by_hand.is_empty()
    };
    Ok(needs_user.then(|| manual_step_message(context, None)))
}

/// Connects to the cluster, and plans its DNS changes.
async fn plan_dns(context: &str) -> Result<(Dns, DnsPlan)> {
    let access = KubeconfigArgs { kubeconfig: None, kube_context: Some(context.to_owned()) };
    let dns = Dns::new(access.client().await?, Namespace::parse(NAMESPACE)?);
    let plan = dns.plan(None).await?;
    Ok((dns, plan))
}

/// Whether changes to the DNS server's configuration persist on this distribution. Managed cloud platforms overwrite them.
fn is_self_managed(distribution: Distribution) -> bool {
    matches!(distribution, Distribution::Kind | Distribution::Kubeadm)
}

/// The message for when the user must configure DNS.
fn manual_step_message(context: &str, why: Option<&anyhow::Error>) -> String {
    let why = why.map(|why| format!(" ({why:#})")).unwrap_or_default();
    format!(
        "Pods of this cluster cannot resolve clusterset.local yet{why}: `sealane dns plan --kube-context \
         {context}` shows what to configure."
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_self_managed_dns_is_changed() {
        use Distribution::{Aks, Eks, Gke, Kind, Kubeadm, Other};
        let changed = [Eks, Gke, Aks, Kind, Kubeadm, Other].map(is_self_managed);
        assert_eq!(changed, [false, false, false, true, true, false]);
    }

    #[test]
    fn the_manual_step_names_the_cause_and_the_command() {
        let why = anyhow::anyhow!("no CoreDNS");
        assert!(manual_step_message("east", Some(&why)).starts_with(
            "Pods of this cluster cannot resolve clusterset.local yet (no CoreDNS): `sealane dns plan \
             --kube-context east`"
        ));
    }
}
