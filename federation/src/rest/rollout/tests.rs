use super::*;
use sealane_api::agent_routes::{ObjectRollout, Obstacle, OwnObject, ReceivedObject, ReplicaRollout};

fn own(generation: u8) -> ObjectRollout {
    let travels_with = vec!["shop/cart".to_owned()];
    let (digest, generation) = ([generation; 32], generation.into());
    let own = OwnObject { generation, digest, has_content: true, obstacle: None, travels_with };
    ObjectRollout { own: Some(own), ..ObjectRollout::default() }
}

fn received(generation: u8) -> ObjectRollout {
    let received =
        ReceivedObject { service: "shop/cart".to_owned(), digest: [generation; 32], obstacle: None };
    ObjectRollout { received: vec![received], ..ObjectRollout::default() }
}

/// `west` has the object and `east` imports its service. The agent of `far`, which does not, is gone.
fn facts(west: Vec<ObjectRollout>, east: Vec<ObjectRollout>) -> RolloutFacts {
    let report = |(name, objects): (&str, Vec<ObjectRollout>)| {
        let replica = |object| {
            let revision = "1.7".to_owned();
            RouteAnswer::Rollout(ReplicaRollout {
                revision,
                proxies: 2,
                objects: vec![object],
                ..Default::default()
            })
        };
        let answers = if objects.is_empty() {
            Err("gone".to_owned())
        } else {
            Ok(objects.into_iter().map(replica).collect())
        };
        (name.parse().unwrap(), ClusterReport::new(answers, 1, LaggingProxies::default()))
    };
    RolloutFacts {
        reports: [("west", west), ("east", east), ("far", Vec::new())].map(report).into(),
        receivers: [("shop/cart".to_owned(), ("west".parse().unwrap(), vec!["east".parse().unwrap()]))]
            .into(),
        silent_exporters: [("far".parse().unwrap(), ["blog".to_owned()].into())].into(),
        source: None,
        generation: None,
        stores_routes: true,
    }
}

fn lines(checks: Vec<api::routes::RolloutCheck>) -> String {
    let line = |c: api::routes::RolloutCheck| {
        format!("{} {:?} {}", c.cluster.unwrap_or_default(), c.state, c.reason.unwrap_or_default())
            .trim()
            .to_owned()
    };
    checks.into_iter().map(line).collect::<Vec<_>>().join(" | ")
}

fn verdict(facts: RolloutFacts) -> String {
    lines(facts.check_object(0, &named("httproute/shop/canary").unwrap()))
}

#[test]
fn object_is_in_force_only_when_every_replica_and_proxy_has_its_newest_version() {
    let mut slow = received(2);
    slow.lagging.push("shop/web-0".to_owned(), "slow".to_owned());
    let cases = [
        (vec![own(2)], vec![received(2)], "west InForce | east InForce"),
        (
            vec![own(2)],
            vec![received(2), received(1)],
            "west InForce | east Pending its agent has another version",
        ),
        (vec![own(2)], vec![received(2), slow], "west InForce | east Pending not every proxy has applied it"),
        (vec![own(2)], vec![], "west InForce | east Pending gone"),
        (
            vec![own(1), own(2)],
            vec![received(2)],
            "west Pending the replicas of its agent differ | east InForce",
        ),
        (vec![], vec![received(2)], "Pending no cluster reports it; far: gone; west: gone"),
    ];
    for (west, east, expected) in cases {
        assert_eq!(verdict(facts(west, east)), expected);
    }
}

#[test]
fn a_silent_cluster_that_exports_from_the_namespace_may_have_the_object() {
    let silent_exporters = [("far".parse().unwrap(), ["shop".to_owned()].into())].into();
    let facts = RolloutFacts { silent_exporters, ..facts(vec![own(1)], vec![received(1)]) };
    assert_eq!(verdict(facts), "far Pending gone | west InForce | east InForce");
}

