//! Conversions of connection stats, which proxies report to their agent and agents to the servers.
//!
//! Receivers keep these in memory, so the message, each list and each text have a size limit.

use super::field::{at_most, list, name, optional, present, texts, to_list};
use super::{Invalid, Wire, WireEnum, wire_enum};
use crate::summary::v1 as wire;
use prost::Message;
use sealane_core::diagnostics::summary::{
    Experience, Failure, MAX_SUMMARY, MAX_TEXT, Proxy, ProxyRole, Reason, Side, SidecarFault,
    SidecarFaultKind, Summary, Traffic, Unknown, Unread, WAITED_US,
};
use sealane_core::name::ClusterName;
use sealane_core::net::cidr::Cidr;
use sealane_core::time::Millis;

/// The maximum size of one proxy's report.
const MAX_EXPERIENCE: usize = 512 * 1024;
/// The maximum number of entries in one list.
const MOST: usize = 1_000;

wire_enum!(ProxyRole, wire::ProxyRole, [Sidecar, Gateway, Node]);
wire_enum!(SidecarFaultKind, wire::SidecarFaultKind, [Missing, Bypassed, Disconnected]);
wire_enum!(Side, wire::Side, [Calling, Called]);
wire_enum!(
    Reason,
    wire::Reason,
    [
        ApplicationRefused,
        ApplicationHangs,
        NowhereToGo,
        PlaceUnreachable,
        FarEnd,
        NotAllowed,
        Certificate,
        Broken,
        OwnLimit,
    ]
);

impl Wire for Summary {
    type Message = wire::Summary;

    fn to_wire(&self) -> wire::Summary {
        wire::Summary {
            now_ms: self.now.0,
            version: self.version.clone(),
            proxies: to_list(&self.proxies),
            more_proxies: self.more_proxies,
            failures: to_list(&self.failures),
            traffic: to_list(&self.traffic),
            unread: to_list(&self.unread),
            unknown: to_list(&self.unknown),
            pod_ranges: texts(&self.pod_ranges),
            sidecar_faults: to_list(&self.sidecar_faults),
        }
    }

    fn from_wire(mut m: wire::Summary) -> Result<Self, Invalid> {
        sized(&m, MAX_SUMMARY)?;
        m.proxies.retain(|proxy| wire::ProxyRole::try_from(proxy.role).is_ok());
        m.failures.retain(is_known);
        m.traffic.retain(|traffic| has_side(traffic.side));
        m.sidecar_faults.retain(|fault| wire::SidecarFaultKind::try_from(fault.kind).is_ok());
        at_most(&m.proxies, MOST, "proxies")?;
        at_most(&m.failures, MOST, "failures")?;
        at_most(&m.traffic, MOST, "traffic")?;
        at_most(&m.unread, MOST, "unread")?;
        at_most(&m.unknown, MOST, "unknown")?;
        at_most(&m.pod_ranges, MOST, "pod_ranges")?;
        at_most(&m.sidecar_faults, MOST, "sidecar_faults")?;
        Ok(Summary {
            now: Millis(m.now_ms),
            version: text(m.version, "version")?,
            proxies: list(m.proxies, "proxies")?,
            more_proxies: m.more_proxies,
            failures: list(m.failures, "failures")?,
            traffic: list(m.traffic, "traffic")?,
            unread: list(m.unread, "unread")?,
            unknown: list(m.unknown, "unknown")?,
            pod_ranges: ranges(m.pod_ranges, "pod_ranges")?,
            sidecar_faults: list(m.sidecar_faults, "sidecar_faults")?,
        })
    }
}

impl Wire for Experience {
    type Message = wire::Experience;

    fn to_wire(&self) -> wire::Experience {
        wire::Experience {
            failures: to_list(&self.failures),
            traffic: to_list(&self.traffic),
            not_after_ms: self.not_after.0,
            version: self.version.clone(),
        }
    }

    fn from_wire(mut m: wire::Experience) -> Result<Self, Invalid> {
        sized(&m, MAX_EXPERIENCE)?;
        m.failures.retain(is_known);
        m.traffic.retain(|traffic| has_side(traffic.side));
        at_most(&m.failures, MOST, "failures")?;
        at_most(&m.traffic, MOST, "traffic")?;
        Ok(Experience {
            failures: list(m.failures, "failures")?,
            traffic: list(m.traffic, "traffic")?,
            not_after: Millis(m.not_after_ms),
            version: text(m.version, "version")?,
        })
    }
}

impl Wire for Proxy {
    type Message = wire::Proxy;

    fn to_wire(&self) -> wire::Proxy {
        wire::Proxy {
            role: self.role.to_number(),
            pod: self.pod.clone(),
            version: self.version.clone(),
            lost_ms: self.lost_ms,
            revision: Some(self.revision.to_wire()),
            behind: self.behind,
            not_after_ms: self.not_after.0,
            error: self.error.clone(),
        }
    }

