//! The document of a SPIFFE bundle endpoint: a JWK set with root certificates (SPIFFE Trust Domain and Bundle, section 4).

use crate::bundle::{self, BundleError, MAX_FOREIGN_ROOTS};
use crate::key_parameters::KeyParameters;
use crate::pem::{self, PemError};
use crate::svid;
use data_encoding::{BASE64, BASE64URL_NOPAD};
use rustls_pki_types::CertificateDer;
use sealane_core::text::encoding;
use serde_json::{Value, json};

/// The size limit of a document.
pub const MAX_DOCUMENT_BYTES: usize = 1024 * 1024;

const X509_USE: &str = "x509-svid";

/// A bundle's X.509 roots. The document does not name its trust domain.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SpiffeBundle {
    /// The root certificates in DER, without duplicates. Without any, nobody is trusted.
    pub roots: Vec<Vec<u8>>,
    /// A number that rises with each change.
    pub sequence: Option<u64>,
    /// How often the publisher wants to be polled, in seconds.
    pub refresh_hint_s: Option<u64>,
}

/// Why a document is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SpiffeBundleError {
    /// The document exceeds [`MAX_DOCUMENT_BYTES`].
    #[error("the bundle is larger than 1 MiB")]
    TooLarge,
    /// The document is not a JWK set.
    #[error("it is not a SPIFFE bundle: {0}")]
    Malformed(String),
    /// The PEM text is invalid.
    #[error(transparent)]
    Pem(#[from] PemError),
    /// A root is unusable.
    #[error(transparent)]
    Roots(#[from] BundleError),
}

impl SpiffeBundle {
    /// Parses a document. Keys of another use or an unknown type are skipped, as the standard requires.
    ///
    /// # Errors
    /// Fails if the document is too large or malformed, or has an unusable root.
    pub fn parse(document: &[u8]) -> Result<Self, SpiffeBundleError> {
        if document.len() > MAX_DOCUMENT_BYTES {
            return Err(SpiffeBundleError::TooLarge);
        }
        let malformed = |reason: &str| SpiffeBundleError::Malformed(reason.to_owned());
        let document: Value = serde_json::from_str(&encoding::decode(document))
            .map_err(|error| malformed(&error.to_string()))?;
        // Go writes an empty list as null. A missing field is an error, so that an unrelated document cannot end trust.
        let keys = match document.get("keys") {
            Some(Value::Array(keys)) => keys.as_slice(),
            Some(Value::Null) => &[],
            _ => return Err(malformed("it has no list \"keys\"")),
        };
        let is_root =
            |key: &&Value| key["use"] == X509_USE && matches!(key["kty"].as_str(), Some("EC" | "RSA"));
        let mut roots = Vec::new();
        for certificate in keys.iter().filter(is_root).filter_map(|key| key["x5c"].get(0)) {
            let der = certificate.as_str().and_then(|text| BASE64.decode(text.as_bytes()).ok());
            roots.push(der.ok_or_else(|| malformed("a certificate in \"x5c\" is not base64"))?.into());
        }
        let number = |name: &str| match &document[name] {
            Value::Null => Ok(None),
            value => {
                value.as_u64().map(Some).ok_or_else(|| malformed(&format!("{name:?} is not a whole number")))
            }
        };
        Ok(SpiffeBundle {
            roots: checked(roots)?,
            sequence: number("spiffe_sequence")?,
            refresh_hint_s: number("spiffe_refresh_hint")?,
        })
    }

    /// Parses roots as users have them: in PEM, or as a document.
    ///
    /// # Errors
    /// Fails like [`SpiffeBundle::parse`].
    pub fn parse_pem_or_document(text: &[u8]) -> Result<Self, SpiffeBundleError> {
        if encoding::decode(text).trim_start().starts_with('{') {
            return Self::parse(text);
        }
        let roots = checked(pem::certificates_up_to(MAX_FOREIGN_ROOTS, text)?)?;
        Ok(SpiffeBundle { roots, ..SpiffeBundle::default() })
    }

    /// The roots in PEM.
    #[must_use]
    pub fn to_pem(&self) -> String {
        self.roots.iter().map(|root| pem::encode("CERTIFICATE", root)).collect()
    }

    /// Encodes the document.
    ///
    /// # Errors
    /// Fails if a root is malformed, or has a key that foreign domains do not accept.
    pub fn to_document(&self) -> Result<Value, BundleError> {
        let key = |(at, root): (usize, &Vec<u8>)| {
            let der = CertificateDer::from(root.as_slice());
            let parsed = svid::x509(&der).map_err(|_| BundleError::Malformed(at))?;
            let text = |bytes: Vec<u8>| BASE64URL_NOPAD.encode(&bytes);
            let mut key = match KeyParameters::of(&parsed).ok_or(BundleError::UnsupportedKey(at))? {
                KeyParameters::Ec { curve, x, y } => {
                    json!({"kty": "EC", "crv": curve, "x": text(x), "y": text(y)})
                }
                KeyParameters::Rsa { modulus, exponent } => {
                    json!({"kty": "RSA", "n": text(modulus), "e": text(exponent)})
                }
            };
            (key["use"], key["x5c"]) = (json!(X509_USE), json!([BASE64.encode(root)]));
            Ok(key)
        };
        let keys: Vec<Value> = self.roots.iter().enumerate().map(key).collect::<Result<_, BundleError>>()?;
        let mut document = json!({"keys": keys});
        for (name, number) in
            [("spiffe_sequence", self.sequence), ("spiffe_refresh_hint", self.refresh_hint_s)]
        {
            if let Some(number) = number {
                document[name] = json!(number);
            }
        }
        Ok(document)
    }
}

/// Checks foreign roots, and sorts them, so that their order is no change.
fn checked(roots: Vec<CertificateDer<'static>>) -> Result<Vec<Vec<u8>>, BundleError> {
    bundle::foreign_expiries(&roots)?;
    bundle::anchors(&roots)?;
    let mut roots: Vec<Vec<u8>> = roots.iter().map(|root| root.to_vec()).collect();
    roots.sort();
    roots.dedup();
    Ok(roots)
}

/// Asserts that an accepted document is within the limits, and survives encoding. Used by property tests and the fuzz target
/// `spiffe_bundle`.
#[cfg(any(test, fuzzing))]
pub fn check(document: &[u8]) {
    let Ok(parsed) = SpiffeBundle::parse_pem_or_document(document) else { return };
    assert!(parsed.roots.len() <= MAX_FOREIGN_ROOTS);
    let encoded = parsed.to_document().expect("accepted roots can be encoded").to_string();
    assert_eq!(SpiffeBundle::parse(encoded.as_bytes()), Ok(parsed));
}

#[cfg(test)]
mod tests;
