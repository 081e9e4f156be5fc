//! Certificate issuance: root CAs, intermediate CAs, and leaves for one SPIFFE ID.
//!
//! CA certificates carry `spiffe://<trust domain>`, keyCertSign and basicConstraints (X509-SVID sections 3 and 4). A root
//! has path length 1 and an intermediate 0. A leaf has exactly one URI SAN and is valid for both TLS clients and servers.
//! Only the public key is taken from a CSR. Only a cross-certificate can outlive its issuer.

use crate::clock;
use crate::key::{KeyError, PrivateKey, PublicKey};
use crate::pem;
use crate::svid::{self, SerialNumber};
use crate::verify::RENEWAL_GRACE_PERIOD;
use rcgen::{
    BasicConstraints, DistinguishedName, DnType, DnValue, ExtendedKeyUsagePurpose, IsCa, KeyUsagePurpose,
    SanType,
};
use rustls_pki_types::CertificateDer;
use sealane_core::identity::{ClusterId, SpiffeId};
use sealane_core::name::{DnsName, PodUid, TrustDomain};
use sealane_core::time::Millis;
use std::fmt;
use std::time::Duration;
use x509_parser::asn1_rs::Tag;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::x509::X509Name;

/// The maximum backdating of `notBefore`, to tolerate slow clocks.
pub const MAX_BACKDATE_PERIOD: Duration = Duration::from_secs(60);
/// A short-lived certificate's `notBefore` is backdated by its lifetime divided by this value. With the full
/// [`MAX_BACKDATE_PERIOD`], a one-minute certificate would be at half-life when issued, and its holder would renew
/// continuously.
const BACKDATE_DIVISOR: u32 = 8;

/// A certificate with more time left than this never counts as expiring soon.
const EXPIRY_WARNING_WINDOW: Duration = Duration::from_secs(90 * 86_400);

/// The maximum number of DNS SANs in a leaf.
pub const MAX_DNS_SANS: usize = 16;

/// The latest time that X.509 can encode (9999-12-31T23:59:59Z), in milliseconds.
const MAX_X509_TIMESTAMP: u64 = 253_402_300_799_000;

/// Why a certificate could not be issued, or a CA could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// The issuer's own certificate has expired, so no certificate that it signs would be valid.
    #[error("the issuer's certificate expired")]
    IssuerExpired,
    /// The validity period is empty or ends later than X.509 can encode.
    #[error("the certificate's validity period is empty or ends after the year 9999")]
    BadValidity,
    /// The SPIFFE ID is not in the issuer's trust domain.
    #[error("{id} does not belong to the issuer's trust domain {trust_domain}")]
    ForeignIdentity {
        /// The rejected SPIFFE ID.
        id: SpiffeId,
        /// The issuer's trust domain.
        trust_domain: TrustDomain,
    },
    /// The certificate would have more than [`MAX_DNS_SANS`] DNS names.
    #[error("a certificate can have at most 16 DNS names")]
    TooManyNames,
    /// The issuer is an intermediate CA, which may not sign other CAs.
    #[error("only a root CA can sign an intermediate CA certificate")]
    NotARoot,
    /// The issuer's chain does not start with a trust domain's CA certificate, or a certificate is not signed by the next
    /// one.
    #[error("the issuer's certificate cannot be used: {0}")]
    BadAuthority(&'static str),
    /// The private key does not match the certificate.
    #[error("the private key does not belong to the issuer's certificate")]
    WrongKey,
    /// The PEM text is invalid.
    #[error(transparent)]
    Pem(#[from] pem::PemError),
    /// The key is invalid.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The random source failed while generating a serial number.
    #[error(transparent)]
    Random(#[from] crate::RandomError),
    /// The certificate could not be encoded or signed.
    #[error("cannot create the certificate")]
    Encode(#[source] rcgen::Error),
}

/// The validity period of a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Validity {
    /// The start of the validity period.
    pub not_before: Millis,
    /// The end of the validity period, inclusive.
    pub not_after: Millis,
}

impl Validity {
    /// A validity period from `now` that lasts for `span`. Its start is backdated by an eighth of `span`, but by at most
    /// [`MAX_BACKDATE_PERIOD`].
    #[must_use]
    pub fn starting(now: Millis, span: Duration) -> Self {
        let not_before =
            Millis(now.0.saturating_sub(clock::millis(MAX_BACKDATE_PERIOD.min(span / BACKDATE_DIVISOR))));
        Validity { not_before, not_after: now.plus(clock::millis(span)) }
    }

    /// Reads a certificate's validity. Returns `None` if the certificate is malformed.
    #[must_use]
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let parsed = svid::x509(certificate).ok()?;
        let (not_before, not_after) = (parsed.validity().not_before, parsed.validity().not_after);
        Some(Validity { not_before: svid::millis(not_before), not_after: svid::millis(not_after) })
    }

    /// Whether a certificate expires soon: less than a quarter of its lifetime and less than 90 days remain. A certificate
    /// that is renewed at half-life should never reach that point.
    #[must_use]
    pub fn expires_soon(self, now: Millis) -> bool {
        let left = self.not_after.since(now);
        left < clock::millis(EXPIRY_WARNING_WINDOW) && left < self.not_after.since(self.not_before) / 4
    }
}

/// The contents of a leaf certificate to issue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeafParams {
    /// The subject's identity.
    pub spiffe_id: SpiffeId,
    /// The cluster ID to put in the subject. Set only for the certificate of a cluster's agent.
    pub cluster_id: Option<ClusterId>,
    /// The requested validity period. Its end is clamped to the issuer's expiry.
    pub validity: Validity,
    /// DNS SANs for third-party clients, such as the API server that calls a webhook. Sealane's clients verify the SPIFFE
    /// ID.
    pub dns_sans: Vec<DnsName>,
}

