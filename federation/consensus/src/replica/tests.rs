//! Tests of real replicas with real disks in one process, over a network that can be partitioned.

pub(crate) mod cluster;
mod membership;
mod recovery;

use super::*;
use crate::open::BootstrapMode;
use cluster::{ReplicaGroup, deadline};

impl<M: StateMachine> Replica<M> {
    /// Adds a server: as a learner first, and as a voter once it has caught up.
    pub(crate) async fn add_server(
        &self,
        server: ServerId,
        deadline: Instant,
    ) -> Result<(), MembershipChangeError> {
        self.add_learner(server, deadline).await?;
        self.caught_up(server, deadline).await?;
        self.promote(server, self.state().0, deadline).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_reach_every_server() {
    let cluster = ReplicaGroup::found(3).await;
    let leader = cluster.leader().await;
    let mut last = 0;
    for n in 0..50 {
        let (index, reply) = leader.propose(cluster::set(&format!("k{n}"), "v")).await.unwrap();
        assert_eq!(reply, None);
        assert!(index > last);
        last = index;
    }
    let (_, reply) = leader.propose(cluster::set("k7", "w")).await.unwrap();
    assert_eq!(reply, Some("v".to_owned()));
    cluster.converged().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_proposals_apply_in_one_order() {
    let cluster = ReplicaGroup::found(3).await;
    let leader = cluster.leader().await;
    let mut rounds = leader.subscribe();
    let before = leader.state().0;
    let writers: Vec<_> = (0..500)
        .map(|n| {
            let leader = leader.clone();
            tokio::spawn(async move { leader.propose(cluster::set(&format!("k{n}"), "v")).await.unwrap().0 })
        })
        .collect();
    let mut indices = Vec::new();
    for writer in writers {
        indices.push(writer.await.unwrap());
    }
    indices.sort_unstable();
    indices.dedup();
    assert_eq!(indices.len(), 500);
    let (mut seen, mut count, mut at) = (Vec::new(), 0, before);
    while seen.len() < 500 {
        let round = rounds.recv().await.unwrap();
        if round.last <= before {
            // Skip entries that were applied between subscribing and reading the state.
            continue;
        }
        assert_eq!(round.first, at + 1);
        at = round.last;
        count += 1;
        seen.extend(round.replies.iter().map(|(index, _)| *index));
    }
    assert_eq!(seen, indices);
    assert!(count < 400, "500 proposals took {count} rounds");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_names_the_leader_and_reads_what_was_acknowledged() {
    let cluster = ReplicaGroup::found(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let refused = follower.propose(cluster::set("a", "1")).await.unwrap_err();
    assert_eq!(refused, ProposeError::NotLeader { leader: Some(leader.id()) });
    for n in 0..20 {
        let (index, _) = leader.propose(cluster::set("a", &n.to_string())).await.unwrap();
        let read = follower.read_index(deadline(30)).await.unwrap();
        assert!(read >= index);
        assert_eq!(follower.state().1.get("a"), Some(n.to_string()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_too_large_is_refused_before_the_log() {
    let cluster = ReplicaGroup::found(1).await;
    let leader = cluster.leader().await;
    let large = Bytes::from(vec![b'x'; MAX_COMMAND_BYTES + 1]);
    assert_eq!(leader.propose(large).await.unwrap_err(), ProposeError::TooLarge);
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_command_stops_the_replica_with_a_reason() {
    let cluster = ReplicaGroup::found(1).await;
    let leader = cluster.leader().await;
    let lost = leader.propose(Bytes::from_static(b"dance")).await.unwrap_err();
    assert_eq!(lost, ProposeError::Unknown);
    assert_eq!(leader.stopped().await, "unknown command \"dance\"");
    let refused = leader.propose(cluster::set("a", "1")).await.unwrap_err();
    assert_eq!(refused, ProposeError::Stopped("unknown command \"dance\"".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_leader_is_replaced_and_no_acknowledged_write_is_lost() {
    let mut cluster = ReplicaGroup::found(3).await;
    let mut acknowledged = Vec::new();
    for round in 0..3 {
        let leader = cluster.leader().await;
        for n in 0..30 {
            let key = format!("r{round}-{n}");
            leader.propose(cluster::set(&key, "v")).await.unwrap();
            acknowledged.push(key);
        }
        cluster.crash(leader.id()).await;
        let next = cluster.leader().await;
        assert_ne!(next.id(), leader.id());
        next.propose(cluster::set(&format!("after{round}"), "v")).await.unwrap();
        cluster.restart(leader.id()).await;
        cluster.converged().await;
    }
    let state = cluster.leader().await.state();
    assert_eq!(acknowledged.iter().filter(|k| state.1.get(k).is_none()).count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn partitioned_leader_returns_unknown_and_loses_uncommitted_writes() {
    let cluster = ReplicaGroup::found(3).await;
    let old = cluster.leader().await;
    cluster.net.cut(old.id());
    let stuck = old.propose(cluster::set("lost", "1")).await.unwrap_err();
    assert_eq!(stuck, ProposeError::Unknown);
    let new = cluster.leader_except(old.id()).await;
    new.propose(cluster::set("kept", "1")).await.unwrap();
    // Without a quorum, a read is not served from stale state.
    let stale = old.read_index(Instant::now() + Duration::from_millis(300)).await;
    assert_eq!(stale, Err(ReadIndexError::Expired));
    cluster.net.heal(old.id());
    cluster.converged().await;
    assert_eq!(old.state().1.get("lost"), None);
    assert_eq!(old.state().1.get("kept"), Some("1".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_far_behind_is_sent_a_snapshot() {
    let cluster = ReplicaGroup::found(3).await;
    let leader = cluster.leader().await;
    let away = cluster.follower().await;
    cluster.net.cut(away.id());
    for n in 0..400 {
        leader.propose(cluster::set(&format!("k{}", n % 50), &n.to_string())).await.unwrap();
    }
    let mut status = leader.status();
    status.wait_for(|s| s.first > away.state().0 + 1).await.unwrap();
    let mut rounds = away.subscribe();
    cluster.net.heal(away.id());
    cluster.converged().await;
    let mut reset = false;
    while let Ok(round) = rounds.try_recv() {
        reset |= round.reset;
    }
    assert!(reset);
    leader.propose(cluster::set("after", "1")).await.unwrap();
    cluster.converged().await;
}

/// The log grows while a snapshot is in flight, and must still continue from that snapshot when it arrives.
#[tokio::test(flavor = "multi_thread")]
async fn a_follower_catches_up_however_much_is_written_while_its_snapshot_is_on_its_way() {
    let cluster = ReplicaGroup::found(3).await;
    let leader = cluster.leader().await;
    let away = cluster.follower().await;
    let write = async |count: usize| {
        for n in 0..count {
            leader.propose(cluster::set(&format!("k{}", n % 50), &n.to_string())).await.unwrap();
        }
    };
    cluster.net.cut(away.id());
    write(400).await;
    let mut status = leader.status();
    status.wait_for(|s| s.first > away.state().0 + 1).await.unwrap();
    cluster.net.hold_snapshots(true);
    let mut rounds = away.subscribe();
    cluster.net.heal(away.id());
    status.wait_for(|s| s.progress.get(&away.id()).is_some_and(|p| p.snapshot)).await.unwrap();
    write(600).await;
    let first = status.borrow().first;
    cluster.net.hold_snapshots(false);
    cluster.converged().await;
    let mut installed = 0;
    while let Ok(round) = rounds.try_recv() {
        installed += usize::from(round.reset);
    }
    assert_eq!(installed, 1);
    // Once the follower has caught up, the leader compacts the log entries that it kept for it.
    status.wait_for(|s| s.first > first).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_shutdown_transfers_leadership_without_election_timeout() {
    // The election timeout takes hours, so only a leadership transfer can elect another server. A single voter elects itself.
    let mut cluster = ReplicaGroup::with_election_ticks(1, 1_000_000).await;
    let leader = cluster.leader().await;
    leader.propose(cluster::set("a", "1")).await.unwrap();
    for id in [2, 3].map(ServerId) {
        cluster.start(id, &BootstrapMode::Join).await.unwrap();
        leader.add_server(id, deadline(20)).await.unwrap();
    }
    cluster.converged().await;
    let other = cluster.follower().await;
    let mut status = other.status();
    cluster.stop(leader.id()).await;
    let elected = status.wait_for(|s| s.leader.is_some_and(|l| l != leader.id()));
    tokio::time::timeout_at(deadline(20), elected).await.expect("no leadership transfer").unwrap();
}
