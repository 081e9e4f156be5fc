//! The agent's client for the federation servers: its identity, the federation's roots and the server list, all of which may
//! change.

use crate::state_dir::ClusterMembership;
use sealane_core::time::{Millis, Revision};
use sealane_runtime::egress::Egress;
use sealane_runtime::grpc::{ChannelError, DialOptions, MAX_ADDRESSES, channel, is_address};
use sealane_trust::bundle::{Bundle, RootHash};
use sealane_trust::clock;
use sealane_trust::tls::{self, TlsIdentity, TrustDomainPolicy};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tonic::transport::Channel;

/// The options for dialing a server. They use a forward proxy if the environment names one.
#[must_use]
pub fn dial_options() -> DialOptions {
    DialOptions { egress: Egress::from_env(), ..DialOptions::default() }
}

/// The client for the federation servers.
#[derive(Debug)]
pub struct FederationClient {
    identity: TlsIdentity,
    peers: Arc<TrustDomainPolicy>,
    current: Mutex<CurrentMembership>,
}

#[derive(Debug)]
struct CurrentMembership {
    membership: ClusterMembership,
    /// The revision of the last server list from the view stream.
    servers_revision: Revision,
}

impl FederationClient {
    /// Creates a client from the stored credentials.
    #[must_use]
    pub fn new(membership: ClusterMembership, identity: TlsIdentity, roots: Bundle) -> Self {
        let peers = Arc::new(TrustDomainPolicy::servers(roots));
        let current = Mutex::new(CurrentMembership { membership, servers_revision: Revision::default() });
        FederationClient { identity, peers, current }
    }

    fn lock(&self) -> MutexGuard<'_, CurrentMembership> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A new channel to any server. It starts at a random one, so that a hung server is not chosen every time.
    ///
    /// # Errors
    /// Fails if the server addresses are unusable.
    pub fn channel(&self) -> Result<Channel, ChannelError> {
        let mut servers = self.membership().servers;
        if !servers.is_empty() {
            let first = rand::random_range(0..servers.len());
            servers.rotate_left(first);
        }
        servers.truncate(MAX_ADDRESSES);
        let tls = tls::client_config(Some(&self.identity), self.peers.clone(), &[tls::ALPN_H2]);
        channel(&servers, tls, &dial_options())
    }

    /// The agent's certificate for the servers.
    #[must_use]
    pub fn identity(&self) -> &TlsIdentity {
        &self.identity
    }

    /// When the agent's certificate expired, if it has.
    #[must_use]
    pub fn expired(&self) -> Option<Millis> {
        let svid = self.identity.current();
        svid.is_expired(clock::now()).then_some(svid.not_after)
    }

    /// The cluster's membership record (its identity and federation), with the current list of server addresses.
    #[must_use]
    pub fn membership(&self) -> ClusterMembership {
        self.lock().membership.clone()
    }

    /// The federation's root certificates.
    #[must_use]
    pub fn roots(&self) -> Bundle {
        self.peers.bundle()
    }

    /// Whether this is one of the federation's trusted roots.
    #[must_use]
    pub fn trusts(&self, root: RootHash) -> bool {
        root.is_in(self.roots().roots())
    }

    /// Applies a server list from the view stream, unless it is outdated. Malformed addresses are dropped, because one would
    /// make [`FederationClient::channel`] fail.
    pub fn update_servers(&self, revision: Revision, addresses: &[String]) {
        let servers: Vec<String> = addresses.iter().filter(|address| is_address(address)).cloned().collect();
        let mut current = self.lock();
        if servers.is_empty() || revision < current.servers_revision {
            return;
        }
        if servers != current.membership.servers {
            tracing::info!(servers = %servers.join(","), "the federation's servers changed");
        }
        (current.membership.servers, current.servers_revision) = (servers, revision);
    }

    /// Applies the membership and roots from a certificate renewal. If its server list equals the `stored` one, the list in
    /// memory is kept, since it may be newer.
    pub fn replace(&self, mut membership: ClusterMembership, stored: &[String], roots: Bundle) {
        let mut current = self.lock();
        if membership.servers == stored {
            membership.servers = std::mem::take(&mut current.membership.servers);
        }
        current.membership = membership;
        self.peers.replace(roots);
    }
}
