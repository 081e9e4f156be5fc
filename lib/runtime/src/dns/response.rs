//! Decides what a nameserver's responses mean for a lookup.

use hickory_proto::op::{Message, ResponseCode};
use std::net::IpAddr;

/// The maximum number of addresses that are read from one response.
const MAX_ADDRESSES: usize = 64;

/// The outcome of a query, from the most to the least informative.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum QueryOutcome {
    Addresses(Vec<IpAddr>),
    /// The name is a CNAME whose target has no address.
    AliasOnly,
    NxDomain,
    NoData,
    ServFail,
    /// Any other error code, or a referral from a server without recursion.
    Refused,
    /// A socket error.
    Unreachable,
    TimedOut,
}

impl QueryOutcome {
    pub(super) fn of(response: &Message) -> Self {
        let (header, found) = (&response.metadata, addresses(response));
        let has_additionals = !response.additionals.is_empty() || response.edns.is_some();
        let is_referral = !(header.authoritative || header.recursion_available || has_additionals);
        match header.response_code {
            ResponseCode::NoError if !found.is_empty() => Self::Addresses(found),
            ResponseCode::NoError if !response.answers.is_empty() => Self::AliasOnly,
            ResponseCode::NoError if !is_referral => Self::NoData,
            ResponseCode::NXDomain => Self::NxDomain,
            ResponseCode::ServFail => Self::ServFail,
            _ => Self::Refused,
        }
    }

    /// Combines the outcomes of the A and the AAAA query.
    pub(super) fn merge(v4: Self, v6: Self) -> Self {
        match (v4, v6) {
            (Self::Addresses(v4), Self::Addresses(v6)) => Self::Addresses([v4, v6].concat()),
            (_, found @ Self::Addresses(_)) => found,
            // Most names have no IPv6 address, so that response alone proves nothing.
            (failed, _) if !failed.is_conclusive() => failed,
            (v4, v6) => v4.min(v6),
        }
    }

    /// Whether no other nameserver needs to be asked.
    pub(super) fn is_conclusive(&self) -> bool {
        matches!(self, Self::Addresses(_) | Self::AliasOnly | Self::NxDomain | Self::NoData)
    }
}

/// The addresses of the name in a response's question. The nameserver has followed its aliases.
#[must_use]
pub fn addresses(response: &Message) -> Vec<IpAddr> {
    let all = response.answers.iter().filter_map(|record| Some(record.data.ip_addr()?.to_canonical()));
    all.take(MAX_ADDRESSES).collect()
}