#[test]
fn only_the_requested_version_can_be_rejected() {
    let mut invalid = own(1);
    invalid.own.as_mut().unwrap().obstacle =
        Some(Obstacle { state: RolloutState::Rejected, reason: "bad".into() });
    let rejected = invalid.clone();
    let invalid = || facts(vec![invalid.clone()], vec![received(1)]);
    assert_eq!(verdict(invalid()), "west Rejected bad | east InForce");
    let mut same = received(1);
    same.received[0].obstacle = Some(Obstacle { state: RolloutState::Pending, reason: "bad".into() });
    assert_eq!(verdict(facts(vec![rejected], vec![same])), "west Rejected bad | east Rejected bad");
    assert_eq!(
        verdict(RolloutFacts { generation: Some(2), ..invalid() }),
        "west Pending its agent has generation 1"
    );
    assert_eq!(
        verdict(RolloutFacts { source: "east".parse().ok(), ..invalid() }),
        "east Pending its agent does not have it"
    );
    let unraised = RolloutFacts { stores_routes: false, ..facts(vec![own(1)], vec![received(1)]) };
    assert!(verdict(unraised).starts_with("west Rejected routes cannot be federation-wide before"));
}

#[test]
fn revision_must_reach_every_cluster() {
    let check =
        |revision: &str| lines(facts(vec![own(1)], vec![own(1)]).check_revision(revision.parse().unwrap()));
    assert_eq!(check("1.7"), "east InForce | far Pending gone | west InForce");
    assert!(check("1.10").starts_with("east Pending its agent has revision 1.7"));
}

#[test]
fn malformed_requests_are_refused() {
    for name in [
        "cart",
        "shop/cart",
        "service/shop/cart",
        "httproute/Shop/cart",
        "httproute/shop/",
        "httproute/a/b/c",
    ] {
        assert!(named(name).is_err(), "{name}");
    }
    let file =
        |text: &str| documents(&RolloutRequest { manifests: Some(text.to_owned()), ..Default::default() });
    for foreign in [
        "kind: Service",
        "{apiVersion: gateway.kgateway.dev/v1, kind: TrafficPolicy, metadata: {name: a}, spec: {}}",
    ] {
        assert!(file(foreign).unwrap_err().starts_with("the file has no route"), "{foreign}");
    }
    assert_eq!(file("kind: TCPRoute\nmetadata: {name: db}").unwrap_err(), "TCPRoute db has no spec");
    let list = file("kind: List\nitems: [{kind: TCPRoute, metadata: {name: db}, spec: {}}]").unwrap();
    assert_eq!(list[0].to_string(), "TCPRoute default/db");
    assert!(documents(&RolloutRequest::default()).is_err());
}

#[test]
fn a_route_of_a_gateway_is_skipped_unless_an_agent_has_that_gateway() {
    let route = "{kind: HTTPRoute, metadata: {name: a}, spec: {parentRefs: [{name: ingress}]}}";
    let (objects, manifests) = (vec!["httproute/shop/cart".to_owned()], Some(route.to_owned()));
    let both = documents(&RolloutRequest { objects, manifests, ..Default::default() }).unwrap();
    for (gateway, beside_another, alone) in [
        (GatewayController::NotApplicable, 1, None),
        (GatewayController::Other, 1, None),
        (GatewayController::Missing, 1, Some(Some(ObjectAbsence::GatewayNotFound))),
        (GatewayController::Unknown, 1, Some(None)),
        (GatewayController::Sealane, 2, Some(None)),
    ] {
        assert_eq!(
            checked_positions(&both, &[GatewayController::NotApplicable, gateway]).len(),
            beside_another
        );
        let facts = facts(vec![ObjectRollout::default()], vec![ObjectRollout::default()]);
        let checks = check_documents(&facts, &both[1..], &[gateway]).ok();
        assert_eq!(checks.map(|checks| checks[0].absence), alone, "{gateway:?}");
    }
    let silent = [(ClusterId(1), Err("no answer".to_owned()))].into();
    assert_eq!(gateway_controller(&silent, 0), GatewayController::Unknown);
}

#[test]
fn object_is_absent_only_if_every_agent_that_could_have_it_says_so() {
    use api::routes::ObjectAbsence::{CrdNotInstalled, NotFound};
    let lacking = |absence| vec![ObjectRollout { absence, ..ObjectRollout::default() }];
    for (east, source, expected) in [
        (lacking(Some(CrdNotInstalled)), None, Some(CrdNotInstalled)),
        (lacking(Some(NotFound)), None, Some(NotFound)),
        (lacking(None), None, None),
        (vec![own(1)], None, None),
        (vec![], None, None),
        (vec![], "west".parse().ok(), Some(CrdNotInstalled)),
    ] {
        let mut facts = RolloutFacts { source, ..facts(lacking(Some(CrdNotInstalled)), east) };
        facts.reports.retain(|cluster, _| cluster.as_str() != "far");
        assert_eq!(facts.check_object(0, &named("httproute/shop/canary").unwrap())[0].absence, expected);
    }
}
