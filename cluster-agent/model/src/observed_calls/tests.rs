use super::*;
use crate::catalog::testing::{endpoint, export, key, pod, slice};
use crate::index::{ClusterIndex, IndexChange, IndexedObject};
use prost::Message;
use sealane_core::diagnostics::observed::CallReport;
use sealane_core::diagnostics::observed::NameCaveat;
use sealane_core::diagnostics::outside::{OutsideDestination, OutsideHost, OutsideProtocol};
use sealane_core::identity::SpiffeId;
use sealane_core::name::PodKey;
use sealane_proto::agent::v1::{ObservedCallsHeader, WorkloadCalls};

const NOW: Millis = Millis(1_000);

fn workload(account: &str, app: &str) -> ObservedWorkload {
    let labels = BTreeMap::from([("app".to_owned(), app.to_owned())]).into();
    ObservedWorkload { namespace: key().namespace, account: account.parse().ok(), labels }
}

fn id(path: &str) -> SpiffeId {
    format!("spiffe://east.test/{path}").parse().unwrap()
}

fn inbound(caller: ObservedCaller) -> ObservedCall {
    ObservedCall::Inbound { service: Some(key()), port: 8080, caller }
}

fn from_web() -> ObservedCall {
    inbound(ObservedCaller::Mtls { identity: id("ns/shop/sa/web"), cluster: "east".parse().ok() })
}

fn import(path: &str) -> ObservedCall {
    ObservedCall::Import { identity: id(path), service: key(), port: 80 }
}

fn host(number: usize, now: u64) -> CallRecord {
    let host = OutsideHost::Name(format!("h{number:06}.files.example").into());
    let caveat = (number % 2 == 1).then_some(NameCaveat::OtherAddresses);
    let call =
        ObservedCall::Outside(OutsideDestination { host, port: 443, protocol: OutsideProtocol::Tls }, caveat);
    CallRecord::new(call, "192.0.2.1".parse().ok(), Millis(now))
}

fn blind_spots(list: &ObservedCalls, index: &ClusterIndex) -> Vec<String> {
    let spots = list.blind_spots(index, std::iter::empty(), true).into_iter();
    spots.map(|spot| format!("{:?} {}", spot.kind, spot.workload.unwrap())).collect()
}

fn entries(list: &ObservedCalls) -> Vec<(ObservedWorkload, ObservedCall)> {
    list.workloads()
        .flat_map(|(workload, records)| records.iter().map(|record| (workload.clone(), record.call.clone())))
        .collect()
}

/// A cluster with one pod of `shop/cart`, at 10.1.0.1.
fn cluster() -> (ClusterIndex, PodKey) {
    let IndexedObject::Pod(name, mut pod) = pod(None) else { unreachable!() };
    let labels = [("app", "cart"), ("pod-template-hash", "5d9")]
        .map(|(key, value)| (key.to_owned(), value.to_owned()));
    pod.labels = BTreeMap::from(labels).into();
    let mut index = ClusterIndex::default();
    index.apply(IndexChange::Put(IndexedObject::Pod(name.clone(), pod)));
    index.apply(IndexChange::Put(slice(vec![endpoint("10.1.0.1", None)])));
    (index, name)
}

fn report(calls: &[(ObservedCall, &str)]) -> CallReport {
    let calls =
        calls.iter().map(|(call, address)| CallRecord::new(call.clone(), address.parse().ok(), Millis(0)));
    CallReport { calls: calls.collect(), ..CallReport::default() }
}

