//! Converts the drains of an import's ports.

use sealane_core::name::ClusterName;
use sealane_core::time::Millis;
use sealane_proto::InvalidMessage;
use sealane_proto::agent::v1 as wire;
use sealane_proto::convert::field;
use sealane_route::drain::{DrainedCluster, PortDrain};
use std::collections::BTreeMap;

/// Encodes the drains, which are keyed by Service port.
#[must_use]
pub fn encode(drains: &BTreeMap<u16, PortDrain>) -> Vec<wire::PortDrain> {
    let encode_cluster = |(cluster, drain): (&ClusterName, &DrainedCluster)| {
        let DrainedCluster { keep_percent, since, close_after_ms } = *drain;
        wire::DrainedCluster {
            cluster: cluster.to_string(),
            keep_percent: keep_percent.into(),
            since_ms: since.0,
            close_after_ms,
        }
    };
    let encode_port =
        |(port, PortDrain { clusters, excluded, pinned_only }): (&u16, &PortDrain)| wire::PortDrain {
            port: u32::from(*port),
            clusters: clusters.iter().map(encode_cluster).collect(),
            excluded: field::texts(excluded),
            pinned_only: pinned_only.iter().map(encode_cluster).collect(),
        };
    drains.iter().map(encode_port).collect()
}

/// Decodes what [`encode`] encodes.
///
/// # Errors
/// Names the invalid field.
pub fn decode(messages: Vec<wire::PortDrain>) -> Result<BTreeMap<u16, PortDrain>, InvalidMessage> {
    let decode_cluster = |wire::DrainedCluster { cluster, keep_percent, since_ms, close_after_ms }| {
        let keep_percent = u8::try_from(keep_percent).ok().filter(|percent| *percent < 100);
        let keep_percent =
            keep_percent.ok_or_else(|| InvalidMessage::new("drains.keep_percent", "must be below 100"))?;
        Ok((
            field::name(&cluster, "drains.cluster")?,
            DrainedCluster { keep_percent, since: Millis(since_ms), close_after_ms },
        ))
    };
    let decode_clusters = |clusters: Vec<wire::DrainedCluster>| {
        clusters.into_iter().map(decode_cluster).collect::<Result<BTreeMap<_, _>, InvalidMessage>>()
    };
    let decode_port = |wire::PortDrain { port, clusters, excluded, pinned_only }| {
        let drain = PortDrain {
            clusters: decode_clusters(clusters)?,
            excluded: field::names(&excluded, "drains.excluded")?,
            pinned_only: decode_clusters(pinned_only)?,
        };
        Ok((field::port(port, "drains.port")?, drain))
    };
    messages.into_iter().map(decode_port).collect()
}
