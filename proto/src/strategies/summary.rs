//! Proptest strategies for connection stats.

use super::{label, millis, revision, service, text};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use sealane_core::diagnostics::summary::{
    Experience, Failure, Proxy, ProxyRole, Reason, Side, SidecarFault, SidecarFaultKind, Summary, Traffic,
    Unknown, Unread, WAITED_US,
};
use sealane_core::net::cidr::Cidr;
use std::net::IpAddr;

fn side() -> impl Strategy<Value = Side> {
    select(vec![Side::Calling, Side::Called])
}

fn proxy() -> impl Strategy<Value = Proxy> {
    let role = select(vec![ProxyRole::Sidecar, ProxyRole::Gateway, ProxyRole::Node]);
    let lost = option::of(any::<u64>());
    (role, (text(), text(), text()), lost, revision(), any::<bool>(), millis()).prop_map(
        |(role, (pod, version, error), lost_ms, revision, behind, not_after)| Proxy {
            role,
            pod,
            version,
            lost_ms,
            revision,
            behind,
            not_after,
            error,
        },
    )
}

fn failure() -> impl Strategy<Value = Failure> {
    let reasons = vec![
        Reason::ApplicationRefused,
        Reason::ApplicationHangs,
        Reason::NowhereToGo,
        Reason::PlaceUnreachable,
        Reason::FarEnd,
        Reason::NotAllowed,
        Reason::Certificate,
        Reason::Broken,
        Reason::OwnLimit,
    ];
    let times = any::<(u64, u64, u64)>();
    (service(), side(), option::of(label()), select(reasons), (text(), text()), times).prop_map(
        |(service, side, cluster, reason, (place, said), (count, last_ms, first_ms))| Failure {
            service,
            side,
            cluster,
            reason,
            place,
            said,
            count,
            last_ms,
            first_ms,
        },
    )
}

fn traffic() -> impl Strategy<Value = Traffic> {
    let counts = (any::<(u64, u64, u64, u64)>(), any::<[u64; WAITED_US.len() + 1]>());
    (option::of(service()), side(), option::of(label()), counts).prop_map(
        |(service, side, cluster, ((connections, failures, sent, received), waited))| Traffic {
            service,
            side,
            cluster,
            connections,
            failures,
            sent,
            received,
            waited,
        },
    )
}

fn unread() -> impl Strategy<Value = Unread> {
    (text(), text()).prop_map(|(subject, why)| Unread { subject, why })
}

fn unknown() -> impl Strategy<Value = Unknown> {
    let counts = any::<(u64, u64)>();
    (service(), counts).prop_map(|(service, (count, last_ms))| Unknown { service, count, last_ms })
}

fn sidecar_fault() -> impl Strategy<Value = SidecarFault> {
    let kinds = vec![SidecarFaultKind::Missing, SidecarFaultKind::Bypassed, SidecarFaultKind::Disconnected];
    (text(), select(kinds), text()).prop_map(|(pod, kind, reason)| SidecarFault { pod, kind, reason })
}

fn range() -> impl Strategy<Value = Cidr> {
    (any::<IpAddr>(), 0u8..=32).prop_map(|(ip, bits)| {
        format!("{ip}/{bits}").parse::<Cidr>().expect("the prefix length is valid for both IP families")
    })
}

/// An agent's summary of its cluster.
pub fn summary() -> impl Strategy<Value = Summary> {
    let lists = (vec(failure(), 0..3), vec(traffic(), 0..3), vec(unread(), 0..3), vec(unknown(), 0..3));
    let proxies = (vec(proxy(), 0..3), any::<u32>());
    (millis(), text(), proxies, lists, vec(range(), 0..3), vec(sidecar_fault(), 0..3)).prop_map(
        |(
            now,
            version,
            (proxies, more_proxies),
            (failures, traffic, unread, unknown),
            pod_ranges,
            sidecar_faults,
        )| Summary {
            now,
            version,
            proxies,
            more_proxies,
            failures,
            traffic,
            unread,
            unknown,
            pod_ranges,
            sidecar_faults,
        },
    )
}

/// A proxy's connection stats.
pub fn experience() -> impl Strategy<Value = Experience> {
    (vec(failure(), 0..3), vec(traffic(), 0..3), millis(), text()).prop_map(
        |(failures, traffic, not_after, version)| Experience { failures, traffic, not_after, version },
    )
}
