use super::*;
use sealane_core::command::{Action as Do, AdminAction, Command};
use sealane_core::identity::{FederationId, InstanceId, Principal};
use sealane_core::name::{ClusterName, ServiceAccount, TrustDomain};
use sealane_core::state::{CatalogLimits, NamespaceGrant, TokenScope};
use sealane_core::time::Millis;

/// A state with some clusters, driven by the commands that the leases propose.
struct LeaseFixture {
    state: State,
    index: u64,
    leases: LeaseTable,
    now: MonotonicTime,
}

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

fn session(n: u64) -> SessionId {
    SessionId([u8::try_from(n).unwrap(); 16])
}

impl LeaseFixture {
    fn new(clusters: u64) -> Self {
        let mut bench =
            LeaseFixture { state: State::empty(), index: 0, leases: LeaseTable::default(), now: ms(10_000) };
        let trust_domain = TrustDomain::parse("fed").unwrap();
        let federation = FederationId([1; 16]);
        bench.apply(None, Do::Found { federation, trust_domain, limits: CatalogLimits::default() });
        for n in 1..=clusters {
            bench.join(n);
        }
        let now = bench.now;
        bench.leases.lead(now, 1, &bench.state);
        bench
    }

    fn join(&mut self, n: u64) {
        let name = ClusterName::parse(&format!("c{n}")).unwrap();
        let hash = [u8::try_from(n).unwrap(); 32];
        let trust_domain = TrustDomain::parse(&format!("c{n}.fed")).unwrap();
        let scope = TokenScope::Cluster {
            identities: NamespaceGrant::all(),
            name: name.clone(),
            trust_domain,
            exports: NamespaceGrant::all(),
            imports: NamespaceGrant::all(),
        };
        let action = AdminAction::CreateToken { hash, scope, expires: Millis(u64::MAX) };
        let admin = Principal::Admin(ServiceAccount::parse("root").unwrap());
        self.apply(Some(admin), Do::Admin { key: [u8::try_from(n).unwrap(); 16], action });
        self.apply(None, Do::Join { token: hash, key: hash, not_after: Millis(u64::MAX) });
        self.open(n, session(n));
    }

    fn open(&mut self, n: u64, session: SessionId) {
        let agent = Principal::Agent(ClusterName::parse(&format!("c{n}")).unwrap());
        let instance = InstanceId([1; 16]);
        self.apply(
            Some(agent),
            Do::OpenSession { cluster: ClusterId(n), session, instance, uid: None, resume: None },
        );
    }

    fn apply(&mut self, principal: Option<Principal>, action: Do) {
        self.index += 1;
        let at = Millis(u64::try_from(self.now.as_millis()).unwrap());
        let command = Command { min_version: 1, at, principal, action };
        self.state.apply(self.index, &command).unwrap();
    }

    /// Runs for `span` in 250 ms ticks with heartbeats from the given clusters. Applies and returns the actions.
    fn run(&mut self, span: Duration, alive: &[u64]) -> Vec<LeaseAction> {
        let end = self.now + span;
        let mut all = Vec::new();
        while self.now < end {
            self.now += ms(250);
            let mut actions = Vec::new();
            for n in alive {
                actions.extend(self.leases.on_heartbeat(self.now, ClusterId(*n), session(*n)));
            }
            actions.extend(self.leases.tick(self.now, &self.state));
            self.commit(&actions);
            all.extend(actions);
        }
        all
    }

    fn commit(&mut self, actions: &[LeaseAction]) {
        for action in actions {
            self.apply(
                None,
                match *action {
                    LeaseAction::Lapse(cluster, session) => Do::Lapse { cluster, session },
                    LeaseAction::Close(cluster, session) => Do::Close { cluster, session },
                    LeaseAction::Revive(cluster, session) => Do::Revive { cluster, session },
                },
            );
        }
    }
}

fn close(n: u64) -> LeaseAction {
    LeaseAction::Close(ClusterId(n), session(n))
}

fn lapse(n: u64) -> LeaseAction {
    LeaseAction::Lapse(ClusterId(n), session(n))
}

