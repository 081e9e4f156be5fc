//! Tests imports from other networks against a real API server. Their EndpointSlices record the assigned gateway ports, and
//! have this cluster's gateways as endpoints.

use super::*;
use sealane_core::model::endpoint::{GatewayAddress, GatewayHost};

/// The address of one of this cluster's gateways.
const GATEWAY: &str = "10.1.0.8";

/// An import that west exports from another network, with one endpoint.
fn remote_import(name: &str, service_type: ServiceType) -> Import {
    let endpoint = EndpointId::parse(&format!("e-{}", "a".repeat(13))).unwrap();
    let path = CandidateRoute::Gateway {
        address: GatewayAddress { host: GatewayHost::Ip([192, 0, 2, 1].into()), port: 15_443 },
        locality: Locality::default(),
        weights: BTreeMap::from([("http".parse().unwrap(), 1)]),
        milli_weights: BTreeMap::new(),
        identities: BTreeSet::new(),
        answered: BTreeMap::new(),
        endpoints: vec![(endpoint, Some("web-0".parse().unwrap()))],
    };
    let candidate = Candidate { draining: false, cluster: "west".parse().unwrap(), tier: Tier::Remote, path };
    Import { service_type, candidates: vec![candidate], ..import(name, &[]) }
}

#[test]
fn remote_imports_route_through_gateways_and_survive_a_sink_restart() {
    let name = "remote_imports_route_through_gateways_and_survive_a_sink_restart";
    with_plane(name, async |lab| {
        let mut fixture = SinkFixture::new(lab, 27).await?;
        let (web, pets) =
            (remote_import("web", ServiceType::ClusterSetIp), remote_import("pets", ServiceType::Headless));
        fixture.set_imports(&[web.clone(), pets.clone()]);
        let mut ports = fixture.gateway_ports.subscribe();
        let assigned = ports.wait_for(|ports| ports.len() == 2).await?.clone();
        let open: BTreeSet<u16> = assigned.values().copied().collect();
        let listening = Arc::new(OpenGatewayPorts::from([(GATEWAY.parse()?, open)]));
        fixture.listening.send_replace(listening.clone());
        // The headless import's name resolves to the address of a local Service, which routes to the gateway.
        let found = fixture.ready("pets").await?;
        assert_eq!(found["spec"]["ips"], Value::Null);
        let slices = async |label: &str| -> Result<Vec<Value>> {
            let question = ["get", "endpointslices", "--namespace=shop", "-l", label, "-ojson"];
            let list: Value = serde_json::from_str(&fixture.plane.kubectl(&question).await?)?;
            Ok(list["items"].as_array().context("items")?.clone())
        };
        let named = slices("multicluster.kubernetes.io/service-name=pets").await?;
        assert_eq!((named.len(), &named[0]["endpoints"][0]["hostname"]), (1, &json!("web-0")), "{named:?}");
        let service = fixture.get("services").await?;
        let addresses: Vec<&Value> =
            service["items"].as_array().context("items")?.iter().map(|s| &s["spec"]["clusterIP"]).collect();
        assert!(addresses.contains(&&named[0]["endpoints"][0]["addresses"][0]), "{named:?} {addresses:?}");
        until_true("the gateway serves the other import", WAIT_TIMEOUT, async || {
            let served = slices("multicluster.kubernetes.io/service-name=web").await?;
            Ok(served.len() == 1 && served[0]["endpoints"][0]["addresses"] == json!([GATEWAY]))
        })
        .await?;
        fixture.ready("web").await?;

        // A restarted reconciler knows no gateways at first, and must not rewrite any object because of that.
        let before = fixture.versions().await?;
        fixture.stop().await?;
        fixture.listening.send_replace(Arc::default());
        fixture.start().await?;
        fixture.listening.send_replace(listening);
        fixture.set_imports(&[web, pets, import("third", &["10.2.0.4"])]);
        fixture.ready("third").await?;
        let mut after = fixture.versions().await?;
        after.retain(|name, _| before.contains_key(name));
        assert_eq!(before, after);
        assert_eq!(*fixture.gateway_ports.borrow(), assigned);
        Ok(())
    });
}
