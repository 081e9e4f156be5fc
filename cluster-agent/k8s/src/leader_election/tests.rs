use super::*;

fn record(holder: &str, transitions: u32, version: &str) -> KubeLeaseRecord {
    let holder = Some(holder.to_owned()).filter(|h| !h.is_empty());
    let uid = "lease".to_owned();
    let acquired = Some(Timestamp::UNIX_EPOCH);
    KubeLeaseRecord { uid, holder, duration: LEASE_TTL, transitions, acquired, version: version.to_owned() }
}

fn election(me: &str) -> LeaderElection {
    LeaderElection::new(HolderIdentity { own: me.to_owned(), dead_predecessors: Vec::new() })
}

/// The leader election step that takes over an existing Lease.
fn write(term: u32, over: &str) -> ElectionStep {
    ElectionStep::Write { term, over: Some(over.to_owned()), acquired: None }
}

/// The election step that renews the Lease in this leadership term.
fn renew(term: u32, over: &str) -> ElectionStep {
    ElectionStep::Write { term, over: Some(over.to_owned()), acquired: Some(Timestamp::UNIX_EPOCH) }
}

/// The leader election step that creates the Lease.
fn make(term: u32) -> ElectionStep {
    ElectionStep::Write { term, over: None, acquired: None }
}

fn leader(term: u32, renewed: Instant) -> ReplicaRole {
    ReplicaRole::Leader {
        term,
        until: Some(renewed + LEASE_TTL - LEADER_WRITE_TIMEOUT),
        agent: Some(agent("lease")),
    }
}

