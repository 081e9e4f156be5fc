use super::*;
use crate::bundle::{Bundle, BundleError};
use crate::fixture::{DAY, TestPki, domain, id};
use crate::svid::{Svid, SvidError};
use crate::verify::{CertificateUsage, ExpiryPolicy, VerifyError, verify_chain};

fn leaf(validity: Validity) -> LeafParams {
    LeafParams { spiffe_id: id("server/1"), cluster_id: None, validity, dns_sans: Vec::new() }
}

#[test]
fn ca_round_trips_through_pem() {
    let federation = TestPki::generate();
    let authority = &federation.issuing;
    let loaded =
        CertificateAuthority::load(authority.chain_pem().as_bytes(), authority.key().to_pem().as_bytes())
            .unwrap();
    assert_eq!(loaded.chain(), authority.chain());
    assert_eq!(
        (loaded.trust_domain(), loaded.not_after(), loaded.may_delegate),
        (&domain(), authority.not_after(), false)
    );
    let key = PrivateKey::generate().unwrap();
    let issued = loaded.issue(key.public(), &leaf(Validity::starting(federation.now, DAY))).unwrap();
    assert_eq!(issued.chain.len(), 3);
    let svid = Svid::parse(&issued.chain[0]).unwrap();
    assert_eq!((svid.serial, svid.not_after), (issued.serial, issued.not_after));
    assert_eq!(svid.not_before, whole_seconds(Millis(federation.now.0 - 60_000)));
}

#[test]
fn backdating_leaves_time_until_half_life() {
    let federation = TestPki::generate();
    for (seconds, ahead) in [(4, 1), (10, 4), (60, 26), (600, 270), (86_400, 43_170)] {
        let (issued, _) = federation.leaf("agent/west", Duration::from_secs(seconds));
        let left = Svid::parse(&issued.chain[0]).unwrap().half_life().since(crate::clock::now()) / 1000;
        // Allow for rounding to seconds and for the time that issuing took.
        assert!((ahead - 1..=ahead + 1).contains(&left), "{seconds} s: {left} s until half-life");
    }
}

#[test]
fn mismatched_key_or_non_ca_certificate_is_rejected() {
    let federation = TestPki::generate();
    let load = |chain: &[CertificateDer<'static>], key: &PrivateKey| {
        CertificateAuthority::new(chain.to_vec(), key.clone())
    };
    let other = PrivateKey::generate().unwrap();
    assert!(matches!(load(federation.root.chain(), &other), Err(IssueError::WrongKey)));
    let (issued, key) = federation.leaf("server/1", DAY);
    assert!(matches!(load(&issued.chain, &key), Err(IssueError::BadAuthority(_))));
    let reversed: Vec<_> = federation.issuing.chain().iter().rev().cloned().collect();
    assert!(matches!(load(&reversed, federation.root.key()), Err(IssueError::BadAuthority(_))));
    assert!(matches!(load(&[], &key), Err(IssueError::BadAuthority(_))));
}

#[test]
fn an_intermediate_signs_leaves_only() {
    let federation = TestPki::generate();
    let refused = federation.issuing.intermediate(
        PrivateKey::generate().unwrap(),
        "below",
        Validity::starting(federation.now, DAY),
    );
    assert!(matches!(refused, Err(IssueError::NotARoot)));
}

#[test]
fn ca_rejects_another_trust_domain() {
    let federation = TestPki::generate();
    let foreign = LeafParams {
        spiffe_id: SpiffeId::parse("spiffe://other.example/server/1").unwrap(),
        ..leaf(Validity::starting(federation.now, DAY))
    };
    let refused = federation.issuing.issue(PrivateKey::generate().unwrap().public(), &foreign);
    assert!(matches!(refused, Err(IssueError::ForeignIdentity { .. })));
}

#[test]
fn certificate_never_outlives_its_issuer() {
    let federation = TestPki::generate();
    let key = PrivateKey::generate().unwrap();
    let long = federation
        .issuing
        .issue(key.public(), &leaf(Validity::starting(federation.now, 9999 * DAY)))
        .unwrap();
    assert_eq!(long.not_after, federation.issuing.not_after());
    assert_eq!(Svid::parse(&long.chain[0]).unwrap().not_after, long.not_after);
    let after = federation.issuing.not_after().plus(1);
    let refused = federation
        .issuing
        .issue(key.public(), &leaf(Validity { not_before: after, not_after: after.plus(1_000) }));
    assert!(matches!(refused, Err(IssueError::IssuerExpired)));
}

#[test]
fn an_empty_or_endless_validity_is_refused() {
    let now = clock::now();
    for bad in [
        Validity { not_before: now, not_after: now },
        Validity { not_before: now, not_after: Millis(u64::MAX) },
    ] {
        assert!(matches!(CertificateAuthority::root(&domain(), "root", bad), Err(IssueError::BadValidity)));
    }
}

