//! Maps source addresses to workloads, for gateways.

use crate::index::{WorkloadIdentity, WorkloadsByAddress};
use crate::shared_map;
use sealane_proto::agent::v1 as wire;
use sealane_proto::convert::field;
use std::net::IpAddr;

/// The byte limit for the address-to-workload entries in one delta sent to a gateway. A proxy accepts messages up to 4 MiB,
/// and the first message also holds the proxy's imports. Clusters above about 20,000 pods need several deltas.
const MAX_DELTA_BYTES: usize = 1 << 20;
/// The encoded size of one address-to-workload entry, without its namespace and ServiceAccount names.
const ENTRY_OVERHEAD_BYTES: usize = 32;

/// Maps source addresses to workloads. Cheap to clone.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct WorkloadOrigins {
    /// Whether the agent's pod watch is working.
    pub watched: bool,
    /// The workload of each address.
    pub owners: WorkloadsByAddress,
    /// The workload identity of the agent's own pods. They call no service; they connect to gateway ports only to probe
    /// them.
    pub agent: Option<WorkloadIdentity>,
}

/// The address-to-workload entries that one gateway has received so far.
#[derive(Debug, Clone, Default)]
pub struct OriginsSyncState {
    /// The address-to-workload entries that the gateway has received; `None` until the first delta is sent.
    sent: Option<WorkloadOrigins>,
    is_behind: bool,
}

impl OriginsSyncState {
    /// Whether address-to-workload changes remain that did not fit into the last delta sent to the gateway.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// The next delta for the gateway; `None` if nothing changed.
    pub fn next_delta(&mut self, now: &WorkloadOrigins) -> Option<wire::Origins> {
        let is_first = self.sent.is_none();
        let sent = self.sent.get_or_insert_default();
        let mut delta = wire::Origins::default();
        let mut bytes_left = MAX_DELTA_BYTES;
        let mut reached = sent.owners.clone();
        self.is_behind = false;
        for address in shared_map::changed(&sent.owners, &now.owners) {
            if bytes_left == 0 {
                self.is_behind = true;
                break;
            }
            bytes_left = bytes_left.saturating_sub(ENTRY_OVERHEAD_BYTES);
            match now.owners.get(address) {
                Some(owner) => {
                    bytes_left = bytes_left
                        .saturating_sub(owner.namespace.as_str().len() + owner.account.as_str().len());
                    delta
                        .upserts
                        .push(origin(*address, (now.agent.as_ref() != Some(owner)).then_some(owner)));
                    reached.insert(*address, owner.clone());
                }
                None => {
                    delta.deletes.push(field::address_bytes(*address));
                    reached.remove(address);
                }
            }
        }
        // When the delta's `watched` flag is set, the gateway drops the address-to-workload entries from an earlier agent
        // that were not resent. So set it only after all entries were sent.
        delta.watched = now.watched && !self.is_behind;
        let changed = is_first || sent.watched != delta.watched;
        let owners = if self.is_behind { reached } else { now.owners.clone() };
        *sent = WorkloadOrigins { watched: delta.watched, owners, agent: now.agent.clone() };
        (changed || !delta.upserts.is_empty() || !delta.deletes.is_empty()).then_some(delta)
    }
}

fn origin(address: IpAddr, workload: Option<&WorkloadIdentity>) -> wire::Origin {
    let workload = workload.map(|workload| wire::Workload {
        namespace: workload.namespace.to_string(),
        service_account: workload.account.to_string(),
    });
    wire::Origin { address: field::address_bytes(address), workload }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::net::Ipv4Addr;

    fn workload(account: &str) -> WorkloadIdentity {
        WorkloadIdentity { namespace: "shop".parse().unwrap(), account: account.parse().unwrap() }
    }

    fn origins(watched: bool, owners: &[([u8; 4], &str)]) -> WorkloadOrigins {
        let owners = owners.iter().map(|(address, account)| (IpAddr::from(*address), workload(account)));
        WorkloadOrigins { watched, owners: owners.collect(), agent: Some(workload("agent")) }
    }

    #[test]
    fn gateway_receives_changes_and_agent_pods_have_no_workload() {
        let mut traced = OriginsSyncState::default();
        let (cart, agent, web) = ([10, 0, 0, 1], [10, 0, 0, 2], [10, 0, 0, 3]);
        let first = traced.next_delta(&origins(true, &[(cart, "cart"), (agent, "agent")]));
        let upserts = vec![
            origin(IpAddr::from(cart), Some(&workload("cart"))),
            wire::Origin { address: agent.to_vec(), workload: None },
        ];
        assert_eq!(first, Some(wire::Origins { watched: true, upserts, deletes: vec![] }));
        assert_eq!(traced.next_delta(&origins(true, &[(cart, "cart"), (agent, "agent")])), None);

        let second = traced.next_delta(&origins(true, &[(agent, "agent"), (web, "web")]));
        let upserts = vec![origin(IpAddr::from(web), Some(&workload("web")))];
        assert_eq!(second, Some(wire::Origins { watched: true, upserts, deletes: vec![cart.to_vec()] }));
        let blind = traced.next_delta(&origins(false, &[(agent, "agent"), (web, "web")]));
        assert_eq!(blind, Some(wire::Origins::default()));
    }

    #[test]
    fn gateway_receives_an_empty_first_delta() {
        let mut traced = OriginsSyncState::default();
        assert_eq!(traced.next_delta(&WorkloadOrigins::default()), Some(wire::Origins::default()));
        assert_eq!(traced.next_delta(&WorkloadOrigins::default()), None);
    }

    #[test]
    fn large_update_is_split_into_several_deltas() {
        let owner = workload("cart");
        let addresses = || (0..100_000u32).map(|n| IpAddr::from(Ipv4Addr::from(0x0a00_0000 + n)));
        let owners = addresses().map(|address| (address, owner.clone())).collect();
        let all = WorkloadOrigins { watched: true, owners, agent: None };
        let (mut traced, mut sent, mut messages) = (OriginsSyncState::default(), BTreeSet::new(), 0);
        while let Some(delta) = traced.next_delta(&all) {
            messages += 1;
            assert_eq!(delta.watched, !traced.is_behind(), "pods that are yet to be named are not gone");
            sent.extend(delta.upserts.into_iter().map(|origin| origin.address));
            assert_eq!(traced.is_behind(), sent.len() < 100_000);
        }
        assert_eq!(sent, addresses().map(field::address_bytes).collect());
        assert_eq!(messages, 4);
    }
}
