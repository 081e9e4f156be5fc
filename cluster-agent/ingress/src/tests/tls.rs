use super::*;
use crate::output::Certificate;
use data_encoding::BASE64;
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_RSA_SHA256, SignatureAlgorithm};
use sealane_ingress::config::{BackendRoots, BackendTls};
use sealane_route::table::Backend;

const HTTPS: &str = "{name: tls, port: 443, protocol: HTTPS, tls: {certificateRefs: [{name: site}]}}";

struct Pem {
    certificate: String,
    key: String,
}

/// The certificate has expired, which must not matter.
fn generate(algorithm: &'static SignatureAlgorithm) -> Pem {
    let key = KeyPair::generate_for(algorithm).unwrap();
    let mut parameters = CertificateParams::new(vec!["shop.test".to_owned()]).unwrap();
    parameters.not_after = rcgen::date_time_ymd(2000, 1, 1);
    Pem { certificate: parameters.self_signed(&key).unwrap().pem(), key: key.serialize_pem() }
}

/// An X.509 version 1 certificate, from `openssl x509 -req` without extensions.
const VERSION_1: &str = "-----BEGIN CERTIFICATE-----
MIIBITCByQIUN//YJzKwFaFbK7aTPvlcWlrWQBMwCgYIKoZIzj0EAwIwFDESMBAG
A1UEAwwJc2hvcC50ZXN0MB4XDTI3MDEwMTE2MjE1MFoXDTI3MDEzMTE2MjE1MFow
FDESMBAGA1UEAwwJc2hvcC50ZXN0MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAE
IZ8CuVTwM6gdwkKvfrUeC4o7b8s1zRII8sfDzLJ70Q1t575jgzOe4qjYBUFPtR/X
HBsP39PwKMywcApUIYpclTAKBggqhkjOPQQDAgNHADBEAiAVwYHIlHYI7MPmQGDt
jEZWzG7Y/HtlBGaCKlV0CHkRbwIgC5kG2Y8JP1gTsZ3G2XaxVeqv5wxdq38jcyzr
Qdta0pg=
-----END CERTIFICATE-----";

fn secret(certificate: &str, key: &str) -> Value {
    json!({"data": {"tls.crt": BASE64.encode(certificate.as_bytes())}, "stringData": {"tls.key": key}})
}

/// A cluster with the Secrets `shop/site` and `other/site`, and the ConfigMap `shop/ca`.
fn cluster(listeners: &str, rest: &str) -> Cluster {
    let (mut cluster, pem) = (Cluster::new(listeners, rest), generate(&PKCS_ECDSA_P256_SHA256));
    for name in ["site", "other/site"] {
        cluster.set(IngressKind::Secret, name, secret(&pem.certificate, &pem.key));
    }
    cluster.set_config_map("ca", "ca.crt", &pem.certificate);
    cluster
}

#[test]
fn a_bad_renewal_keeps_the_last_valid_certificate_until_the_secret_is_deleted() {
    let [rsa, ecdsa] = [&PKCS_RSA_SHA256, &PKCS_ECDSA_P256_SHA256].map(generate);
    for (renewal, message) in [
        (secret(&rsa.certificate, &ecdsa.key), "tls.key: the private key does not match"),
        (secret(&ecdsa.certificate, &ecdsa.key[..120]), "tls.key: there is no"),
        (secret(&ecdsa.key, &ecdsa.certificate), "tls.crt: "),
        (secret(VERSION_1, &ecdsa.key), "tls.key: the private key does not match"),
        (json!({"data": {"tls.crt": "", "tls.key": ecdsa.key}}), "tls.key: is not base64"),
        (json!({"type": "kubernetes.io/tls"}), "tls.crt: is missing"),
    ] {
        let mut cluster = Cluster::new(HTTPS, "");
        cluster.set(IngressKind::Secret, "site", secret(&rsa.certificate, &rsa.key));
        let valid = cluster.gateway();
        let Certificate::Valid(key) = &*valid.certificates["shop/site"] else { panic!("{valid:?}") };
        assert_eq!(key.not_after, Millis(946_684_800_000));

        cluster.set(IngressKind::Secret, "site", renewal.clone());
        assert_eq!(cluster.listener_summary(0), "!ResolvedRefs:InvalidCertificateRef");
        assert_eq!(cluster.gateway(), valid);
        let printed = format!("{:?} {:?}", cluster.status(), cluster.objects);
        assert!(printed.contains(message) && !printed.contains(&ecdsa.key[40..60]), "{printed}");

        cluster.objects.remove(IngressKind::Secret, &name("site"));
        assert!(cluster.gateway().certificates.is_empty());
        cluster.set(IngressKind::Secret, "site", renewal);
        assert_eq!(*cluster.gateway().certificates["shop/site"], Certificate::Invalid);
        assert_eq!(cluster.listener_summary(0), "!ResolvedRefs:InvalidCertificateRef !Programmed:Invalid");
    }
}

