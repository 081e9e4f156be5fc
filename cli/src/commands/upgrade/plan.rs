//! Computes the upgrade steps from the running versions, without I/O.
//!
//! Invariant: the order is that of docs/operate/upgrade.md. Servers come before agents, because an older server does not
//! understand everything from a newer agent. The step that prevents a rollback comes last.

use super::version::ReleaseVersion;
use serde::Serialize;

/// The version of a server, or of a cluster's agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct ComponentVersion {
    pub(super) name: String,
    /// The component's version; absent if it does not respond, or is too old to report a version.
    pub(super) version: Option<String>,
    /// Whether the server or agent is reachable.
    pub(super) answers: bool,
}

/// The running versions of a federation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FederationVersions {
    pub(super) servers: Vec<ComponentVersion>,
    pub(super) clusters: Vec<ComponentVersion>,
    /// The names of the Kubernetes clusters among `clusters`.
    pub(super) kubernetes: Vec<String>,
    /// The kubeconfig context of the servers' cluster, if it is not a member. That cluster needs the new CRDs too, because
    /// the servers read custom resources in it.
    pub(super) server_cluster: Option<String>,
    /// The active command version (the version of the raft command format); 0 if the servers do not report it.
    pub(super) command_version: u32,
}

/// The components that one step upgrades.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum UpgradeComponent {
    Crds,
    Servers,
    Agents,
    Proxies,
    CommandVersion,
}

/// One upgrade step, which must finish before the next one starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct UpgradeStep {
    pub(super) upgrade: UpgradeComponent,
    /// The servers or clusters to upgrade.
    pub(super) of: Vec<String>,
}

/// The upgrade plan.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(super) struct UpgradePlan {
    /// The target version, which is this CLI's version.
    pub(super) to: String,
    pub(super) servers: Vec<ComponentVersion>,
    pub(super) clusters: Vec<ComponentVersion>,
    /// The upgrade steps in a safe order; empty if nothing is left to upgrade.
    pub(super) steps: Vec<UpgradeStep>,
    pub(super) warnings: Vec<String>,
}

impl ComponentVersion {
    fn parsed(&self) -> Option<ReleaseVersion> {
        self.version.as_ref()?.parse().ok()
    }

    /// Whether the component is older than `version`. One that responds without a version predates version reporting, and
    /// counts as older.
    fn is_older_than(&self, version: &ReleaseVersion) -> bool {
        self.answers && self.parsed().is_none_or(|own| own < *version)
    }
}

/// Plans the upgrade to release `to`, whose servers support raft command format versions up to `understood`.
pub(super) fn plan(federation: FederationVersions, to: &ReleaseVersion, understood: u32) -> UpgradePlan {
    let FederationVersions { servers, clusters, kubernetes, server_cluster, command_version } = federation;
    let old = |all: &[ComponentVersion]| -> Vec<String> {
        all.iter().filter(|one| one.is_older_than(to)).map(|one| one.name.clone()).collect()
    };
    let (old_servers, old_clusters) = (old(&servers), old(&clusters));
    let server_cluster = server_cluster.filter(|_| !old_servers.is_empty());
    let members = old_clusters.iter().filter(|name| kubernetes.contains(name)).cloned();
    let with_crds = server_cluster.into_iter().chain(members).collect();
    // Servers that are too old to report a command version (the version of the raft command format) are upgraded first in
    // any case.
    let behind = if command_version == 0 { !old_servers.is_empty() } else { command_version < understood };
    // Proxies do not report their version to the servers. Old ones may remain next to a new agent, and must be replaced
    // while a rollback is still possible.
    let with_old_proxies: Vec<String> = if behind {
        clusters.iter().filter(|one| one.answers).map(|one| one.name.clone()).collect()
    } else {
        old_clusters.clone()
    };
    let steps = [
        (UpgradeComponent::Crds, with_crds),
        (UpgradeComponent::Servers, old_servers),
        (UpgradeComponent::Agents, old_clusters),
        (UpgradeComponent::Proxies, with_old_proxies),
    ];
    let steps =
        steps.into_iter().filter(|(_, of)| !of.is_empty()).map(|(upgrade, of)| UpgradeStep { upgrade, of });
    let last = behind.then(|| UpgradeStep { upgrade: UpgradeComponent::CommandVersion, of: Vec::new() });
    let steps = steps.chain(last).collect();
    let warnings = warnings(&servers, &clusters, to);
    UpgradePlan { to: to.to_string(), servers, clusters, steps, warnings }
}