fn s(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
fn missing_lease_is_created_and_renewed() {
    let start = Instant::now();
    let mut a = election("a");
    assert_eq!((a.step(start), a.role()), (ElectionStep::Read, ReplicaRole::Follower));
    a.on_read(start, None);
    assert_eq!(a.step(start), make(0));
    a.on_written(start, record("a", 0, "1"));
    assert_eq!(a.role(), leader(0, start));
    assert_eq!(a.step(start + s(2)), renew(0, "1"));
    a.on_written(start + s(2), record("a", 0, "2"));
    assert_eq!(a.role(), leader(0, start + s(2)));
}

#[test]
fn takeover_requires_unchanged_lease_for_full_duration() {
    let start = Instant::now();
    let mut b = election("b");
    b.on_read(start, Some(record("a", 3, "7")));
    assert_eq!(b.step(start + s(9)), ElectionStep::Read);
    b.on_read(start + s(9), Some(record("a", 3, "8")));
    assert_eq!(b.step(start + s(18)), ElectionStep::Read, "it was renewed at 9");
    b.on_read(start + s(18), Some(record("a", 3, "8")));
    assert_eq!(b.step(start + s(19)), write(4, "8"));
    b.on_conflict();
    assert_eq!(b.step(start + s(19)), ElectionStep::Read, "another replica was faster");
    b.on_read(start + s(20), Some(record("c", 4, "9")));
    assert_eq!((b.step(start + s(29)), b.role()), (ElectionStep::Read, ReplicaRole::Follower));
}

#[test]
fn deleted_lease_stays_with_its_holder_for_its_duration() {
    let start = Instant::now();
    let mut b = election("b");
    b.on_read(start, Some(record("a", 3, "7")));
    b.on_read(start + s(2), None);
    assert_eq!(b.step(start + s(9)), ElectionStep::Read);
    assert_eq!(b.step(start + s(10)), write(4, "7"));
    b.on_conflict();
    b.on_read(start + s(10), None);
    assert_eq!(b.step(start + s(10)), make(0));
}

#[test]
fn released_lease_is_acquired_immediately() {
    let start = Instant::now();
    let mut b = election("b");
    b.on_read(start, Some(record("", 3, "7")));
    assert_eq!(b.step(start), write(4, "7"));
}

#[test]
fn acquire_with_lost_response_starts_a_new_term() {
    let start = Instant::now();
    let mut a = election("a");
    a.on_read(start, None);
    assert_eq!(a.step(start), make(0));
    a.on_conflict();
    assert_eq!(a.step(start + s(1)), ElectionStep::Read);
    a.on_read(start + s(1), Some(record("a", 0, "1")));
    assert_eq!((a.step(start + s(1)), a.role()), (write(1, "1"), ReplicaRole::Follower));
}

#[test]
fn another_process_of_the_same_pod_waits_like_any_other() {
    let start = Instant::now();
    let (mut old, mut new) = (election("agent-0_1"), election("agent-0_2"));
    old.on_written(start, record("agent-0_1", 3, "7"));
    new.on_read(start + s(1), Some(record("agent-0_1", 3, "7")));
    assert_eq!(new.step(start + s(10)), ElectionStep::Read);
    assert_eq!(new.step(start + s(11)), write(4, "7"));
    new.on_written(start + s(11), record("agent-0_2", 4, "8"));
    old.on_conflict();
    old.on_read(start + s(12), Some(record("agent-0_2", 4, "8")));
    assert_eq!((old.step(start + s(13)), old.role()), (ElectionStep::Read, ReplicaRole::Follower));
}

#[test]
fn dead_predecessors_lease_is_taken_immediately_in_a_later_term() {
    let start = Instant::now();
    let dead_predecessors = ["agent-0_1", "agent-0_2"].map(str::to_owned).to_vec();
    let mut new = LeaderElection::new(HolderIdentity { own: "agent-0_3".to_owned(), dead_predecessors });
    new.on_read(start, Some(record("agent-0_1", 3, "7")));
    assert_eq!((new.step(start), new.role()), (write(4, "7"), ReplicaRole::Follower));
    new.on_read(start, Some(record("agent-1_1", 4, "8")));
    assert_eq!(new.step(start), ElectionStep::Read, "another replica holds it");
}

#[test]
fn term_survives_api_outage_and_lost_response() {
    let start = Instant::now();
    let mut a = election("a");
    a.on_written(start, record("a", 3, "7"));
    // The response to a Lease renewal was lost; the next read shows that the renewal was applied.
    a.on_conflict();
    assert_eq!(a.role(), leader(3, start));
    a.on_read(start + s(60), Some(record("a", 3, "8")));
    assert_eq!(a.step(start + s(60)), renew(3, "8"));
    // A recreated Lease with the same content has another UID, so it does not confirm this replica's leadership.
    let mut other = a.clone();
    other.on_read(start + s(61), Some(KubeLeaseRecord { uid: "other".to_owned(), ..record("a", 3, "8") }));
    assert_eq!(other.role(), ReplicaRole::Follower);
    // After the Lease is deleted, the next leadership term number is still higher than the last one.
    a.on_read(start + s(61), None);
    assert_eq!(a.step(start + s(61)), make(4));
}

#[test]
fn paused_leader_never_writes_after_takeover() {
    // At whatever point of a Lease renewal the leader process is paused, its permission to write ends one write timeout
    // before the next leader's begins.
    let start = Instant::now();
    let mut a = election("a");
    a.on_written(start, record("a", 1, "1"));
    let ReplicaRole::Leader { until: Some(until), .. } = a.role() else { panic!("follows") };
    for seen_after in [0, 1, 2, 5] {
        let mut b = election("b");
        b.on_read(start + s(seen_after), Some(record("a", 1, "1")));
        let mut now = start;
        while b.step(now) == ElectionStep::Read {
            now += Duration::from_millis(100);
        }
        assert!(until + LEADER_WRITE_TIMEOUT <= now, "seen after {seen_after} s");
    }
}

#[tokio::test]
async fn leadership_ends_by_the_clock_and_a_term_by_another_holder() {
    let (sender, receiver) = watch::channel(ReplicaRole::Follower);
    let mut leadership = Leadership::new(receiver);
    assert!(!leadership.may_write());
    sender.send_replace(ReplicaRole::Leader { term: 2, until: Some(Instant::now() + s(600)), agent: None });
    assert_eq!(leadership.wait_for_term().await, 2);
    leadership.writable().await;
    sender.send_replace(ReplicaRole::Leader { term: 2, until: Some(Instant::now()), agent: None });
    assert_eq!((leadership.may_write(), leadership.term()), (false, Some(2)));
    sender.send_replace(ReplicaRole::Leader { term: 3, until: None, agent: None });
    leadership.wait_term_ended(2).await;
    assert!(leadership.may_write() && Leadership::single_replica().may_write());
}