/// A newly issued leaf certificate with its chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IssuedCertificate {
    /// The chain that the certificate's owner presents: leaf, intermediates and root.
    pub chain: Vec<CertificateDer<'static>>,
    /// The leaf's serial number.
    pub serial: SerialNumber,
    /// The leaf's expiry time. It is earlier than requested if the issuer expires first.
    pub not_after: Millis,
}

impl IssuedCertificate {
    /// The chain as PEM text.
    #[must_use]
    pub fn chain_pem(&self) -> String {
        pem::encode_certificates(&self.chain)
    }
}

/// A CA certificate with its private key and the chain up to its root.
#[derive(Clone)]
pub struct CertificateAuthority {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKey,
    trust_domain: TrustDomain,
    not_after: Millis,
    may_delegate: bool,
}

impl fmt::Debug for CertificateAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority")
            .field("trust_domain", &self.trust_domain)
            .field("not_after", &self.not_after)
            .field("key", &self.key)
            .finish_non_exhaustive()
    }
}

impl CertificateAuthority {
    /// Creates the root CA of a trust domain, with a new key.
    ///
    /// # Errors
    /// Fails if the validity is invalid or the OS provides no random bytes.
    pub fn root(
        trust_domain: &TrustDomain,
        common_name: &str,
        validity: Validity,
    ) -> Result<Self, IssueError> {
        CertificateAuthority::self_signed(signing_params(trust_domain, common_name, validity, 1)?)
    }

    /// Creates a root CA that may replace an earlier one in a rotation. Its subject holds the sequence number of the trust
    /// bundle that introduces it.
    ///
    /// # Errors
    /// Fails in the same cases as [`CertificateAuthority::root`].
    pub fn numbered_root(
        trust_domain: &TrustDomain,
        common_name: &str,
        validity: Validity,
        sequence: u64,
    ) -> Result<Self, IssueError> {
        let mut params = signing_params(trust_domain, common_name, validity, 1)?;
        params.distinguished_name.push(generation_qualifier(), sequence.to_string());
        CertificateAuthority::self_signed(params)
    }

    fn self_signed(params: rcgen::CertificateParams) -> Result<Self, IssueError> {
        let key = PrivateKey::generate()?;
        let certificate = params.self_signed(&key).map_err(IssueError::Encode)?;
        CertificateAuthority::new(vec![certificate.into()], key)
    }

