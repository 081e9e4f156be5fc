//! Decides what a nameserver's responses mean for a lookup.

use hickory_proto::op::{Header, Metadata, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};
use std::collections::HashSet;
use std::net::IpAddr;

/// The maximum number of addresses that are read from one response. It leaves most of a sidecar's cache to other names.
const MAX_ADDRESSES: usize = 1_024;
/// The maximum number of CNAME targets that [`DnsResponse::cnames`] returns. A chain may be a loop.
const MAX_CNAMES: usize = 8;

/// A response up to the end of its answer section. As in glibc, a defect in a later section does no harm.
#[derive(Debug)]
pub struct DnsResponse {
    pub(super) metadata: Metadata,
    /// The question section.
    pub queries: Vec<Query>,
    answers: Vec<Record>,
    has_additionals: bool,
}

impl DnsResponse {
    /// Returns `None` if the header, a question or an answer is malformed.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let decoder = &mut BinDecoder::new(bytes);
        let Header { metadata, counts } = Header::read(decoder).ok()?;
        let queries = (0..counts.queries).map(|_| Query::read(decoder).ok()).collect::<Option<_>>()?;
        let answers = (0..counts.answers).map(|_| Record::read(decoder).ok()).collect::<Option<_>>()?;
        Some(DnsResponse { metadata, queries, answers, has_additionals: counts.additionals > 0 })
    }

    /// Whether the response code is NOERROR.
    #[must_use]
    pub fn is_success(&self) -> bool {
        self.metadata.response_code == ResponseCode::NoError
    }

    /// Whether the answer section has a record of this type.
    pub(super) fn has_answer(&self, kind: RecordType) -> bool {
        self.answers.iter().any(|record| record.record_type() == kind)
    }

    /// The chain of CNAME targets that begins at the name in the question.
    pub fn cnames(&self) -> impl Iterator<Item = &Name> {
        let chain = std::iter::successors(self.queries.first().map(|query| &query.name), |&owner| {
            self.answers.iter().find_map(|record| match &record.data {
                RData::CNAME(target) if record.name == *owner => Some(&target.0),
                _ => None,
            })
        });
        chain.skip(1).take(MAX_CNAMES)
    }

    /// The addresses of the name in the question, and of its CNAME targets. Some forwarders add those of other names.
    #[must_use]
    pub fn addresses(&self) -> Vec<IpAddr> {
        let targets = self.answers.iter().filter_map(|record| match &record.data {
            RData::CNAME(target) => Some(&target.0),
            _ => None,
        });
        let names: HashSet<_> = self.queries.iter().map(|query| &query.name).chain(targets).collect();
        let records = self.answers.iter().filter(|record| names.contains(&record.name));
        records.filter_map(|record| Some(record.data.ip_addr()?.to_canonical())).take(MAX_ADDRESSES).collect()
    }
}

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
    pub(super) fn of(response: &DnsResponse) -> Self {
        let (header, found) = (&response.metadata, response.addresses());
        let is_referral = !(header.authoritative || header.recursion_available || response.has_additionals);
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
            // The nameserver serves this domain, so the search continues.
            (Self::Refused, v6) if v6.is_conclusive() => Self::ServFail,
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
