//! Tests for lists that are older than the cache: after an etcd restore, or overtaken by a write response.

use super::refused::{begin, rounds};
use super::*;
use crate::kubernetes::cache::reflector::{Found, WatchEvent};
use crate::kubernetes::reconciler::Conductor;
use tokio::time::Instant;

fn imports(api: &Api) -> Vec<Found> {
    let observed = api.observed();
    let imports = observed.objects().filter(|(key, _)| key.kind == Kind::Import);
    imports.map(|(key, seen)| (key.clone(), name("shop/web"), seen.clone())).collect()
}

fn labelled(conductor: &mut Conductor, api: &mut Api, team: &str, now: Instant) -> Vec<String> {
    conductor.follow(sources(|web| web.labels = BTreeMap::from([("team".to_owned(), team.to_owned())])));
    rounds(conductor, api, "nothing", now)
}

#[test]
fn what_a_restored_cluster_has_is_believed_though_it_is_older() {
    let (mut api, now) = (Api::default(), Instant::now());
    let mut conductor = begin(&api, sources(|_| {}), now);
    labelled(&mut conductor, &mut api, "a", now);
    let backup = api.objects.clone();
    labelled(&mut conductor, &mut api, "b", now);
    api.objects = backup;
    conductor.observe(WatchEvent::Listing(Kind::Import));
    conductor.observe(WatchEvent::Listed(Kind::Import, imports(&api)));
    assert!(!rounds(&mut conductor, &mut api, "nothing", now).is_empty());
    assert_eq!(api.objects[&key(Kind::Import, "web")]["metadata"]["labels"]["team"], json!("b"));
}

#[test]
fn what_was_answered_while_a_list_was_on_its_way_is_newer_than_the_list() {
    let (mut api, now) = (Api::default(), Instant::now());
    let mut conductor = begin(&api, sources(|_| {}), now);
    labelled(&mut conductor, &mut api, "a", now);
    conductor.observe(WatchEvent::Listing(Kind::Import));
    let listed = imports(&api);
    labelled(&mut conductor, &mut api, "b", now);
    conductor.observe(WatchEvent::Listed(Kind::Import, listed));
    assert_eq!(rounds(&mut conductor, &mut api, "nothing", now), Vec::<String>::new());
}
