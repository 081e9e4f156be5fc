//! Decides which BackendTLSPolicy applies to each port of a Service.
//!
//! Invariant: an invalid policy keeps its ports, so that their requests fail and are never sent in plaintext.

use crate::inputs::{IngressKind, ObjectName};
use crate::objects::{Content, IngressObject, PolicyTarget};
use crate::output::{ObjectStatus, ParentConditions, TranslatedGateway};
use crate::reason::{ACCEPTED, Cause, RESOLVED_REFS, Reason, condition};
use crate::references::Resolver;
use crate::spec::{BackendValidation, SubjectAltName};
use sealane_core::model::service::{Port, Protocol};
use sealane_core::name::ServiceKey;
use sealane_ingress::config::{BackendRoots, BackendTls};
use sealane_route::object::{GATEWAY_GROUP, Target, TargetKind};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The maximum number of entries in a policy's `status.ancestors`.
pub const MAX_ANCESTORS: usize = 16;

struct ResolvedPolicy<'a> {
    object: &'a IngressObject,
    targets: &'a [PolicyTarget],
    tls: BackendTls,
    refusal: Option<Cause>,
    unresolved: Option<Cause>,
}

impl<'a> ResolvedPolicy<'a> {
    fn new(resolver: Resolver<'_>, object: &'a IngressObject) -> Option<Self> {
        let Content::BackendTlsPolicy { targets, spec } = &object.content else { return None };
        let tls = BackendTls {
            policy: object.name.to_string(),
            hostname: String::new(),
            roots: BackendRoots::Invalid,
            dns_names: Vec::new(),
            uris: Vec::new(),
            client_certificate: None,
        };
        let mut policy = ResolvedPolicy { object, targets, tls, refusal: None, unresolved: None };
        match spec {
            Ok(spec) => policy.resolve(resolver, &spec.validation),
            Err(error) => policy.refusal = Some(Reason::Invalid.because(error)),
        }
        Some(policy)
    }

    fn resolve(&mut self, resolver: Resolver<'_>, validation: &BackendValidation) {
        self.tls.hostname.clone_from(&validation.hostname);
        for name in &validation.subject_alt_names {
            match name {
                SubjectAltName::Hostname { hostname } => self.tls.dns_names.push(hostname.clone()),
                SubjectAltName::Uri { uri } => self.tls.uris.push(uri.clone()),
            }
        }
        let roots = resolver.roots(self.object, &validation.ca_certificate_refs, Reason::InvalidKind);
        match &roots.failure {
            Some(cause) if roots.pem.is_empty() => {
                self.refusal = Some(Reason::NoValidCaCertificate.because(&cause.message))
            }
            _ if validation.ca_certificate_refs.is_empty() => self.tls.roots = BackendRoots::System,
            _ => self.tls.roots = BackendRoots::Given(roots.pem),
        }
        self.unresolved = roots.failure;
    }
}

/// All BackendTLSPolicies.
pub(crate) struct BackendTlsPolicies<'a> {
    resolver: Resolver<'a>,
    policies: Vec<ResolvedPolicy<'a>>,
    /// The index of the oldest policy for each target. A whole Service sorts before its ports.
    winners: BTreeMap<&'a PolicyTarget, usize>,
}

impl<'a> BackendTlsPolicies<'a> {
    pub(crate) fn new(resolver: Resolver<'a>) -> Self {
        let objects = resolver.objects.oldest_first(IngressKind::BackendTlsPolicy).into_iter();
        let policies: Vec<_> = objects.filter_map(|object| ResolvedPolicy::new(resolver, object)).collect();
        let mut winners = BTreeMap::new();
        for (at, policy) in policies.iter().enumerate() {
            for target in policy.targets {
                winners.entry(target).or_insert(at);
            }
        }
        BackendTlsPolicies { resolver, policies, winners }
    }

