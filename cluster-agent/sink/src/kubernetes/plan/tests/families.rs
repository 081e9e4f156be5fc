//! Tests for the IP families of the cluster, an import and its endpoints.

use super::*;

#[test]
fn an_address_that_an_import_has_is_never_taken_away() {
    let mut api = InMemoryApiServer::default();
    let dual = PlanContext { families: vec![V4, V6], ..setting() };
    let of = |families: &[IpFamily]| {
        let families = families.to_vec();
        sources(move |web| web.ip_families = families)
    };
    let import = key(SinkKind::Import, "web");
    let spec = |api: &InMemoryApiServer| {
        (api.objects[&import]["spec"]["ips"].clone(), api.objects[&import]["spec"]["ipFamilies"].clone())
    };
    let derived = key(SinkKind::Service, &derived::name(&name("shop/web")));
    settle(&mut api, &of(&[V6]), &dual, &mut WriteFeedback::default());
    assert_eq!(spec(&api), (json!(["fd00::1"]), json!(["IPv6"])));
    let uid = api.objects[&derived]["metadata"]["uid"].clone();
    // The oldest export's IP families change, but the derived Service keeps its existing addresses, in the same order.
    let both = (json!(["fd00::1", "10.96.0.2"]), json!(["IPv6", "IPv4"]));
    let steps: [&[IpFamily]; 5] = [&[V4, V6], &[V6, V4], &[V6], &[V4], &[]];
    for families in steps {
        settle(&mut api, &of(families), &dual, &mut WriteFeedback::default());
        assert_eq!(spec(&api), both, "{families:?}");
    }
    assert_eq!(api.objects[&derived]["metadata"]["uid"], uid, "it was not made anew");
    api.objects.remove(&derived);
    settle(&mut api, &of(&[V4]), &dual, &mut WriteFeedback::default());
    assert_eq!(spec(&api), both, "nor are the addresses others once it was removed");

    let ready = |api: &InMemoryApiServer| {
        let ready = api.objects[&import]["status"]["conditions"][0].clone();
        [ready["status"].clone(), ready["reason"].clone()]
    };
    let mut api = InMemoryApiServer::default();
    settle(&mut api, &of(&[V4]), &setting(), &mut WriteFeedback::default());
    assert_eq!(ready(&api), [json!("True"), json!("Ready")]);
    let steps = settle(&mut api, &of(&[V6]), &setting(), &mut WriteFeedback::default());
    assert!(steps.contains(&"tell IPFamilyNotSupported".to_owned()), "{steps:?}");
    assert_eq!(ready(&api), [json!("False"), json!("IPFamilyNotSupported")]);
    assert_eq!(spec(&api), (json!(["10.96.0.1"]), json!(["IPv4"])), "it stays though it leads nowhere now");
    settle(&mut api, &of(&[V6, V4]), &setting(), &mut WriteFeedback::default());
    assert_eq!(ready(&api), [json!("True"), json!("Ready")]);
    assert_eq!(spec(&api), (json!(["10.96.0.1"]), json!(["IPv4"])));
}

#[test]
fn an_import_without_a_family_of_this_cluster_has_no_address() {
    let mut api = InMemoryApiServer::default();
    let steps = settle(
        &mut api,
        &sources(|web| web.ip_families = vec![V6]),
        &setting(),
        &mut WriteFeedback::default(),
    );
    assert_eq!(
        steps,
        ["make ServiceImport", "apply ServiceImport status", "tell IPFamilyNotSupported"],
        "and nothing beside it"
    );
    let ready = &api.objects[&key(SinkKind::Import, "web")]["status"]["conditions"][0];
    let message = "the service has IPv6 addresses, but Services of this cluster can only have IPv4";
    assert_eq!((&ready["status"], &ready["message"]), (&json!("False"), &json!(message)));
}

#[test]
fn endpoints_of_a_family_that_the_import_has_not_are_left_out() {
    let both = || vec![at("west", "10.2.0.1", &[("http", 8080)]), at("west", "fd00:2::1", &[("http", 8080)])];
    let of = |families: &[IpFamily], kind: ServiceType| {
        let families = families.to_vec();
        sources(move |web| {
            (web.ip_families, web.candidates, web.service_type) = (families, both(), kind);
        })
    };
    let of_address =
        |api: &InMemoryApiServer| served(api).iter().map(|s| s.replace(" http=8080", "")).collect::<Vec<_>>();
    let own = ServiceType::ClusterSetIp;
    let mut api = InMemoryApiServer::default();
    settle(&mut api, &of(&[V4], own), &setting(), &mut WriteFeedback::default());
    assert_eq!(of_address(&api), ["west 10.2.0.1 chosen"]);
    settle(&mut api, &of(&[V4, V6], own), &setting(), &mut WriteFeedback::default());
    assert_eq!(
        of_address(&api),
        ["west 10.2.0.1 chosen", "west fd00:2::1 chosen"],
        "the import's, though this cluster gives it no such address"
    );
    let mut api = InMemoryApiServer::default();
    settle(&mut api, &of(&[V4], ServiceType::Headless), &setting(), &mut WriteFeedback::default());
    assert_eq!(of_address(&api), ["west 10.2.0.1 known", "west fd00:2::1 known"], "each by its own address");
}

#[test]
fn an_import_whose_endpoints_are_all_of_another_family_is_not_ready() {
    let port = [("http", 8080)];
    let import = |kind, families: &[IpFamily], addresses: &[&str]| {
        let (families, addresses) = (families.to_vec(), addresses.to_vec());
        sources(move |web| {
            (web.service_type, web.ip_families) = (kind, families);
            web.candidates = addresses.iter().map(|address| at("west", address, &port)).collect();
        })
    };
    let says = |sources: &DesiredInputs, own: &[IpFamily]| {
        let (mut api, setting) =
            (InMemoryApiServer::default(), PlanContext { families: own.to_vec(), ..setting() });
        settle(&mut api, sources, &setting, &mut WriteFeedback::default());
        let ready = &api.objects[&key(SinkKind::Import, "web")]["status"]["conditions"][0];
        [&ready["status"], &ready["reason"], &ready["message"]].map(|text| text.as_str().unwrap().to_owned())
    };
    let refused = |who: &str| {
        let message = format!(
            "no ready endpoint is reached from this cluster: those of west have IPv6 addresses, but {who} has IPv4; give \
             the Service there IPv4 as well"
        );
        ["False".to_owned(), IP_FAMILY_NOT_SUPPORTED.to_owned(), message]
    };
    let ready = ["True", "Ready", "exported by west"].map(str::to_owned);
    let (own, headless) = (ServiceType::ClusterSetIp, ServiceType::Headless);
    let (mixed, six) = (["10.2.0.1", "fd00:2::1"], ["fd00:2::1"]);
    assert_eq!(says(&import(own, &[V4, V6], &six), &[V4]), refused("the import"), "the cluster lacks it");
    assert_eq!(
        says(&import(own, &[V4], &six), &[V4, V6]),
        refused("the import"),
        "the oldest export lacks it"
    );
    assert_eq!(says(&import(headless, &[V6], &six), &[V4]), refused("this cluster"));
    assert_eq!(says(&import(headless, &[V4], &six), &[V4, V6]), ready);
    assert_eq!(says(&import(own, &[V4, V6], &six), &[V4, V6]), ready);
    assert_eq!(says(&import(own, &[V4, V6], &mixed), &[V4]), ready, "one is reached");
    assert_eq!(says(&import(own, &[V4, V6], &[]), &[V4])[1], "NoReadyEndpoint");
}
