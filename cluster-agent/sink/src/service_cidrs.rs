//! Discovers the cluster's Service CIDRs from the API server. [`remote_endpoint_budget`], which is pure, limits how many of
//! the addresses go to endpoints of other networks.
//!
//! Kubernetes has ServiceCIDR objects since 1.33. An older API server names the range when it rejects a Service with an
//! address outside it.

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use kube::Client;
use kube::api::{Api, ListParams, PostParams};
use sealane_agent_k8s::{API_REQUEST_TIMEOUT, describe_api_error};
use sealane_agent_model::gateway_ports::GATEWAY_PORT_RANGE;
use sealane_core::labels::MANAGER_NAME;
use sealane_core::net::cidr::Cidr;
use sealane_runtime::backoff::Backoff;
use sealane_runtime::watch_ext;
use serde_json::json;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

/// How often the Service CIDRs are reread. Ranges are added manually, and rarely.
const REFRESH_INTERVAL: Duration = Duration::from_secs(300);

/// How many endpoints of other networks may get a Service address while the Service CIDRs are unknown: the share of a range
/// of 256 addresses.
const DEFAULT_ADDRESS_BUDGET: usize = 32;

/// Addresses that are reserved for documentation, so that no cluster has them for its Services.
const DOCUMENTATION_ADDRESSES: [(&str, &str); 2] = [("IPv4", "192.0.2.1"), ("IPv6", "2001:db8::1")];

/// How many endpoints of other networks may each get a Service address here: an eighth of the smaller IP family's addresses,
/// and at most the number of gateway ports, since each needs one. Other clusters control the endpoint count and must not
/// exhaust this cluster's addresses.
#[must_use]
pub(crate) fn remote_endpoint_budget(ranges: &[Cidr]) -> usize {
    // Skip a CIDR that another one contains, so that no address is counted twice.
    let is_counted = |(index, range): &(usize, &Cidr)| {
        let holds = |(other_index, other): (usize, &Cidr)| {
            (other.bits(), other_index) < (range.bits(), *index) && other.contains(range.network())
        };
        !ranges.iter().enumerate().any(holds)
    };
    let (mut v4, mut v6): (Option<u128>, Option<u128>) = (None, None);
    for (_, range) in ranges.iter().enumerate().filter(is_counted) {
        let (sum, width) = if range.network().is_ipv4() { (&mut v4, 32) } else { (&mut v6, 128) };
        let size = 1_u128.checked_shl(width - u32::from(range.bits())).unwrap_or(u128::MAX);
        *sum = Some(sum.unwrap_or_default().saturating_add(size));
    }
    let Some(addresses) = [v4, v6].into_iter().flatten().min() else { return DEFAULT_ADDRESS_BUDGET };
    usize::try_from(addresses / 8).unwrap_or(usize::MAX).min(GATEWAY_PORT_RANGE.len())
}

/// Discovers and publishes the Service CIDRs until stopped. Does nothing if they are configured.
pub async fn run_range_discovery(client: Client, ranges: watch::Sender<Vec<Cidr>>, stop: CancellationToken) {
    if !ranges.borrow().is_empty() {
        return stop.cancelled().await;
    }
    let mut backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));
    let mut last_error = String::new();
    loop {
        let found = discover_ranges(&client).await;
        let pause = if matches!(&found, Ok(found) if !found.is_empty()) {
            REFRESH_INTERVAL
        } else {
            backoff.next_delay()
        };
        let error_text = match found {
            Ok(found) if found.is_empty() => "the API server does not report them".to_owned(),
            Ok(found) => {
                watch_ext::send_if_changed(&ranges, found);
                String::new()
            }
            Err(error) => error,
        };
        if !error_text.is_empty() && error_text != last_error {
            tracing::warn!(
                reason = error_text,
                "cannot discover the cluster's Service CIDRs. Until then the agent injects no sidecar that \
                 captures connections, and gives few endpoints of other networks an address. If the agent \
                 injects sidecars, you can set them with --service-range"
            );
        }
        last_error = error_text;
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
        }
    }
}

