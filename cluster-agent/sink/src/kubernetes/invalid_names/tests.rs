use super::*;
use crate::kubernetes::api::McsApiVersions;
use crate::kubernetes::gateways::KnownGateways;
use crate::kubernetes::objects::derived::ExtraServiceMetadata;
use crate::kubernetes::schema::UnsupportedFields;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use sealane_agent_model::proxy_config::testing::name;
use sealane_core::identity::FederationId;
use sealane_core::time::{Millis, Revision};
use serde_json::Value;

fn setting() -> PlanContext {
    PlanContext {
        cluster: name("east"),
        families: vec![],
        versions: McsApiVersions { imports: "v1beta1", exports: "v1beta1" },
        missing: UnsupportedFields::default(),
        federation: FederationId([7; 16]),
        revision: Revision::default(),
        changed: Revision::default(),
        now: Millis(1_767_323_045_000),
        extra_metadata: ExtraServiceMetadata::default(),
        gateways: KnownGateways::default(),
        address_budget: 0,
        awaits_proxies: false,
    }
}

fn one() -> ObjectKey {
    ObjectKey { kind: SinkKind::Export, namespace: name("shop"), name: "my.service".to_owned() }
}

/// The export as the API server returns it, with this status owned by the agent's apply.
fn seen(status: &Value) -> ObservedObject {
    let fields = serde_json::json!({ "f:status": { "f:conditions": {} } });
    let meta = serde_json::json!({
        "name": "my.service", "namespace": "shop", "uid": "u", "resourceVersion": "7", "generation": 2,
        "managedFields": [{ "manager": "sealane-agent", "operation": "Apply", "subresource": "status",
                            "fieldsType": "FieldsV1", "fieldsV1": fields }],
    });
    let meta: ObjectMeta = serde_json::from_value(meta).unwrap();
    ObservedObject::of(SinkKind::Export, &meta, &serde_json::json!({ "status": status }))
}

#[test]
fn export_with_invalid_service_name_is_marked_invalid_once() {
    let mut exports = MisnamedExports::default();
    let now = Instant::now();
    exports.put((one(), seen(&Value::Null)));
    assert_eq!(exports.due(&setting(), now, 0), [], "there is no room");
    let due = exports.due(&setting(), now, 1);
    let [(key, effects)] = &due[..] else { panic!("{due:?}") };
    let [SinkEffect::Apply(apply), SinkEffect::RecordEvent(note)] = &effects[..] else {
        panic!("{effects:?}")
    };
    assert_eq!((key, apply.part, apply.resource_version.as_deref()), (&one(), ObjectPart::Status, Some("7")));
    let conditions: Vec<Condition> =
        serde_json::from_value(apply.body["status"]["conditions"].clone()).unwrap();
    let summaries: Vec<String> = conditions
        .iter()
        .map(|c| format!("{}={}/{} {:?}", c.kind, c.status, c.reason, c.observed_generation))
        .collect();
    assert_eq!(summaries, ["Valid=False/NoService Some(2)", "Ready=False/Pending Some(2)"]);
    let message = "no Service can have this name, which must have 1 to 63 characters, only a-z, 0-9 and '-', and begin \
                   and end with a letter or digit: give the ServiceExport the name of the Service that it is to export";
    assert_eq!((conditions[0].message.as_str(), note.message.as_str()), (message, message));

    assert_eq!(exports.due(&setting(), now, 1), [], "it is under way");
    assert_eq!(exports.due(&setting(), now + RETRY_DELAY, 1), due, "it was not seen to be written");
    exports.put((one(), seen(&apply.body["status"])));
    assert_eq!(exports.due(&setting(), now, 1), [], "it says so");
    exports.put((one(), seen(&Value::Null)));
    exports.list(vec![]);
    assert_eq!(exports.due(&setting(), now, 1), [], "it is gone");
}
