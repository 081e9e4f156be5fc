//! Durability: an acknowledged command is in every replica's log and state forever.

use super::{Observation, Property};
use crate::client::{ClientRole, DesiredCatalog, SimClient};
use crate::machine::ClientOp;
use sealane_core::model::endpoint::Endpoint;
use sealane_core::name::EndpointId;
use sealane_core::state::State;
use sealane_core::time::Millis;
use std::collections::BTreeMap;

/// Checks that no acknowledged command is lost.
#[derive(Debug, Default)]
pub(super) struct AcknowledgedNeverLost {
    acknowledged: BTreeMap<u64, ClientOp>,
    applied: BTreeMap<u64, ClientOp>,
}

impl AcknowledgedNeverLost {
    fn at(&self, index: u64) -> Result<(), String> {
        match (self.acknowledged.get(&index), self.applied.get(&index)) {
            (Some(promised), Some(found)) if promised != found => {
                Err(format!("entry {index} was acknowledged as {promised:?}, and it is {found:?}"))
            }
            _ => Ok(()),
        }
    }
}

fn catalog_of(state: &State, agent: &crate::client::SimAgent) -> DesiredCatalog {
    let own = state.shards.iter().filter(|((_, cluster), _)| *cluster == agent.cluster);
    own.map(|((service, _), shard)| {
        let endpoints =
            shard.endpoints.iter().map(|endpoint| (endpoint.id.clone(), Endpoint::from(endpoint)));
        (service.clone(), (shard.export.created, endpoints.collect()))
    })
    .collect()
}

/// Summarizes an export: its creation time and its endpoints' ports, which are unique.
fn brief(export: Option<&(Millis, BTreeMap<EndpointId, Endpoint>)>) -> String {
    let Some((created, endpoints)) = export else { return "absent".to_owned() };
    let ports = endpoints.values().flat_map(|endpoint| endpoint.ports.values()).map(u16::to_string);
    format!("made {} with ports [{}]", created.0, ports.collect::<Vec<_>>().join(", "))
}

/// Checks that a replica's final state has everything acknowledged to a client.
fn holds(server: u64, state: &State, client: &SimClient) -> Result<(), String> {
    if client.pending.is_some() {
        return Ok(());
    }
    match &client.role {
        ClientRole::Agent(agent) => {
            let found = catalog_of(state, agent);
            let mut services = found.keys().chain(agent.desired.keys());
            match services.find(|service| found.get(*service) != agent.desired.get(*service)) {
                None => Ok(()),
                Some(service) => Err(format!(
                    "{service} of cluster {} is {} on server {server}, and {} was acknowledged",
                    agent.cluster,
                    brief(found.get(service)),
                    brief(agent.desired.get(service))
                )),
            }
        }
        ClientRole::Admin(made) => match made.iter().find(|hash| !state.tokens.contains_key(*hash)) {
            Some(hash) => {
                Err(format!("token {:02x?} was acknowledged, and server {server} has it not", &hash[..4]))
            }
            None => Ok(()),
        },
        ClientRole::Reader => Ok(()),
    }
}

impl Property for AcknowledgedNeverLost {
    fn name(&self) -> &'static str {
        "acknowledged-never-lost"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Acknowledged { op, index } => {
                self.acknowledged.insert(*index, *op);
                self.at(*index)
            }
            Observation::Applied { noted, .. } => {
                self.applied.insert(noted.index, noted.op);
                self.at(noted.index)
            }
            Observation::End { finals, clients, .. } => {
                if let Some(index) = self.acknowledged.keys().find(|index| !self.applied.contains_key(index))
                {
                    return Err(format!("entry {index} was acknowledged, and no server ever applied it"));
                }
                let mut all = finals.iter().flat_map(|f| clients.iter().map(move |c| (f, c)));
                all.try_for_each(|(f, client)| holds(f.server, f.state.1.state(), client))
            }
            _ => Ok(()),
        }
    }
}
