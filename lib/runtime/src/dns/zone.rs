//! Asks this machine's nameservers whether they serve a zone.

use super::response::DnsResponse;
use super::{environment, read_settings, transport};
use hickory_proto::op::{Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use sealane_core::net::resolv_conf::{RESOLV_CONF_PATH, ResolvConf};
use std::net::IpAddr;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// Longer than a forwarder waits for its upstream, so that its SERVFAIL arrives.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// A nameserver's response without the zone's SOA record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{nameserver} answers {}", describe(*.code))]
pub struct ZoneNotServed {
    nameserver: IpAddr,
    code: ResponseCode,
}

fn describe(code: ResponseCode) -> &'static str {
    match code {
        ResponseCode::NoError => "without the zone's SOA record",
        ResponseCode::NXDomain => "NXDOMAIN",
        ResponseCode::ServFail => "SERVFAIL",
        ResponseCode::Refused => "REFUSED",
        _ => "with an error",
    }
}

/// Queries the SOA record of a zone. Returns `None` if no nameserver responds, which says nothing about the zone.
pub async fn probe_zone(zone: &str) -> Option<Result<(), ZoneNotServed>> {
    let text = spawn_blocking(|| read_settings(RESOLV_CONF_PATH)).await.ok()?.ok()?;
    let conf = ResolvConf::of_process(&text, &environment());
    let name = Name::from_labels(zone.split('.').map(str::as_bytes)).ok()?;
    for &nameserver in &conf.nameservers {
        let query = transport::exchange(&conf, nameserver, None, Query::query(name.clone(), RecordType::SOA));
        if let Ok(Ok(response)) = timeout(QUERY_TIMEOUT, query).await {
            return Some(judge(&response, nameserver.ip()));
        }
    }
    None
}

fn judge(response: &DnsResponse, nameserver: IpAddr) -> Result<(), ZoneNotServed> {
    match response.has_answer(RecordType::SOA) {
        true => Ok(()),
        false => Err(ZoneNotServed { nameserver, code: response.metadata.response_code }),
    }
}
