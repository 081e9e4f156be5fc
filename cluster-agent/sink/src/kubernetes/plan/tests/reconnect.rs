//! The agent has started, and proxies are still reconnecting.

use super::*;

#[test]
fn no_address_or_port_becomes_callable_before_the_proxies_are_back() {
    let (mut api, feedback) = (InMemoryApiServer::default(), &mut WriteFeedback::default());
    let waiting = PlanContext { awaits_proxies: true, ..setting() };
    let service = key(SinkKind::Service, &derived::name(&name("shop/web")));
    let ports = |api: &InMemoryApiServer| Some(api.objects.get(&service)?["spec"]["ports"].as_array()?.len());
    settle(&mut api, &sources(|_| {}), &waiting, feedback);
    assert_eq!((ports(&api), served(&api)), (None, vec![]));
    settle(&mut api, &sources(|_| {}), &setting(), feedback);
    assert_eq!(ports(&api), Some(1));

    let changed = sources(|web| {
        web.ports.push(Port { name: name("admin"), port: 81, ..web.ports[0].clone() });
        web.candidates = vec![at("west", "10.2.0.2", &[("http", 8080)])];
    });
    settle(&mut api, &changed, &waiting, feedback);
    assert_eq!((ports(&api), served(&api)), (Some(1), vec!["west 10.2.0.2 http=8080 chosen".to_owned()]));
    settle(&mut api, &changed, &setting(), feedback);
    assert_eq!(ports(&api), Some(2));
}

#[test]
fn a_new_headless_import_waits_for_the_proxies() {
    let (mut api, feedback) = (InMemoryApiServer::default(), &mut WriteFeedback::default());
    let headless = sources(|web| web.service_type = ServiceType::Headless);
    settle(&mut api, &headless, &PlanContext { awaits_proxies: true, ..setting() }, feedback);
    assert!(api.objects.is_empty());
    settle(&mut api, &headless, &setting(), feedback);
    assert_eq!(slices_of(&api).len(), 1);
}
