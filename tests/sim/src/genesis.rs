//! The initial state of every simulation: a federation whose members have joined.

use sealane_core::command::{Action, AdminAction, Command};
use sealane_core::identity::{FederationId, Principal};
use sealane_core::model::endpoint::Endpoint;
use sealane_core::name::{ClusterName, NameError, ServiceAccount, TrustDomain};
use sealane_core::state::{CatalogLimits, NamespaceGrant, State, TokenScope};
use sealane_core::time::Millis;

/// The ID of the simulated federation.
pub(super) const FEDERATION: FederationId = FederationId([7; 16]);
/// The names of the member clusters.
pub(super) const CLUSTERS: [&str; 3] = ["east", "west", "edge"];
/// The administrators who add and revoke each other. The one who creates tokens is not among them.
pub(super) const REVOCABLE_ADMINS: [&str; 3] = ["bob", "eve", "zoe"];
/// A time after the end of every simulation run.
pub(super) const FAR_FUTURE: Millis = Millis(1 << 40);

fn domain(cluster: &str) -> Result<TrustDomain, NameError> {
    TrustDomain::parse(&format!("{cluster}.fed"))
}

/// The simulated administrator's principal.
pub(super) fn admin() -> Result<Principal, NameError> {
    Ok(Principal::Admin(ServiceAccount::parse("ada")?))
}

fn scope(cluster: &str) -> Result<TokenScope, NameError> {
    let (exports, imports) = (NamespaceGrant::all(), NamespaceGrant::all());
    Ok(TokenScope::Cluster {
        identities: NamespaceGrant::all(),
        name: ClusterName::parse(cluster)?,
        trust_domain: domain(cluster)?,
        exports,
        imports,
    })
}

/// The scope of a join token that the simulated administrator creates. The cluster that it is for never joins.
pub(super) fn token_scope(number: u64) -> Result<TokenScope, NameError> {
    scope(&format!("guest-{number}"))
}

/// Builds an endpoint that belongs to a cluster.
pub(super) fn endpoint(cluster: &str, number: u8, port: u16) -> Result<Endpoint, NameError> {
    let letter = char::from(b'a' + number % 26);
    Ok(Endpoint {
        id: sealane_core::name::EndpointId::parse(&format!("e-aaaaaaaaaaaa{letter}"))?,
        address: [10, 0, 0, number].into(),
        ports: std::sync::Arc::new([(sealane_core::name::PortName::parse("http")?, port)].into()),
        ready: true,
        draining: false,
        locality: sealane_core::model::endpoint::Locality::default(),
        spiffe_id: Some(sealane_core::identity::SpiffeId::parse(&format!(
            "spiffe://{cluster}.fed/ns/shop/sa/cart"
        ))?),
        inbound_port: Some(15008),
        hostname: None,
        network: None,
        stray: false,
    })
}

/// Builds the initial state. Its revision equals the number of commands applied.
pub(super) fn state() -> anyhow::Result<State> {
    let mut state = State::empty();
    let mut index = 0;
    let mut run = |principal: Option<Principal>, action: Action| -> anyhow::Result<()> {
        index += 1;
        let command = Command { min_version: action.version(), at: Millis(index), principal, action };
        state.apply(index, &command)?;
        Ok(())
    };
    let trust_domain = TrustDomain::parse("fed")?;
    run(None, Action::Found { federation: FEDERATION, trust_domain, limits: CatalogLimits::default() })?;
    for (n, cluster) in (1u8..).zip(CLUSTERS) {
        let create = AdminAction::CreateToken { hash: [n; 32], scope: scope(cluster)?, expires: FAR_FUTURE };
        run(Some(admin()?), Action::Admin { key: [n; 16], action: create })?;
        run(None, Action::Join { token: [n; 32], key: [n; 32], not_after: FAR_FUTURE })?;
    }
    Ok(state)
}