#[test]
fn a_certificate_states_the_generation_of_its_clusters_keys() {
    let federation = TestPki::generate();
    let key = PrivateKey::generate().unwrap();
    let leaf = leaf(Validity::starting(federation.now, DAY));
    for generation in [0, 1, u32::MAX] {
        let issued = federation.issuing.issue_with_generation(key.public(), &leaf, generation).unwrap();
        assert_eq!(Svid::parse(&issued.chain[0]).unwrap().generation, generation);
    }
}

#[test]
fn a_certificate_states_the_pod_that_it_was_issued_for() {
    let federation = TestPki::generate();
    let key = PrivateKey::generate().unwrap();
    let leaf = leaf(Validity::starting(federation.now, DAY));
    let pod = PodUid::parse("0b6f2d1e-1c55-4f0a-9a3e-2f3c8f6f1a77").unwrap();
    let issued = federation.issuing.issue_to_pod(key.public(), &leaf, &pod).unwrap();
    let svid = Svid::parse(&issued.chain[0]).unwrap();
    assert_eq!((svid.pod, svid.generation), (Some(pod), 0));
    let other = federation.issuing.issue(key.public(), &leaf).unwrap();
    assert_eq!(Svid::parse(&other.chain[0]).unwrap().pod, None);
    let forged = federation.forged(|params| params.distinguished_name.push(user_id(), "a b"));
    assert_eq!(Svid::parse(&forged[0]), Err(SvidError::BadPod));
}

#[test]
fn roots_of_one_cluster_name_their_trust_domain_themselves() {
    let (here, there) = (TestPki::generate(), TestPki::of(&"other.example".parse().unwrap()));
    let root = |federation: &TestPki| federation.root.root_certificate().clone();
    assert_eq!(Bundle::from_roots(vec![root(&here)]), Ok(here.bundle()));
    assert_eq!(Bundle::from_roots(vec![root(&here), root(&there)]), Err(BundleError::NotOneDomain));
    assert_eq!(Bundle::from_roots(Vec::new()), Err(BundleError::Count(0)));
}

#[test]
fn cross_signing_extends_trust_to_the_next_root() {
    let now = clock::now();
    // Also test two root CAs with the same name, because a renewed CA may keep its name.
    for names in [["first", "second"], ["same", "same"]] {
        let [first, second] = names.map(|name| {
            CertificateAuthority::root(&domain(), name, Validity::starting(now, 10 * DAY)).unwrap()
        });
        let key = PrivateKey::generate().unwrap();
        let mut chain = second.issue(key.public(), &leaf(Validity::starting(now, DAY))).unwrap().chain;
        let check = |trusted: &[&CertificateAuthority], chain: &[CertificateDer<'static>]| {
            let roots = trusted.iter().map(|root| root.root_certificate().clone()).collect();
            let bundle = Bundle::new(domain(), roots).unwrap();
            verify_chain(&bundle, chain, now, CertificateUsage::Client, ExpiryPolicy::Strict).map(|_| ())
        };
        assert_eq!(check(&[&first], &chain), Err(VerifyError::UnknownIssuer));
        chain.insert(1, first.cross_sign(&second).unwrap());
        for trusted in [&[&first][..], &[&second], &[&first, &second], &[&second, &first]] {
            assert_eq!(check(trusted, &chain), Ok(()), "{names:?}");
        }
        let foreign = CertificateAuthority::root(&domain(), names[0], Validity::starting(now, DAY)).unwrap();
        assert_eq!(check(&[&foreign], &chain), Err(VerifyError::UnknownIssuer));
    }
    let [ours, other] = ["fed.example", "other.example"].map(|name| {
        CertificateAuthority::root(&TrustDomain::parse(name).unwrap(), "root", Validity::starting(now, DAY))
            .unwrap()
    });
    assert!(matches!(ours.cross_sign(&other), Err(IssueError::BadAuthority(_))));
}

#[test]
fn cross_certificate_keeps_the_key_identifier_that_another_program_chose() {
    let validity = Validity::starting(clock::now(), DAY);
    let mut params = signing_params(&domain(), "supplied", validity, 0).unwrap();
    params.key_identifier_method = rcgen::KeyIdMethod::PreSpecified(vec![7; 20]);
    let supplied = CertificateAuthority::self_signed(params).unwrap();
    let first = CertificateAuthority::root(&domain(), "first", validity).unwrap();
    let cross = first.cross_sign(&supplied).unwrap();
    assert_eq!(subject_key_identifier(&svid::x509(&cross).unwrap()), Some(vec![7; 20]));
}
