//! Tests of the root's lineage, and of the certificates of servers that have installed it.

use super::RootStatus::{Current, Previous, Retired, Revoked};
use super::*;
use crate::identity::pki::{PkiError, ServerPki};
use sealane_core::identity::ServerId;
use sealane_core::name::ServiceAccount;
use sealane_trust::join_token::PinnedRoot;
use sealane_trust::tls::{PeerPolicy, TrustDomainPolicy};
use sealane_trust::verify::CertificateUsage;

fn first() -> RootKey {
    RootKey::generate(&"fed.test".parse().unwrap()).unwrap()
}

/// A root, and the same after each step: rotated, retired and revoked.
fn steps() -> [RootKey; 4] {
    let (first, now) = (first(), clock::now());
    let rotated = first.rotate(now).unwrap();
    let retired = rotated.retire(now, Duration::ZERO).unwrap();
    let revoked = retired.lineage().revoke(now).unwrap();
    [first, rotated, retired, revoked]
}

fn server(root: &RootKey) -> ServerPki {
    ServerPki::create_under_root(tempfile::tempdir().unwrap().path(), root, ServerId(1)).unwrap()
}

fn accepts(policy: &dyn PeerPolicy, server: &ServerPki) -> bool {
    policy.check(&server.identity.chain(), clock::now(), CertificateUsage::Server).is_ok()
}

fn statuses(root: &RootKey) -> Vec<RootStatus> {
    root.lineage().roots().map(|(_, status)| status).collect()
}

#[test]
fn servers_one_planned_step_apart_accept_each_other() {
    let servers = steps().each_ref().map(server);
    let accepted = servers.each_ref().map(|verifier| {
        let policy = TrustDomainPolicy::servers(verifier.bundle.clone());
        servers.each_ref().map(|peer| accepts(&policy, peer))
    });
    let expected = [
        [true, true, false, false],
        [true, true, true, false],
        [false, true, true, false],
        [false, false, false, true],
    ];
    assert_eq!(accepted, expected);
}

#[test]
fn both_pins_verify_a_server_during_a_rotation() {
    let [first, rotated, retired, _] = steps();
    let (old, new) = (RootHash::of(first.lineage().current()), RootHash::of(rotated.lineage().current()));
    let pins = |root| [old, new].map(|pin| accepts(&PinnedRoot::new(pin), &server(root)));
    assert_eq!([pins(&rotated), pins(&retired)], [[true, true], [false, true]]);
    assert_eq!([server(&rotated).root_hash(), server(&retired).root_hash()], [old, new]);
}

#[test]
fn every_step_round_trips_and_reads_as_a_plain_ca() {
    let steps = steps();
    let expected =
        [vec![Current], vec![Current, Previous], vec![Current, Retired], vec![Current, Revoked, Revoked]];
    assert_eq!(steps.each_ref().map(statuses), expected);
    for root in steps {
        let text = root.to_pem();
        assert_eq!(RootKey::parse(text.as_bytes()).unwrap().lineage(), root.lineage());
        let plain = CertificateAuthority::load(text.as_bytes(), text.as_bytes()).unwrap();
        assert_eq!(plain.chain(), root.lineage().chain());
        assert!(RootKey::parse(&text.as_bytes()[..text.len() - 40]).is_err());
    }
}

#[test]
fn steps_out_of_order_are_refused() {
    let ([first, rotated, ..], now) = (steps(), clock::now());
    assert!(matches!(rotated.rotate(now), Err(LineageError::InProgress)));
    assert!(matches!(first.rotate(now.plus(clock::millis(ROOT_CERT_TTL))), Err(LineageError::Expired)));
    assert!(matches!(first.retire(now, Duration::ZERO), Err(LineageError::NoRotation)));
    let after_days = |days: u64| rotated.retire(now.plus(days * 86_400_000), MIN_OVERLAP_PERIOD);
    assert!(matches!(after_days(89), Err(LineageError::TooEarly(_))));
    assert!(after_days(90).is_ok());
    assert_eq!(statuses(&rotated.lineage().revoke(now).unwrap()), [Current, Revoked, Revoked]);
}

#[test]
fn a_server_installs_only_a_successor() {
    let [original, rotated, retired, revoked] = steps();
    let follows = |from: &RootKey, to: &RootKey| from.lineage().check_successor(to.lineage()).is_ok();
    assert!(follows(&original, &rotated) && follows(&original, &revoked) && follows(&revoked, &revoked));
    assert!(follows(&retired, &rotated), "an early retirement can be undone");
    assert!(!follows(&rotated, &original) && !follows(&revoked, &retired) && !follows(&original, &first()));
    assert!(!follows(&rotated, &original.rotate(clock::now()).unwrap()), "a second rotation of one root");
    let mut undone = revoked.lineage().clone();
    undone.retired.append(&mut undone.revoked);
    assert!(revoked.lineage().check_successor(&undone).is_err());
}

#[test]
fn only_a_revocation_changes_the_keys_of_tokens() {
    let [first, rotated, retired, revoked] = steps();
    let key = |root: &RootKey| root.lineage().token_key([7; 32]);
    assert_eq!([key(&first), key(&rotated), key(&retired)], [[7; 32]; 3]);
    assert_ne!(key(&revoked), [7; 32]);
    assert_eq!(key(&revoked.rotate(clock::now()).unwrap()), key(&revoked));
    assert_ne!(key(&revoked.lineage().revoke(clock::now()).unwrap()), key(&revoked));
}

#[test]
fn an_interrupted_installation_stops_the_server_until_it_is_repeated() {
    let (dir, [first, rotated, ..]) = (tempfile::tempdir().unwrap(), steps());
    ServerPki::create_under_root(dir.path(), &first, ServerId(1)).unwrap();
    ServerPki::install_root(dir.path(), &rotated, ServerId(1)).unwrap();
    std::fs::write(dir.path().join("pki/root.pem"), first.lineage().to_pem()).unwrap();
    assert!(matches!(ServerPki::load(dir.path(), ServerId(1)), Err(PkiError::ForeignIssuer(_))));
    let repeated = ServerPki::install_root(dir.path(), &rotated, ServerId(1)).unwrap();
    assert_eq!(&repeated.lineage, rotated.lineage());
}

#[test]
fn a_context_follows_a_rotation_but_not_a_revocation() {
    let (context, [first, rotated, retired, revoked]) = (tempfile::tempdir().unwrap(), steps());
    server(&first).write_admin(context.path(), &ServiceAccount::parse("root").unwrap(), 0).unwrap();
    let read = |name: &str| pem::certificates(&std::fs::read(context.path().join(name)).unwrap()).unwrap();
    for next in [server(&rotated), server(&retired)] {
        assert!(next.renew_admin(context.path(), clock::now()).unwrap());
        assert_eq!(read("roots.pem"), next.bundle.roots());
        assert_eq!(read("identity.pem")[1..], *next.issuer.chain());
        assert!(!next.renew_admin(context.path(), clock::now()).unwrap());
    }
    let refused = server(&revoked).renew_admin(context.path(), clock::now());
    assert!(matches!(refused, Err(PkiError::NoAdmin(_))), "{refused:?}");
}