    fn ports(&self, target: &PolicyTarget) -> Vec<u16> {
        let is_selected = |port: &&Port| {
            port.protocol == Protocol::Tcp
                && target.port_name.as_ref().is_none_or(|name| name == port.name.as_str())
        };
        let ports = self.resolver.facts.ports(&target.backend).unwrap_or_default();
        ports.iter().filter(is_selected).map(|port| port.port).collect()
    }

    /// Fails if a policy asks for TLS to a port of a ServiceImport, which a proxy cannot add.
    pub(crate) fn check_supported(&self, backend: &Target, port: u16) -> Result<(), Cause> {
        if backend.kind == TargetKind::Service {
            return Ok(());
        }
        for (target, at) in &self.winners {
            if target.backend == *backend && self.ports(target).contains(&port) {
                let policy = &self.policies[*at].object.name;
                return Err(Reason::UnsupportedProtocol.because(format!(
                    "BackendTLSPolicy {policy} requires TLS to {backend}, which is supported only for a Service: \
                     route to a Service, or remove the target from the policy"
                )));
            }
        }
        Ok(())
    }

    /// The TLS settings for a Gateway's backends. A policy for a port replaces one for the whole Service.
    pub(crate) fn for_backends(
        &self,
        backends: &BTreeSet<Target>,
        client_certificate: Option<&String>,
    ) -> BTreeMap<ServiceKey, BTreeMap<u16, BackendTls>> {
        let mut services = BTreeMap::<ServiceKey, BTreeMap<u16, BackendTls>>::new();
        for (target, at) in &self.winners {
            if target.backend.kind == TargetKind::Service && backends.contains(&target.backend) {
                for port in self.ports(target) {
                    let tls = BackendTls {
                        client_certificate: client_certificate.cloned(),
                        ..self.policies[*at].tls.clone()
                    };
                    services.entry(target.backend.service.clone()).or_default().insert(port, tls);
                }
            }
        }
        services
    }

    fn target_refusal(&self, policy: &ResolvedPolicy<'_>, target: &PolicyTarget) -> Option<Cause> {
        let (winner, backend) = (&self.policies[self.winners[target]].object.name, &target.backend);
        if *winner != policy.object.name {
            return Some(
                Reason::Conflicted
                    .because(format!("The older BackendTLSPolicy {winner} takes precedence for {backend}")),
            );
        }
        let name = target.port_name.as_ref().filter(|_| self.ports(target).is_empty())?;
        Some(Reason::TargetNotFound.because(format!("{backend} has no TCP port named {name:?}")))
    }

    fn ancestor(
        &self,
        policy: &ResolvedPolicy<'_>,
        name: &ObjectName,
        gateway: &TranslatedGateway,
    ) -> Option<ParentConditions> {
        let mut used =
            policy.targets.iter().filter(|target| gateway.backends.contains(&target.backend)).peekable();
        used.peek()?;
        let refusal =
            policy.refusal.clone().or_else(|| used.find_map(|target| self.target_refusal(policy, target)));
        Some(ParentConditions {
            reference: json!({"group": GATEWAY_GROUP, "kind": "Gateway", "namespace": name.namespace, "name": name.name}),
            gateway: name.clone(),
            conditions: vec![
                condition(ACCEPTED, refusal.as_ref()),
                condition(RESOLVED_REFS, policy.unresolved.as_ref()),
            ],
        })
    }

    /// The status of the policies whose targets are backends of these Gateways.
    pub(crate) fn statuses(
        &self,
        gateways: &BTreeMap<ObjectName, Arc<TranslatedGateway>>,
    ) -> Vec<(&'a IngressObject, ObjectStatus)> {
        let mut statuses = Vec::new();
        for policy in &self.policies {
            let ancestors =
                gateways.iter().filter_map(|(name, gateway)| self.ancestor(policy, name, gateway));
            let ancestors: Vec<_> = ancestors.take(MAX_ANCESTORS).collect();
            if !ancestors.is_empty() {
                let generation = policy.object.generation;
                statuses
                    .push((policy.object, ObjectStatus { generation, ancestors, ..ObjectStatus::default() }));
            }
        }
        statuses
    }
}
