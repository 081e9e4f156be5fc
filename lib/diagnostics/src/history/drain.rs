//! History entries for the drain of a cluster.

use super::Kind;
use sealane_core::command::Action;
use sealane_core::model::drain::DrainSpec;
use sealane_core::state::Cluster;
use sealane_core::time::humanize_seconds;

/// Describes how an action changed a member's drain.
pub(super) fn changed(action: &Action, then: &Cluster, now: &Cluster) -> Option<(Kind, String)> {
    let name = &now.name;
    match (&then.drain, &now.drain) {
        (None, Some(drain)) => {
            Some((Kind::ClusterDrained, format!("cluster {name} was drained: {}", settings(&drain.spec))))
        }
        (Some(old), Some(new)) if old != new => {
            Some((Kind::DrainChanged, format!("the drain of {name} was replaced: {}", settings(&new.spec))))
        }
        (Some(_), None) if matches!(action, Action::ExpireDrain { .. }) => {
            Some((Kind::DrainExpired, format!("the drain of {name} expired, and calls return to it")))
        }
        (Some(_), None) => {
            Some((Kind::ClusterUndrained, format!("cluster {name} was undrained, and calls return to it")))
        }
        _ => None,
    }
}

/// The reason comes last and is quoted, so that it cannot pass for a setting.
fn settings(spec: &DrainSpec) -> String {
    let span = |ms: u64| humanize_seconds(ms / 1000);
    let end =
        spec.duration_ms.map_or_else(|| "until it is undrained".to_owned(), |ms| format!("for {}", span(ms)));
    let mut parts = vec![format!("{}% of its traffic stays, {end}", spec.keep_percent)];
    parts.extend(spec.gateways.then(|| "its Gateways fail their health check".to_owned()));
    parts.extend(spec.close_after_ms.map(|ms| format!("open connections are closed after {}", span(ms))));
    parts.extend((!spec.reason.is_empty()).then(|| format!("reason: {:?}", spec.reason)));
    parts.join("; ")
}
