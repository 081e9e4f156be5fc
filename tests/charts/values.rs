//! Tests of which values the charts accept and reject.

use super::{helm_available, parsed_subcommand};
use anyhow::{Context, Result, bail};
use sealane_tests::charts::{containers, objects, render};

#[test]
fn unknown_values_are_rejected_by_name() -> Result<()> {
    if !helm_available("unknown_values_are_rejected_by_name") {
        return Ok(());
    }
    let refused = [
        ("sealane-crds", "mcs.instal=auto", "instal"),
        ("sealane-crds", "mcs.install=sometimes", "/mcs/install"),
        ("sealane-federation", "servers.replicas=2", "/servers/replicas"),
        ("sealane-federation", "servers.replica=3", "replica"),
        ("sealane-federation", "servers.addresses[0].grpc=here", "/servers/addresses/0"),
        (
            "sealane-federation",
            "servers.addresses[0].grpc=a:1,servers.addresses[0].status=a:2",
            "1 entries for 3 servers",
        ),
        ("sealane-federation", "external.enabled=true", "needs servers.addresses"),
        ("sealane-federation", "image.digest=sha256:abc", "/image/digest"),
        ("sealane-federation", "backup.enabled=true", "backup.enabled needs backup.destination"),
        ("sealane-federation", "backup.destination=/var/backups", "/backup/destination"),
        ("sealane-federation", "backup.keep=0", "/backup/keep"),
        ("sealane-federation", "backup.schedule=often", "/backup/schedule"),
        ("sealane-cluster", "agent.replicas=0", "/agent/replicas"),
        ("sealane-cluster", "agents.replicas=2", "agents"),
        ("sealane-cluster", "agent.persistence.size=big", "/agent/persistence/size"),
        ("sealane-cluster", "cluster.gatewayAddresses={nowhere}", "/cluster/gatewayAddresses/0"),
        ("sealane-cluster", "injection.unknownDestinations=drop", "/injection/unknownDestinations"),
        ("sealane-cluster", "join.method=oidc", "/join/method"),
        ("sealane-cluster", "join.method=serviceAccount", "/join/federation"),
        ("sealane-cluster", "join.servers={nowhere}", "/join/servers/0"),
        ("sealane-cluster", "join.tokenExpirationSeconds=60", "/join/tokenExpirationSeconds"),
        ("sealane-cluster", "gateway.service.type=Tunnel", "/gateway/service/type"),
        ("sealane-cluster", "gateway.service.port=0", "/gateway/service/port"),
        ("sealane-cluster", "agent.resources.request.cpu=1", "request"),
    ];
    assert_rejected_with_message(&refused)
}

/// The charts reject values that would crash-loop the pod because the program rejects them, and values that would have no
/// effect.
#[test]
fn invalid_values_are_rejected_by_name() -> Result<()> {
    if !helm_available("invalid_values_are_rejected_by_name") {
        return Ok(());
    }
    assert_rejected_with_message(&REFUSED_OF_FEDERATION)?;
    assert_rejected_with_message(&REFUSED_OF_CLUSTER)
}

/// The error for reserved label and annotation keys.
const RESERVED_KEY_MESSAGE: &str = "this key is reserved: choose another one";