#[test]
fn a_sidecar_reports_only_for_its_own_workload_also_after_its_pod_is_deleted() {
    let ((index, name), mut list) = (cluster(), ObservedCalls::new(NOW));
    let mut sidecar = CallReporter::new(&id("ns/shop/sa/cart"), Some(&name), &index);
    let plaintext =
        ["10.1.0.1", "192.0.2.1", "192.0.2.2"].map(|from| (inbound(ObservedCaller::Plaintext), from));
    list.record_report(&mut sidecar, &report(&plaintext), &index, NOW);
    let last = CallReport { has_overflowed: true, ..report(&[(import("ns/bank/sa/other"), "")]) };
    list.record_report(&mut sidecar, &last, &ClusterIndex::default(), NOW);
    let expected = [
        inbound(ObservedCaller::PlaintextPod {
            namespace: key().namespace,
            account: "cart".parse().unwrap(),
        }),
        inbound(ObservedCaller::Plaintext),
        import("ns/shop/sa/cart"),
    ];
    assert_eq!(entries(&list), expected.map(|call| (workload("cart", "cart"), call)));
    assert_eq!(blind_spots(&list, &index), ["Overflow shop/cart", "Unmeshed shop/cart"]);
    let bytes = Vec::from_iter(list.encode(|workload| list.calls_of(workload))).concat();
    assert_eq!(ObservedCalls::decode(&bytes), Ok(list));
}

#[test]
fn local_calls_to_exports_are_stored_outside_the_list_that_older_agents_read() {
    let ((mut index, name), mut list) = (cluster(), ObservedCalls::new(NOW));
    index.apply(IndexChange::Put(export()));
    let mut sidecar = CallReporter::new(&id("ns/shop/sa/cart"), Some(&name), &index);
    let (import, local) = (import("ns/shop/sa/cart"), ObservedCall::Local(key()));
    let unexported = ObservedCall::Local("shop/db".parse().unwrap());
    let report = report(&[(import.clone(), ""), (local.clone(), ""), (unexported, "")]);
    list.record_report(&mut sidecar, &report, &index, NOW);
    assert_eq!(entries(&list), [import, local].map(|call| (workload("cart", "cart"), call)));
    let parts = Vec::from_iter(list.encode(|workload| list.calls_of(workload)));
    assert_eq!(ObservedCallsHeader::decode_length_delimited(&parts[0][..]).unwrap().version, 1);
    let stored = WorkloadCalls::decode_length_delimited(&parts[1][..]).unwrap();
    assert_eq!((stored.calls.len(), stored.local_calls.len()), (1, 1));
    assert_eq!(ObservedCalls::decode(&parts.concat()), Ok(list));
}

#[test]
fn a_gateway_reports_for_the_called_pod_and_for_the_delegating_workload() {
    let ((index, _), mut list) = (cluster(), ObservedCalls::new(NOW));
    let delegated = import("sealane/gateway/ns/shop/sa/job");
    let report = report(&[(from_web(), "10.1.0.1"), (from_web(), "10.1.0.99"), (delegated.clone(), "")]);
    list.record_report(&mut CallReporter::new(&id("sealane/gateway"), None, &index), &report, &index, NOW);
    let job = ObservedWorkload { labels: Default::default(), ..workload("job", "") };
    assert_eq!(entries(&list), [(workload("cart", "cart"), from_web()), (job, delegated)]);
}

#[test]
fn a_call_expires_thirty_days_after_it_was_last_seen() {
    let (mut list, cart) = (ObservedCalls::new(NOW), workload("cart", "cart"));
    [host(1, 1_000), host(2, 1_000), host(1, 2_000)]
        .into_iter()
        .for_each(|record| list.record(&cart, record));
    let later = Millis(2_000 + OBSERVED_CALL_TTL_MS);
    assert_eq!([list.expire(later), list.expire(later)], [true, false]);
    assert_eq!(*list.workloads[&cart], [Arc::new(CallRecord { first_seen: NOW, ..host(1, 2_000) })]);
    assert_eq!([list.window_start(Millis(5_000)), list.window_start(later)], [NOW, Millis(2_000)]);
    list.expire(later.plus(1));
    assert_eq!(list, ObservedCalls::new(NOW));
}

#[test]
fn many_hosts_displace_neither_a_caller_nor_a_host_that_was_seen_again() {
    let (mut list, crawler) = (ObservedCalls::new(NOW), workload("crawler", "crawler"));
    let known = [CallRecord::new(from_web(), None, Millis(1)), host(0, 1), host(0, 2)];
    known
        .into_iter()
        .chain((1..12_000).map(|number| host(number, 3)))
        .for_each(|record| list.record(&crawler, record));
    assert!((9_700..=MAX_CALLS_PER_WORKLOAD).contains(&list.entry_count()));
    assert_eq!(entries(&list)[..2], [from_web(), host(0, 0).call].map(|call| (crawler.clone(), call)));
    assert_eq!(blind_spots(&list, &ClusterIndex::default()), ["Overflow shop/crawler"]);
}

