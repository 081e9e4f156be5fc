//! A user applies a Service over the one that the agent made for a ForeignService.

use super::*;
use sealane_core::model::endpoint::GatewayHost;
use sealane_core::model::foreign::{Dialect, ForeignUpstream};

fn foreign_service() -> DesiredInputs {
    let mut sources = sources(|web| web.candidates.clear());
    let outbound = &mut Arc::make_mut(&mut sources.common).outbound[&name::<ServiceKey>("shop/web")];
    let host = GatewayHost::Ip([192, 0, 2, 1].into());
    Arc::make_mut(outbound).foreign =
        Some(ForeignUpstream { host, dialect: Dialect::Istio, is_direct: true });
    sources
}

/// An API server with the agent's Service, of which kubectl then wrote these fields.
fn with_fields_of_user(fields: Value) -> InMemoryApiServer {
    let mut api = InMemoryApiServer::default();
    settle(&mut api, &foreign_service(), &setting(), &mut WriteFeedback::default());
    let metadata = &mut api.objects.get_mut(&key(SinkKind::Service, "web")).unwrap()["metadata"];
    assert_eq!(metadata["ownerReferences"], Value::Null, "the garbage collector must not delete it");
    let entry = json!({"manager": "kubectl", "operation": "Update", "fieldsV1": fields});
    metadata["managedFields"].as_array_mut().unwrap().push(entry);
    api
}

#[test]
fn an_adopted_service_is_neither_overwritten_nor_deleted() {
    let (service, deleted) = (key(SinkKind::Service, "web"), sources_of(vec![], &[]));
    for sources in [&foreign_service(), &deleted] {
        let mut api = with_fields_of_user(json!({"f:spec": {"f:selector": {}}}));
        api.change(&service, "kubectl", |object| {
            object["spec"]["selector"] = json!({"app": "web"});
            object["metadata"]["ownerReferences"] =
                json!([{"apiVersion": "v1", "kind": "ForeignService", "name": "web", "uid": "1"}]);
        });
        let spec = api.objects[&service]["spec"].clone();
        let effects = plan_of(&api, sources, &setting(), &WriteFeedback::default());
        assert_eq!(Vec::from_iter(effects.iter().map(short)), ["release Service"]);
        settle(&mut api, &deleted, &setting(), &mut WriteFeedback::default());
        let released = plain(&api.objects[&service]);
        let metadata = json!({"name": "web", "labels": {}, "annotations": {}, "ownerReferences": []});
        assert_eq!((&released["metadata"], &released["spec"]), (&metadata, &spec));
    }
}

#[test]
fn a_label_of_another_writer_does_not_adopt_the_service() {
    let mut api = with_fields_of_user(json!({"f:metadata": {"f:labels": {"f:team": {}}}}));
    let steps = settle(&mut api, &sources_of(vec![], &[]), &setting(), &mut WriteFeedback::default());
    assert_eq!(steps, ["delete Service"]);
}