/// The warnings about what makes the plan unsafe or incomplete.
fn warnings(servers: &[ComponentVersion], clusters: &[ComponentVersion], to: &ReleaseVersion) -> Vec<String> {
    let names = |all: &[ComponentVersion], is_meant: &dyn Fn(&ComponentVersion) -> bool| {
        let names: Vec<&str> = all.iter().filter(|one| is_meant(one)).map(|one| one.name.as_str()).collect();
        (!names.is_empty()).then(|| names.join(", "))
    };
    let is_silent = |one: &ComponentVersion| !one.answers;
    let is_newer = |one: &ComponentVersion| one.parsed().is_some_and(|own| own > *to);
    let silent_servers = names(servers, &is_silent).map(|names| {
        format!(
            "no answer from {names}: bring every server back before you restart another one, because the \
             federation needs more than half of them for a quorum"
        )
    });
    let silent_clusters = names(clusters, &is_silent).map(|names| {
        format!("the agents of {names} are not connected, so their versions are not known: check again when they are back")
    });
    let newer = [names(servers, &is_newer), names(clusters, &is_newer)].into_iter().flatten();
    let newer = newer.map(|names| {
        format!("{names}: newer than this command, which is {to}. Check again with the `sealane` of the newest version")
    });
    silent_servers.into_iter().chain(silent_clusters).chain(newer).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn component(name: &str, version: &str) -> ComponentVersion {
        ComponentVersion { name: name.to_owned(), version: Some(version.to_owned()), answers: true }
    }

    fn planned(
        servers: Vec<ComponentVersion>,
        clusters: Vec<ComponentVersion>,
        command_version: u32,
    ) -> UpgradePlan {
        planned_from(None, servers, clusters, command_version)
    }

    fn planned_from(
        server_cluster: Option<&str>,
        servers: Vec<ComponentVersion>,
        clusters: Vec<ComponentVersion>,
        command_version: u32,
    ) -> UpgradePlan {
        let (kubernetes, server_cluster) = (vec!["east".to_owned()], server_cluster.map(str::to_owned));
        let federation =
            FederationVersions { servers, clusters, kubernetes, server_cluster, command_version };
        plan(federation, &"0.2.0".parse().unwrap(), 5)
    }

    fn steps(plan: &UpgradePlan) -> Vec<(UpgradeComponent, String)> {
        plan.steps.iter().map(|step| (step.upgrade, step.of.join(" "))).collect()
    }

    #[test]
    fn servers_come_before_agents_and_irreversible_step_is_last() {
        let clusters =
            vec![component("east", "0.1.0"), component("west", "0.2.0-rc.1"), component("north", "0.2.0")];
        let plan = planned(vec![component("1", "0.2.0"), component("2", "0.1.0")], clusters, 4);
        let expected = [
            (UpgradeComponent::Crds, "east"),
            (UpgradeComponent::Servers, "2"),
            (UpgradeComponent::Agents, "east west"),
            (UpgradeComponent::Proxies, "east west north"),
            (UpgradeComponent::CommandVersion, ""),
        ];
        assert_eq!(steps(&plan), expected.map(|(part, of)| (part, of.to_owned())));
        assert_eq!(plan.warnings, Vec::<String>::new());
    }

    #[test]
    fn server_cluster_gets_crds_first_although_not_a_member() {
        let of = |server, cluster| {
            steps(&planned_from(
                Some("hub"),
                vec![component("1", server)],
                vec![component("east", cluster)],
                5,
            ))
        };
        let first = |part, of: &str| Some((part, of.to_owned()));
        assert_eq!(of("0.1.0", "0.1.0").into_iter().next(), first(UpgradeComponent::Crds, "hub east"));
        assert_eq!(of("0.1.0", "0.2.0").into_iter().next(), first(UpgradeComponent::Crds, "hub"));
        assert_eq!(of("0.2.0", "0.1.0").into_iter().next(), first(UpgradeComponent::Crds, "east"));
        assert!(of("0.2.0", "0.2.0").is_empty());
    }

    #[test]
    fn old_proxies_are_checked_before_irreversible_step() {
        let silent = ComponentVersion { answers: false, version: None, ..component("west", "") };
        let left = |command_version| {
            let clusters = vec![component("east", "0.2.0"), silent.clone()];
            steps(&planned(vec![component("1", "0.2.0")], clusters, command_version))
        };
        assert_eq!(
            left(4),
            [
                (UpgradeComponent::Proxies, "east".to_owned()),
                (UpgradeComponent::CommandVersion, String::new())
            ]
        );
        assert!(left(5).is_empty());
    }

    #[test]
    fn nothing_is_left_to_do_when_everything_runs_the_version() {
        let plan = planned(vec![component("1", "0.2.0")], vec![component("east", "0.2.0")], 5);
        assert_eq!((plan.steps, plan.warnings), (Vec::new(), Vec::new()));
        let plan = planned(vec![component("1", "0.2.0")], Vec::new(), 4);
        assert_eq!(steps(&plan), [(UpgradeComponent::CommandVersion, String::new())]);
    }

    #[test]
    fn response_without_version_is_old_and_no_response_is_unknown() {
        let old = ComponentVersion { version: None, ..component("east", "") };
        let silent = ComponentVersion { answers: false, version: None, ..component("west", "") };
        let gone = ComponentVersion { answers: false, version: None, ..component("2", "") };
        let plan = planned(vec![component("1", "0.2.0"), gone], vec![old, silent], 5);
        let of_east = [UpgradeComponent::Crds, UpgradeComponent::Agents, UpgradeComponent::Proxies]
            .map(|part| (part, "east".to_owned()));
        assert_eq!(steps(&plan), of_east);
        let [server, cluster] = &plan.warnings[..] else { panic!("{:?}", plan.warnings) };
        assert!(server.starts_with("no answer from 2: bring every server back"), "{server}");
        assert!(cluster.contains("the agents of west"), "{cluster}");
    }

    #[test]
    fn older_cli_warns_about_newer_components() {
        let plan = planned(vec![component("1", "0.3.0")], vec![component("east", "0.2.0")], 6);
        assert_eq!(plan.steps, Vec::new());
        assert!(
            plan.warnings[0].starts_with("1: newer than this command, which is 0.2.0."),
            "{:?}",
            plan.warnings
        );
    }
}
