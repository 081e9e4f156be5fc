use super::testing::TestKey;
use super::*;
use data_encoding::{BASE64, BASE64URL, BASE64URL_NOPAD};
use proptest::prelude::*;
use sealane_core::time::Millis;
use sealane_route::access::TokenError;
use serde_json::{Value, json};

fn key_set(keys: &[Value]) -> Result<KeySet, KeySetError> {
    KeySet::parse(json!({ "keys": keys }).to_string().as_bytes())
}

/// Verifies as a proxy does, with the key set in the form that the agent sends.
fn verify(token: &str, keys: &[Value]) -> Result<(), TokenError> {
    Token::parse(token.as_bytes())?.verify(&KeySet::parse(&key_set(keys).unwrap().to_json()).unwrap())
}

fn with(mut object: Value, name: &str, value: Value) -> Value {
    object[name] = value;
    object
}

#[test]
fn each_algorithm_verifies_only_with_its_own_key() {
    let keys = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"]
        .map(|name| TestKey::generate(name, "a"));
    for signer in &keys {
        let token = signer.sign(&json!({}));
        for key in &keys {
            assert_eq!(
                verify(&token, &[key.jwk()]).is_ok(),
                key.header == signer.header,
                "{}",
                signer.header
            );
        }
    }
}

#[test]
fn header_cannot_choose_a_weaker_check_or_another_key() {
    let (mut key, mut other) = (TestKey::generate("ES256", "a"), TestKey::generate("ES256", "b"));
    let (keys, header) = ([key.jwk()], key.header.clone());
    for (name, value, expected) in [
        ("alg", json!("none"), Err(TokenError::Algorithm)),
        ("alg", json!("HS256"), Err(TokenError::Algorithm)),
        ("alg", json!("ES384"), Err(TokenError::UnknownKey)),
        ("crit", json!(["b64"]), Err(TokenError::Malformed)),
        ("kid", json!("b"), Err(TokenError::UnknownKey)),
        ("kid", Value::Null, Ok(())),
        ("version", json!(2), Ok(())),
    ] {
        key.header = with(header.clone(), name, value);
        assert_eq!(verify(&key.sign(&json!({})), &keys), expected, "{}", key.header);
    }
    other.header = with(header, "jwk", other.jwk());
    assert_eq!(verify(&other.sign(&json!({})), &keys), Err(TokenError::Signature));
}

#[test]
fn lifetime_needs_an_expiry_and_allows_a_minute_of_skew() {
    let key = TestKey::generate("EdDSA", "a");
    for (claims, expected) in [
        (json!({"exp": 940.5, "nbf": 1060}), Ok(())),
        (json!({"exp": 940}), Err(TokenError::Expired)),
        (json!({"exp": 2000, "nbf": 1061}), Err(TokenError::NotYetValid)),
        (json!({}), Err(TokenError::NoExpiry)),
        (json!({"exp": "2000"}), Err(TokenError::Malformed)),
    ] {
        let token = Token::parse(key.sign(&claims).as_bytes());
        assert_eq!(token.and_then(|token| token.check_lifetime(Millis(1_000_000))), expected, "{claims}");
    }
}

#[test]
fn key_set_keeps_only_public_signing_keys_within_its_limits() {
    let key = TestKey::generate("RS256", "a");
    let edited = |name, value: &str| with(key.jwk(), name, json!(value));
    let mut keys = vec![
        edited("use", "enc"),
        edited("alg", "RSA-OAEP"),
        edited("alg", "HS256"),
        edited("n", &BASE64URL_NOPAD.encode(&[0xff; 128])),
        json!({"kty": "oct", "k": "c2VjcmV0"}),
        json!(7),
    ];
    assert_eq!(key_set(&keys).err(), Some(KeySetError::NoUsableKey));
    let modulus = BASE64URL_NOPAD.decode(key.jwk()["n"].as_str().unwrap().as_bytes()).unwrap();
    keys.push(with(edited("n", &BASE64.encode(&[vec![0], modulus].concat())), "d", json!("private")));
    assert_eq!(verify(&key.sign(&json!({})), &keys), Ok(()));
    assert!(!String::from_utf8(key_set(&keys).unwrap().to_json()).unwrap().contains("private"));
    assert_eq!(verify(&key.sign(&json!({})), &[edited("alg", "PS256")]), Err(TokenError::UnknownKey));

    assert_eq!(key_set(&vec![key.jwk(); 65]).err(), Some(KeySetError::TooManyKeys));
    assert_eq!(KeySet::parse(&vec![b' '; MAX_KEY_SET_BYTES + 1]).err(), Some(KeySetError::TooLarge));
    assert_eq!(KeySet::parse(b"<html>").err(), Some(KeySetError::Malformed));
}

#[test]
fn a_token_may_have_padding_and_many_groups() {
    let key = TestKey::generate("ES256", "a");
    let [header, payload] =
        [&key.header, &json!({"sub": "ab"})].map(|part| BASE64URL.encode(part.to_string().as_bytes()));
    let padded = key.sign_encoded(&format!("{header}.{payload}")) + "==";
    assert_eq!(verify(&padded, &[key.jwk()]), Ok(()), "{padded}");
    let with_groups =
        |count| key.sign(&json!({"groups": vec!["6f1ed002-ab5d-42e0-868f-9e0e5c0b6a1d"; count]}));
    assert_eq!(verify(&with_groups(500), &[key.jwk()]), Ok(()));
    assert_eq!(verify(&with_groups(2000), &[key.jwk()]), Err(TokenError::TooLarge));
}

proptest! {
    #[test]
    fn no_edited_token_verifies(at: prop::sample::Index, removed in 0..3_usize, inserted in "[ -~]{0,2}") {
        let key = TestKey::generate("EdDSA", "a");
        let token = key.sign(&json!({"sub": "a"}));
        let (mut edited, at) = (token.clone(), at.index(token.len() + 1));
        edited.replace_range(at..token.len().min(at + removed), &inserted);
        prop_assert_eq!(verify(&edited, &[key.jwk()]).is_ok(), edited == token || edited == format!("{token}=="), "{}", edited);
    }
}
