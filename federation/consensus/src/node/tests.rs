//! Tests of the raft step machine, message by message, without disk, clock or threads.

mod network;

use super::*;
use network::TestNetwork;

#[test]
fn an_election_and_a_write_message_by_message() {
    let mut net = TestNetwork::new(1);
    net.until_leader();
    net.settle();
    net.propose(net.leader(), "a");
    net.settle();
    assert_golden(net.transcript(), include_str!("tests/election_and_write.txt"));
}

#[test]
fn only_a_revocation_costs_a_sync_for_its_commit_index() {
    // A single voter commits an entry when its own write ends, so the entry comes in a `LightReady`.
    for voters in [&[1, 2, 3][..], &[1]] {
        let mut net = TestNetwork::with_voters(1, voters);
        net.until_leader();
        net.settle();
        voters.iter().for_each(|id| _ = net.take_syncs(*id));
        for (command, syncs, unsaved) in [("write", 1, 1), ("revoke", 2, 0), ("write", 1, 1)] {
            let token = net.propose(net.leader(), command);
            net.ticks(5);
            assert!(net.acknowledged(token));
            for &id in voters {
                let found = (net.take_syncs(id), net.applied_beyond_stored_commit(id));
                assert_eq!(found, (syncs, unsaved), "{command} at {id} of {voters:?}");
            }
        }
    }
}

#[test]
fn revocation_waits_until_the_disk_has_space_for_its_commit_index() {
    let mut net = TestNetwork::new(1);
    net.until_leader();
    net.settle();
    let leader = net.leader();
    let token = net.propose(leader, "revoke");
    net.set_full(leader, true);
    net.settle();
    assert!(!net.acknowledged(token));
    net.set_full(leader, false);
    net.ticks(5);
    assert!(net.acknowledged(token));
    assert_eq!(net.agreed(), [b"revoke-1"]);
}

#[test]
fn a_follower_refuses_a_proposal_and_names_the_leader() {
    let mut net = TestNetwork::new(2);
    net.until_leader();
    net.settle();
    let leader = net.leader();
    let follower = if leader == 1 { 2 } else { 1 };
    let token = net.propose(follower, "a");
    net.settle();
    assert_eq!(net.answer(token), Some(&RequestOutcome::NotLeader(Some(leader))));
}

#[test]
fn a_leader_cut_off_steps_down_and_its_proposal_is_answered_unknown() {
    let mut net = TestNetwork::new(3);
    net.until_leader();
    net.settle();
    let old = net.leader();
    net.cut(old);
    let lost = net.propose(old, "lost");
    net.settle();
    assert_eq!(net.answer(lost), None);
    net.ticks(60);
    assert_eq!(net.answer(lost), Some(&RequestOutcome::Unknown));
    let new = net.leader();
    assert_ne!(new, old);
    let proposal = net.propose(new, "kept");
    net.settle();
    assert!(net.acknowledged(proposal));
    net.heal(old);
    net.ticks(40);
    assert_eq!(net.agreed(), [b"kept-2"]);
    assert!(!net.acknowledged(lost));
}

#[test]
fn a_leader_whose_disk_is_full_is_replaced_and_follows_once_there_is_space() {
    let mut net = TestNetwork::new(7);
    net.until_leader();
    net.settle();
    let old = net.leader();
    net.set_full(old, true);
    let first = net.propose(old, "a");
    net.settle();
    net.ticks(60);
    let new = net.leader();
    assert_ne!(new, old);
    let second = net.propose(new, "b");
    net.settle();
    assert!(net.acknowledged(second));
    assert_eq!(net.answer(first), None);
    net.set_full(old, false);
    net.ticks(40);
    // The entry is committed, because the followers stored it although the leader's own write failed on its full disk.
    assert_eq!(net.agreed(), [b"a-1", b"b-2"]);
    assert_eq!(net.answer(first), Some(&RequestOutcome::Unknown));
}

#[test]
fn log_is_kept_for_catching_up_follower_until_tail_covers_it() {
    let mut net = TestNetwork::new(8);
    net.until_leader();
    net.settle();
    let leader = net.leader();
    let away = if leader == 3 { 2 } else { 3 };
    net.cut(away);
    net.track_catch_up(leader, away, 100);
    for _ in 0..50 {
        net.propose(leader, "command");
        net.settle();
    }
    net.ticks(1);
    assert!(net.has_catch_up_followers(leader), "it lacks few entries, but many bytes");
    net.heal(away);
    net.ticks(20);
    assert!(!net.has_catch_up_followers(leader));
}

#[test]
fn a_leader_whose_disk_is_full_keeps_no_log_for_others() {
    let mut net = TestNetwork::new(9);
    net.until_leader();
    net.settle();
    let leader = net.leader();
    let away = if leader == 3 { 2 } else { 3 };
    net.cut(away);
    net.track_catch_up(leader, away, 100);
    for _ in 0..50 {
        net.propose(leader, "command");
        net.settle();
    }
    assert_eq!(net.make_room(leader, 30), Some(30));
}

#[test]
fn a_server_that_was_away_does_not_disturb_the_term() {
    let mut net = TestNetwork::new(4);
    net.until_leader();
    net.settle();
    let leader = net.leader();
    let away = if leader == 3 { 2 } else { 3 };
    let term = net.term(leader);
    net.cut(away);
    net.ticks(200);
    net.heal(away);
    net.ticks(50);
    assert_eq!((net.leader(), net.term(leader), net.term(away)), (leader, term, term));
}

