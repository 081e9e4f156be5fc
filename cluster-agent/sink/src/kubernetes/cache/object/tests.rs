use super::*;

fn entry(manager: &str, operation: &str, subresource: Option<&str>, fields: Value) -> ManagedFieldsEntry {
    ManagedFieldsEntry {
        manager: Some(manager.to_owned()),
        operation: Some(operation.to_owned()),
        subresource: subresource.map(str::to_owned),
        fields_v1: Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::FieldsV1(fields)),
        ..ManagedFieldsEntry::default()
    }
}

fn service() -> Value {
    serde_json::json!({
        "metadata": { "name": "s", "labels": { MANAGED_BY: MANAGER_NAME, "mine": "1", "theirs": "2" } },
        "spec": {
            "clusterIP": "10.0.0.7",
            "clusterIPs": ["10.0.0.7", "fd00::7"],
            "ports": [
                { "name": "b", "port": 81, "protocol": "TCP", "targetPort": 81 },
                { "name": "a", "port": 80, "protocol": "TCP", "targetPort": 80 },
            ],
            "type": "ClusterIP",
        },
    })
}

fn meta(entries: Vec<ManagedFieldsEntry>) -> ObjectMeta {
    let labels = BTreeMap::from([(MANAGED_BY.to_owned(), MANAGER_NAME.to_owned())]);
    ObjectMeta { managed_fields: Some(entries), labels: Some(labels), ..ObjectMeta::default() }
}

fn agent_entry() -> ManagedFieldsEntry {
    let port = |number: u16| format!("k:{{\"port\":{number},\"protocol\":\"TCP\"}}");
    let below = serde_json::json!({ ".": {}, "f:name": {}, "f:port": {}, "f:protocol": {} });
    entry(
        MANAGER_NAME,
        "Apply",
        None,
        serde_json::json!({
            "f:metadata": { "f:labels": { format!("f:{MANAGED_BY}"): {}, "f:mine": {} } },
            "f:spec": { "f:ports": { port(80): below, port(81): below }, "f:clusterIPs": {} },
        }),
    )
}

#[test]
fn owned_digest_equals_applied_digest() {
    let applied = serde_json::json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {
            "name": "s",
            "namespace": "n",
            "labels": { MANAGED_BY: MANAGER_NAME, "mine": "1" },
            "annotations": { REVISION_ANNOTATION: "1.7" },
        },
        "spec": {
            "type": "ClusterIP",
            "ports": [
                { "name": "a", "port": 80, "protocol": "TCP" },
                { "name": "b", "port": 81, "protocol": "TCP" },
            ],
        },
    });
    let wanted = OwnedFieldsDigest::of(SinkKind::Service, ObjectPart::Main, &applied);
    let kubectl = entry(
        "kubectl",
        "Update",
        None,
        serde_json::json!({ "f:metadata": { "f:labels": { "f:theirs": {} } } }),
    );
    let seen = ObservedObject::of(SinkKind::Service, &meta(vec![kubectl.clone(), agent_entry()]), &service());
    assert!(seen.matches(ObjectPart::Main, wanted), "defaults, addresses, and what others own do not count");
    assert_eq!(seen.owner, ObjectOwnership::Managed);
    assert_eq!(seen.addresses, ["10.0.0.7".parse::<IpAddr>().unwrap(), "fd00::7".parse().unwrap()]);

    let mut changed = service();
    changed["metadata"]["labels"]["mine"] = serde_json::json!("other");
    let seen = ObservedObject::of(SinkKind::Service, &meta(vec![agent_entry()]), &changed);
    assert!(!seen.matches(ObjectPart::Main, wanted));

    let seen = ObservedObject::of(SinkKind::Service, &meta(vec![kubectl]), &service());
    assert_eq!(
        seen.owner,
        ObjectOwnership::Unmanaged(vec!["kubectl".to_owned()]),
        "a label alone makes nothing ours"
    );
    let bare = ObjectMeta { labels: None, ..meta(vec![agent_entry()]) };
    assert_eq!(ObservedObject::of(SinkKind::Service, &bare, &service()).owner, ObjectOwnership::Unlabelled);
}

