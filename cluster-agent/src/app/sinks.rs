//! The sinks: write the imports and the objects' status to the API server or to the output directory, and serve DNS.

mod dns_server;
mod kubernetes;
mod legacy_gateway;
mod output;

pub(super) use kubernetes::start_maintenance;

use super::agent::Agent;
use super::handles::Handles;
use super::platform::AgentPlatform;
use super::proxy_config::AddressSource;
use crate::dns::DnsReport;
use sealane_agent_model::gateway_ports::GatewayPortMap;
use sealane_agent_model::ip_allocator::AddressAllocator;
use sealane_agent_sink::SinkStatus;
use sealane_agent_sink::kubernetes::ImportAddresses;
use sealane_core::name::ServiceKey;
use sealane_core::net::cidr::Cidr;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

#[derive(Default)]
pub(super) struct Sinks {
    outcome: watch::Sender<SinkStatus>,
    service_errors: watch::Sender<Arc<BTreeMap<ServiceKey, String>>>,
    /// The addresses that the API server assigned to imports.
    assigned: watch::Sender<ImportAddresses>,
    gateway_ports: watch::Sender<Arc<GatewayPortMap>>,
    ranges: watch::Sender<Vec<Cidr>>,
    dns: watch::Sender<Option<DnsReport>>,
}

pub(super) struct SinksHandle {
    pub(super) outcome: watch::Receiver<SinkStatus>,
    /// Why the import of a service cannot be written, or has no address.
    pub(super) service_errors: watch::Receiver<Arc<BTreeMap<ServiceKey, String>>>,
    /// The gateway ports of this cluster, as its EndpointSlices record them.
    pub(super) gateway_ports: watch::Receiver<Arc<GatewayPortMap>>,
    /// The cluster's Service CIDRs; empty until they are known.
    pub(super) ranges: watch::Receiver<Vec<Cidr>>,
    pub(super) dns: watch::Receiver<Option<DnsReport>>,
}

impl Sinks {
    pub(super) fn new() -> (Self, SinksHandle) {
        let sinks = Sinks::default();
        let handle = SinksHandle {
            outcome: sinks.outcome.subscribe(),
            service_errors: sinks.service_errors.subscribe(),
            gateway_ports: sinks.gateway_ports.subscribe(),
            ranges: sinks.ranges.subscribe(),
            dns: sinks.dns.subscribe(),
        };
        (sinks, handle)
    }

    /// Where the imports' addresses come from. On Kubernetes they are pending until the sink has read them.
    pub(super) fn import_addresses(
        &self,
        agent: &Agent,
        platform: &AgentPlatform,
    ) -> anyhow::Result<AddressSource> {
        Ok(match platform {
            AgentPlatform::Files { .. } => {
                let addresses = AddressAllocator::open(&agent.state.addresses(), agent.args.address_range)?;
                AddressSource::LocalRange(addresses, self.service_errors.clone())
            }
            AgentPlatform::Kubernetes { .. } => {
                self.outcome.send_modify(|outcome| outcome.addresses_pending = true);
                AddressSource::cluster(self.assigned.subscribe())
            }
        })
    }

    pub(super) fn start(&self, agent: &Agent, handles: &Handles, platform: AgentPlatform) {
        match platform {
            AgentPlatform::Files { out, writer, .. } => self.start_output(agent, handles, &out, writer),
            AgentPlatform::Kubernetes { client, args, restored } => {
                kubernetes::start_ingress_reconciler(agent, handles, &client);
                kubernetes::start_status_writers(agent, handles, &client);
                self.start_import_reconciler(agent, handles, client, args, &restored);
            }
        }
    }
}
