//! Tests of overloaded servers, and of the problems that the overload replaces.

use super::*;
use sealane_core::state::Lease;

const OVERLOADED: (Code, AffectedObject) = (Code::ServersOverloaded, AffectedObject::Federation);

/// Thirty healthy clusters, `c0` to `c29`.
fn fleet() -> DiagnosisFixture {
    let mut bench = DiagnosisFixture::shop();
    let seen = bench.observation("east").clone();
    let names: Vec<String> = (0..30).map(|n| format!("c{n}")).collect();
    bench.world = TestFederation::of(&names.iter().map(String::as_str).collect::<Vec<_>>());
    bench.clusters = bench.world.state.clusters.keys().map(|id| (*id, seen.clone())).collect();
    bench
}

fn set_lease(bench: &mut DiagnosisFixture, cluster: &str, lease: Lease) {
    let id = bench.world.id(cluster);
    Arc::make_mut(bench.world.state.clusters.get_mut(&id).unwrap()).lease = lease;
}

fn messages(bench: &DiagnosisFixture) -> Vec<String> {
    bench.problems().into_iter().map(|problem| problem.message).collect()
}

#[test]
fn the_waiting_agents_of_all_servers_add_up() {
    let mut bench = fleet();
    bench.health(1).load.waiting_agents = 9;
    assert_eq!(bench.codes(), []);
    bench.health(3).load.waiting_agents = 3;
    assert_eq!(
        messages(&bench),
        ["the servers are overloaded or still catching up: 12 of 30 agents are waiting"]
    );
    bench.has_leader = false;
    assert_eq!(bench.codes(), [(Code::NoMajority, AffectedObject::Federation)]);
}

#[test]
fn waiting_agents_of_a_small_federation_are_no_problem() {
    let mut bench = DiagnosisFixture::shop();
    for server in 1..=3 {
        bench.health(server).load.waiting_agents = 4;
    }
    assert_eq!(waiting_agents(&bench.world.state, &bench.servers), 3);
    assert_eq!(bench.codes(), []);
}

#[test]
fn overload_replaces_the_problems_of_waiting_agents_but_not_an_expired_lease() {
    let mut bench = fleet();
    bench.observation("c0").behind_ms = Some(20_000);
    set_lease(&mut bench, "c1", Lease::Never);
    set_lease(&mut bench, "c2", Lease::Lapsed { since: NOW });
    assert_eq!(bench.codes().len(), 3);
    bench.health(1).load.waiting_agents = 20;
    assert_eq!(bench.codes(), [OVERLOADED, (Code::AgentSilent, cluster("c2"))]);
}

#[test]
fn most_clusters_are_silent_only_if_they_do_not_wait() {
    let mut bench = fleet();
    bench.suspected = Some(NOW);
    for observation in bench.clusters.values_mut() {
        observation.last_seen_ms = None;
    }
    bench.health(1).load.waiting_agents = 10;
    assert_eq!(bench.codes(), [(Code::MostClustersSilent, AffectedObject::Federation), OVERLOADED]);
    bench.health(2).load.waiting_agents = 15;
    assert_eq!(bench.codes(), [OVERLOADED]);
}

#[test]
fn silent_clusters_suggest_overload_even_if_no_agent_is_seen_waiting() {
    let mut bench = DiagnosisFixture::shop();
    bench.suspected = Some(NOW);
    for silent in ["west", "north"] {
        bench.observation(silent).last_seen_ms = Some(15_000);
    }
    let [found] = &bench.problems()[..] else { panic!("{:?}", bench.codes()) };
    assert_eq!(
        found.message,
        "the servers lost contact with 2 of 3 clusters (west and north) at the same time, so the cause may be \
         overloaded servers or their network"
    );
    assert!(found.next_step.starts_with("check that the servers have enough CPU"), "{}", found.next_step);
}

#[test]
fn a_server_far_behind_the_highest_commit_index_is_catching_up() {
    let mut bench = DiagnosisFixture::shop();
    let at = |index| ServerLoad { waiting_agents: 0, commit_index: index, applied_index: Some(index) };
    bench.health(1).load = at(9_000);
    bench.health(2).load = at(8_000);
    assert_eq!(bench.codes(), [], "server 3 is of an older version, and reports no index");
    bench.health(2).load = at(4_000);
    assert_eq!(
        messages(&bench),
        ["the servers are overloaded or still catching up: server 2 is 5000 log entries behind"]
    );
    bench.health(2).disk_full = Some("no space".to_owned());
    assert_eq!(bench.codes(), [(Code::ServerDiskFull, AffectedObject::Server(ServerId(2)))]);
}
