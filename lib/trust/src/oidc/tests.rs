use super::*;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, ECDSA_P384_SHA384_FIXED_SIGNING, EcdsaKeyPair, KeyPair,
};
use data_encoding::BASE64URL_NOPAD;
use sealane_core::state::{IssuerKey, SignatureAlgorithm};
use sealane_core::time::Millis;
use serde_json::{Value, json};

/// An RSA public key and a token signed with it. The private key was discarded.
const MODULUS: &str = "s7jrTrCymvmJUolnqaIOCGtbaF80OIh4JTKtJh_eXlI-l3xbXsmtDyhRYrH_vYIcDysjNF6x2T_mtFylelcMOYmAmQqvEuzK\
     CnVOY612EWPWzOxopGxyJUPzbG-FbicXcuopFT9j-TeA7gjRBgYHc72AEqhJhJcXInPsgpmotL9KNnXm-BMuiXpCHLL-S3yL\
     eJ_rEsR3dEZpGOZZjz2BrroMg_xW21a87_FIQSDqBvUEmptenIBYcDdtm_mcAFUAHIm31qtdYaEUpf5fLiIeYV-ei1yp5I3e\
     B-LNsHMUUEbAWpiwkVK4KZ-xNBCJYczcg6VJL6-5hW10uBnY7k-MtQ";
const RSA_TOKEN: &str = "eyJhbGciOiJSUzI1NiIsImtpZCI6InJzYS0xIn0.eyJhdWQiOlsiMDcwNzA3MDcwNzA3MDcwNzA3MDcwNzA3MDcwNzA3MDci\
     XSwiZXhwIjoxMDAwNjAwLCJpYXQiOjEwMDAwMDAsImlzcyI6Imh0dHBzOi8va3ViZXJuZXRlcy5kZWZhdWx0LnN2YyIsImp0\
     aSI6IjdjMWYiLCJuYmYiOjEwMDAwMDAsInN1YiI6InN5c3RlbTpzZXJ2aWNlYWNjb3VudDpzZWFsYW5lLXN5c3RlbTpzZWFs\
     YW5lLWFnZW50In0.i0AsvENB_2wdU32LuCyWTCcnrQACS8cnPSGLBuBB87zP9uLwIV25GpG38xYgSH9AcX5E1F3zxGMiBKpJ\
     8mrKF2WFjmJjM79SHUoFcmrbKkGRIiF30iZG7Toj92nZTVhmL_OZBK5P-R22tQD6bl4IVKQXgV5Hk75uhRuUzRE_esiHbwaz\
     6WV-Y1NVuomuh-79AzoIKJJalRqEV4jv900DxoXmTtY5E6pUGHDWxD_B_NyhP1oZiqWO6xMtb3roHdqpkT5q_t7sGRUqv_de\
     Duskw5W82mlZVlaEezLE15e3ugdk3GSroDGJ5Y-bHRZ8mpJL91SmVQHk-LGia7nQub6vKg";

const ISSUER: &str = "https://kubernetes.default.svc";
const SUBJECT: &str = "system:serviceaccount:sealane-system:sealane-agent";
const AUDIENCE: &str = "07070707070707070707070707070707";
/// The `iat` of the test tokens, in seconds.
const ISSUED_AT: u64 = 1_000_000;

fn expected(now_s: u64) -> ExpectedClaims<'static> {
    ExpectedClaims { issuer: Some(ISSUER), subject: SUBJECT, audience: AUDIENCE, now: Millis(now_s * 1000) }
}

fn claims() -> Value {
    json!({"iss": ISSUER, "sub": SUBJECT, "aud": [AUDIENCE], "exp": ISSUED_AT + 600, "iat": ISSUED_AT, "nbf": ISSUED_AT, "jti": "a"})
}

/// A test OIDC issuer with one signing key.
struct TestTokenSigner {
    pair: EcdsaKeyPair,
    algorithm: SignatureAlgorithm,
    kid: Option<&'static str>,
}

impl TestTokenSigner {
    fn new(algorithm: SignatureAlgorithm, kid: Option<&'static str>) -> Self {
        let by = match algorithm {
            SignatureAlgorithm::Es384 => &ECDSA_P384_SHA384_FIXED_SIGNING,
            _ => &ECDSA_P256_SHA256_FIXED_SIGNING,
        };
        let random = SystemRandom::new();
        let key = EcdsaKeyPair::generate_pkcs8(by, &random).unwrap();
        TestTokenSigner { pair: EcdsaKeyPair::from_pkcs8(by, key.as_ref()).unwrap(), algorithm, kid }
    }

