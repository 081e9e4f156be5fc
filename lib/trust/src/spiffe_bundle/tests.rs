//! The PEM files are self-signed roots from `openssl req -x509`, named for their keys.

use super::*;
use crate::bundle::Bundle;
use crate::fixture::{DAY, TestPki, domain};
use crate::issue::Validity;
use crate::verify::{CertificateUsage, ExpiryPolicy, VerifyError, verify_chain};
use proptest::prelude::*;
use sealane_core::time::Millis;
use std::sync::LazyLock;

static ROOTS: LazyLock<Vec<Vec<u8>>> = LazyLock::new(|| {
    let others = SpiffeBundle::parse_pem_or_document(
        concat!(include_str!("rsa2048.pem"), include_str!("p384.pem")).as_bytes(),
    );
    let mut roots = others.unwrap().roots;
    roots.push(TestPki::generate().root.root_certificate().to_vec());
    roots.sort();
    roots
});

fn document() -> Value {
    SpiffeBundle { roots: ROOTS.clone(), sequence: Some(7), refresh_hint_s: Some(300) }.to_document().unwrap()
}

fn parse(document: &Value) -> Result<SpiffeBundle, SpiffeBundleError> {
    SpiffeBundle::parse(document.to_string().as_bytes())
}

#[test]
fn keys_of_other_uses_and_types_are_skipped() {
    let mut document = document();
    let keys = document["keys"].as_array_mut().unwrap();
    keys[0]["use"] = json!("jwt-svid");
    keys[1]["kty"] = json!("AKP");
    keys.extend([json!({"use": X509_USE, "kty": "EC"}), json!(3)]);
    assert_eq!(parse(&document).unwrap().roots, ROOTS[2..]);
}

#[test]
fn only_an_explicit_list_is_an_empty_bundle() {
    for empty in [json!({"keys": []}), json!({"keys": null})] {
        assert_eq!(parse(&empty), Ok(SpiffeBundle::default()));
    }
    for other in [json!({}), json!({"error": "busy"}), json!([]), json!({"keys": [], "spiffe_sequence": -1})]
    {
        assert!(matches!(parse(&other), Err(SpiffeBundleError::Malformed(_))), "{other}");
    }
}

#[test]
fn oversized_bundles_and_weak_keys_are_refused() {
    let padded = document().to_string() + &" ".repeat(MAX_DOCUMENT_BYTES);
    assert_eq!(SpiffeBundle::parse(padded.as_bytes()), Err(SpiffeBundleError::TooLarge));
    let copies = |count| parse(&json!({"keys": vec![document()["keys"][0].clone(); count]}));
    assert_eq!(copies(32).unwrap().roots.len(), 1);
    assert_eq!(copies(33), Err(BundleError::TooManyForeign(33).into()));
    for weak in [include_str!("rsa2047.pem"), include_str!("p521.pem")] {
        assert_eq!(
            SpiffeBundle::parse_pem_or_document(weak.as_bytes()),
            Err(BundleError::UnsupportedKey(0).into())
        );
    }
}

#[test]
fn trust_in_a_foreign_root_ends_with_its_expiry_or_the_bundles_age() {
    let pki = TestPki::generate();
    let (root, chain) = (pki.root.root_certificate(), pki.leaf("web", DAY).0.chain);
    let bundle = |until| Bundle::foreign(domain(), &[root.to_vec()], until).unwrap();
    let verify = |bundle: &Bundle, now| {
        verify_chain(bundle, &chain, now, CertificateUsage::Client, ExpiryPolicy::Strict).map(drop)
    };
    let end = pki.now.plus(60_000);
    assert_eq!(verify(&bundle(Some(end)), end), Ok(()));
    assert_eq!(verify(&bundle(Some(end)), end.plus(1)), Err(VerifyError::UnknownIssuer));
    assert_eq!(verify(&Bundle::foreign(domain(), &[], None).unwrap(), end), Err(VerifyError::UnknownIssuer));
    let expiry = Validity::of(root).unwrap().not_after;
    let trusted = |bundle: Bundle, now: Millis| bundle.roots_at(now).count();
    assert_eq!([trusted(bundle(None), expiry), trusted(bundle(None), expiry.plus(1))], [1, 0]);
    assert_eq!(trusted(pki.bundle(), expiry.plus(1)), 1, "a member withdraws its roots itself");
}

proptest! {
    #[test]
    fn a_bundle_survives_encoding(
        roots in proptest::sample::subsequence(ROOTS.clone(), 0..=3),
        sequence in any::<Option<u64>>(),
        refresh_hint_s in any::<Option<u64>>(),
    ) {
        let bundle = SpiffeBundle { roots, sequence, refresh_hint_s };
        prop_assert_eq!(parse(&bundle.to_document().unwrap()), Ok(bundle));
    }

    #[test]
    fn a_damaged_document_is_refused_or_consistent(
        changes in proptest::collection::vec((any::<prop::sample::Index>(), 32u8..127), 0..4),
        cut in any::<Option<prop::sample::Index>>(),
    ) {
        let mut bytes = document().to_string().into_bytes();
        for (at, byte) in changes {
            *at.get_mut(&mut bytes) = byte;
        }
        bytes.truncate(cut.map_or(usize::MAX, |cut| cut.index(bytes.len())));
        check(&bytes);
    }
}

#[test]
fn concatenated_files_keep_both_roots_and_a_truncated_one_is_explained() {
    let joined = [include_str!("p384.pem").trim_end(), include_str!("rsa2048.pem")].concat();
    assert_eq!(SpiffeBundle::parse_pem_or_document(joined.as_bytes()).unwrap().roots.len(), 2);
    let error = SpiffeBundle::parse_pem_or_document(&joined.as_bytes()[..200]).unwrap_err();
    assert!(error.to_string().contains("truncated"), "{error}");
}