    /// Creates a CA from its key and its chain (own certificate first, root last).
    ///
    /// # Errors
    /// Fails if the first certificate is not a trust domain's signing certificate, or the key does not match it.
    pub fn new(chain: Vec<CertificateDer<'static>>, key: PrivateKey) -> Result<Self, IssueError> {
        let refuse = IssueError::BadAuthority;
        let own = chain.first().ok_or(refuse("the chain is empty"))?;
        let parsed = svid::x509(own).map_err(|_| refuse("it is not a well-formed certificate"))?;
        let constraints =
            parsed.basic_constraints().map_err(|_| refuse("its basicConstraints are malformed"))?;
        let constraints = constraints.filter(|c| c.value.ca).ok_or(refuse("it is not a CA certificate"))?;
        let may_delegate = constraints.value.path_len_constraint.is_none_or(|len| len > 0);
        let trust_domain =
            svid::signing_domain(&parsed).ok_or(refuse("its only URI must be spiffe://TRUST-DOMAIN"))?;
        if PublicKey::from_der(parsed.public_key().raw).as_ref() != Some(key.public()) {
            return Err(IssueError::WrongKey);
        }
        for (lower, upper) in chain.iter().zip(chain.iter().skip(1)) {
            let names = svid::x509(lower)
                .and_then(|l| svid::x509(upper).map(|u| l.issuer().as_raw() == u.subject().as_raw()));
            if !names.unwrap_or(false) {
                return Err(refuse("each certificate of its chain must be issued by the next one"));
            }
        }
        let not_after = svid::millis(parsed.validity().not_after);
        drop(parsed);
        Ok(CertificateAuthority { chain, key, trust_domain, not_after, may_delegate })
    }

    /// Loads a CA from PEM: the chain (own certificate first, root last) and the PKCS #8 key.
    ///
    /// # Errors
    /// Fails like [`CertificateAuthority::new`], and if either text is malformed.
    pub fn load(chain_pem: &[u8], key_pem: &[u8]) -> Result<Self, IssueError> {
        CertificateAuthority::new(pem::certificates(chain_pem)?, PrivateKey::from_pem(key_pem)?)
    }

    /// Creates an intermediate CA for a local key. It can sign only leaves.
    ///
    /// # Errors
    /// Fails if this CA is an intermediate or has expired.
    pub fn intermediate(&self, key: PrivateKey, name: &str, validity: Validity) -> Result<Self, IssueError> {
        CertificateAuthority::new(self.certify_intermediate(key.public(), name, validity)?, key)
    }

