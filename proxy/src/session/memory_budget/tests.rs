use super::*;
use crate::session::NARROW;
use bytes::Bytes;
use http::Request;
use proptest::prelude::*;

const MIB: usize = 1024 * 1024;

#[test]
fn whoever_holds_most_makes_room() {
    for (name, holding, expected) in [
        ("little", vec![("a", MIB), ("b", 20 * MIB)], vec![]),
        ("too much of one", vec![("a", MIB), ("b", 20 * MIB), ("b", 15 * MIB)], vec![1]),
        ("too much in all", vec![("a", 25 * MIB), ("b", 5 * MIB), ("b", 25 * MIB), ("c", 20 * MIB)], vec![2]),
    ] {
        assert_eq!(excess(&holding, |_| true), expected, "{name}");
    }
}

#[test]
fn a_peer_that_holds_much_has_time_to_read_it_while_there_is_room_for_all() {
    let began = Instant::now();
    // A hundred transfers that began together.
    let slow = vec![("a", MIB / 2); 100];
    let known = heavy(&slow, &Heavy::new(), began);
    assert_eq!(known, Heavy::from([("a".into(), began)]));
    assert!(excess(&slow, |_| false).is_empty());
    let crowded = [slow.clone(), vec![("b", 15 * MIB)]].concat();
    assert_eq!(excess(&crowded, |_| false).len(), 2, "there is no room for all");
    assert_eq!(excess(&slow, |_| true).len(), 36, "that time is over");
    let later = began + RELIEF;
    assert_eq!(heavy(&[("a", 5 * MIB)], &known, later), known);
    assert!(heavy(&[("a", 5 * MIB)], &Heavy::new(), later).is_empty());
    assert!(heavy(&[("a", 4 * MIB)], &known, later).is_empty());
}

#[tokio::test]
async fn a_stream_that_was_read_to_its_end_goes_on_after_its_window_became_small() {
    // Below h2's threshold for a window update, and more than a small window.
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
    sized.send(NARROW).await.unwrap();
    while receive.flow_control().available_capacity() > NARROW as isize {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }

    let held = Arc::<Held>::default();
    let holder = Holder { held: Arc::clone(&held), peer: "a".into(), is_ours: false, end: Arc::default() };
    let _counted = holder.count(receive.flow_control().clone());
    held.believe_heavy(&["a"]);
    held.look(Instant::now());
    send.send_data(Bytes::from_static(b"more"), false).unwrap();
    let more = tokio::time::timeout(Duration::from_secs(20), receive.data()).await;
    assert_eq!(more.expect("it goes on").unwrap().unwrap(), "more");
}

#[test]
fn one_peer_does_not_take_all_sessions() {
    let (held, greedy, other) = (Arc::<Held>::default(), Arc::from("a"), Arc::from("b"));
    let sessions: Vec<Guest> = std::iter::from_fn(|| held.enter(&greedy)).collect();
    assert_eq!(sessions.len(), SESSIONS_OF_PEER);
    let guest = held.enter(&other);
    assert!(guest.is_some());
    drop(sessions);
    assert!(held.enter(&greedy).is_some());
    drop(guest);
    assert!(held.guests().is_empty());
}

#[test]
fn a_cluster_with_many_identities_takes_nothing_from_another() {
    let many: Vec<Arc<str>> = (0..40).map(|n| format!("spiffe://north.test/ns/a/sa/s{n}").into()).collect();
    let other: Arc<str> = "spiffe://east.test/ns/a/sa/s1".into();
    let mut holding = vec![(&*other, 10 * MIB)];
    holding.extend(many.iter().map(|peer| (&**peer, 2 * MIB)));
    let over = excess(&holding, |_| true);
    assert_eq!((over.len(), over.contains(&0)), (13, false));

    let held = Arc::<Held>::default();
    let sessions: Vec<Guest> = many.iter().flat_map(|peer| std::iter::from_fn(|| held.enter(peer))).collect();
    assert_eq!(sessions.len(), SESSIONS_OF_CLUSTER);
    assert!(held.enter(&other).is_some());
}

proptest! {
    #[test]
    fn what_is_left_is_within_the_bounds(holding in proptest::collection::vec((0usize..5, 0..9 * MIB), 0..60)) {
        let names = ["a", "b", "c", "d", "e"];
        let holding: Vec<(&str, usize)> = holding.iter().map(|(at, bytes)| (names[*at], *bytes)).collect();
        let over = excess(&holding, |_| true);
        let left = |peer: Option<&str>| -> usize {
            let kept = holding.iter().enumerate().filter(|(at, _)| !over.contains(at));
            kept.filter(|(_, (of, _))| peer.is_none_or(|peer| peer == *of)).map(|(_, (_, bytes))| bytes).sum()
        };
        prop_assert!(left(None) <= IN_ALL);
        prop_assert!(names.iter().all(|peer| left(Some(*peer)) <= OF_PEER));
    }
}
