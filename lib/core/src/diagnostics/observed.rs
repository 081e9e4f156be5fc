//! Who calls whom. Proxies report it, and agents keep it to suggest and preview policies. It has no counts, methods or paths.

use super::outside::{OutsideDestination, OutsideTraffic};
use crate::identity::SpiffeId;
use crate::name::{ClusterName, Namespace, ServiceAccount, ServiceKey};
use crate::time::Millis;
use std::net::IpAddr;

/// The maximum number of calls in one [`CallReport`].
pub const MAX_REPORTED_CALLS: usize = 1_024;

/// The client of an inbound connection.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObservedCaller {
    /// A caller with a verified certificate.
    Mtls {
        /// The identity in the certificate.
        identity: SpiffeId,
        /// Its cluster; `None` for a foreign mesh.
        cluster: Option<ClusterName>,
    },
    /// A plaintext caller at the address of a pod of this cluster.
    PlaintextPod {
        /// The pod's namespace.
        namespace: Namespace,
        /// The pod's ServiceAccount.
        account: ServiceAccount,
    },
    /// Any other plaintext caller, such as a node or a load balancer.
    Plaintext,
}

/// A kind of connection that a workload has accepted or made. Refused connections are not observed calls.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObservedCall {
    /// The workload was called.
    Inbound {
        /// The service, if the connection led through one.
        service: Option<ServiceKey>,
        /// The pod's port.
        port: u16,
        /// The client.
        caller: ObservedCaller,
    },
    /// The workload called an import, so any exporter may get such calls after a failover.
    Import {
        /// The identity that it presents. It is a delegated one if a gateway calls for the workload.
        identity: SpiffeId,
        /// The import.
        service: ServiceKey,
        /// The import's port.
        port: u16,
    },
    /// The workload called a destination outside the cluster.
    Outside(OutsideDestination, Option<NameCaveat>),
    /// The workload called a pod of this Service of its own cluster without the import: by the local name, or by the pod's address.
    Local(ServiceKey),
}

impl ObservedCall {
    /// Whether this is [`ObservedCall::Local`]. Messages list these calls separately, because an agent of 0.4 rejects a list with an
    /// unknown kind of call, but ignores an unknown list.
    #[must_use]
    pub fn is_local(&self) -> bool {
        matches!(self, ObservedCall::Local(_))
    }
}

/// Why the host of an outside call is not known to be what the client has dialled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum NameCaveat {
    /// The name resolved to other addresses. Either the host rotates them, or the client did not get the address from this name.
    OtherAddresses,
    /// The same, in a ClientHello that may hide the true name by Encrypted Client Hello (ECH).
    EncryptedClientHello,
    /// The nameservers failed.
    LookupFailed,
    /// The client has dialled a Service, and the host is an endpoint of it.
    ServiceEndpoint,
}

/// A call, and when it was seen.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallRecord {
    /// The call.
    pub call: ObservedCall,
    /// The last dialled address of an outside destination. In a [`CallReport`], an inbound call has one too, which the agent
    /// resolves to a pod: the caller's for plaintext, and the application's for mTLS.
    pub address: Option<IpAddr>,
    /// When it was first seen. The agent sets both times.
    pub first_seen: Millis,
    /// When it was last seen. An open connection is seen every minute.
    pub last_seen: Millis,
}

impl CallRecord {
    /// A call that was seen once.
    #[must_use]
    pub fn new(call: ObservedCall, address: Option<IpAddr>, now: Millis) -> Self {
        CallRecord { call, address, first_seen: now, last_seen: now }
    }
}

/// What a proxy has observed since its last report.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CallReport {
    /// The calls. A proxy repeats each about once a minute.
    pub calls: Vec<CallRecord>,
    /// Whether the proxy has dropped calls at its limit.
    pub has_overflowed: bool,
    /// The counts of outside connections.
    pub outside: OutsideTraffic,
}
