//! Starts the sidecar injection webhook, if enabled.

use super::Proxies;
use crate::app::agent::Agent;
use crate::app::handles::Handles;
use crate::app::platform::AgentPlatform;
use crate::app::resources::bind;
use crate::health::sidecar_audit::SidecarAudit;
use anyhow::ensure;
use sealane_agent_inject::InjectionWebhook;
use sealane_core::name::Namespace;
use std::collections::BTreeSet;
use tokio::sync::watch;

impl Proxies {
    /// Starts the injection webhook. Returns the namespaces that need the cluster's root certificates: only the agent's own
    /// if injection and ingress are off.
    pub(in crate::app) fn start_injection(
        &self,
        agent: &Agent,
        handles: &Handles,
        platform: &AgentPlatform,
    ) -> anyhow::Result<watch::Receiver<BTreeSet<Namespace>>> {
        let (Agent { tasks, stop, .. }, source, args) = (agent, &handles.source, &agent.args.inject);
        let AgentPlatform::Kubernetes { client, args: kubernetes, .. } = platform else {
            ensure!(
                args.inject_listen.is_none(),
                "--inject-listen requires --source kubernetes: remove the flag"
            );
            return Ok(watch::Sender::default().subscribe());
        };
        let own = kubernetes.namespace.clone();
        let audit = SidecarAudit::new(own.clone(), args.inject_listen.is_some());
        let (proxies, summaries) = (self.registry.subscribe(), self.connection_stats.clone());
        tasks.spawn(audit.run(source.index.clone(), proxies, summaries, stop.clone()));
        if args.inject_listen.is_none() && agent.args.ingress_namespaces.is_none() {
            return Ok(watch::Sender::new(BTreeSet::from([own])).subscribe());
        }
        let namespaces = source.root_namespaces.namespaces.subscribe();
        let read = (source.index.clone(), source.status.sync_state());
        tasks.spawn(source.root_namespaces.clone().follow(read, own.clone(), stop.clone()));
        let Some(address) = args.inject_listen else { return Ok(namespaces) };
        let webhook = InjectionWebhook {
            client: client.clone(),
            recorder: platform.event_recorder(),
            index: source.index.clone(),
            sync_state: source.status.sync_state(),
            namespace: own,
            agent: agent.address_for_pods(),
            trust_domain: agent.own.trust_domain.clone(),
            ranges: handles.sinks.ranges.clone(),
            ca: agent.ca.clone(),
            cert_ttl: agent.args.svid_ttl,
            roots: handles.roots.published.clone(),
            leadership: handles.election.leadership.clone(),
            not_ready_reason: self.injection.clone(),
        };
        tasks.spawn(webhook.start(bind("--inject-listen", address)?, args, stop.clone())?);
        Ok(namespaces)
    }
}
