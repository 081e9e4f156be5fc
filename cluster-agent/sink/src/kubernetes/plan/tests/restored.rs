//! Tests for lists that are older than the cache: after an etcd restore, or overtaken by a write response.

use super::refused::{begin, rounds};
use super::*;
use crate::kubernetes::cache::reflector::{ObservedEntry, SinkWatchEvent};
use crate::kubernetes::reconciler::SinkReconciler;
use tokio::time::Instant;

fn imports(api: &InMemoryApiServer) -> Vec<ObservedEntry> {
    let observed = api.observed();
    let imports = observed.objects().filter(|(key, _)| key.kind == SinkKind::Import);
    imports.map(|(key, seen)| (key.clone(), name("shop/web"), seen.clone())).collect()
}

fn labelled(
    reconciler: &mut SinkReconciler,
    api: &mut InMemoryApiServer,
    team: &str,
    now: Instant,
) -> Vec<String> {
    reconciler
        .update_sources(sources(|web| web.labels = BTreeMap::from([("team".to_owned(), team.to_owned())])));
    rounds(reconciler, api, "nothing", now)
}

#[test]
fn list_after_restore_overrides_newer_cache() {
    let (mut api, now) = (InMemoryApiServer::default(), Instant::now());
    let mut reconciler = begin(&api, sources(|_| {}), now);
    labelled(&mut reconciler, &mut api, "a", now);
    let backup = api.objects.clone();
    labelled(&mut reconciler, &mut api, "b", now);
    api.objects = backup;
    reconciler.observe(SinkWatchEvent::Listing(SinkKind::Import));
    reconciler.observe(SinkWatchEvent::Listed(SinkKind::Import, imports(&api)));
    assert!(!rounds(&mut reconciler, &mut api, "nothing", now).is_empty());
    assert_eq!(api.objects[&key(SinkKind::Import, "web")]["metadata"]["labels"]["team"], json!("b"));
}

#[test]
fn write_response_during_list_wins_over_the_list() {
    let (mut api, now) = (InMemoryApiServer::default(), Instant::now());
    let mut reconciler = begin(&api, sources(|_| {}), now);
    labelled(&mut reconciler, &mut api, "a", now);
    reconciler.observe(SinkWatchEvent::Listing(SinkKind::Import));
    let listed = imports(&api);
    labelled(&mut reconciler, &mut api, "b", now);
    reconciler.observe(SinkWatchEvent::Listed(SinkKind::Import, listed));
    assert_eq!(rounds(&mut reconciler, &mut api, "nothing", now), Vec::<String>::new());
}