const REFUSED_OF_FEDERATION: [(&str, &str, &str); 14] = [
    ("sealane-federation", "servers.certificateTtl=1w", "/servers/certificateTtl"),
    ("sealane-federation", "servers.certificateTtl=1s", "servers.certificateTtl is 1s: give 2s to 7d"),
    ("sealane-federation", "servers.certificateTtl=169h", "servers.certificateTtl is 169h: give 2s to 7d"),
    ("sealane-federation", "servers.log=verbose", "/servers/log"),
    ("sealane-federation", "servers.log=info\\,sealane_federation=loud", "/servers/log"),
    ("sealane-federation", "servers.logFormat=xml", "/servers/logFormat"),
    ("sealane-federation", "servers.listenAddress=999.0.0.1", "/servers/listenAddress"),
    (
        "sealane-federation",
        "servers.listenAddress=[:::]",
        "servers.listenAddress: \"[:::]\" is no IPv6 address",
    ),
    ("sealane-federation", "external.nodePorts[0].grpc=70000", "/external/nodePorts/0/grpc"),
    (
        "sealane-federation",
        "servers.replicas=1,servers.addresses[0].grpc=a:70000,servers.addresses[0].status=a:2",
        "/servers/addresses/0/grpc",
    ),
    (
        "sealane-federation",
        "servers.replicas=1,servers.addresses[0].grpc=0.0.0.0:1,servers.addresses[0].status=a:2",
        "servers.addresses: \"0.0.0.0:1\" is no address that others can dial",
    ),
    (
        "sealane-federation",
        "servers.replicas=1,servers.addresses[0].grpc=a:1,servers.addresses[0].status=[fd00:::1]:2",
        "servers.addresses: \"[fd00:::1]:2\" is no IPv6 address",
    ),
    (
        "sealane-federation",
        "servers.replicas=1,servers.addresses[0].grpc=a:1,servers.addresses[0].status=a:1",
        "servers.addresses: a:1 is given twice",
    ),
    ("sealane-federation", "federation.trustDomain=Sealane", "/federation/trustDomain"),
];

const REFUSED_OF_CLUSTER: [(&str, &str, &str); 28] = [
    ("sealane-cluster", "derivedServices.labels.sealane\\.dev/x=a", RESERVED_KEY_MESSAGE),
    ("sealane-cluster", "derivedServices.labels.app\\.kubernetes\\.io/managed-by=a", RESERVED_KEY_MESSAGE),
    ("sealane-cluster", "derivedServices.annotations.service\\.kubernetes\\.io/x=a", RESERVED_KEY_MESSAGE),
    (
        "sealane-cluster",
        "derivedServices.annotations.argocd\\.argoproj\\.io/instance=a",
        RESERVED_KEY_MESSAGE,
    ),
    ("sealane-cluster", "derivedServices.labels.a/b/c=a", "additional properties 'a/b/c' not allowed"),
    ("sealane-cluster", "derivedServices.labels.owner=a b", "/derivedServices/labels/owner"),
    ("sealane-cluster", "cluster.traffic=everywhere", "/cluster/traffic"),
    ("sealane-cluster", "cluster.interestSelector=team in (a)", "/cluster/interestSelector"),
    ("sealane-cluster", "cluster.interestSelector=team!=a", "/cluster/interestSelector"),
    ("sealane-cluster", "cluster.interestSelector=team==a", "/cluster/interestSelector"),
    ("sealane-cluster", "cluster.network=Flat", "/cluster/network"),
    ("sealane-cluster", "cluster.network=flat-", "/cluster/network"),
    ("sealane-cluster", "cluster.region=my region", "/cluster/region"),
    ("sealane-cluster", "agent.log=verbose", "/agent/log"),
    ("sealane-cluster", "agent.logFormat=xml", "/agent/logFormat"),
    ("sealane-cluster", "agent.listenAddress=localhost", "/agent/listenAddress"),
    ("sealane-cluster", "agent.listenAddress=[fd00:]", "agent.listenAddress: \"[fd00:]\" is no IPv6 address"),
    ("sealane-cluster", "gateway.log=info\\,", "/gateway/log"),
    ("sealane-cluster", "gateway.listenAddress=1.2.3", "/gateway/listenAddress"),
    ("sealane-cluster", "gateway.replicas=0", "/gateway/replicas"),
    ("sealane-cluster", "agent.jwksAllowedRanges={10.0.0.1}", "/agent/jwksAllowedRanges/0"),
    ("sealane-cluster", "gateway.proxyProtocolFrom={10.0.0.0/33}", "/gateway/proxyProtocolFrom/0"),
    (
        "sealane-cluster",
        "gateway.proxyProtocolFrom={fd00:/8}",
        "gateway.proxyProtocolFrom: \"fd00:/8\" is no range of IPv6 addresses",
    ),
    ("sealane-cluster", "cluster.gatewayAddresses={gw.example.org:65536}", "/cluster/gatewayAddresses/0"),
    ("sealane-cluster", "cluster.gatewayAddresses={GW.example.org:15443}", "/cluster/gatewayAddresses/0"),
    (
        "sealane-cluster",
        "cluster.gatewayAddresses={[::]:15443}",
        "\"[::]:15443\" is no address that others can dial",
    ),
    ("sealane-cluster", "cluster.gatewayAddresses={[1:2]:15443}", "\"[1:2]:15443\" is no IPv6 address"),
    ("sealane-cluster", "join.servers={a:99999}", "/join/servers/0"),
];

