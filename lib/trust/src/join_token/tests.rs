use super::*;
use crate::clock;
use crate::fixture::{DAY, TestPki, uri};
use crate::issue::{CertificateAuthority, Validity};
use crate::svid::SvidError;

fn token() -> JoinToken {
    let endpoints = vec!["fed.example:7443".to_owned(), "[::1]:7443".to_owned()];
    JoinToken::new(FederationId([3; 16]), TokenKind::Cluster, RootHash([9; 32]), endpoints).unwrap()
}

#[test]
fn a_token_parses_as_it_prints_and_shows_no_secret() {
    let token = token();
    let text = token.to_text();
    assert!(text.starts_with("sealane-join-v1."));
    assert_eq!(JoinToken::parse(&format!(" {}\n", *text)).unwrap(), token);
    assert_eq!(token.secret_hash(), crate::sha256(token.secret()));
    let debug = format!("{token:?}");
    assert!(debug.contains("[secret]") && !debug.contains(&format!("{:?}", token.secret())), "{debug}");
}

#[test]
fn damaged_token_is_reported_as_damaged() {
    let text = token().to_text();
    for cut in [text.len() - 1, text.len() - 8, 40, JOIN_TOKEN_PREFIX.len()] {
        assert_eq!(JoinToken::parse(&text[..cut]), Err(JoinTokenError::Damaged), "{cut}");
    }
    let mut mistyped = text.to_string().into_bytes();
    mistyped[60] = if mistyped[60] == b'A' { b'B' } else { b'A' };
    assert_eq!(JoinToken::parse(std::str::from_utf8(&mistyped).unwrap()), Err(JoinTokenError::Damaged));
    assert_eq!(JoinToken::parse("sealane-join-v2.AAAA"), Err(JoinTokenError::NotAToken));
    assert_eq!(
        JoinToken::parse(&format!("{JOIN_TOKEN_PREFIX}{}", "A".repeat(MAX_TOKEN_BYTES + 1))),
        Err(JoinTokenError::Damaged)
    );
}

#[test]
fn endpoints_are_host_and_port() {
    let make = |endpoints: Vec<String>| {
        JoinToken::new(FederationId([3; 16]), TokenKind::Server, RootHash([9; 32]), endpoints).map(|_| ())
    };
    for bad in
        ["fed.example", ":1", "fed.example:0", "fed.example:x", "a b:1", &format!("{}:1", "a".repeat(255))]
    {
        assert_eq!(make(vec![bad.to_owned()]), Err(JoinTokenError::BadEndpoints), "{bad}");
    }
    assert_eq!(make(vec![]), Err(JoinTokenError::BadEndpoints));
    assert_eq!(make(vec!["a:1".to_owned(); 17]), Err(JoinTokenError::BadEndpoints));
    assert_eq!(make(vec!["a:1".to_owned(); 16]), Ok(()));
}

fn pinned(federation: &TestPki) -> PinnedRoot {
    PinnedRoot::new(RootHash::of(federation.root.root_certificate()))
}

#[test]
fn a_server_under_the_pinned_root_is_accepted_and_gives_the_bundle() {
    let federation = TestPki::generate();
    let policy = pinned(&federation);
    let (issued, _) = federation.leaf("server/1", DAY);
    assert_eq!(policy.bundle(), None);
    assert!(policy.check(&issued.chain, clock::now(), CertificateUsage::Server).is_ok());
    assert_eq!(policy.bundle(), Some(federation.bundle()));
}

#[test]
fn impostor_that_appends_the_pinned_root_is_rejected() {
    let (federation, impostor) = (TestPki::generate(), TestPki::generate());
    let (issued, _) = impostor.leaf("server/1", DAY);
    let policy = pinned(&federation);
    assert_eq!(
        policy.check(&issued.chain, clock::now(), CertificateUsage::Server),
        Err(VerifyError::PinNotFound)
    );
    let mut appended = issued.chain;
    appended.push(federation.root.root_certificate().clone());
    assert_eq!(
        policy.check(&appended, clock::now(), CertificateUsage::Server),
        Err(VerifyError::UnknownIssuer)
    );
    assert_eq!(policy.bundle(), None);
}

#[test]
fn a_pin_replaces_only_older_roots_that_left_the_chain() {
    let federation = TestPki::generate();
    let domain = federation.bundle().trust_domain().clone();
    let numbered = |sequence| {
        let validity = Validity::starting(clock::now(), std::time::Duration::from_secs(3600));
        let root = CertificateAuthority::numbered_root(&domain, "root", validity, sequence).unwrap();
        root.root_certificate().clone()
    };
    let (first, second, third) = (federation.root.root_certificate().clone(), numbered(2), numbered(3));
    let refusal = |chain: &[&CertificateDer<'static>], trusted: &[&CertificateDer<'static>]| {
        let chain: Vec<_> = chain.iter().copied().cloned().collect();
        let trusted = Bundle::new(domain.clone(), trusted.iter().copied().cloned().collect()).unwrap();
        PinnedRoot::replacing(RootHash::of(&chain[0]), trusted).pinned(&chain).err()
    };
    assert_eq!(refusal(&[&second], &[&first]), None);
    assert_eq!(refusal(&[&third], &[&second, &first]), None);
    let refused = Some(VerifyError::PinNotAReplacement);
    assert_eq!(refusal(&[&first], &[&second]), refused);
    assert_eq!(refusal(&[&second], &[&third, &first]), refused);
    assert_eq!(refusal(&[&numbered(2)], &[&second]), refused);
    assert_eq!(refusal(&[&second, &first], &[&first]), refused, "a planned rotation needs no join");
}

#[test]
fn only_a_server_is_accepted() {
    let federation = TestPki::generate();
    let policy = pinned(&federation);
    for path in ["agent/west", "admin/root", "server/x"] {
        let (issued, _) = federation.leaf(path, DAY);
        let refused = policy.check(&issued.chain, clock::now(), CertificateUsage::Server);
        assert!(matches!(refused, Err(VerifyError::WrongIdentity(_))), "{path}: {refused:?}");
    }
}

#[test]
fn pinned_root_is_not_a_leaf_and_covers_only_its_trust_domain() {
    let federation = TestPki::generate();
    let policy = pinned(&federation);
    let refused = policy.check(federation.root.chain(), clock::now(), CertificateUsage::Server);
    assert_eq!(refused, Err(SvidError::Signing.into()));
    let foreign = federation.forged(|p| p.subject_alt_names = vec![uri("spiffe://other.example/server/1")]);
    let refused = policy.check(&foreign, clock::now(), CertificateUsage::Server);
    assert!(matches!(refused, Err(VerifyError::WrongTrustDomain { .. })), "{refused:?}");
    let (issued, _) = federation.leaf("server/1", DAY);
    let pins_a_leaf = PinnedRoot::new(RootHash::of(&issued.chain[0]));
    assert_eq!(
        pins_a_leaf.check(&issued.chain, clock::now(), CertificateUsage::Server),
        Err(VerifyError::BadPin)
    );
}
