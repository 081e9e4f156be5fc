//! Describes which proxies and clusters lose connectivity in an emergency root rotation. It does no I/O.

use crate::ca::rotation_plan::truncated_list;
use crate::workload::ProxiedPod;
use sealane_agent_model::index::INBOUND_PORT;
use sealane_agent_model::proxy_config::ProxyStatus;
use sealane_agent_model::view::{CachedView, ViewOrigin};
use sealane_core::view::{Peer, Standing};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

/// The message for when the previous root is distrusted immediately and the current root stays.
const PREVIOUS_ROOT_DROPPED_MESSAGE: &str = "the previous root certificate is no longer trusted. A proxy that has no certificate from the current \
     root is cut off until it gets one: automatically within minutes if it uses its pod's ServiceAccount, \
     otherwise with a new token. The agent does not know which proxies are affected";

/// Describes the impact of dropping only the previous root. `missing` lists the clusters without the current root; `None` if
/// unknown.
pub(crate) fn describe_previous_root_drop(missing: Option<Vec<String>>) -> Vec<String> {
    let clusters = match missing {
        Some(missing) => describe_lagging_clusters(&missing),
        None => Some(
            "no federation server has reported which clusters have the current root certificate: calls \
             between this cluster and those without it fail until they have it"
                .to_owned(),
        ),
    };
    [PREVIOUS_ROOT_DROPPED_MESSAGE.to_owned()].into_iter().chain(clusters).collect()
}

/// Names the clusters that are cut off until they receive the current root; `None` if all have it.
pub(crate) fn describe_lagging_clusters(missing: &[String]) -> Option<String> {
    (!missing.is_empty()).then(|| {
        format!(
            "calls between this cluster and these clusters fail until they have its current root certificate: {}",
            truncated_list(missing)
        )
    })
}

/// Describes the impact of dropping all earlier roots. `connected` holds this replica's proxies; `pods` holds the pods with
/// a proxy, or why they are unknown.
pub(crate) fn describe_full_drop(
    connected: &BTreeMap<u64, ProxyStatus>,
    pods: Result<Vec<ProxiedPod>, String>,
    cached_view: &CachedView,
) -> Vec<String> {
    let mut messages = vec![
        "this cluster has a new root certificate, and all earlier certificates are no longer trusted. \
         Every proxy of this cluster is cut off until it gets a new certificate: automatically within \
         minutes if it uses its pod's ServiceAccount, otherwise with a new token"
            .to_owned(),
    ];
    let (pods, limit) = match pods {
        Ok(pods) => (
            pods,
            format!(
                "a proxy that is not connected to this agent can be named only if its pod has the annotation {INBOUND_PORT}"
            ),
        ),
        Err(why) => {
            (Vec::new(), format!("proxies that are not connected to this agent cannot be named now: {why}"))
        }
    };
    let proxies = proxy_names(connected, &pods);
    if !proxies.is_empty() {
        messages.push(format!("these proxies are cut off: {}", truncated_list(&proxies)));
    }
    messages.push(limit);
    let partners = cached_view.peers().filter(|peer| peer.is_partner());
    let (live, disconnected): (Vec<_>, Vec<_>) = partners.partition(|peer| peer.standing == Standing::Live);
    if !live.is_empty() {
        messages.push(format!(
            "these clusters are being sent the new root certificate, and calls between them and this \
             cluster fail until they have it (see `root` in the agent's /status): {}",
            names(&live)
        ));
    }
    if !disconnected.is_empty() {
        messages.push(format!(
            "these clusters are not connected to the federation, and trust the previous roots until they \
             reconnect: {}",
            names(&disconnected)
        ));
    }
    if cached_view.origin == ViewOrigin::Nothing {
        let why = "this agent has not received a view from a federation server yet";
        messages.push(format!("other clusters cannot be named: {why}"));
    }
    messages
}

fn names(peers: &[&Arc<Peer>]) -> String {
    truncated_list(&peers.iter().map(|peer| peer.name.to_string()).collect::<Vec<_>>())
}

