//! Conversions of the aggregates of requests.

use super::field::{check_max_len, list, optional, optional_name, required, to_list};
use super::summary::text;
use super::{InvalidMessage, Wire, WireEnum};
use crate::summary::v1 as wire;
use sealane_core::diagnostics::requests::{
    MAX_SUMMARY_ENTRIES, PodRequests, RequestCounts, RequestEdge, RequestSummary, RoutingObjectSummary,
};
use sealane_core::diagnostics::summary::ConnectionSide;
use sealane_core::name::ServiceKey;

impl Wire for RequestSummary {
    type Message = wire::Requests;

    fn to_wire(&self) -> wire::Requests {
        wire::Requests {
            period_ms: self.period_ms,
            edges: to_list(&self.edges),
            omitted: self.omitted,
            pods: to_list(&self.pods),
            routing_objects: to_list(&self.routing_objects),
        }
    }

    fn from_wire(m: wire::Requests) -> Result<Self, InvalidMessage> {
        check_max_len(&m.edges, MAX_SUMMARY_ENTRIES, "edges")?;
        check_max_len(&m.pods, MAX_SUMMARY_ENTRIES, "pods")?;
        check_max_len(&m.routing_objects, MAX_SUMMARY_ENTRIES, "routing_objects")?;
        Ok(RequestSummary {
            period_ms: m.period_ms,
            edges: list(m.edges, "edges")?,
            omitted: m.omitted,
            pods: list(m.pods, "pods")?,
            routing_objects: list(m.routing_objects, "routing_objects")?,
        })
    }
}

impl Wire for (RequestEdge, RequestCounts) {
    type Message = wire::RequestEdge;

    fn to_wire(&self) -> wire::RequestEdge {
        let (edge, counts) = self;
        wire::RequestEdge {
            side: edge.side.to_number(),
            service: Some(edge.service.to_wire()),
            backend: (edge.backend != edge.service).then(|| edge.backend.to_wire()),
            route: edge.route.clone(),
            workload: edge.workload.clone(),
            peer_cluster: edge.peer_cluster.as_ref().map(ToString::to_string),
            peer_workload: edge.peer_workload.clone(),
            encrypted: edge.is_encrypted,
            requests: counts.requests,
            errors: counts.errors,
            unanswered: counts.unanswered,
            latency: counts.latency.to_vec(),
        }
    }

    fn from_wire(m: wire::RequestEdge) -> Result<Self, InvalidMessage> {
        let service: ServiceKey = required(m.service, "service")?;
        let edge = RequestEdge {
            side: ConnectionSide::from_number(m.side, "side")?,
            backend: optional(m.backend, "backend")?.unwrap_or_else(|| service.clone()),
            service,
            route: text(m.route, "route")?,
            workload: text(m.workload, "workload")?,
            peer_cluster: optional_name(m.peer_cluster.as_deref(), "peer_cluster")?,
            peer_workload: text(m.peer_workload, "peer_workload")?,
            is_encrypted: m.encrypted,
        };
        let latency =
            m.latency.try_into().map_err(|_| InvalidMessage::new("latency", "has other buckets"))?;
        Ok((
            edge,
            RequestCounts { requests: m.requests, errors: m.errors, unanswered: m.unanswered, latency },
        ))
    }
}

impl Wire for PodRequests {
    type Message = wire::PodRequests;

    fn to_wire(&self) -> wire::PodRequests {
        let PodRequests { service, pod, requests, errors } = self.clone();
        wire::PodRequests { service: Some(service.to_wire()), pod, requests, errors }
    }

    fn from_wire(m: wire::PodRequests) -> Result<Self, InvalidMessage> {
        let (service, pod) = (required(m.service, "service")?, text(m.pod, "pod")?);
        Ok(PodRequests { service, pod, requests: m.requests, errors: m.errors.min(m.requests) })
    }
}

impl Wire for RoutingObjectSummary {
    type Message = wire::RoutingObject;

    fn to_wire(&self) -> wire::RoutingObject {
        let RoutingObjectSummary { service, object, summary, is_federated } = self.clone();
        wire::RoutingObject { service: Some(service.to_wire()), object, summary, federated: is_federated }
    }

    fn from_wire(m: wire::RoutingObject) -> Result<Self, InvalidMessage> {
        Ok(RoutingObjectSummary {
            service: required(m.service, "service")?,
            object: text(m.object, "object")?,
            summary: text(m.summary, "summary")?,
            is_federated: m.federated,
        })
    }
}
