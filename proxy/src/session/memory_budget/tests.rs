use super::*;
use crate::role::tests::wait::eventually;
use crate::session::REDUCED_WINDOW_SIZE;
use bytes::Bytes;
use http::Request;
use proptest::prelude::*;

const MIB: usize = 1024 * 1024;

#[test]
fn heaviest_peer_is_evicted_first() {
    for (name, holding, expected) in [
        ("little", vec![("a", MIB), ("b", 20 * MIB)], vec![]),
        ("too much of one", vec![("a", MIB), ("b", 20 * MIB), ("b", 15 * MIB)], vec![1]),
        ("too much in all", vec![("a", 25 * MIB), ("b", 5 * MIB), ("b", 25 * MIB), ("c", 20 * MIB)], vec![2]),
    ] {
        assert_eq!(streams_to_evict(&holding, |_| true), expected, "{name}");
    }
}

#[test]
fn heavy_peer_gets_grace_period_while_total_is_within_budget() {
    let began = Instant::now();
    // One peer has a hundred streams that started together, each with half a MiB buffered.
    let slow = vec![("a", MIB / 2); 100];
    let heavy_peers = heavy(&slow, &HeavyPeers::new(), began);
    assert_eq!(heavy_peers, HeavyPeers::from([("a".into(), began)]));
    assert!(streams_to_evict(&slow, |_| false).is_empty());
    let crowded = [slow.clone(), vec![("b", 15 * MIB)]].concat();
    assert_eq!(streams_to_evict(&crowded, |_| false).len(), 2, "there is no room for all");
    assert_eq!(streams_to_evict(&slow, |_| true).len(), 36, "that time is over");
    let later = began + HEAVY_PEER_GRACE_PERIOD;
    assert_eq!(heavy(&[("a", 5 * MIB)], &heavy_peers, later), heavy_peers);
    assert!(heavy(&[("a", 5 * MIB)], &HeavyPeers::new(), later).is_empty());
    assert!(heavy(&[("a", 4 * MIB)], &heavy_peers, later).is_empty());
}

#[tokio::test]
async fn fully_read_stream_continues_after_window_shrinks() {
    // The number of bytes to read: below h2's threshold for sending a window update, but more than the reduced flow-control
    // window.
    const READ: usize = 150_000;
    let (near, far) = tokio::io::duplex(64 * 1024);
    let (mut requests, connection) = h2::client::handshake(far).await.unwrap();
    tokio::spawn(connection);
    let request = Request::post("https://sealane/").body(()).unwrap();
    let (_answer, mut send) = requests.send_request(request, false).unwrap();
    let mut streams = crate::session::server().handshake::<_, Bytes>(near).await.unwrap();
    let (request, _respond) = streams.accept().await.unwrap().unwrap();
    let mut receive = request.into_body();
    let (sized, mut sizes) = tokio::sync::mpsc::channel(1);
    tokio::spawn(async move {
        loop {
            tokio::select! {
                Some(size) = sizes.recv() => streams.set_initial_window_size(size).unwrap(),
                came = streams.accept() => if came.is_none() { return },
            }
        }
    });
    send.send_data(vec![7u8; READ].into(), false).unwrap();
    let mut read = 0;
    while read < READ {
        let piece = receive.data().await.unwrap().unwrap();
        read += piece.len();
        receive.flow_control().release_capacity(piece.len()).unwrap();
    }
    sized.send(REDUCED_WINDOW_SIZE).await.unwrap();
    eventually("the window shrinks", || {
        receive.flow_control().available_capacity() <= REDUCED_WINDOW_SIZE as isize
    })
    .await;

    let budget = Arc::<MemoryBudget>::default();
    let holder = BufferAccount {
        budget: Arc::clone(&budget),
        peer: "a".into(),
        is_outbound: false,
        revocation: Arc::default(),
    };
    let _counted = holder.track(receive.flow_control().clone());
    budget.set_heavy_for_test(&["a"]);
    budget.check(Instant::now());
    send.send_data(Bytes::from_static(b"more"), false).unwrap();
    let more = tokio::time::timeout(Duration::from_secs(20), receive.data()).await;
    assert_eq!(more.expect("it goes on").unwrap().unwrap(), "more");
}

#[test]
fn one_peer_does_not_take_all_sessions() {
    let (budget, greedy, other) = (Arc::<MemoryBudget>::default(), Arc::from("a"), Arc::from("b"));
    let sessions: Vec<SessionPermit> = std::iter::from_fn(|| budget.admit_session(&greedy)).collect();
    assert_eq!(sessions.len(), MAX_SESSIONS_PER_PEER);
    let permit = budget.admit_session(&other);
    assert!(permit.is_some());
    drop(sessions);
    assert!(budget.admit_session(&greedy).is_some());
    drop(permit);
    assert!(budget.peers().is_empty());
}

#[test]
fn cluster_with_many_identities_cannot_starve_another() {
    let many: Vec<Arc<str>> = (0..40).map(|n| format!("spiffe://north.test/ns/a/sa/s{n}").into()).collect();
    let other: Arc<str> = "spiffe://east.test/ns/a/sa/s1".into();
    let mut holding = vec![(&*other, 10 * MIB)];
    holding.extend(many.iter().map(|peer| (&**peer, 2 * MIB)));
    let over = streams_to_evict(&holding, |_| true);
    assert_eq!((over.len(), over.contains(&0)), (13, false));

    let budget = Arc::<MemoryBudget>::default();
    let sessions: Vec<SessionPermit> =
        many.iter().flat_map(|peer| std::iter::from_fn(|| budget.admit_session(peer))).collect();
    assert_eq!(sessions.len(), MAX_SESSIONS_PER_CLUSTER);
    assert!(budget.admit_session(&other).is_some());
}

proptest! {
    #[test]
    fn remaining_usage_is_within_budget(holding in proptest::collection::vec((0usize..5, 0..9 * MIB), 0..60)) {
        let names = ["a", "b", "c", "d", "e"];
        let holding: Vec<(&str, usize)> = holding.iter().map(|(at, bytes)| (names[*at], *bytes)).collect();
        let over = streams_to_evict(&holding, |_| true);
        let left = |peer: Option<&str>| -> usize {
            let kept = holding.iter().enumerate().filter(|(at, _)| !over.contains(at));
            kept.filter(|(_, (of, _))| peer.is_none_or(|peer| peer == *of)).map(|(_, (_, bytes))| bytes).sum()
        };
        prop_assert!(left(None) <= MAX_TOTAL_BYTES);
        prop_assert!(names.iter().all(|peer| left(Some(*peer)) <= MAX_PEER_BYTES));
    }
}