/// The names of the proxies, without duplicates.
fn proxy_names(connected: &BTreeMap<u64, ProxyStatus>, pods: &[ProxiedPod]) -> Vec<String> {
    let of_pods = pods.iter().map(|found| match found.is_gateway {
        true => format!("the gateway in Pod {}", found.pod),
        false => format!("the sidecar of Pod {}", found.pod),
    });
    let others = connected.values().filter_map(|proxy| match &proxy.pod {
        Some(pod) => Some(format!("the sidecar of Pod {pod}")),
        None if pods.iter().any(|found| is_gateway_in_pod(proxy, found)) => None,
        None => Some(format!("the {} at {}", proxy.role, proxy.inbound_address)),
    });
    of_pods.chain(others).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Whether a proxy that reports no pod is the gateway running in the pod `found`. A proxy on a wildcard address matches any
/// gateway pod.
fn is_gateway_in_pod(proxy: &ProxyStatus, found: &ProxiedPod) -> bool {
    let at = proxy.inbound_address.parse::<SocketAddr>().map(|at| at.ip());
    found.is_gateway
        && proxy.role == "gateway"
        && at.is_ok_and(|ip| ip.is_unspecified() || found.ips.contains(&ip))
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_agent_model::proxy_config::testing::{held, peer};
    use sealane_core::name::PodKey;
    use sealane_core::view::ViewItem;

    fn connected(role: &'static str, pod: Option<&str>, inbound_address: &str) -> ProxyStatus {
        ProxyStatus {
            role,
            spiffe_id: String::new(),
            pod: pod.map(str::to_owned),
            inbound_address: inbound_address.to_owned(),
            draining: false,
            sent_version: 0,
            applied_version: 0,
            applied_revision: String::new(),
            error: String::new(),
            unreached: None,
            uncaptured: None,
            bypassed: None,
            is_outdated: false,
            missing_features: Vec::new(),
            is_worker: false,
            judged: Vec::new(),
        }
    }

    fn pod(name: &str, is_gateway: bool) -> ProxiedPod {
        let pod = PodKey { namespace: "shop".parse().unwrap(), name: name.into() };
        ProxiedPod { pod, is_gateway, ips: vec!["10.0.0.1".parse().unwrap()] }
    }

    #[test]
    fn proxies_of_other_replicas_are_named_by_pod_without_duplicates() {
        let here = [
            connected("sidecar", Some("shop/a"), "10.0.0.9:15008"),
            connected("sidecar", Some("shop/by-hand"), "10.0.0.8:15008"),
            connected("gateway", None, "[::]:15443"),
            connected("gateway", None, "10.0.0.1:15443"),
            connected("gateway", None, "192.0.2.1:15443"),
        ];
        let here: BTreeMap<u64, ProxyStatus> = (0..).zip(here).collect();
        let pods = vec![pod("a", false), pod("b", false), pod("gateway-1", true)];
        let messages = describe_full_drop(&here, Ok(pods), &held(1, vec![]));
        let expected = "these proxies are cut off: the gateway at 192.0.2.1:15443, the gateway in Pod shop/gateway-1, the \
                        sidecar of Pod shop/a, the sidecar of Pod shop/b, the sidecar of Pod shop/by-hand";
        assert_eq!(messages[1], expected);
        assert!(
            messages[2].ends_with("can be named only if its pod has the annotation sealane.dev/inbound-port")
        );
        assert_eq!(messages.len(), 3);
    }

    #[test]
    fn clusters_without_current_root_are_listed_when_known() {
        let messages = |missing: Option<&[&str]>| {
            describe_previous_root_drop(missing.map(|names| names.iter().map(ToString::to_string).collect()))
                .split_off(1)
        };
        assert_eq!(messages(Some(&[])), Vec::<String>::new());
        assert!(messages(Some(&["west", "north"]))[0].ends_with("its current root certificate: west, north"));
        assert!(messages(None)[0].starts_with("no federation server has reported"));
    }

    #[test]
    fn other_clusters_and_unknowns_are_reported() {
        let ViewItem::Peer(west) = peer("west") else { panic!("no peer") };
        let mut disconnected = Arc::unwrap_or_clone(west);
        (disconnected.name, disconnected.standing) = ("north".parse().unwrap(), Standing::Suspect);
        let view = held(1, vec![peer("west"), ViewItem::Peer(Arc::new(disconnected))]);
        let messages = describe_full_drop(&BTreeMap::new(), Err("it has not read them".to_owned()), &view);
        assert!(messages[1].ends_with("cannot be named now: it has not read them"), "{messages:?}");
        assert!(
            messages[2].ends_with("until they have it (see `root` in the agent's /status): west"),
            "{messages:?}"
        );
        assert!(
            messages[3].ends_with("trust the previous roots until they reconnect: north"),
            "{messages:?}"
        );
        assert_eq!(messages.len(), 4);
        let messages = describe_full_drop(&BTreeMap::new(), Ok(Vec::new()), &CachedView::empty());
        assert!(messages[2].starts_with("other clusters cannot be named"), "{messages:?}");
    }
}