#[test]
fn revision_is_read_only_from_owned_fields() {
    let object = serde_json::json!({ "metadata": { "annotations": { REVISION_ANNOTATION: "9.1" } } });
    let field = || serde_json::json!({ "f:metadata": { "f:annotations": { format!("f:{REVISION_ANNOTATION}"): {} } } });
    let seen = |entries| ObservedObject::of(SinkKind::Service, &meta(entries), &object).revision;
    assert_eq!(seen(vec![entry(MANAGER_NAME, "Apply", None, field())]), Revision { generation: 9, index: 1 });
    let of_somebody = vec![agent_entry(), entry("kubectl-annotate", "Update", None, field())];
    assert_eq!(seen(of_somebody), Revision::default(), "an annotation does not prevent the repair");
}

#[test]
fn gateway_ports_are_read_only_from_owned_fields() {
    let object = |endpoint: &str| serde_json::json!({ "metadata": { "annotations": { GATEWAY_PORTS_ANNOTATION: "80=20001", ENDPOINT_ANNOTATION: endpoint } } });
    let fields = || {
        let below = serde_json::json!({ format!("f:{GATEWAY_PORTS_ANNOTATION}"): {}, format!("f:{ENDPOINT_ANNOTATION}"): {} });
        serde_json::json!({ "f:metadata": { "f:annotations": below } })
    };
    let ours = meta(vec![entry(MANAGER_NAME, "Apply", None, fields())]);
    let theirs = meta(vec![entry("kubectl-annotate", "Update", None, fields())]);
    let read = |meta: &ObjectMeta, endpoint: &str| {
        let seen = ObservedObject::of(SinkKind::Slice, meta, &object(endpoint));
        (seen.gateway_ports, seen.endpoint.map(|id| id.to_string()))
    };
    let id = "e-aaaaaaaaaaaaa";
    assert_eq!(read(&ours, id), (BTreeMap::from([(80, 20_001)]), Some(id.to_owned())));
    assert_eq!(read(&theirs, id), (BTreeMap::new(), None));
    assert_eq!(read(&ours, "none"), (BTreeMap::new(), None), "nor do they lead to any other endpoint");
}

#[test]
fn a_status_is_compared_by_its_own_entry_and_its_other_writers_are_known() {
    let condition = serde_json::json!({
        "type": "Ready", "status": "True", "lastTransitionTime": "2026-01-02T03:04:05Z", "reason": "Ready", "message": "",
    });
    let object = serde_json::json!({ "spec": { "a": 1 }, "status": { "conditions": [condition] } });
    let fields = serde_json::json!({ "f:status": { "f:conditions": { "k:{\"type\":\"Ready\"}": {
        ".": {}, "f:type": {}, "f:status": {}, "f:lastTransitionTime": {}, "f:reason": {}, "f:message": {},
    } } } });
    let other = entry("another-controller", "Update", Some("status"), serde_json::json!({ "f:status": {} }));
    let entries = vec![entry(MANAGER_NAME, "Apply", Some("status"), fields), other];
    let seen = ObservedObject::of(SinkKind::Export, &meta(entries), &object);
    let wanted = serde_json::json!({ "status": { "conditions": [condition] }, "metadata": { "name": "x" } });
    assert!(
        seen.matches(
            ObjectPart::Status,
            OwnedFieldsDigest::of(SinkKind::Export, ObjectPart::Status, &wanted)
        )
    );
    assert_eq!(seen.status_writers, ["another-controller"]);
    assert_eq!(seen.conditions.len(), 1);
}