#[test]
fn a_key_in_another_namespace_needs_a_grant_for_the_listeners_owner() {
    let mut cluster = cluster(&HTTPS.replace("name: site", "name: site, namespace: other"), "");
    for (grant, keys) in
        [("Gateway shop to Secret other/site", 1), ("ListenerSet shop to Secret other/site", 0)]
    {
        cluster.facts.grants = vec![grant];
        let gateway = cluster.gateway();
        assert_eq!(
            (gateway.certificates.len(), gateway.config.listeners[0].certificates.len()),
            (keys, keys)
        );
    }
}

#[test]
fn listeners_with_common_names_are_marked() {
    let wider = "{name: b, port: 443, protocol: TLS, hostname: '*.test', tls: {mode: Passthrough}}";
    for (hostname, expected) in [("a.test", "OverlappingTLSConfig:OverlappingHostnames"), ("a.example", "")] {
        let named = HTTPS.replace("port:", &format!("hostname: {hostname}, port:"));
        let mut cluster = cluster(&format!("{named}, {wider}"), "");
        assert_eq!([0, 1].map(|at| cluster.listener_summary(at)), [expected; 2]);
    }
}

#[test]
fn client_validation_is_chosen_by_port_and_fails_closed() {
    for (reference, reason) in [
        ("{name: missing}", "InvalidCACertificateRef"),
        ("{name: ca, kind: Service}", "InvalidCACertificateKind"),
        ("{name: ca, namespace: other}", "RefNotPermitted"),
    ] {
        let tls = "tls: {frontend: {default: {validation: {caCertificateRefs: [REF]}}, perPort: [
            {port: 1, tls: {validation: {caCertificateRefs: [{name: ca}], mode: AllowInsecureFallback}}}]}}";
        let listeners = format!("{HTTPS}, {}, {HTTP}", HTTPS.replace("tls, port: 443", "b, port: 1"));
        let mut cluster = cluster(&listeners, &tls.replace("REF", reference));
        let refused =
            format!("!Accepted:NoValidCACertificate !ResolvedRefs:{reason} !Programmed:NoValidCACertificate");
        assert_eq!([0, 1, 2].map(|at| cluster.listener_summary(at)), [refused.as_str(), "", ""]);
        let listeners = cluster.gateway().config.listeners.clone();
        assert!(listeners[0].certificates.is_empty());
        assert!(listeners[1].client_validation.as_ref().unwrap().is_optional);
        assert_eq!(cluster.status().conditions[3].kind, "InsecureFrontendValidationMode");
    }
}

fn set_policy(cluster: &mut Cluster, name: &str, target: &str, validation: &str) -> String {
    let spec = format!(
        "targetRefs: [{{kind: Service, name: cart, {target}}}], validation: {{hostname: a, {validation}}}"
    );
    cluster.set_route(ObjectKind::HttpRoute, "cart", TO_CART);
    cluster.set_spec(IngressKind::BackendTlsPolicy, name, &spec);
    summary(&cluster.status_of(IngressKind::BackendTlsPolicy, name).ancestors[0].conditions)
}