#[test]
fn one_of_three_lapses_after_a_whole_ttl_and_not_before() {
    let mut bench = LeaseFixture::new(3);
    assert_eq!(bench.run(LEASE_TTL - ms(250), &[1, 2]), []);
    assert_eq!(bench.run(ms(250), &[1, 2]), [lapse(3)]);
    assert_eq!(bench.leases.suspected(), None);
    assert_eq!(bench.run(LEASE_TTL * 3, &[1, 2]), [], "it lapses once");
}

#[test]
fn one_of_two_and_a_single_one_lapse() {
    let mut bench = LeaseFixture::new(2);
    assert_eq!(bench.run(LEASE_TTL, &[1]), [lapse(2)]);
    bench.run(LEASE_TTL * 2, &[1]);
    assert_eq!(bench.run(LEASE_TTL, &[]), [lapse(1)], "the only live one, long after the other");
}

#[test]
fn heartbeat_revives_lapsed_session_immediately_and_once() {
    let mut bench = LeaseFixture::new(3);
    bench.run(LEASE_TTL, &[1, 2]);
    assert_eq!(bench.run(ms(250), &[1, 2, 3]), [LeaseAction::Revive(ClusterId(3), session(3))]);
    assert_eq!(bench.run(LEASE_TTL, &[1, 2, 3]), []);
    assert!(matches!(bench.state.clusters[&ClusterId(3)].lease, Lease::Live { .. }));
}

#[test]
fn heartbeat_of_unknown_session_renews_nothing() {
    let mut bench = LeaseFixture::new(3);
    let mut actions = Vec::new();
    for _ in 0..20 {
        bench.now += ms(250);
        assert_eq!(bench.leases.on_heartbeat(bench.now, ClusterId(3), session(9)), None);
        bench.leases.on_heartbeat(bench.now, ClusterId(1), session(1));
        bench.leases.on_heartbeat(bench.now, ClusterId(2), session(2));
        actions.extend(bench.leases.tick(bench.now, &bench.state));
    }
    assert_eq!(actions, [lapse(3)]);
}

#[test]
fn mass_silence_triggers_self_suspicion_until_heartbeats_return() {
    let mut bench = LeaseFixture::new(3);
    let actions = bench.run(LEASE_TTL * 4, &[1]);
    assert_eq!(actions, [close(2), close(3)], "two of three: suspected, nothing lapses");
    bench.now += ms(3_500);
    assert_eq!(bench.run(ms(250), &[1]), [], "a stall changes nothing");
    assert!(bench.leases.suspected().is_some());
    assert_eq!(bench.run(ms(250), &[1, 2]), []);
    assert_eq!(bench.leases.suspected(), None);
    assert_eq!(bench.run(RECONNECT_GRACE_PERIOD - ms(500), &[1, 2]), [], "the other may be in its backoff");
    assert_eq!(bench.run(ms(250), &[1, 2]), [lapse(3)], "one came back, so the other is gone indeed");
}

#[test]
fn after_an_outage_leases_last_until_every_agent_could_reconnect() {
    let mut bench = LeaseFixture::new(5);
    bench.leases.on_outage(bench.now);
    assert_eq!(bench.run(ms(250), &[1, 2, 3, 4]), []);
    assert_eq!(bench.run(LEASE_TTL, &[1, 2, 3]), [lapse(4)], "it had reconnected");
    assert_eq!(bench.run(RECONNECT_GRACE_PERIOD - LEASE_TTL - ms(500), &[1, 2, 3]), []);
    assert_eq!(bench.run(ms(250), &[1, 2, 3]), [lapse(5)]);
}

#[test]
fn waiting_agents_keep_their_leases_while_a_dead_cluster_loses_its_own() {
    for (clusters, ttl) in [(3, LEASE_TTL), (20, OVERLOAD_LEASE_TTL)] {
        let (mut bench, mut expired) = (LeaseFixture::new(clusters), Vec::new());
        for round in 1..=24 {
            // A rejected agent returns after its backoff.
            for n in (2..=clusters).filter(|_| round % 2 == 1) {
                bench.leases.on_waiting(bench.now, ClusterId(n), session(n));
            }
            expired.extend(bench.run(LEASE_TTL, &[]).into_iter().map(|action| (LEASE_TTL * round, action)));
            assert_eq!(bench.leases.suspected(), None);
        }
        assert_eq!(expired, [(ttl, lapse(1))]);
    }
}

