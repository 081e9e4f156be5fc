//! Tests of problem diagnosis. Every failure yields one problem that names the component and the cause.

mod arbitrary;
mod causes;
mod clusters;
mod docs;
mod networks;
mod services;
mod sidecars;

use super::*;
use crate::command::CatalogChange;
use crate::diagnostics::summary::{Failure, Proxy, ProxyRole, Reason, Side};
use crate::state;
use crate::testing::{World, endpoint, gateway, http, key, name, put, put_endpoints};

const NOW: Millis = Millis(1_000_000_000);
const FAR: Millis = Millis(1 << 40);

/// A healthy federation of three servers and three clusters, for tests to break.
struct Bench {
    world: World,
    has_leader: bool,
    suspected: Option<Millis>,
    servers: BTreeMap<ServerId, Server>,
    clusters: BTreeMap<ClusterId, Seen>,
    administrator: Option<(String, Millis)>,
    certificates: Certificates,
}

impl Bench {
    /// A fixture in which `west` exports shop/cart through a gateway, and `east` and `north` import it.
    fn shop() -> Self {
        let mut world = World::of(&["east", "west", "north"]);
        world.put(
            "west",
            vec![put("shop/cart", http()), put_endpoints("shop/cart", vec![endpoint("west", 1)])],
        );
        world.put("west", vec![CatalogChange::PutGateways { gateways: vec![gateway("west", 1, 1)] }]);
        for id in (1..=3).map(ServerId) {
            let (address, status_address) = (format!("10.0.0.{id}:7443"), format!("10.0.0.{id}:7444"));
            let server = state::Server { id, address, status_address, capacity: 0 };
            world.state.servers.insert(id, Arc::new(server));
        }
        let health =
            Health { disk_free: 60, disk_size: 100, certificate: FAR, issuer: FAR, ..Health::default() };
        let server = Server { heard_ms: Some(200), health: Some(health) };
        let summary = Some((Arc::default(), 2_000));
        let seen = Seen { heard_ms: Some(500), clock_ms: Some(3), summary, ..Seen::default() };
        Bench {
            has_leader: true,
            suspected: None,
            servers: (1..=3).map(|id| (ServerId(id), server.clone())).collect(),
            clusters: world.state.clusters.keys().map(|id| (*id, seen.clone())).collect(),
            administrator: None,
            certificates: Certificates::default(),
            world,
        }
    }

    fn problems(&self) -> Vec<Problem> {
        find(&Facts {
            state: &self.world.state,
            now: NOW,
            has_leader: self.has_leader,
            suspected: self.suspected,
            servers: self.servers.clone(),
            clusters: self.clusters.clone(),
            administrator: self.administrator.clone(),
            certificates: self.certificates.clone(),
        })
    }

    fn codes(&self) -> Vec<(Code, Subject)> {
        self.problems().into_iter().map(|problem| (problem.code, problem.subject)).collect()
    }

    /// The time of the next command.
    fn next(&self) -> Millis {
        Millis(self.world.at)
    }

    fn seen(&mut self, cluster: &str) -> &mut Seen {
        let id = self.world.id(cluster);
        self.clusters.get_mut(&id).unwrap()
    }

    fn summary(&mut self, cluster: &str) -> &mut Summary {
        Arc::make_mut(&mut self.seen(cluster).summary.as_mut().unwrap().0)
    }

    fn health(&mut self, server: u64) -> &mut Health {
        self.servers.get_mut(&ServerId(server)).unwrap().health.as_mut().unwrap()
    }

    /// Marks a server as stopped `ms` milliseconds ago.
    fn stop(&mut self, server: u64, ms: u64) {
        self.servers.insert(ServerId(server), Server { heard_ms: Some(ms), health: None });
    }

    /// Marks a cluster as a Kubernetes cluster.
    fn on_kubernetes(&mut self, cluster: &str) {
        let id = self.world.id(cluster);
        let cluster = self.world.state.clusters.get_mut(&id).unwrap();
        Arc::make_mut(cluster).uid = Some("0a-1b".parse().unwrap());
    }

    /// Records failed calls from one cluster to a service of another.
    fn miss(&mut self, (from, to): (&str, Option<&str>), service: &str, reason: Reason, count: u64) {
        let failure = failure(service, (Side::Calling, to), reason, count);
        self.summary(from).failures.push(failure);
    }
}

/// The start time of the failures that `failure` builds, in a summary that is two seconds old.
const BEGAN: Millis = Millis(NOW.0 - 32_000);

fn failure(service: &str, (side, cluster): (Side, Option<&str>), reason: Reason, count: u64) -> Failure {
    Failure {
        service: key(service),
        side,
        cluster: cluster.map(name),
        reason,
        place: String::new(),
        said: String::new(),
        count,
        last_ms: 1_000,
        first_ms: 30_000,
    }
}

fn proxy(role: ProxyRole, pod: &str) -> Proxy {
    Proxy {
        role,
        pod: pod.to_owned(),
        version: String::new(),
        lost_ms: None,
        revision: Revision::default(),
        behind: false,
        not_after: FAR,
        error: String::new(),
    }
}

fn cluster(cluster: &str) -> Subject {
    Subject::Cluster(name(cluster))
}

fn service(service: &str, cluster: Option<&str>) -> Subject {
    Subject::Service(key(service), cluster.map(name))
}

/// Builds an expected problem. The texts are `affects`, `message` and `next_step`.
fn problem(
    (code, severity): (Code, Severity),
    subject: Subject,
    since: Option<Millis>,
    [affects, message, next_step]: [&str; 3],
) -> Problem {
    let [affects, message, next_step] = [affects, message, next_step].map(str::to_owned);
    Problem { code, severity, subject, since, affects, message, next_step }
}

#[test]
fn where_all_is_well_there_is_no_problem() {
    assert_eq!(Bench::shop().problems(), Vec::<Problem>::new());
}