fn backend_tls(cluster: &mut Cluster, port: u16) -> BackendTls {
    cluster.gateway().backend_tls.values().next().unwrap()[&port].clone()
}

#[test]
fn the_oldest_and_most_specific_backend_policy_applies() {
    let mut cluster = cluster(HTTP, "tls: {backend: {clientCertificateRef: {name: site}}}");
    let system = "wellKnownCACertificates: System";
    let given = "caCertificateRefs: [{name: ca}], subjectAltNames: [{type: URI, uri: 'spiffe://a/b'}]";
    assert_eq!(set_policy(&mut cluster, "old", "", system), "");
    assert_eq!(set_policy(&mut cluster, "new", "", given), "!Accepted:Conflicted");
    assert_eq!(set_policy(&mut cluster, "port", "sectionName: https", given), "");
    assert_eq!(set_policy(&mut cluster, "typo", "sectionName: htps", given), "!Accepted:TargetNotFound");
    assert_eq!(backend_tls(&mut cluster, 80).roots, BackendRoots::System);
    let tls = backend_tls(&mut cluster, 443);
    assert!(matches!(tls.roots, BackendRoots::Given(_)));
    assert_eq!(tls.uris, ["spiffe://a/b"]);
    assert!(cluster.gateway().certificates.contains_key(&tls.client_certificate.unwrap()));
    cluster.objects.remove(IngressKind::Secret, &name("site"));
    assert_eq!(summary(&cluster.status().conditions), "!ResolvedRefs:InvalidClientCertificateRef");
}

#[test]
fn an_invalid_backend_policy_never_allows_plaintext() {
    for (validation, expected) in [
        ("", "Invalid"),
        ("caCertificateRef: []", "Invalid"),
        ("caCertificateRefs: [{name: x}]", "NoValidCACertificate !ResolvedRefs:InvalidCACertificateRef"),
        ("caCertificateRefs: [{name: ca, kind: Pod}]", "NoValidCACertificate !ResolvedRefs:InvalidKind"),
    ] {
        let mut cluster = cluster(HTTP, "");
        assert_eq!(set_policy(&mut cluster, "a", "", validation), format!("!Accepted:{expected}"));
        assert_eq!(backend_tls(&mut cluster, 80).roots, BackendRoots::Invalid);
    }
}

#[test]
fn a_backend_policy_for_an_import_makes_that_backend_fail() {
    let mut cluster = Cluster::new(HTTP, "");
    let import = "group: multicluster.x-k8s.io, kind: ServiceImport, name: cart";
    let backends = format!("{{{import}, port: 443}}, {{{import}, port: 80}}, {{name: cart, port: 443}}");
    let route =
        cluster.set_route(ObjectKind::HttpRoute, "cart", &format!("rules: [{{backendRefs: [{backends}]}}]"));
    let before = cluster.gateway();
    let validation = "validation: {hostname: a, wellKnownCACertificates: System}";
    for (section, expected) in [(", sectionName: https", [true, false, false]), ("", [true, true, false])] {
        let spec = format!("targetRefs: [{{{import}{section}}}], {validation}");
        cluster.set_spec(IngressKind::BackendTlsPolicy, "a", &spec);
        let gateway = cluster.gateway();
        let rule = &gateway.virtual_hosts.values().next().unwrap().tables[0].rules[0];
        let failing = rule.backends.iter().map(|to| matches!(to.backend, Backend::Invalid(_)));
        assert_eq!(Vec::from_iter(failing), expected);
        assert_eq!(cluster.route_summary(&route), ["!ResolvedRefs:UnsupportedProtocol"]);
        let status = cluster.status_of(IngressKind::BackendTlsPolicy, "a");
        assert_eq!(summary(&status.ancestors[0].conditions), "!Accepted:Invalid");
    }
    cluster.objects.remove(IngressKind::BackendTlsPolicy, &name("a"));
    assert_eq!(cluster.gateway(), before);
}
