//! Conversions of shard records: one export with its endpoints, as a flat list or in groups.

use super::endpoint::EndpointDecoder;
use super::field::{address, address_bytes, name, optional_name, required};
use super::{InvalidMessage, Wire};
use crate::store::v1 as wire;
use sealane_core::identity::ClusterId;
use sealane_core::model::endpoint::Endpoint;
use sealane_core::name::ServiceKey;
use sealane_core::state::{EndpointSet, Record, Shard, StoredEndpoint};
use std::sync::Arc;

pub(super) fn to_shard(service: &ServiceKey, cluster: ClusterId, shard: &Shard) -> wire::ShardRecord {
    let flat = shard.endpoints.iter().filter(|_| !shard.grouped);
    let groups = || shard.endpoints.groups().iter().map(|group| to_group(group)).collect();
    wire::ShardRecord {
        service: Some(service.to_wire()),
        cluster: cluster.0,
        export: Some(shard.export.to_wire()),
        observed: shard.observed,
        endpoints: flat.map(|endpoint| Endpoint::from(endpoint).to_wire()).collect(),
        changed: Some(shard.changed.to_wire()),
        strict: shard.strict,
        groups: shard.grouped.then(|| wire::EndpointGroups { groups: groups() }),
    }
}

fn to_group(group: &[&StoredEndpoint]) -> wire::EndpointGroup {
    let member = |endpoint: &&StoredEndpoint| wire::EndpointGroupMember {
        id: endpoint.id.as_str().to_owned(),
        address: address_bytes(endpoint.address),
        ready: endpoint.ready,
        draining: endpoint.draining,
        stray: endpoint.stray,
        hostname: endpoint.hostname.as_ref().map(ToString::to_string),
    };
    wire::EndpointGroup {
        first: group.first().map(|first| Endpoint::from(*first).to_wire()),
        others: group.iter().skip(1).map(member).collect(),
    }
}

pub(super) fn shard(m: wire::ShardRecord) -> Result<Record, InvalidMessage> {
    let grouped = m.groups.is_some();
    let groups = m.groups.unwrap_or_default().groups;
    let count = m.endpoints.len() + groups.iter().map(|group| 1 + group.others.len()).sum::<usize>();
    let (mut decoder, mut listed) = (EndpointDecoder::default(), Vec::with_capacity(count));
    for endpoint in m.endpoints {
        listed
            .push(StoredEndpoint::from(decoder.decode(endpoint).map_err(|error| error.within("endpoints"))?));
    }
    for group in groups {
        read_group(group, &mut decoder, &mut listed).map_err(|error| error.within("groups"))?;
    }
    let endpoints: EndpointSet = listed.into_iter().collect();
    if endpoints.len() < count {
        return Err(InvalidMessage::new("endpoints", "lists an endpoint twice"));
    }
    let shard = Shard {
        export: Arc::new(required(m.export, "export")?),
        observed: m.observed,
        endpoints,
        changed: required(m.changed, "changed")?,
        strict: m.strict,
        grouped,
    };
    Ok(Record::Shard(required(m.service, "service")?, ClusterId(m.cluster), Arc::new(shard)))
}

fn read_group(
    group: wire::EndpointGroup,
    decoder: &mut EndpointDecoder,
    out: &mut Vec<StoredEndpoint>,
) -> Result<(), InvalidMessage> {
    let first = group.first.ok_or_else(|| InvalidMessage::missing("first"))?;
    let first = StoredEndpoint::from(decoder.decode(first).map_err(|error| error.within("first"))?);
    for m in group.others {
        out.push(StoredEndpoint {
            id: name(&m.id, "others.id")?,
            address: address(&m.address, "others.address")?,
            ready: m.ready,
            draining: m.draining,
            stray: m.stray,
            hostname: optional_name(m.hostname.as_deref(), "others.hostname")?.map(Arc::new),
            attributes: first.attributes.clone(),
        });
    }
    out.push(first);
    Ok(())
}