    /// Signs an intermediate CA certificate for a public key, and returns the intermediate's chain.
    ///
    /// # Errors
    /// Fails if this CA is an intermediate or has expired.
    pub fn certify_intermediate(
        &self,
        key: &PublicKey,
        name: &str,
        validity: Validity,
    ) -> Result<Vec<CertificateDer<'static>>, IssueError> {
        if !self.may_delegate {
            return Err(IssueError::NotARoot);
        }
        let params = signing_params(&self.trust_domain, name, self.clamp_validity(validity)?, 0)?;
        self.sign(params, key)
    }

    /// Cross-signs the key of the CA `next` under that CA's own name. A verifier that trusts this CA and is given the
    /// cross-certificate also trusts what `next` signs. This CA's path length is not checked here, because verifiers ignore
    /// it on a trust anchor. They ignore its expiry too, so the cross-certificate outlasts this CA by [`RENEWAL_GRACE_PERIOD`]:
    /// a proxy that knows only this CA can verify its agent for as long as it may renew its certificate.
    ///
    /// # Errors
    /// Fails if the next CA is in another trust domain, or that period has ended.
    pub fn cross_sign(&self, next: &CertificateAuthority) -> Result<CertificateDer<'static>, IssueError> {
        self.cross_certificate(next, 0, self.not_after.plus(clock::millis(RENEWAL_GRACE_PERIOD)))
    }

    /// Like [`CertificateAuthority::cross_sign`], for a root whose intermediate CAs sign the leaves. The cross-certificate
    /// expires with this CA at the latest.
    ///
    /// # Errors
    /// Fails in the same cases.
    pub fn cross_sign_delegating(
        &self,
        next: &CertificateAuthority,
    ) -> Result<CertificateDer<'static>, IssueError> {
        self.cross_certificate(next, 1, self.not_after)
    }

    fn cross_certificate(
        &self,
        next: &CertificateAuthority,
        path_length: u8,
        limit: Millis,
    ) -> Result<CertificateDer<'static>, IssueError> {
        if next.trust_domain != self.trust_domain {
            return Err(IssueError::BadAuthority("it belongs to another trust domain"));
        }
        let not_before = Millis(clock::now().0.saturating_sub(clock::millis(MAX_BACKDATE_PERIOD)));
        if not_before >= limit {
            return Err(IssueError::IssuerExpired);
        }
        let validity = Validity { not_before, not_after: next.not_after.min(limit) };
        let own = svid::x509(&next.chain[0])
            .map_err(|_| IssueError::BadAuthority("it is not a well-formed certificate"))?;
        let mut params = signing_params(&self.trust_domain, "", validity, path_length)?;
        params.distinguished_name = copy_name(own.subject())?;
        // Leaves name their issuer by this identifier, and OpenSSL skips an issuer that has another one.
        if let Some(identifier) = subject_key_identifier(&own) {
            params.key_identifier_method = rcgen::KeyIdMethod::PreSpecified(identifier);
        }
        Ok(self.sign(params, next.key.public())?.swap_remove(0))
    }

    /// Issues a leaf certificate for a public key.
    ///
    /// # Errors
    /// Fails if the ID is in another trust domain, the validity is invalid, or this CA has expired.
    pub fn issue(&self, key: &PublicKey, leaf: &LeafParams) -> Result<IssuedCertificate, IssueError> {
        self.issue_with_attribute(key, leaf, None)
    }

    /// Issues an agent's leaf certificate with the cluster's key generation in its subject. Generation 0 is omitted.
    ///
    /// # Errors
    /// Fails in the same cases as [`CertificateAuthority::issue`].
    pub fn issue_with_generation(
        &self,
        key: &PublicKey,
        leaf: &LeafParams,
        generation: u32,
    ) -> Result<IssuedCertificate, IssueError> {
        let extra_attribute = (generation > 0).then(|| (generation_qualifier(), generation.to_string()));
        self.issue_with_attribute(key, leaf, extra_attribute)
    }

    /// Issues a proxy's leaf with its pod's UID in the subject.
    ///
    /// # Errors
    /// Fails in the same cases as [`CertificateAuthority::issue`].
    pub fn issue_to_pod(
        &self,
        key: &PublicKey,
        leaf: &LeafParams,
        pod: &PodUid,
    ) -> Result<IssuedCertificate, IssueError> {
        self.issue_with_attribute(key, leaf, Some((user_id(), pod.to_string())))
    }

    /// Issues a leaf certificate, and adds `extra_attribute` to its subject if one is given.
    fn issue_with_attribute(
        &self,
        key: &PublicKey,
        leaf: &LeafParams,
        extra_attribute: Option<(DnType, String)>,
    ) -> Result<IssuedCertificate, IssueError> {
        if leaf.spiffe_id.trust_domain() != &self.trust_domain {
            let (id, trust_domain) = (leaf.spiffe_id.clone(), self.trust_domain.clone());
            return Err(IssueError::ForeignIdentity { id, trust_domain });
        }
        if leaf.dns_sans.len() > MAX_DNS_SANS {
            return Err(IssueError::TooManyNames);
        }
        let validity = self.clamp_validity(leaf.validity)?;
        let mut params = base_params(validity)?;
        if let Some(id) = leaf.cluster_id {
            params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 5]), id.to_string());
        }
        if let Some((attribute, text)) = extra_attribute {
            params.distinguished_name.push(attribute, text);
        }
        params.subject_alt_names.push(uri(&leaf.spiffe_id.to_string())?);
        for name in &leaf.dns_sans {
            let name = name.as_str().try_into().map_err(IssueError::Encode)?;
            params.subject_alt_names.push(SanType::DnsName(name));
        }
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let serial = params.serial_number.as_ref().map(|s| SerialNumber::of(s.as_ref()));
        let serial = serial.ok_or(IssueError::BadAuthority("no serial number"))?;
        Ok(IssuedCertificate {
            chain: self.sign(params, key)?,
            serial,
            not_after: whole_seconds(validity.not_after),
        })
    }

    /// The CA's chain: its own certificate first, the root last.
    #[must_use]
    pub fn chain(&self) -> &[CertificateDer<'static>] {
        &self.chain
    }

    /// The chain as PEM text, for [`CertificateAuthority::load`].
    #[must_use]
    pub fn chain_pem(&self) -> String {
        pem::encode_certificates(&self.chain)
    }

    /// The root at the end of the chain.
    #[must_use]
    pub fn root_certificate(&self) -> &CertificateDer<'static> {
        self.chain.last().expect("CertificateAuthority::new rejects an empty chain")
    }

    /// The sequence number of the trust bundle that introduced this CA's root, if the root certificate states one.
    #[must_use]
    pub fn sequence(&self) -> Option<u64> {
        svid::sequence(self.root_certificate())
    }

    /// The CA's private key.
    #[must_use]
    pub fn key(&self) -> &PrivateKey {
        &self.key
    }

    /// The CA's trust domain.
    #[must_use]
    pub fn trust_domain(&self) -> &TrustDomain {
        &self.trust_domain
    }

    /// When this CA's certificate expires.
    #[must_use]
    pub fn not_after(&self) -> Millis {
        self.not_after
    }

    fn clamp_validity(&self, validity: Validity) -> Result<Validity, IssueError> {
        if validity.not_before >= self.not_after {
            return Err(IssueError::IssuerExpired);
        }
        Ok(Validity { not_after: validity.not_after.min(self.not_after), ..validity })
    }

    fn sign(
        &self,
        mut params: rcgen::CertificateParams,
        key: &PublicKey,
    ) -> Result<Vec<CertificateDer<'static>>, IssueError> {
        params.use_authority_key_identifier_extension = true;
        let issuer =
            rcgen::Issuer::from_ca_cert_der(&self.chain[0], &self.key).map_err(IssueError::Encode)?;
        let certificate = params.signed_by(key, &issuer).map_err(IssueError::Encode)?;
        Ok(std::iter::once(certificate.into()).chain(self.chain.iter().cloned()).collect())
    }
}