    fn p256() -> Self {
        TestTokenSigner::new(SignatureAlgorithm::Es256, Some("k1"))
    }

    fn jwk(&self) -> Value {
        let point = &self.pair.public_key().as_ref()[1..];
        let (x, y) = point.split_at(point.len() / 2);
        let (curve, alg) = match self.algorithm {
            SignatureAlgorithm::Es384 => ("P-384", "ES384"),
            _ => ("P-256", "ES256"),
        };
        json!({"kty": "EC", "use": "sig", "alg": alg, "crv": curve, "kid": self.kid,
            "x": BASE64URL_NOPAD.encode(x), "y": BASE64URL_NOPAD.encode(y)})
    }

    fn keys(&self) -> Vec<IssuerKey> {
        keys(json!({"keys": [self.jwk()]}).to_string().as_bytes()).unwrap()
    }

    fn sign(&self, claims: &Value) -> String {
        let alg = if self.algorithm == SignatureAlgorithm::Es384 { "ES384" } else { "ES256" };
        self.sign_as(&json!({"alg": alg, "kid": self.kid, "typ": "JWT"}), claims)
    }

    fn sign_as(&self, header: &Value, claims: &Value) -> String {
        let part = |value: &Value| BASE64URL_NOPAD.encode(value.to_string().as_bytes());
        let signed = format!("{}.{}", part(header), part(claims));
        let signature = self.pair.sign(&SystemRandom::new(), signed.as_bytes()).unwrap();
        format!("{signed}.{}", BASE64URL_NOPAD.encode(signature.as_ref()))
    }
}

fn verify(token: &str, keys: &[IssuerKey], now_s: u64) -> Result<VerifiedClaims, JwtError> {
    UnverifiedJwt::parse(token)?.verify(&crate::jws::KeySet::of_stored(keys), &expected(now_s))
}

/// The default claims of a test token, with some overridden. A null value removes a claim.
fn claims_with(changes: &Value) -> Value {
    let mut claims = claims();
    for (name, value) in changes.as_object().unwrap() {
        match value {
            Value::Null => claims.as_object_mut().unwrap().remove(name),
            value => claims.as_object_mut().unwrap().insert(name.clone(), value.clone()),
        };
    }
    claims
}

#[test]
fn a_token_of_each_algorithm_verifies_by_its_issuers_key() {
    let good =
        |id: &str| Ok(VerifiedClaims { expires: Millis((ISSUED_AT + 600) * 1000), id: Some(id.to_owned()) });
    for algorithm in [SignatureAlgorithm::Es256, SignatureAlgorithm::Es384] {
        let signer = TestTokenSigner::new(algorithm, Some("k1"));
        assert_eq!(verify(&signer.sign(&claims()), &signer.keys(), ISSUED_AT), good("a"));
    }
    let rsa = json!({"keys": [{"kty": "RSA", "use": "sig", "alg": "RS256", "kid": "rsa-1", "n": MODULUS, "e": "AQAB"}]});
    let rsa = keys(rsa.to_string().as_bytes()).unwrap();
    assert_eq!(verify(RSA_TOKEN, &rsa, ISSUED_AT), good("7c1f"));
    assert_eq!(verify(&format!(" {RSA_TOKEN}\n"), &rsa, ISSUED_AT), good("7c1f"));
    assert_eq!(
        verify(RSA_TOKEN, &TestTokenSigner::p256().keys(), ISSUED_AT),
        Err(JwtError::UnknownKey("rsa-1".to_owned()))
    );
}

