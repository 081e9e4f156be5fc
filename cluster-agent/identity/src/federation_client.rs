//! How the agent reaches the store: its identity, the federation's roots and the servers, all of which may change.

use crate::state_dir::Membership;
use sealane_core::time::{Millis, Revision};
use sealane_runtime::egress::Egress;
use sealane_runtime::grpc::{ChannelError, DialOptions, MAX_ADDRESSES, channel, is_address};
use sealane_trust::bundle::Bundle;
use sealane_trust::clock;
use sealane_trust::tls::{self, FederationPeers, Identity};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tonic::transport::Channel;

/// How a server of the store is dialled: through a forward proxy, where the environment names one.
#[must_use]
pub fn dialling() -> DialOptions {
    DialOptions { egress: Egress::of_environment(), ..DialOptions::default() }
}

/// The way to the store.
#[derive(Debug)]
pub struct Store {
    identity: Identity,
    peers: Arc<FederationPeers>,
    current: Mutex<CurrentMembership>,
}

#[derive(Debug)]
struct CurrentMembership {
    membership: Membership,
    /// The revision of the last server list from the view stream.
    servers_revision: Revision,
}

impl Store {
    /// A way by what joining brought.
    #[must_use]
    pub fn new(membership: Membership, identity: Identity, roots: Bundle) -> Self {
        let peers = Arc::new(FederationPeers::servers(roots));
        let current = Mutex::new(CurrentMembership { membership, servers_revision: Revision::default() });
        Store { identity, peers, current }
    }

    fn lock(&self) -> MutexGuard<'_, CurrentMembership> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A new channel to any server, beginning with one at random: a server that hangs is not chosen for ever.
    ///
    /// # Errors
    /// When the known servers' addresses are unusable.
    pub fn channel(&self) -> Result<Channel, ChannelError> {
        let mut servers = self.membership().servers;
        if !servers.is_empty() {
            let first = rand::random_range(0..servers.len());
            servers.rotate_left(first);
        }
        servers.truncate(MAX_ADDRESSES);
        let tls = tls::client_config(Some(&self.identity), self.peers.clone(), &[tls::ALPN_H2]);
        channel(&servers, tls, &dialling())
    }

    /// The certificate by which the agent speaks to the store.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// When that certificate expired, if it has.
    #[must_use]
    pub fn expired(&self) -> Option<Millis> {
        let svid = self.identity.current();
        svid.is_expired(clock::now()).then_some(svid.not_after)
    }

    /// What joining and renewing brought, with the current servers.
    #[must_use]
    pub fn membership(&self) -> Membership {
        self.lock().membership.clone()
    }

    /// The federation's roots.
    #[must_use]
    pub fn roots(&self) -> Bundle {
        self.peers.bundle()
    }

    /// Takes a server list from the view stream, unless it is outdated. Malformed addresses are dropped: one of them would
    /// make [`Store::channel`] fail.
    pub fn update_servers(&self, revision: Revision, addresses: &[String]) {
        let servers: Vec<String> = addresses.iter().filter(|address| is_address(address)).cloned().collect();
        let mut current = self.lock();
        if servers.is_empty() || revision < current.servers_revision {
            return;
        }
        if servers != current.membership.servers {
            tracing::info!(?servers, "the federation's servers changed");
        }
        (current.membership.servers, current.servers_revision) = (servers, revision);
    }

    /// Takes what renewing brought. If its servers are still the `stored` ones, the current list stays: it may be newer.
    pub fn replace(&self, mut membership: Membership, stored: &[String], roots: Bundle) {
        let mut current = self.lock();
        if membership.servers == stored {
            membership.servers = std::mem::take(&mut current.membership.servers);
        }
        current.membership = membership;
        self.peers.replace(roots);
    }
}