#[test]
fn a_full_list_evicts_from_the_largest_account_whatever_its_labels() {
    let (mut list, cart) = (ObservedCalls::new(NOW), workload("cart", "cart"));
    (0..1_000).for_each(|number| list.record(&cart, host(number, 1)));
    for run in 0..990 {
        let job = workload("job", &run.to_string());
        (0..100).for_each(|number| list.record(&job, host(number, 2)));
    }
    assert_eq!(list.entry_count(), MAX_OBSERVED_CALLS);
    list.record(&cart, host(1_000, 3));
    assert!(list.entry_count() < MAX_OBSERVED_CALLS);
    assert_eq!(list.workloads[&cart].len(), 1_001);
    assert_eq!(blind_spots(&list, &ClusterIndex::default()), ["Overflow shop/job"]);
}

#[test]
fn large_labels_count_against_the_memory_limit() {
    let mut list = ObservedCalls::new(NOW);
    (0..1_000)
        .for_each(|run| list.record(&workload("job", &format!("{run}{}", "x".repeat(40_000))), host(0, 1)));
    assert!((400..500).contains(&list.entry_count()), "{}", list.entry_count());
}

#[test]
fn workloads_share_an_identity_until_its_last_call_expires() {
    let mut list = ObservedCalls::new(NOW);
    let [cart, stock, web] = ["cart", "stock", "web"].map(|name| workload(name, name));
    list.record(&cart, CallRecord::new(from_web(), None, Millis(1)));
    list.record(&stock, CallRecord::new(from_web(), None, Millis(2)));
    assert!(list.expire(Millis(2 + OBSERVED_CALL_TTL_MS)));
    list.record(&web, CallRecord::new(import("ns/shop/sa/web"), None, Millis(2)));
    let [first, second] = [stock, web]
        .map(|workload| interner::identity_of(&list.workloads[&workload][0].call).unwrap().path().as_ptr());
    assert_eq!(first, second);
    list.expire(Millis(3 + OBSERVED_CALL_TTL_MS));
    assert_eq!(list, ObservedCalls::new(NOW));
}

#[test]
fn long_identities_count_against_the_memory_limit_and_their_own_account() {
    let (mut list, cart, open) =
        (ObservedCalls::new(NOW), workload("cart", "cart"), workload("open", "open"));
    (0..9_000).for_each(|number| list.record(&cart, host(number, 1)));
    for number in 0..9_000 {
        let identity = id(&format!("{number:04}{}", "x".repeat(2_000)));
        list.record(
            &open,
            CallRecord::new(inbound(ObservedCaller::Mtls { identity, cluster: None }), None, NOW),
        );
    }
    assert_eq!(blind_spots(&list, &ClusterIndex::default()), ["Overflow shop/open"]);
}

#[test]
fn a_workload_that_is_removed_during_a_save_leaves_a_valid_file() {
    let mut before = ObservedCalls::new(NOW);
    before.record(&workload("cart", "cart"), host(1, 1));
    before.record(&workload("web", "web"), host(1, 2));
    let mut after = before.clone();
    assert!(after.expire(Millis(2 + OBSERVED_CALL_TTL_MS)));
    let bytes = Vec::from_iter(before.encode(|workload| after.calls_of(workload))).concat();
    assert_eq!(ObservedCalls::decode(&bytes), Ok(after));
}

#[test]
fn a_truncated_file_or_another_version_is_refused() {
    let mut list = ObservedCalls::new(NOW);
    list.record(&workload("cart", "cart"), CallRecord::new(from_web(), None, NOW));
    list.record(&workload("web", "web"), host(1, 2));
    let mut bytes = Vec::from_iter(list.encode(|workload| list.calls_of(workload))).concat();
    assert_eq!(ObservedCalls::decode(&bytes), Ok(list));
    assert!((0..bytes.len()).all(|length| ObservedCalls::decode(&bytes[..length]).is_err()));
    bytes[2] += 1;
    assert_eq!(ObservedCalls::decode(&bytes).unwrap_err().field, "version");
}
