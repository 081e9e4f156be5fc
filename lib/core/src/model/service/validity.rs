//! Decides whether a Service can be exported, and builds its export spec.

use super::{
    ExportSpec, InternalTrafficPolicy, InvalidExportReason, IpFamily, Port, ServiceType, SessionAffinity,
};
use std::collections::BTreeMap;

/// The Service types that matter for exporting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ServiceKind {
    /// `ClusterIP` (the default) with an address.
    ClusterIp,
    /// `ClusterIP` with `clusterIP: None`.
    Headless,
    /// A Service of type `NodePort`.
    NodePort,
    /// A Service of type `LoadBalancer`.
    LoadBalancer,
    /// `ExternalName`, or a type that this version does not know.
    ExternalName,
}

impl ServiceKind {
    /// Derives the kind from a Service's `spec.type` and `spec.clusterIP`.
    #[must_use]
    pub fn of(service_type: Option<&str>, cluster_ip: Option<&str>) -> Self {
        match (service_type.unwrap_or("ClusterIP"), cluster_ip) {
            ("ClusterIP", Some("None")) => ServiceKind::Headless,
            ("ClusterIP", _) => ServiceKind::ClusterIp,
            ("NodePort", _) => ServiceKind::NodePort,
            ("LoadBalancer", _) => ServiceKind::LoadBalancer,
            _ => ServiceKind::ExternalName,
        }
    }
}

/// The properties of a Service that its export carries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceFacts {
    /// The Service's type.
    pub kind: ServiceKind,
    /// The Service's ports, in order.
    pub ports: Vec<Port>,
    /// The Service's `sessionAffinity`.
    pub session_affinity: SessionAffinity,
    /// The Service's `sessionAffinityConfig.clientIP.timeoutSeconds`.
    pub session_affinity_timeout_s: Option<u32>,
    /// The Service's `internalTrafficPolicy`.
    pub internal_traffic_policy: InternalTrafficPolicy,
    /// The Service's `trafficDistribution`.
    pub traffic_distribution: Option<String>,
    /// The IP families of the endpoints, in the Service's order.
    pub ip_families: Vec<IpFamily>,
}

/// Builds the export of a ServiceExport from the Service of the same name (`None` if missing) and the labels and annotations
/// in the ServiceExport's spec.
///
/// # Errors
/// Fails if there is nothing to export. The error is the reason of the `Valid` condition.
pub fn export_of(
    service: Option<&ServiceFacts>,
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
) -> Result<ExportSpec, InvalidExportReason> {
    let service = service.ok_or(InvalidExportReason::NoService)?;
    let service_type = match service.kind {
        ServiceKind::ClusterIp | ServiceKind::NodePort | ServiceKind::LoadBalancer => {
            ServiceType::ClusterSetIp
        }
        ServiceKind::Headless => ServiceType::Headless,
        ServiceKind::ExternalName => return Err(InvalidExportReason::InvalidServiceType),
    };
    Ok(ExportSpec {
        service_type,
        ports: service.ports.clone(),
        session_affinity: service.session_affinity,
        session_affinity_timeout_s: service.session_affinity_timeout_s,
        internal_traffic_policy: service.internal_traffic_policy,
        traffic_distribution: service.traffic_distribution.clone(),
        ip_families: service.ip_families.clone(),
        labels,
        annotations,
        routing: Vec::new(),
        protection: Box::default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_type_of_a_service_decides_what_it_exports() {
        let table = [
            (None, Some("10.0.0.1"), Ok(ServiceType::ClusterSetIp)),
            (Some("ClusterIP"), Some("None"), Ok(ServiceType::Headless)),
            (Some("NodePort"), Some("10.0.0.1"), Ok(ServiceType::ClusterSetIp)),
            (Some("LoadBalancer"), None, Ok(ServiceType::ClusterSetIp)),
            (Some("ExternalName"), None, Err(InvalidExportReason::InvalidServiceType)),
            (Some("Tomorrow"), None, Err(InvalidExportReason::InvalidServiceType)),
        ];
        for (kind, ip, expected) in table {
            let facts = ServiceFacts {
                kind: ServiceKind::of(kind, ip),
                ports: Vec::new(),
                session_affinity: SessionAffinity::None,
                session_affinity_timeout_s: None,
                internal_traffic_policy: InternalTrafficPolicy::Cluster,
                traffic_distribution: None,
                ip_families: Vec::new(),
            };
            let export = export_of(Some(&facts), BTreeMap::new(), BTreeMap::new());
            assert_eq!(export.map(|spec| spec.service_type), expected, "{kind:?} {ip:?}");
        }
        assert_eq!(export_of(None, BTreeMap::new(), BTreeMap::new()), Err(InvalidExportReason::NoService));
    }
}