#[test]
fn applied_digest_is_kept_while_object_is_unchanged() {
    let object = service();
    let mut seen = ObservedObject::of(SinkKind::Service, &meta(vec![agent_entry()]), &object);
    let desired = OwnedFieldsDigest::of(
        SinkKind::Service,
        ObjectPart::Main,
        &serde_json::json!({ "spec": { "unknown": true } }),
    );
    assert!(!seen.matches(ObjectPart::Main, desired));
    seen.record_applied(ObjectPart::Main, desired);
    let mut again = ObservedObject::of(SinkKind::Service, &meta(vec![agent_entry()]), &object);
    again.inherit_applied(&seen);
    assert!(again.matches(ObjectPart::Main, desired));
    let mut changed = object;
    changed["metadata"]["labels"]["mine"] = serde_json::json!("other");
    let mut other = ObservedObject::of(SinkKind::Service, &meta(vec![agent_entry()]), &changed);
    other.inherit_applied(&again);
    assert!(!other.matches(ObjectPart::Main, desired));
}

#[test]
fn unrecorded_status_writer_is_detected() {
    let status = serde_json::json!({ "status": { "conditions": [{ "type": "Valid" }] } });
    let writers = |entries: Vec<ManagedFieldsEntry>, object: &Value| {
        ObservedObject::of(SinkKind::Export, &meta(entries), object).status_writers
    };
    assert_eq!(writers(Vec::new(), &status), ["somebody unnamed"]);
    assert_eq!(writers(Vec::new(), &serde_json::json!({ "status": {} })), Vec::<String>::new());
    let of_status = serde_json::json!({ "f:status": { "f:conditions": {} } });
    let before = entry("before-first-apply", "Update", None, of_status);
    assert_eq!(writers(vec![before], &status), ["somebody unnamed"]);
    assert_eq!(
        writers(vec![entry(MANAGER_NAME, "Apply", Some("status"), Value::Null)], &status),
        Vec::<String>::new()
    );
}

#[test]
fn object_maps_to_its_service_without_its_label() {
    let meta = |name: &str, label: Option<&str>, owner: Option<(&str, &str)>| -> ObjectMeta {
        let labels = label.map(|label| serde_json::json!({ SLICE_SERVICE: label }));
        let owner = owner.map(
            |(kind, name)| serde_json::json!([{ "apiVersion": "v", "kind": kind, "name": name, "uid": "u" }]),
        );
        let meta = serde_json::json!({ "name": name, "namespace": "shop", "labels": labels, "ownerReferences": owner });
        serde_json::from_value(meta).unwrap()
    };
    let of = |kind, meta: ObjectMeta| service_of(kind, &meta).map(|service| service.to_string());
    let derived = derived::name(&ServiceKey::parse("shop/web-shop").unwrap());
    let slice =
        |label| of(SinkKind::Slice, meta("web-shop-west-abcdefghij", label, Some(("Service", &derived))));
    let web = Some("shop/web-shop".to_owned());
    assert_eq!(
        [slice(Some("web-shop")), slice(None), slice(Some("web"))],
        [web.clone(), web.clone(), web.clone()]
    );
    let owned = |kind, label| of(kind, meta("x", label, Some(("ServiceImport", "web-shop"))));
    assert_eq!(
        [owned(SinkKind::Slice, None), owned(SinkKind::Service, Some("other"))],
        [web.clone(), web.clone()]
    );
    assert_eq!(of(SinkKind::Slice, meta("x", Some("web-shop"), None)), web);
    assert_eq!(
        of(SinkKind::Slice, meta("web-shop-west-abcdefghij", None, Some(("Service", "theirs")))),
        None
    );

    let mut bare = meta("web-shop-west-abcdefghij", None, None);
    assert_eq!(of(SinkKind::Slice, bare.clone()), None);
    let id = EndpointId::parse("e-aaaaaaaaaaaaa").unwrap();
    let leading = derived::name_of_endpoint(&ServiceKey::parse("shop/web-shop").unwrap(), &id);
    bare.annotations = Some(BTreeMap::from([(ENDPOINT_ANNOTATION.to_owned(), id.to_string())]));
    bare.labels = Some(BTreeMap::from([(KUBE_PROXY_SERVICE_LABEL.to_owned(), leading)]));
    assert_eq!(of(SinkKind::Slice, bare), web, "by the Service of its endpoint");
}
