//! Collects the settings of each Service's TrafficPolicy. A Service has only one, for one port or for all its HTTP ports.

use crate::field::Field;
use crate::inventory::{Service, ServiceRef};
use crate::manifest::{SEALANE_VERSION, SettingPath, check_manifest, manifest, reference};
use crate::protocol::PortProtocol;
use crate::retries::{GrpcRetries, common_grpc_retries};
use serde_json::{Value, json};

#[derive(Debug, Default)]
pub(crate) struct PolicyDraft<'a> {
    settings: Vec<(Field<'a>, SettingPath, Value)>,
    /// What each rule that can retry wants for gRPC calls.
    pub(crate) grpc_retries: Vec<Option<GrpcRetries<'a>>>,
    pub(crate) has_http_route: bool,
}

impl<'a> PolicyDraft<'a> {
    /// Sets a field of the TrafficPolicy. The first value holds. Returns whether it is this one.
    pub(crate) fn set(
        &mut self,
        field: &Field<'a>,
        service: &ServiceRef,
        path: SettingPath,
        value: Value,
    ) -> bool {
        let settings = &mut self.settings;
        let is_taken = settings.iter().any(|(_, other, first)| *other == path && *first != value);
        match is_taken {
            true => field.warn(format!(
                "is left out: the TrafficPolicy of {service} has another value for {}",
                path.join(".")
            )),
            false => settings.push((field.clone(), path, value)),
        }
        !is_taken
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.settings.is_empty() && self.grpc_retries.iter().all(Option::is_none)
    }

    /// The TrafficPolicy; `None` if no setting is left. `declared` is the Service in the input, or the one that it is a subset of.
    pub(crate) fn finish(mut self, service: &ServiceRef, declared: Option<&Service<'_>>) -> Option<Value> {
        if let Some(retries) = common_grpc_retries(&self.grpc_retries, service) {
            self.settings
                .extend(retries.settings().map(|(path, value)| (retries.source.clone(), path, value)));
        }
        self.settings.retain(|(field, ..)| !field.object.has_errors());
        let warn = |reason: String| self.settings.iter().for_each(|(field, ..)| field.warn(&reason));
        let is_http =
            |protocol: PortProtocol| protocol.is_http() && (self.has_http_route || !protocol.is_detected());
        match declared {
            None => warn(format!(
                "the input lacks {service}: apply its TrafficPolicy only if it declares an HTTP port"
            )),
            Some(found) if !found.protocols().into_iter().any(|(_, protocol)| is_http(protocol)) => {
                warn(format!("is left out: {service} declares no HTTP port"));
                return None;
            }
            Some(found) if found.object.name == service.name && !found.has_cluster_ip() => {
                warn(format!("has no effect: {service} has no cluster IP"))
            }
            Some(_) => {}
        }
        let policy =
            policy_manifest(service, self.settings.iter().map(|(_, path, value)| (*path, value.clone())));
        check_manifest(&self.settings.first()?.0, &policy).then_some(policy)
    }
}

pub(crate) fn policy_manifest(
    service: &ServiceRef,
    settings: impl Iterator<Item = (SettingPath, Value)>,
) -> Value {
    let mut spec = json!({"targetRef": reference(service, None, &service.namespace)});
    settings.for_each(|([group, name], value)| spec[group][name] = value);
    manifest(SEALANE_VERSION, "TrafficPolicy", (&service.namespace, &service.name), spec)
}
