//! CAs and identities for this crate's tests: real certificates, issued by the production code.

use sealane_core::identity::SpiffeId;
use sealane_core::name::TrustDomain;
use sealane_trust::bundle::Bundle;
use sealane_trust::issue::{CertificateAuthority, LeafParams, Validity};
use sealane_trust::key::PrivateKey;
use sealane_trust::tls::TlsIdentity;
use std::time::Duration;

/// A cluster's CA.
pub(crate) struct Ca(CertificateAuthority);

impl Ca {
    pub(crate) fn new(domain: &str) -> Self {
        let domain = TrustDomain::parse(domain).unwrap();
        Ca(CertificateAuthority::root(&domain, "test", Self::validity()).unwrap())
    }

    pub(crate) fn authority(&self) -> &CertificateAuthority {
        &self.0
    }

    fn validity() -> Validity {
        Validity::starting(sealane_trust::clock::now(), Duration::from_secs(3600))
    }

    pub(crate) fn bundle(&self) -> Bundle {
        let root = self.0.chain().last().unwrap().clone();
        Bundle::new(self.0.trust_domain().clone(), vec![root]).unwrap()
    }

    /// Issues a certificate chain and its private key.
    pub(crate) fn certify(
        &self,
        path: &str,
    ) -> (Vec<rustls::pki_types::CertificateDer<'static>>, PrivateKey) {
        self.certify_within(path, Self::validity())
    }

    /// Like `certify`, with a given validity period.
    pub(crate) fn certify_within(
        &self,
        path: &str,
        validity: Validity,
    ) -> (Vec<rustls::pki_types::CertificateDer<'static>>, PrivateKey) {
        let key = PrivateKey::generate().unwrap();
        let spiffe_id = SpiffeId::parse(&format!("spiffe://{}/{path}", self.0.trust_domain())).unwrap();
        let leaf = LeafParams { spiffe_id, cluster_id: None, validity, dns_sans: Vec::new() };
        (self.0.issue(key.public(), &leaf).unwrap().chain, key)
    }

    pub(crate) fn identity(&self, path: &str) -> TlsIdentity {
        let (chain, key) = self.certify(path);
        TlsIdentity::new(chain, &key).unwrap()
    }
}

pub(crate) fn identity(domain: &str, path: &str) -> TlsIdentity {
    Ca::new(domain).identity(path)
}