#[test]
fn no_lease_expires_just_after_many_agents_have_reconnected() {
    let mut bench = LeaseFixture::new(20);
    (1..=8).for_each(|n| bench.open(n, session(99)));
    let others: Vec<u64> = (9..=20).collect();
    assert_eq!(bench.run(RECONNECT_GRACE_PERIOD, &others), []);
    assert_eq!(bench.run(ms(250), &others).len(), 8);
}

#[test]
fn a_wait_prolongs_a_lease_only_for_the_grace_period_and_until_the_next_heartbeat() {
    let mut bench = LeaseFixture::new(5);
    for n in [4, 5] {
        bench.leases.on_waiting(bench.now, ClusterId(n), session(9));
        bench.open(n, session(9));
    }
    bench.leases.on_heartbeat(bench.now, ClusterId(4), session(9));
    let lapse = |n| LeaseAction::Lapse(ClusterId(n), session(9));
    assert_eq!(bench.run(LEASE_TTL + ms(250), &[1, 2, 3]), [lapse(4)]);
    assert_eq!(bench.run(WAITING_GRACE_PERIOD - LEASE_TTL - ms(500), &[1, 2, 3]), []);
    assert_eq!(bench.run(ms(250), &[1, 2, 3]), [lapse(5)]);
}

#[test]
fn the_session_of_a_crashed_agent_is_closed_for_its_waiting_successor() {
    let mut bench = LeaseFixture::new(3);
    let (cluster, session, instance) = (ClusterId(3), session(9), InstanceId([9; 16]));
    bench.leases.on_waiting(bench.now, cluster, session);
    let agent = Principal::Agent(ClusterName::parse("c3").unwrap());
    bench.apply(Some(agent), Do::OpenSession { cluster, session, instance, uid: None, resume: None });
    assert_eq!(bench.run(LEASE_TTL - ms(250), &[1, 2]), []);
    bench.now += ms(1_250);
    assert_eq!(bench.run(ms(500), &[1, 2]), [close(3)], "a stall does not restart the wait");
}

#[test]
fn staggered_heartbeats_do_not_bypass_self_suspicion() {
    let mut bench = LeaseFixture::new(4);
    // The last heartbeats of the four clusters are up to a second apart.
    assert_eq!(bench.run(ms(250), &[1, 2, 3, 4]), []);
    assert_eq!(bench.run(ms(250), &[2, 3, 4]), []);
    assert_eq!(bench.run(ms(250), &[3, 4]), []);
    assert_eq!(bench.run(ms(500), &[4]), []);
    assert_eq!(bench.run(LEASE_TTL * 2, &[]), [close(1), close(2), close(3), close(4)]);
    assert!(bench.leases.suspected().is_some());
}

/// Servers and agents restart after the same power cut. Every agent is a new process and must be able to open a session,
/// although no lease expires.
#[test]
fn agents_restarted_together_with_the_servers_get_in_though_nothing_lapses() {
    let mut bench = LeaseFixture::new(2);
    let anew = |bench: &mut LeaseFixture, n: u64| {
        let agent = Principal::Agent(ClusterName::parse(&format!("c{n}")).unwrap());
        let (session, instance) = (SessionId([99; 16]), InstanceId([9; 16]));
        bench.apply(
            Some(agent),
            Do::OpenSession { cluster: ClusterId(n), session, instance, uid: None, resume: None },
        );
        bench.state.clusters[&ClusterId(n)].session.as_ref().unwrap().instance == instance
    };
    bench.run(LEASE_TTL - ms(250), &[]);
    assert!(!anew(&mut bench, 1) && !anew(&mut bench, 2), "they may live yet");
    bench.run(ms(250), &[]);
    assert!(bench.leases.suspected().is_some());
    assert!(anew(&mut bench, 1) && anew(&mut bench, 2));
    assert!(bench.state.clusters.values().all(|c| matches!(c.lease, Lease::Live { .. })));
}

