//! DNS metrics. Label values come from fixed lists, so clients cannot inflate the cardinality.

use super::message::DnsTransport;
use super::nxdomain_stats::NxdomainTracker;
use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

/// The DNS server's counters.
#[derive(Debug, Default)]
pub struct DnsMetrics {
    queries: Family<DnsQueryLabels, Counter>,
    /// Packets dropped without a response because they were too short or were responses themselves.
    pub dropped: Counter,
    /// TCP connections closed immediately because of the connection limit.
    pub refused: Counter,
    /// Queried services that do not exist. Not a metric, because clients could create unlimited labels.
    pub unknown_services: NxdomainTracker,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DnsQueryLabels {
    transport: &'static str,
    r#type: &'static str,
    rcode: &'static str,
}

impl DnsMetrics {
    /// Registers the metrics.
    pub fn register(&self, registry: &mut Registry) {
        let dns = registry.sub_registry_with_prefix("dns");
        dns.register("queries", "DNS queries answered", self.queries.clone());
        dns.register("dropped", "DNS packets dropped without a response", self.dropped.clone());
        dns.register(
            "connections_refused",
            "DNS connections closed because of the connection limit",
            self.refused.clone(),
        );
    }

    /// Counts a DNS response by transport, record type and response code.
    pub fn count(&self, transport: DnsTransport, kind: Option<RecordType>, code: ResponseCode) {
        let transport = match transport {
            DnsTransport::Udp => "udp",
            DnsTransport::Tcp => "tcp",
        };
        let query =
            DnsQueryLabels { transport, r#type: kind.map_or("none", type_name), rcode: code_name(code) };
        self.queries.get_or_create(&query).inc();
    }
}

fn type_name(kind: RecordType) -> &'static str {
    match kind {
        RecordType::A => "A",
        RecordType::AAAA => "AAAA",
        RecordType::ANY => "ANY",
        RecordType::NS => "NS",
        RecordType::PTR => "PTR",
        RecordType::SOA => "SOA",
        RecordType::SRV => "SRV",
        RecordType::TXT => "TXT",
        _ => "other",
    }
}

fn code_name(code: ResponseCode) -> &'static str {
    match code {
        ResponseCode::NoError => "NOERROR",
        ResponseCode::FormErr => "FORMERR",
        ResponseCode::ServFail => "SERVFAIL",
        ResponseCode::NXDomain => "NXDOMAIN",
        ResponseCode::NotImp => "NOTIMP",
        ResponseCode::Refused => "REFUSED",
        ResponseCode::BADVERS => "BADVERS",
        _ => "other",
    }
}