    fn from_wire(m: wire::Proxy) -> Result<Self, Invalid> {
        Ok(Proxy {
            role: ProxyRole::from_number(m.role, "role")?,
            pod: text(m.pod, "pod")?,
            version: text(m.version, "version")?,
            lost_ms: m.lost_ms,
            revision: present(m.revision, "revision")?,
            behind: m.behind,
            not_after: Millis(m.not_after_ms),
            error: text(m.error, "error")?,
        })
    }
}

impl Wire for Failure {
    type Message = wire::Failure;

    fn to_wire(&self) -> wire::Failure {
        wire::Failure {
            service: Some(self.service.to_wire()),
            side: self.side.to_number(),
            cluster: to_cluster(self.cluster.as_ref()),
            reason: self.reason.to_number(),
            place: self.place.clone(),
            said: self.said.clone(),
            count: self.count,
            last_ms: self.last_ms,
            first_ms: self.first_ms,
        }
    }

    fn from_wire(m: wire::Failure) -> Result<Self, Invalid> {
        Ok(Failure {
            service: present(m.service, "service")?,
            side: Side::from_number(m.side, "side")?,
            cluster: cluster(&m.cluster)?,
            reason: Reason::from_number(m.reason, "reason")?,
            place: text(m.place, "place")?,
            said: text(m.said, "said")?,
            count: m.count,
            last_ms: m.last_ms,
            first_ms: m.first_ms,
        })
    }
}

impl Wire for Traffic {
    type Message = wire::Traffic;

    fn to_wire(&self) -> wire::Traffic {
        wire::Traffic {
            service: self.service.as_ref().map(Wire::to_wire),
            side: self.side.to_number(),
            cluster: to_cluster(self.cluster.as_ref()),
            connections: self.connections,
            failures: self.failures,
            sent: self.sent,
            received: self.received,
            waited: self.waited.to_vec(),
        }
    }

    fn from_wire(m: wire::Traffic) -> Result<Self, Invalid> {
        let counts = m.waited.len();
        let rule = || format!("must have {} counts, not {counts}", WAITED_US.len() + 1);
        Ok(Traffic {
            service: optional(m.service, "service")?,
            side: Side::from_number(m.side, "side")?,
            cluster: cluster(&m.cluster)?,
            connections: m.connections,
            failures: m.failures,
            sent: m.sent,
            received: m.received,
            waited: m.waited.try_into().map_err(|_| Invalid::new("waited", rule()))?,
        })
    }
}

impl Wire for Unread {
    type Message = wire::Unread;

    fn to_wire(&self) -> wire::Unread {
        wire::Unread { subject: self.subject.clone(), why: self.why.clone() }
    }

    fn from_wire(m: wire::Unread) -> Result<Self, Invalid> {
        Ok(Unread { subject: text(m.subject, "subject")?, why: text(m.why, "why")? })
    }
}

impl Wire for SidecarFault {
    type Message = wire::SidecarFault;

    fn to_wire(&self) -> wire::SidecarFault {
        wire::SidecarFault { pod: self.pod.clone(), kind: self.kind.to_number(), reason: self.reason.clone() }
    }

    fn from_wire(m: wire::SidecarFault) -> Result<Self, Invalid> {
        Ok(SidecarFault {
            pod: text(m.pod, "pod")?,
            kind: SidecarFaultKind::from_number(m.kind, "kind")?,
            reason: text(m.reason, "reason")?,
        })
    }
}

impl Wire for Unknown {
    type Message = wire::Unknown;

    fn to_wire(&self) -> wire::Unknown {
        wire::Unknown { service: Some(self.service.to_wire()), count: self.count, last_ms: self.last_ms }
    }

    fn from_wire(m: wire::Unknown) -> Result<Self, Invalid> {
        Ok(Unknown { service: present(m.service, "service")?, count: m.count, last_ms: m.last_ms })
    }
}

/// Whether this version knows the failure's reason and side. Unknown entries from a newer version are skipped, and the rest
/// of the report is used.
fn is_known(failure: &wire::Failure) -> bool {
    wire::Reason::try_from(failure.reason).is_ok() && has_side(failure.side)
}

fn has_side(side: i32) -> bool {
    wire::Side::try_from(side).is_ok()
}

fn to_cluster(cluster: Option<&ClusterName>) -> String {
    cluster.map(ToString::to_string).unwrap_or_default()
}

fn cluster(text: &str) -> Result<Option<ClusterName>, Invalid> {
    (!text.is_empty()).then(|| name(text, "cluster")).transpose()
}