#[test]
fn key_is_chosen_by_kid_and_algorithm() {
    let (one, two) = (TestTokenSigner::p256(), TestTokenSigner::new(SignatureAlgorithm::Es256, Some("k2")));
    let both: Vec<IssuerKey> = one.keys().into_iter().chain(two.keys()).collect();
    let by = |header: Value, signer: &TestTokenSigner| {
        verify(&signer.sign_as(&header, &claims()), &both, ISSUED_AT)
    };
    assert!(by(json!({"alg": "ES256", "kid": "k2"}), &two).is_ok());
    assert_eq!(by(json!({"alg": "ES256", "kid": "k1"}), &two), Err(JwtError::BadSignature));
    assert_eq!(by(json!({"alg": "ES256", "kid": "k3"}), &two), Err(JwtError::UnknownKey("k3".to_owned())));
    // If the token or the key has no `kid`, all keys of that algorithm are tried.
    assert!(by(json!({"alg": "ES256"}), &two).is_ok());
    let unnamed = TestTokenSigner::new(SignatureAlgorithm::Es256, None);
    assert!(
        verify(
            &unnamed.sign_as(&json!({"alg": "ES256", "kid": "k9"}), &claims()),
            &unnamed.keys(),
            ISSUED_AT
        )
        .is_ok()
    );
    // The issuer's key determines the signature algorithm. A token whose header names another one is rejected.
    for alg in ["none", "None", "HS256", ""] {
        let expected = Err(JwtError::Algorithm(alg.to_owned()));
        assert_eq!(by(json!({"alg": alg, "kid": "k1"}), &one), expected);
    }
    for alg in ["RS256", "RS512", "PS256", "ES384", "ES512"] {
        assert_eq!(by(json!({"alg": alg, "kid": "k1"}), &one), Err(JwtError::UnknownKey("k1".to_owned())));
    }
}

#[test]
fn issuer_subject_and_audience_must_match_exactly() {
    let signer = TestTokenSigner::p256();
    let keys = signer.keys();
    let error_for =
        |changes: &Value, now| verify(&signer.sign(&claims_with(changes)), &keys, now).unwrap_err();
    assert_eq!(
        error_for(&json!({"iss": "https://a.example"}), ISSUED_AT),
        JwtError::Issuer("https://a.example".to_owned())
    );
    assert_eq!(
        error_for(&json!({"iss": format!("{ISSUER}/")}), ISSUED_AT),
        JwtError::Issuer(format!("{ISSUER}/"))
    );
    let other = "system:serviceaccount:shop:cart".to_owned();
    let subject = JwtError::Subject { found: other.clone(), wanted: SUBJECT.to_owned() };
    assert_eq!(error_for(&json!({"sub": other}), ISSUED_AT), subject);
    let audience = |found: &[&str]| JwtError::Audience {
        found: found.iter().map(|s| (*s).to_owned()).collect(),
        wanted: AUDIENCE.to_owned(),
    };
    assert_eq!(error_for(&json!({"aud": "other"}), ISSUED_AT), audience(&["other"]));
    assert_eq!(error_for(&json!({"aud": []}), ISSUED_AT), audience(&[]));
    // Reject a token with a second audience, because that audience's service could replay the token to the federation.
    assert_eq!(error_for(&json!({"aud": [AUDIENCE, "other"]}), ISSUED_AT), audience(&[AUDIENCE, "other"]));
    assert!(verify(&signer.sign(&claims_with(&json!({"aud": AUDIENCE}))), &keys, ISSUED_AT).is_ok());
    let whoever = ExpectedClaims { issuer: None, ..expected(ISSUED_AT) };
    let foreign = signer.sign(&claims_with(&json!({"iss": "https://a.example"})));
    assert!(
        UnverifiedJwt::parse(&foreign)
            .unwrap()
            .verify(&crate::jws::KeySet::of_stored(&keys), &whoever)
            .is_ok()
    );
}

#[test]
fn validity_allows_a_minute_of_clock_skew() {
    let signer = TestTokenSigner::p256();
    let keys = signer.keys();
    let at = |changes: &Value, now| verify(&signer.sign(&claims_with(changes)), &keys, now);
    let none = json!({});
    for good in [ISSUED_AT - 60, ISSUED_AT, ISSUED_AT + 600, ISSUED_AT + 659] {
        assert!(at(&none, good).is_ok(), "{good}");
    }
    assert_eq!(at(&none, ISSUED_AT + 660), Err(JwtError::Expired(60)));
    assert_eq!(at(&none, ISSUED_AT - 61), Err(JwtError::NotYetValid(61)));
    assert_eq!(at(&json!({"nbf": ISSUED_AT + 100}), ISSUED_AT), Err(JwtError::NotYetValid(100)));
    assert_eq!(at(&json!({"nbf": null}), ISSUED_AT - 61), Err(JwtError::NotYetValid(61)));
    assert!(at(&json!({"exp": ISSUED_AT + 86_400}), ISSUED_AT).is_ok());
    assert_eq!(at(&json!({"exp": ISSUED_AT + 86_401}), ISSUED_AT), Err(JwtError::LongLived(86_401)));
    assert_eq!(at(&json!({"exp": u64::MAX}), ISSUED_AT), Err(JwtError::LongLived(u64::MAX - ISSUED_AT)));
}

