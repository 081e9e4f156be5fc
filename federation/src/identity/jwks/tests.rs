use super::*;
use sealane_core::state::{IssuerKey, SignatureAlgorithm};
use sealane_trust::jws::SignedToken;

fn keys(kid: &str) -> IssuerKeySet {
    let key = IssuerKey { kid: Some(kid.to_owned()), algorithm: SignatureAlgorithm::Es256, key: vec![4; 65] };
    Arc::new(KeySet::of_stored(&[key]))
}

fn has(kid: &'static str) -> impl Fn(&KeySet) -> bool {
    let header =
        data_encoding::BASE64URL_NOPAD.encode(format!(r#"{{"alg": "ES256", "kid": "{kid}"}}"#).as_bytes());
    let token = SignedToken::parse(&format!("{header}.e30.AAAA")).unwrap();
    move |keys| token.has_candidate_key(keys)
}

fn action_name(step: &JwksCacheAction) -> &'static str {
    match step {
        JwksCacheAction::Use(_) => "use",
        JwksCacheAction::Wait(_) => "wait",
        JwksCacheAction::Fetch => "ask",
        JwksCacheAction::GiveUp => "give up",
    }
}

#[test]
fn keys_are_refetched_when_stale_or_unknown_with_rate_limit() {
    let start = Instant::now();
    let at = |seconds| start + Duration::from_secs(seconds);
    let cached = JwksCacheEntry { keys: Some((keys("a"), start)), last_fetch: Some(start), in_flight: None };
    let table = [
        ("a", 0, "use"),
        ("a", 299, "use"),
        ("a", 300, "ask"),
        // An unknown key triggers a fetch only after the minimum interval, however often it is requested.
        ("b", 9, "use"),
        ("b", 10, "ask"),
    ];
    for (kid, seconds, expected) in table {
        assert_eq!(action_name(&cached.step(has(kid), at(seconds))), expected, "{kid} after {seconds} s");
    }
    // While the issuer is unreachable, cached keys stay valid for an hour.
    let silent = |fetched_at| JwksCacheEntry { last_fetch: Some(at(fetched_at)), ..cached.clone() };
    assert_eq!(action_name(&silent(3_595).step(has("a"), at(3_599))), "use");
    assert_eq!(action_name(&silent(3_595).step(has("a"), at(3_600))), "give up");
    assert_eq!(action_name(&silent(3_595).step(has("a"), at(3_605))), "ask");
    assert_eq!(action_name(&JwksCacheEntry::default().step(has("a"), start)), "ask");
    let flight = async { None }.boxed().shared();
    let asking = JwksCacheEntry { in_flight: Some(flight), ..cached.clone() };
    assert_eq!(action_name(&asking.step(has("a"), at(1))), "use");
    assert_eq!(action_name(&asking.step(has("b"), at(100))), "wait");
}

#[test]
fn issuer_cache_is_bounded_and_evicts_oldest() {
    let source = |n: usize| JwksSource { url: format!("https://{n:04}"), authorities: Vec::new() };
    let start = Instant::now();
    let mut entries = BTreeMap::new();
    for n in 0..1_000 {
        evict_oldest(&mut entries, &source(n));
        let last_fetch = Some(start + Duration::from_secs(n as u64));
        entries.insert(source(n), JwksCacheEntry { last_fetch, ..JwksCacheEntry::default() });
    }
    assert_eq!(entries.len(), MAX_CACHED_ISSUERS);
    assert!(entries.contains_key(&source(999)) && !entries.contains_key(&source(999 - MAX_CACHED_ISSUERS)));
    evict_oldest(&mut entries, &source(999));
    assert_eq!(entries.len(), MAX_CACHED_ISSUERS);
}