async fn discover_ranges(client: &Client) -> Result<Vec<Cidr>, String> {
    let timed_out = |_| format!("the API server did not answer within {API_REQUEST_TIMEOUT:?}");
    let objects: Api<ServiceCIDR> = Api::all(client.clone());
    match timeout(API_REQUEST_TIMEOUT, objects.list(&ListParams::default())).await.map_err(timed_out)? {
        Ok(list) => {
            let texts = list.items.into_iter().filter_map(|object| object.spec?.cidrs).flatten();
            let found: Vec<Cidr> = texts.filter_map(|text| text.parse().ok()).collect();
            if !found.is_empty() {
                return Ok(found);
            }
        }
        Err(kube::Error::Api(status)) if status.code == 404 => {}
        Err(error) => return Err(describe_api_error(&error)),
    }
    let services: Api<Service> = Api::namespaced(client.clone(), "default");
    let params = PostParams { dry_run: true, field_manager: Some(MANAGER_NAME.to_owned()) };
    let mut found = Vec::new();
    for (family, address) in DOCUMENTATION_ADDRESSES {
        let service = json!({"metadata": {"generateName": format!("{MANAGER_NAME}-range-")},
            "spec": {"clusterIP": address, "ipFamilies": [family], "ports": [{"port": 1}]}});
        let service: Service = serde_json::from_value(service).map_err(|error| error.to_string())?;
        if let Err(error) =
            timeout(API_REQUEST_TIMEOUT, services.create(&params, &service)).await.map_err(timed_out)?
        {
            found.extend(range_in_error(&describe_api_error(&error)));
        }
    }
    Ok(found)
}

/// Extracts the Service CIDR from the error with which the API server rejects an out-of-range cluster IP.
fn range_in_error(refusal: &str) -> Option<Cidr> {
    let (_, rest) = refusal.split_once("The range of valid IPs is ")?;
    rest.split(|c: char| c.is_whitespace() || c == ',' || c == ')').next()?.trim_end_matches('.').parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_range_is_read_from_a_refusal() {
        let refusal = "Service \"x\" is invalid: spec.clusterIPs: Invalid value: [\"192.0.2.1\"]: failed to allocate IP \
                       192.0.2.1: the provided IP (192.0.2.1) is not in the valid range. The range of valid IPs is 10.96.0.0/12";
        assert_eq!(range_in_error(refusal), Some("10.96.0.0/12".parse().unwrap()));
        assert_eq!(range_in_error("services is forbidden"), None);
    }

    #[test]
    fn endpoints_of_other_networks_get_an_eighth_of_the_addresses() {
        let table: [(&[&str], usize); 11] = [
            (&[], DEFAULT_ADDRESS_BUDGET),
            (&["10.96.0.0/20"], 512),
            (&["10.96.0.0/24"], 32),
            (&["10.96.0.0/30"], 0),
            (&["10.96.0.0/12"], GATEWAY_PORT_RANGE.len()),
            (&["fd00::/112"], 8_192),
            (&["::/0"], GATEWAY_PORT_RANGE.len()),
            // The IP family with fewer addresses sets the limit, in whichever order the ranges are listed.
            (&["fd00::/108", "10.96.0.0/22"], 128),
            // The addresses of several Service CIDRs add up, and overlapping ones count once.
            (&["10.96.0.0/22", "10.97.0.0/22"], 256),
            (&["10.96.1.0/24", "10.96.0.0/22"], 128),
            (&["10.96.0.0/22", "10.96.0.0/22"], 128),
        ];
        for (ranges, expected) in table {
            let parsed: Vec<Cidr> = ranges.iter().map(|range| range.parse().unwrap()).collect();
            assert_eq!(remote_endpoint_budget(&parsed), expected, "{ranges:?}");
        }
    }
}