fn subject_key_identifier(certificate: &X509Certificate<'_>) -> Option<Vec<u8>> {
    certificate.iter_extensions().find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(identifier) => Some(identifier.0.to_vec()),
        _ => None,
    })
}

/// Copies a distinguished name exactly, because chain building compares its bytes.
fn copy_name(name: &X509Name<'_>) -> Result<DistinguishedName, IssueError> {
    let odd =
        || IssueError::BadAuthority("its subject contains a value that is neither UTF-8 nor printable text");
    let mut same = DistinguishedName::new();
    for attribute in name.iter_attributes() {
        let kind: Vec<u64> = attribute.attr_type().iter().ok_or_else(odd)?.collect();
        let text = attribute.as_str().map_err(|_| odd())?;
        let value = match attribute.attr_value().header.tag() {
            Tag::Utf8String => DnValue::Utf8String(text.to_owned()),
            Tag::PrintableString => DnValue::PrintableString(text.try_into().map_err(IssueError::Encode)?),
            _ => return Err(odd()),
        };
        same.push(DnType::from_oid(&kind), value);
    }
    Ok(same)
}

fn generation_qualifier() -> DnType {
    DnType::CustomDnType(vec![2, 5, 4, 44])
}

fn user_id() -> DnType {
    DnType::CustomDnType(vec![0, 9, 2342, 19_200_300, 100, 1, 1])
}

fn whole_seconds(time: Millis) -> Millis {
    Millis(time.0 / 1000 * 1000)
}

fn uri(text: &str) -> Result<SanType, IssueError> {
    Ok(SanType::URI(text.try_into().map_err(IssueError::Encode)?))
}

/// The parameters common to all certificates: validity, a random serial number and the organisation.
fn base_params(validity: Validity) -> Result<rcgen::CertificateParams, IssueError> {
    if validity.not_before >= validity.not_after || validity.not_after.0 > MAX_X509_TIMESTAMP {
        return Err(IssueError::BadValidity);
    }
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let mut params = rcgen::CertificateParams::default();
    params.not_before = epoch + Duration::from_secs(validity.not_before.0 / 1000);
    params.not_after = epoch + Duration::from_secs(validity.not_after.0 / 1000);
    let mut serial = crate::random::<16>()?;
    // Make the serial number positive and full-length, so that its DER encoding is exactly these 16 bytes.
    serial[0] = serial[0] & 0x7f | 0x40;
    params.serial_number = Some(serial.to_vec().into());
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "Sealane");
    Ok(params)
}

fn signing_params(
    trust_domain: &TrustDomain,
    name: &str,
    validity: Validity,
    path_length: u8,
) -> Result<rcgen::CertificateParams, IssueError> {
    let mut params = base_params(validity)?;
    params.distinguished_name.push(DnType::CommonName, name);
    params.subject_alt_names.push(uri(&format!("spiffe://{trust_domain}"))?);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(path_length));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

#[cfg(test)]
mod tests;