#[test]
fn malformed_token_is_rejected_and_not_echoed() {
    let signer = TestTokenSigner::p256();
    let good = signer.sign(&claims());
    assert!(UnverifiedJwt::parse(&good).is_ok());
    for bad in ["", "a", "a.b", "a.b.c", "..", &format!("{good}.x"), &good.replace('.', "..")] {
        assert!(matches!(UnverifiedJwt::parse(bad), Err(JwtError::Malformed(_))), "{bad}");
    }
    assert!(matches!(UnverifiedJwt::parse(&"a".repeat(MAX_TOKEN + 1)), Err(JwtError::TooLarge(_))));
    for missing in ["iss", "sub", "aud", "exp", "iat"] {
        let token = signer.sign(&claims_with(&json!({missing: null})));
        assert!(matches!(UnverifiedJwt::parse(&token), Err(JwtError::Malformed(_))), "{missing}");
    }
    let critical = signer.sign_as(&json!({"alg": "ES256", "crit": ["b64"], "b64": false}), &claims());
    assert!(matches!(UnverifiedJwt::parse(&critical), Err(JwtError::Malformed(_))));
    let damaged = format!("{}A{}", &good[..good.len() - 5], &good[good.len() - 4..]);
    if damaged != good {
        assert_eq!(verify(&damaged, &signer.keys(), ISSUED_AT), Err(JwtError::BadSignature));
    }
    assert!(!format!("{:?}", UnverifiedJwt::parse(&good).unwrap()).contains(&good[..20]));
}

#[test]
fn token_hash_ignores_the_signature() {
    let signer = TestTokenSigner::p256();
    let (one, two) = (signer.sign(&claims()), signer.sign(&claims()));
    assert_ne!(one, two);
    assert_eq!(UnverifiedJwt::parse(&one).unwrap().hash(), UnverifiedJwt::parse(&two).unwrap().hash());
}

#[test]
fn jwks_is_accepted_whole_or_rejected() {
    let set = |keys: Value| keys_of(&json!({"keys": keys}));
    let (one, wide) = (TestTokenSigner::p256(), TestTokenSigner::new(SignatureAlgorithm::Es384, Some("k3")));
    let rsa = json!({"kty": "RSA", "kid": "r", "n": MODULUS, "e": "AQAB"});
    let foreign = json!([
        {"kty": "EC", "crv": "P-521", "x": "AA", "y": "AA"}, {"kty": "OKP", "crv": "Ed25519", "x": "AA"},
        {"kty": "RSA", "use": "enc", "n": MODULUS, "e": "AQAB"}, {"kty": "RSA", "alg": "PS256", "n": MODULUS, "e": "AQAB"},
        one.jwk(), wide.jwk(), rsa
    ]);
    let parsed = set(foreign).unwrap();
    let kinds: Vec<_> = parsed.iter().map(|k| (k.kid.as_deref(), k.algorithm, k.key.len())).collect();
    use SignatureAlgorithm::{Es256, Es384, Rs256};
    assert_eq!(kinds, [(Some("k1"), Es256, 65), (Some("k3"), Es384, 97), (Some("r"), Rs256, 270)]);
    assert_eq!(set(json!([])), Err(JwksError::NoUsableKey));
    assert_eq!(set(json!([{"kty": "oct", "k": "AA"}])), Err(JwksError::NoUsableKey));
    assert_eq!(set(json!(vec![one.jwk(); 33])), Err(JwksError::TooMany(33)));
    for bad in [
        json!({"kty": "RSA", "e": "AQAB"}),
        json!({"kty": "RSA", "n": "AQAB", "e": "AQAB"}),
        json!({"kty": "RSA", "n": MODULUS, "e": "AQ"}),
        json!({"kty": "RSA", "n": MODULUS, "e": "AQAA"}),
        json!({"kty": "EC", "crv": "P-256", "x": "AA", "y": "AA"}),
        json!({"kty": "EC", "crv": "P-256", "x": "!", "y": "AA"}),
        json!({"kty": "RSA", "kid": "", "n": MODULUS, "e": "AQAB"}),
    ] {
        assert!(matches!(set(json!([one.jwk(), bad])), Err(JwksError::BadKey { place: 1, .. })), "{bad}");
    }
    assert!(matches!(keys(b"{}"), Err(JwksError::Malformed(_))));
    assert_eq!(keys(&vec![b' '; MAX_DOCUMENT + 1]), Err(JwksError::TooLarge));
}

