use super::*;
use crate::ca::{Ca, Roots};
use sealane_runtime::file::Access;
use sealane_trust::issue::{Leaf, Validity};

fn east() -> TrustDomain {
    TrustDomain::parse("east.fed").unwrap()
}

/// A corporate root CA that signs the intermediate CAs of its clusters.
pub(crate) fn company() -> Authority {
    Authority::root(&east(), "Company", Validity::starting(clock::now(), Duration::from_secs(86_400)))
        .unwrap()
}

pub(crate) fn below(company: &Authority) -> Authority {
    let (key, validity) = (PrivateKey::generate().unwrap(), Validity::starting(clock::now(), 60 * TRIAL));
    company.intermediate(key, "Clusters", validity).unwrap()
}

/// Writes the CA and its issuer chain, as cert-manager does.
pub(crate) fn write(directory: &Path, authority: &Authority) {
    std::fs::create_dir_all(directory).unwrap();
    let key = authority.key().to_pem();
    file::write(&directory.join(KEY), key.as_bytes(), Access::Private).unwrap();
    file::write(&directory.join(CERTIFICATE), authority.chain_pem().as_bytes(), Access::Public).unwrap();
}

#[test]
fn the_given_authority_is_trusted_and_nothing_that_is_above_it() {
    let directory = tempfile::tempdir().unwrap();
    let (company, given) = (company(), Given::in_directory(directory.path()));
    let (ours, other) = (below(&company), below(&company));
    write(directory.path(), &ours);
    let authority = given.read(&east(), None).unwrap().unwrap();
    let ca = Ca::new(Roots::given(authority), &east()).unwrap();
    assert_eq!(ca.record().roots, [ours.chain()[0].to_vec()]);
    assert!(given.read(&east(), Some(&ours.chain()[0])).unwrap().is_none());
    let verified = |authority: &Authority| {
        let key = PrivateKey::generate().unwrap();
        let validity = Validity::starting(clock::now(), TRIAL);
        let spiffe_id = SpiffeId::gateway(&east());
        let leaf = Leaf { spiffe_id, cluster_id: None, validity, dns_sans: Vec::new() };
        let chain = authority.issue(key.public(), &leaf).unwrap().chain;
        verify_chain(&ca.bundle(), &chain, clock::now(), Usage::Client, Expiry::Strict).map(|_| ())
    };
    assert_eq!(verified(&ours), Ok(()));
    assert_eq!(verified(&other), Err(VerifyError::UnknownIssuer), "it may be that of another cluster");
}

#[test]
fn what_can_not_be_used_is_named_with_its_file() {
    let directory = tempfile::tempdir().unwrap();
    let given = Given::in_directory(directory.path());
    let said = |domain: &TrustDomain| given.read(domain, None).err().unwrap().to_string();
    assert!(said(&east()).contains("tls.crt"));
    write(directory.path(), &below(&company()));
    let foreign = said(&TrustDomain::parse("west.fed").unwrap());
    assert!(
        foreign.ends_with("is for the trust domain east.fed, but that of this cluster is west.fed"),
        "{foreign}"
    );
    let other = PrivateKey::generate().unwrap().to_pem();
    file::write(&directory.path().join(KEY), other.as_bytes(), Access::Private).unwrap();
    let said = said(&east());
    assert!(said.contains("the private key does not belong to the issuer's certificate"), "{said}");
}