fn ranges(given: Vec<String>, field: &str) -> Result<Vec<Cidr>, Invalid> {
    let range = |(at, range): (usize, String)| {
        let field = format!("{field}[{at}]");
        text(range, &field)?.parse::<Cidr>().map_err(|rule| Invalid::new(&field, rule))
    };
    given.into_iter().enumerate().map(range).collect()
}

fn sized(message: &impl Message, most: usize) -> Result<(), Invalid> {
    match message.encoded_len() {
        length if length > most => Err(Invalid::new("", format!("has {length} bytes, more than {most}"))),
        _ => Ok(()),
    }
}

fn text(text: String, field: &str) -> Result<String, Invalid> {
    match text.len() {
        length if length > MAX_TEXT => {
            Err(Invalid::new(field, format!("has {length} bytes, more than {MAX_TEXT}")))
        }
        _ => Ok(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::diagnostics::summary::short;
    use sealane_core::name::ServiceKey;

    fn refused(summary: &Summary) -> String {
        Summary::decode(&summary.encode()).unwrap_err().to_string()
    }

    fn unread(length: usize) -> Unread {
        Unread { subject: "web.yaml".to_owned(), why: "x".repeat(length) }
    }

    #[test]
    fn what_is_too_large_is_refused_with_the_reason() {
        let text = Summary { unread: vec![unread(500), unread(501)], ..Summary::default() };
        assert_eq!(refused(&text), "unread[1].why: has 501 bytes, more than 500");
        let whole = Summary { unread: vec![unread(500); 200], ..Summary::default() };
        assert!(refused(&whole).ends_with(" bytes, more than 65536"), "{}", refused(&whole));
        let many = Summary { unread: vec![unread(1); 1_001], ..Summary::default() };
        assert_eq!(refused(&many), "unread: holds 1001, more than 1000");
        let cut = short(&"é".repeat(300));
        assert_eq!((cut.len(), cut.chars().count()), (500, 250));
        assert_eq!(short(&format!("x{}", "é".repeat(300))).len(), 499, "no character is halved");
    }

    #[test]
    fn what_only_a_newer_version_knows_hides_nothing_else() {
        let (reason, side) = (wire::Reason::Broken as i32, 99);
        let failures = vec![
            wire::Failure { reason: 99, ..wire::Failure::default() },
            wire::Failure { reason, side, ..wire::Failure::default() },
        ];
        let traffic = vec![wire::Traffic { side, ..wire::Traffic::default() }];
        let experience = wire::Experience {
            failures: failures.clone(),
            traffic: traffic.clone(),
            not_after_ms: 7,
            ..wire::Experience::default()
        };
        let known = Experience::from_wire(experience).unwrap();
        assert_eq!((known.failures.len(), known.traffic.len(), known.not_after), (0, 0, Millis(7)));
        let proxies = vec![wire::Proxy { role: 99, ..wire::Proxy::default() }];
        let told = wire::Summary { proxies, failures, traffic, more_proxies: 3, ..wire::Summary::default() };
        assert_eq!(Summary::from_wire(told), Ok(Summary { more_proxies: 3, ..Summary::default() }));
    }

    #[test]
    fn ranges_of_addresses_come_back_and_older_agents_tell_none() {
        let pod_ranges = ["10.244.0.0/16", "fd00:1::/64"].map(|range| range.parse().unwrap()).to_vec();
        let told = Summary { pod_ranges, ..Summary::default() };
        assert_eq!(told.to_wire().pod_ranges, ["10.244.0.0/16", "fd00:1::/64"]);
        assert_eq!(Summary::decode(&told.encode()).as_ref(), Ok(&told));
        let older = wire::Summary { version: "0.1.0".to_owned(), ..wire::Summary::default() };
        assert!(Summary::from_wire(older).unwrap().pod_ranges.is_empty());
        let pod_ranges = vec!["10.0.0.0/8".to_owned(), "10.0.0.0/33".to_owned()];
        let wrong = wire::Summary { pod_ranges, ..wire::Summary::default() };
        let said = Summary::from_wire(wrong).unwrap_err().to_string();
        assert_eq!(said, "pod_ranges[1]: \"10.0.0.0/33\" is not an address range such as 10.0.0.0/8");
    }

    #[test]
    fn a_traffic_has_a_count_for_each_bound_and_one_above() {
        let service = ServiceKey::parse("shop/cart").unwrap();
        let traffic = Traffic {
            service: Some(service),
            side: Side::Calling,
            cluster: None,
            connections: 1,
            failures: 0,
            sent: 2,
            received: 3,
            waited: [0; WAITED_US.len() + 1],
        };
        let short = wire::Traffic { waited: vec![0; 3], ..traffic.to_wire() };
        assert_eq!(Traffic::from_wire(short).unwrap_err().to_string(), "waited: must be 18 counts, not 3");
        assert_eq!(Traffic::decode(&traffic.encode()), Ok(traffic));
    }
}
