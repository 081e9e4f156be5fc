//! Test data that several modules share.

use sealane_api::Cluster as Member;
use serde_json::{Value, json};

/// Builds a live member cluster with a gateway. `lanes` holds its probe verdict (up or down) for each peer cluster.
pub(super) fn member(name: &str, lanes: &[(&str, &str)]) -> Member {
    let lane =
        |(to, verdict): &(&str, &str)| json!({"to": to, "verdict": verdict, "since": "", "rtt_us": null});
    let lanes: Vec<Value> = lanes.iter().map(lane).collect();
    let gateway = json!({"address": "a:1", "network": name, "locality": {}, "weight": 1, "ready": true});
    let member = json!({
        "name": name, "id": 1, "trust_domain": "a.test", "uid": null, "standing": "live",
        "lease": {"state": "live", "since_ms": null, "since": null}, "last_heard_ms": null, "joined": "",
        "certificate_not_after": "", "session": null, "network": name, "locality": {}, "gateways": [gateway],
        "probes": [], "interest": [], "bundle_sequence": null, "exports": 0, "imports": 0, "lanes": lanes,
        "witnesses": [], "view": null,
    });
    serde_json::from_value(member).unwrap()
}