#[test]
fn an_operator_confirms_and_the_silent_ones_lapse() {
    let mut bench = LeaseFixture::new(3);
    bench.run(LEASE_TTL * 2, &[1]);
    let actions = bench.leases.confirm(bench.now);
    assert_eq!(actions, [lapse(2), lapse(3)]);
    bench.commit(&actions);
    assert_eq!(bench.run(LEASE_TTL * 2, &[1]), []);
    assert_eq!(bench.leases.suspected(), None);
    assert!(matches!(bench.state.clusters[&ClusterId(2)].lease, Lease::Lapsed { .. }));
}

#[test]
fn a_stalled_loop_and_a_new_leader_grant_a_full_ttl() {
    let mut bench = LeaseFixture::new(3);
    bench.run(LEASE_TTL - ms(500), &[1, 2]);
    bench.now += ms(1_250);
    assert_eq!(bench.leases.tick(bench.now, &bench.state), [], "the loop stood still");
    assert_eq!(bench.run(LEASE_TTL - ms(250), &[1, 2]), []);
    let now = bench.now;
    bench.leases.lead(now, 2, &bench.state);
    assert_eq!(bench.run(LEASE_TTL - ms(250), &[1, 2]), []);
    assert_eq!(bench.run(ms(250), &[1, 2]), [lapse(3)]);
}

#[test]
fn a_dead_cluster_loses_its_lease_although_the_leader_keeps_stalling() {
    let mut bench = LeaseFixture::new(3);
    let stall_and_run = |_| {
        bench.now += ms(1_100);
        bench.run(ms(1_000), &[1, 2])
    };
    assert_eq!((0..40).flat_map(stall_and_run).collect::<Vec<_>>(), [lapse(3)]);
}

#[test]
fn a_new_session_and_a_removed_cluster_start_afresh() {
    let mut bench = LeaseFixture::new(3);
    bench.run(LEASE_TTL - ms(250), &[1, 2]);
    bench.open(3, session(7));
    // The lease table notices the new session only at its next tick, so the TTL counts from there.
    assert_eq!(bench.run(LEASE_TTL, &[1, 2]), []);
    assert_eq!(bench.run(ms(250), &[1, 2]), [LeaseAction::Lapse(ClusterId(3), session(7))]);
}

#[test]
fn a_lapse_without_effect_is_proposed_again() {
    let mut bench = LeaseFixture::new(1);
    bench.now += LEASE_TTL / 2;
    bench.leases.tick(bench.now, &bench.state);
    let mut proposals = 0;
    for _ in 0..32 {
        bench.now += ms(250);
        proposals += bench.leases.tick(bench.now, &bench.state).len();
    }
    assert_eq!(proposals, 4, "once a second from the TTL on");
}

#[test]
fn a_follower_decides_nothing() {
    let mut bench = LeaseFixture::new(2);
    bench.leases.follow();
    assert_eq!(bench.run(LEASE_TTL * 2, &[]), []);
}

#[test]
fn heartbeats_read_after_a_stall_are_ignored() {
    let mut pulse = StallDetector::default();
    let beats = |pulse: &mut StallDetector, from: u64, to: u64| {
        for at in (from..=to).step_by(250) {
            assert!(!pulse.tick(ms(at)));
            assert!(pulse.accepts_heartbeats(ms(at)) && pulse.accepts_heartbeats(ms(at + 249)), "at {at}");
        }
    };
    beats(&mut pulse, 250, 5_000);
    assert!(pulse.accepts_heartbeats(ms(7_750)), "the agents of a slow server have not failed over yet");
    // After a process stall, old heartbeats are ignored in either order: if they are read from the socket before the lease
    // loop's next tick, or after it.
    assert!(!pulse.accepts_heartbeats(ms(9_000)));
    assert!(pulse.tick(ms(9_001)));
    assert!(!pulse.accepts_heartbeats(ms(9_002)));
    beats(&mut pulse, 9_251, 12_001);
}