#[test]
fn the_longest_log_wins_without_a_second_election_timeout() {
    let mut net = TestNetwork::new(10);
    net.until_leader();
    net.settle();
    let old = net.leader();
    let (ahead, behind) = (old % 3 + 1, (old + 1) % 3 + 1);
    net.cut(behind);
    net.propose(old, "a");
    net.settle();
    net.cut(old);
    net.heal(behind);
    net.time_out(ahead);
    assert_eq!(net.leader(), old, "the other follower's leader lease has not expired");
    net.time_out(behind);
    assert_eq!(net.leader(), ahead);
}

#[test]
fn heartbeats_are_answered_while_a_backlog_is_applied() {
    const COMMANDS: u64 = 100;
    let mut net = TestNetwork::new(11);
    net.until_leader();
    net.settle();
    let leader = net.leader();
    let command = Bytes::from(vec![0; APPLY_BATCH_BYTES as usize]);
    let proposals = (1..=COMMANDS).map(|token| Proposal { token, command: command.clone() });
    net.step(leader, vec![NodeInput::Propose(proposals.collect())]);
    net.settle_in_batches();
    let before = net.transcript().len();
    net.ticks(4);
    assert!(net.transcript()[before..].contains("MsgHeartbeatResponse"));
    assert!((1..=3).all(|id| net.has_backlog(id)) && !net.acknowledged(COMMANDS));
    net.ticks(COMMANDS);
    assert!(net.acknowledged(COMMANDS) && !(1..=3).any(|id| net.has_backlog(id)));
    assert_eq!(net.leader(), leader);
}

#[test]
fn a_follower_with_a_backlog_votes_once_the_leader_lease_has_expired() {
    let mut net = TestNetwork::new(12);
    net.until_leader();
    net.settle();
    let old = net.leader();
    let (current, busy) = (old % 3 + 1, (old + 1) % 3 + 1);
    let command = Bytes::from(vec![0; APPLY_BATCH_BYTES as usize]);
    let proposals = (1..=120).map(|token| Proposal { token, command: command.clone() });
    net.step(old, vec![NodeInput::Propose(proposals.collect())]);
    net.settle_in_batches();
    net.cut(old);
    net.step(busy, (0..40).map(|_| NodeInput::Tick).collect());
    net.time_out(current);
    assert!(net.has_backlog(busy));
    assert_eq!(net.leader(), current);
}

#[test]
fn a_read_without_a_leader_expires_and_one_after_it_is_retried() {
    let mut net = TestNetwork::new(5);
    let early = net.read(1);
    net.ticks(1);
    assert_eq!(net.answer(early), None);
    net.until_leader();
    net.ticks(10);
    // Raft dropped the first read index request because there was no leader. The retry was answered.
    assert!(matches!(net.answer(early), Some(RequestOutcome::Read(_))), "{:?}", net.answer(early));
    let leader = net.leader();
    net.cut(leader);
    let late = net.read(leader);
    net.ticks(250);
    assert_eq!(net.answer(late), Some(&RequestOutcome::ReadExpired));
}

#[test]
fn one_change_of_membership_at_a_time() {
    let mut net = TestNetwork::new(6);
    net.until_leader();
    net.settle();
    let leader = net.leader();
    let first = net.change(leader, ConfChangeType::AddLearnerNode, 4);
    let second = net.change(leader, ConfChangeType::AddLearnerNode, 5);
    let itself = net.change(leader, ConfChangeType::RemoveNode, leader);
    assert_eq!(net.answer(second), Some(&RequestOutcome::Busy));
    net.settle();
    assert!(matches!(net.answer(first), Some(RequestOutcome::Changed(_))));
    assert_eq!(net.answer(itself), Some(&RequestOutcome::Busy));
    let itself = net.change(leader, ConfChangeType::RemoveNode, leader);
    assert!(matches!(net.answer(itself), Some(RequestOutcome::Refused(_))));
}

/// Compares with the golden transcript, and explains how to update it.
fn assert_golden(found: &str, golden: &str) {
    if std::env::var_os("SEALANE_REWRITE").is_some() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/node/tests/election_and_write.txt");
        std::fs::write(path, found).unwrap();
        return;
    }
    assert_eq!(found, golden, "explain the difference, then rewrite with SEALANE_REWRITE=1");
}

#[test]
fn no_two_voters_share_an_election_timeout() {
    let timeouts = |ticks, rank| -> BTreeSet<usize> {
        (0..50).map(|drawn| election_timeout(ticks, rank, drawn)).collect()
    };
    for voters in [1, 3, 5, 7] {
        let all: Vec<BTreeSet<usize>> = (0..voters).map(|at| timeouts(20, Some((at, voters)))).collect();
        let mut seen: Vec<usize> = all.iter().flatten().copied().collect();
        seen.sort_unstable();
        assert!(seen.windows(2).all(|two| two[1] - two[0] >= 2), "{voters} voters: {seen:?}");
        assert!(seen.iter().all(|t| (20..40).contains(t)), "{voters} voters: {seen:?}");
    }
    assert_eq!(timeouts(20, Some((0, 3))), BTreeSet::from([20, 26, 32]));
    assert_eq!(timeouts(20, None).len(), 20, "a learner does not stand, whatever it draws");
}
