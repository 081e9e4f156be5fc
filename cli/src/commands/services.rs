//! `sealane services` and `sealane endpoints`.

mod foreign;

use super::connections;
use crate::options::ServiceFromArgs;
use anyhow::Result;
use sealane_api::{Candidate, CandidatePath, Conflict, Endpoints, Export, OneService, Problem, Service};
use sealane_client::output::{self, OutputFormat, or_dash};
use sealane_client::rest::StatusClient;
use sealane_core::name::ServiceKey;
use sealane_core::text::one_line;

/// Lists all services, one per line.
///
/// # Errors
/// Fails if no server responds.
pub async fn all(client: &StatusClient, format: OutputFormat) -> Result<()> {
    let services = client.services().await?;
    let problems = problems(client, format).await?;
    let foreign = if format == OutputFormat::Table {
        foreign::of_all_clusters(client, None).await?
    } else {
        Vec::new()
    };
    let open = connections::fetch(client, "by=service").await?;
    connections::print(format, &services, open.as_ref(), |answer| {
        let header = ["service", "type", "ports", "exported by (ready/all)", "imported by", "conflicts"];
        let notes = answer.services.iter().filter_map(|service| problem_note(service, &problems));
        output::table(header, answer.services.iter().map(row))
            + &String::from_iter(notes)
            + &foreign::section(&foreign)
    })
}

/// The problems, for a table. Ready endpoints alone do not show that calls work.
async fn problems(client: &StatusClient, format: OutputFormat) -> Result<Vec<Problem>> {
    let report = if format == OutputFormat::Table { client.problems().await? } else { None };
    Ok(report.map(|report| report.problems).unwrap_or_default())
}

fn problem_note(service: &Service, problems: &[Problem]) -> Option<String> {
    let Problem { severity, code, message, .. } = service.worst_problem(problems)?;
    let line = format!("{}: {}/{}: {code}: {message}", severity.as_str(), service.namespace, service.name);
    Some(format!("\n{}", one_line(line)))
}

fn row(s: &Service) -> [String; 6] {
    let export = |e: &Export| match (&e.reason, &e.missing_policy, &e.drain) {
        (Some(reason), ..) => format!("{} ({reason})", e.cluster),
        (None, Some(_), _) => format!("{} (MissingPolicy)", e.cluster),
        (None, None, Some(drain)) => format!("{} {}/{} ({})", e.cluster, e.ready, e.endpoints, drain.label()),
        (None, None, None) => format!("{} {}/{}", e.cluster, e.ready, e.endpoints),
    };
    let conflicts: Vec<&str> = s.conflicts.iter().map(|c| c.reason.as_str()).collect();
    [
        format!("{}/{}", s.namespace, s.name),
        or_dash(s.service_type.as_ref()),
        ports(s),
        s.exports.iter().map(export).collect::<Vec<_>>().join(", "),
        s.importers.join(","),
        if conflicts.is_empty() { "-".to_owned() } else { conflicts.join(",") },
    ]
}

fn ports(s: &Service) -> String {
    s.ports.iter().map(|p| format!("{}/{}", p.port, p.protocol)).collect::<Vec<_>>().join(",")
}

/// Shows the details of one service.
///
/// # Errors
/// Fails if no server responds, or there is no such service.
pub async fn one(client: &StatusClient, service: &ServiceKey, format: OutputFormat) -> Result<()> {
    let answer = client.service(&service.to_string()).await;
    let foreign = if foreign::is_shown(&answer, format) {
        foreign::of_all_clusters(client, Some(service)).await?
    } else {
        Vec::new()
    };
    if answer.is_err() && !foreign.is_empty() {
        return foreign::print(&foreign, format);
    }
    let answer = answer?;
    let problems = problems(client, format).await?;
    let open = connections::fetch(client, &format!("service={service}")).await?;
    connections::print(format, &answer, open.as_ref(), |OneService { service, .. }| {
        let table = exports(&service.exports) + &problem_note(service, &problems).unwrap_or_default();
        let conflict = |c: &Conflict| format!("\n{}: {}", c.reason, one_line(c.message.clone()));
        let conflicts: String = service.conflicts.iter().map(conflict).collect();
        format!(
            "{}/{}  {}  {}\nimported by {}{}\n\n{table}{conflicts}{}",
            service.namespace,
            service.name,
            or_dash(service.service_type.as_ref()),
            ports(service),
            service.importers.join(", "),
            configuration(service),
            foreign::section(&foreign)
        )
    })
}

/// The lines about a service's owner, the copies of its routes, its required policy, and its drained exporters.
fn configuration(service: &Service) -> String {
    let listed = |what: &str, names: Vec<&str>| match names.is_empty() {
        true => String::new(),
        false => format!("; {what} {}", names.join(", ")),
    };
    let owner = service.owner.iter().map(|owner| {
        let equal = listed("equal copies of its routes and policies in", service.equal_copies().collect());
        format!(
            "owned by {owner}{equal}{}",
            listed("differing copies in", service.differing_copies().collect())
        )
    });
    let required = service.required_policy.iter().map(|policy| {
        let lacking = listed("it is missing, so no calls go to", service.lacking_required_policy().collect());
        format!("requires the AccessPolicy {policy}{lacking}")
    });
    let own_requirements = service.exports.iter().filter_map(|export| {
        let policy =
            export.missing_policy.as_ref().filter(|_| export.missing_policy != service.required_policy)?;
        Some(format!(
            "{} gets no calls, because it lacks the AccessPolicy {policy} that its own export requires",
            export.cluster
        ))
    });
    let drains = service
        .exports
        .iter()
        .filter_map(|e| Some(format!("{} is {}", e.cluster, e.drain.as_ref()?.summary())));
    owner
        .chain(required)
        .chain(own_requirements)
        .chain(drains)
        .map(|line| format!("\n{}", one_line(line)))
        .collect()
}