fn keys_of(document: &Value) -> Result<Vec<IssuerKey>, JwksError> {
    keys(document.to_string().as_bytes())
}

#[test]
fn a_discovery_document_is_of_its_issuer_and_names_https() {
    let of = |document: Value| jwks_uri(document.to_string().as_bytes(), ISSUER);
    let uri = "https://10.0.0.1:6443/openid/v1/jwks";
    assert_eq!(of(json!({"issuer": ISSUER, "jwks_uri": uri, "x": 1})), Ok(uri.to_owned()));
    assert_eq!(
        of(json!({"issuer": "https://b.example", "jwks_uri": uri})),
        Err(DiscoveryError::OtherIssuer("https://b.example".to_owned()))
    );
    for bad in ["http://10.0.0.1/jwks", "file:///etc/passwd", "https://a b"] {
        assert_eq!(
            of(json!({"issuer": ISSUER, "jwks_uri": bad})),
            Err(DiscoveryError::BadUri(bad.to_owned()))
        );
    }
    assert!(matches!(of(json!({"issuer": ISSUER})), Err(DiscoveryError::Malformed(_))));
    assert!(matches!(jwks_uri(&vec![b' '; MAX_DOCUMENT + 1], ISSUER), Err(DiscoveryError::Malformed(_))));
}

fn person(token: &str, keys: &[IssuerKey], now_s: u64) -> Result<OidcUser, IdTokenError> {
    let expected = ExpectedIdClaims {
        issuer: ISSUER,
        audience: "sealane-ui",
        groups: "roles",
        now: Millis(now_s * 1000),
    };
    OidcUser::read(token)?.verify_id_token(&crate::jws::KeySet::of_stored(keys), &expected)
}

#[test]
fn id_token_gives_user_name_and_groups() {
    let signer = TestTokenSigner::p256();
    let keys = signer.keys();
    let person = |changes: &Value| person(&signer.sign(&claims_with(changes)), &keys, ISSUED_AT);
    let several =
        json!({"aud": ["other", "sealane-ui"], "email": "ada@example.org", "roles": ["ops", 7, "dev"]});
    let ada = person(&several).unwrap();
    assert_eq!(
        (ada.name.as_str(), ada.groups),
        ("ada@example.org", vec!["ops".to_owned(), "dev".to_owned()])
    );
    let one = person(&json!({"aud": "sealane-ui", "roles": "ops"})).unwrap();
    assert_eq!((one.name.as_str(), one.groups), (SUBJECT, vec!["ops".to_owned()]));
    assert_eq!(person(&json!({"aud": "sealane-ui"})).unwrap().groups, Vec::<String>::new());
}

#[test]
fn id_token_is_rejected_with_the_first_failed_check() {
    let (signer, other) = (TestTokenSigner::p256(), TestTokenSigner::p256());
    let keys = signer.keys();
    let good = json!({"aud": "sealane-ui"});
    let refused = |token: String, now| person(&token, &keys, now).unwrap_err();
    assert_eq!(refused(other.sign(&claims_with(&good)), ISSUED_AT), IdTokenError::Signature);
    assert_eq!(refused(signer.sign(&claims()), ISSUED_AT), IdTokenError::Audience(vec![AUDIENCE.to_owned()]));
    let foreign = json!({"aud": "sealane-ui", "iss": "https://other.example.org"});
    assert!(matches!(refused(signer.sign(&claims_with(&foreign)), ISSUED_AT), IdTokenError::Issuer(_)));
    assert!(matches!(refused(signer.sign(&claims_with(&good)), ISSUED_AT + 700), IdTokenError::Expired(_)));
    assert!(matches!(
        refused(signer.sign(&claims_with(&good)), ISSUED_AT - 700),
        IdTokenError::NotYetValid(_)
    ));
    let long = json!({"aud": "sealane-ui", "exp": ISSUED_AT + 200_000});
    assert!(matches!(refused(signer.sign(&claims_with(&long)), ISSUED_AT), IdTokenError::LongLived(_)));
    for (header, expected) in [(json!({"alg": "none"}), "none"), (json!({"alg": "HS256"}), "HS256")] {
        let error = refused(signer.sign_as(&header, &claims_with(&good)), ISSUED_AT).to_string();
        assert!(error.contains(expected), "{error}");
    }
    assert!(matches!(refused("a.b".to_owned(), ISSUED_AT), IdTokenError::Malformed(_)));
}