fn assert_rejected_with_message(refused: &[(&str, &str, &str)]) -> Result<()> {
    for (chart, value, expected) in refused {
        let Err(error) = render(chart, None, &[value]) else { bail!("{chart} takes {value}") };
        // Remove the input value from Helm's error, or the expected text would always match.
        let error = format!("{error:#}").replace(value, "");
        assert!(error.contains(expected), "{chart} {value}: {error}");
    }
    Ok(())
}

/// Boundary values that the charts accept must be accepted by the program too.
#[test]
fn accepted_values_are_valid_for_the_program() -> Result<()> {
    if !helm_available("accepted_values_are_valid_for_the_program") {
        return Ok(());
    }
    let accepted = [
        ("sealane-federation", "servers.certificateTtl=2s"),
        ("sealane-federation", "servers.certificateTtl=10080m"),
        ("sealane-federation", "servers.listenAddress=[::]"),
        ("sealane-federation", "servers.log=warn\\,sealane_federation::rest=debug\\,raft=off"),
        (
            "sealane-federation",
            "servers.replicas=1,servers.addresses[0].grpc=[fd00::1]:65535,servers.addresses[0].status=a.b:1",
        ),
        (
            "sealane-federation",
            "backup.enabled=true,backup.destination=azblob://acme/safe/a,restore.from=gs://safe,backup.metadataCredentials=true",
        ),
        ("sealane-cluster", "cluster.interestSelector=example.org/team=a\\, mesh\\,b="),
        ("sealane-federation", "restore.from=-"),
        ("sealane-cluster", "cluster.network=a.b_c-9"),
        ("sealane-cluster", "derivedServices.labels.app\\.kubernetes\\.io/part-of=a_b"),
        ("sealane-cluster", "derivedServices.labels.owner="),
        ("sealane-cluster", "derivedServices.annotations.Example\\.org/note=a = b"),
        ("sealane-cluster", "cluster.zone=eu-1A"),
        ("sealane-cluster", "gateway.enabled=true"),
        ("sealane-cluster", "agent.listenAddress=[1:2:3:4:5:6:7:8]"),
        ("sealane-cluster", "agent.log=INFO\\,sealane_agent[serve]=trace"),
        (
            "sealane-cluster",
            "gateway.enabled=true,cluster.gatewayAddresses={gw.example.org:1,[fd00::]:65535,192.0.2.1:60000}",
        ),
        (
            "sealane-cluster",
            "gateway.enabled=true,gateway.service.type=ClusterIP,gateway.proxyProtocolFrom={10.0.0.0/8,fd00::/128}",
        ),
    ];
    for (chart, value) in accepted {
        for object in objects(&render(chart, None, &[value]).with_context(|| value.to_owned())?)? {
            for container in containers(&object) {
                parsed_subcommand(container, &object).with_context(|| format!("{chart} {value}"))?;
            }
        }
    }
    Ok(())
}

#[test]
fn a_cluster_can_opt_out_of_sharing_its_routes_and_policies() -> Result<()> {
    if helm_available("a_cluster_can_opt_out_of_sharing_its_routes_and_policies") {
        let rendered = render("sealane-cluster", None, &["telemetry.configDetails=false"])?;
        assert!(rendered.contains("- --no-config-details\n"));
    }
    Ok(())
}

#[test]
fn only_a_restore_from_a_file_opens_standard_input() -> Result<()> {
    if !helm_available("only_a_restore_from_a_file_opens_standard_input") {
        return Ok(());
    }
    for (value, expected) in [("restore.from=-", true), ("restore.from=s3://safe", false)] {
        let all = objects(&render("sealane-federation", None, &[value])?)?;
        let servers = all.iter().find(|object| object["kind"] == "StatefulSet").context("no StatefulSet")?;
        let enter = &servers["spec"]["template"]["spec"]["initContainers"][0];
        assert_eq!([enter["stdin"] == true, enter["stdinOnce"] == true], [expected; 2], "{value}");
    }
    Ok(())
}