/// The exports of a service, oldest first.
fn exports(exports: &[Export]) -> String {
    let rows = exports.iter().zip(1_u32..).map(|(e, rank)| {
        [
            e.cluster.clone(),
            if e.valid { "yes".to_owned() } else { format!("no: {}", or_dash(e.reason.as_ref())) },
            format!("{}/{}", e.ready, e.endpoints),
            rank.to_string(),
            e.changed.clone(),
        ]
    });
    output::table(["exported by", "valid", "ready", "precedence", "changed at"], rows)
}

/// Lists the candidates for a cluster's connections to a service.
///
/// # Errors
/// Fails if no server responds, or there is no such service or cluster.
pub async fn endpoints(client: &StatusClient, query: &ServiceFromArgs, format: OutputFormat) -> Result<()> {
    let answer = client.endpoints(&query.service.to_string(), query.from.as_str()).await;
    if foreign::is_shown(&answer, format) {
        let foreign = foreign::of_cluster(client, query.from.as_str(), Some(&query.service)).await?;
        if foreign.iter().any(|object| answer.is_err() || foreign::replaces_import(object)) {
            return foreign::print(&foreign, format);
        }
    }
    output::print(format, &answer?, |endpoints: &Endpoints| {
        if endpoints.candidates.is_empty() {
            return format!(
                "no usable endpoints: `sealane explain {} --from {}` shows why",
                query.service, query.from
            );
        }
        let header = ["tier", "cluster", "path", "address", "ports", "identities"];
        let mut text = output::table(header, endpoints.candidates.iter().map(candidate));
        if endpoints.candidates.iter().any(|c| c.unreached) {
            let (service, from) = (&query.service, &query.from);
            text.push_str(&format!(
                "\n\nunreachable: no client can connect to that target; `sealane explain {service} --from \
                 {from}` shows why"
            ));
        }
        text
    })
}

fn candidate(c: &Candidate) -> [String; 6] {
    let ports = c.ports.iter().map(|(name, n)| match c.path {
        CandidatePath::Direct => format!("{}:{n}", if name.is_empty() { "-" } else { name }),
        CandidatePath::Gateway => format!("{} weight {n}", if name.is_empty() { "-" } else { name }),
    });
    let mut tier = super::enum_label(&c.tier);
    if c.draining {
        tier.push_str(", terminating");
    }
    if c.unreached {
        tier.push_str(", unreachable");
    }
    [
        tier,
        c.cluster.clone(),
        super::enum_label(&c.path),
        c.address.clone(),
        ports.collect::<Vec<_>>().join(","),
        c.identities.join(","),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_api::{Locality, Tier};

    fn export(cluster: &str, observed: u64) -> Export {
        Export {
            cluster: cluster.to_owned(),
            valid: true,
            reason: None,
            observed,
            endpoints: 2,
            ready: 1,
            changed: "1.60".to_owned(),
            routing_in_force: Some(true),
            missing_policy: None,
            drain: None,
        }
    }

    #[test]
    fn the_owner_the_copies_and_the_required_policy_are_named() {
        let drain = sealane_api::Drain { since: "T1".to_owned(), ..Default::default() };
        let service = Service {
            namespace: "shop".to_owned(),
            name: "cart".to_owned(),
            service_type: None,
            ports: Vec::new(),
            exports: vec![
                Export { drain: Some(drain), ..export("west", 1) },
                Export { missing_policy: Some("deny".to_owned()), ..export("east", 2) },
                Export { routing_in_force: Some(false), ..export("north", 3) },
            ],
            conflicts: Vec::new(),
            importers: Vec::new(),
            owner: Some("west".to_owned()),
            required_policy: Some("deny".to_owned()),
        };
        assert_eq!(
            configuration(&service),
            "\nowned by west; equal copies of its routes and policies in east; differing copies in north\n\
             requires the AccessPolicy deny; it is missing, so no calls go to east\nwest is drained since T1"
        );
        assert_eq!(row(&service)[3], "west 1/2 (drained), east (MissingPolicy), north 1/2");
    }

    #[test]
    fn exports_are_numbered_from_the_oldest() {
        let table = exports(&[export("west", 51), export("east", 58)]);
        let rows: Vec<Vec<&str>> = table.lines().skip(1).map(|l| l.split_whitespace().collect()).collect();
        assert_eq!(rows, [["west", "yes", "1/2", "1", "1.60"], ["east", "yes", "1/2", "2", "1.60"]]);
    }

    #[test]
    fn an_endpoint_that_no_client_reaches_is_marked() {
        let tier = |draining, unreached| {
            let [tier, ..] = candidate(&Candidate {
                cluster: "east".to_owned(),
                tier: Tier::Local,
                draining,
                unreached,
                path: CandidatePath::Direct,
                address: "192.0.2.7".to_owned(),
                endpoint: None,
                ports: [].into(),
                locality: Locality::default(),
                identities: Vec::new(),
                inbound_port: None,
                hostname: None,
            });
            tier
        };
        assert_eq!(tier(false, false), "local");
        assert_eq!(tier(false, true), "local, unreachable");
        assert_eq!(tier(true, true), "local, terminating, unreachable");
    }
}
