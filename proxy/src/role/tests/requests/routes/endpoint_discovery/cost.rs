//! Measures the cost of endpoint discovery. The proxies run on the test's thread. Memory is the growth of the process's
//! anonymous resident memory, so each measurement needs a process of its own.

use super::*;
use std::os::fd::AsFd;

const CALLERS: usize = 1_000;
const PODS: usize = 1_000;
const CHANGES: usize = 20;

fn resident_kib() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    line.trim_end_matches("kB").trim().parse().unwrap()
}

fn cpu_time() -> Duration {
    let stats = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
    Duration::from_nanos(stats.split(' ').next().unwrap().parse().unwrap())
}

fn export(pods: Range<usize>) -> Vec<ConfigItem> {
    let pod = |number: usize| {
        let id = data_encoding::BASE32_NOPAD.encode(&(number as u64).to_be_bytes()).to_lowercase();
        let address = SocketAddr::new(LOCALHOST, 1);
        target(&format!("e-{id}"), Some(address), address)
    };
    vec![inbound(pods.map(pod).collect(), &["east"])]
}

async fn measure_gateway(pods: usize) {
    sealane_runtime::process::raise_descriptor_limit().unwrap();
    // These callers send no heartbeats, so stop the clock. A blocking task keeps Tokio from advancing it.
    let (_running, ended) = std::sync::mpsc::channel::<()>();
    tokio::task::spawn_blocking(move || ended.recv());
    tokio::time::pause();
    let mut chain = ProxyChain::to(closed_address()).await;
    chain.gateway.apply(export(0..pods));
    let (before, mut sockets) = (resident_kib(), Vec::new());
    for _ in 0..CALLERS {
        let stream = dial_discovery(&chain, &chain.client.context.identity).await;
        // Keep only the socket, so that the caller's TLS state does not count.
        let socket = stream.get_ref().0.socket().as_fd().try_clone_to_owned().unwrap();
        let mut stream = FramedStream::new(stream, MAX_UPDATE_SIZE);
        stream.write(&Subscription::start(&cart())).await.unwrap();
        assert_eq!(next_list(&mut stream).await.unwrap().len(), pods);
        sockets.push(TcpStream::from_std(socket.into()).unwrap());
    }
    let (memory, began, mut bytes) = (resident_kib() - before, cpu_time(), 0);
    for change in 1..=CHANGES {
        chain.gateway.apply(export(change..pods + change));
        for socket in &mut sockets {
            let read = socket.read(&mut [0; 1024]).await.unwrap();
            assert!((1..128).contains(&read), "a delta of {read} bytes");
            bytes += read;
        }
    }
    let (cpu, bytes) = ((cpu_time() - began) / CHANGES as u32, bytes / CHANGES);
    println!("{CALLERS} callers, {pods} pods: {memory} KiB; a replaced pod: {bytes} bytes, {cpu:.1?} of CPU");
}

#[tokio::test]
#[ignore = "a measurement"]
async fn gateway_of_a_small_service() {
    measure_gateway(10).await;
}

#[tokio::test]
#[ignore = "a measurement"]
async fn gateway_of_a_large_service() {
    measure_gateway(PODS).await;
}

#[tokio::test]
#[ignore = "a measurement"]
async fn caller_of_a_large_service() {
    let mut remote = RemoteService::start(1, true).await;
    remote.mesh.chain.gateway.apply(export(0..PODS));
    let before = resident_kib();
    remote.sync().await;
    let (port, memory, began) = (remote.port(), resident_kib() - before, cpu_time());
    let dials = port.choices.iter().filter_map(|choice| choice.dial.as_ref().ok()?.mtls.as_ref());
    assert_eq!(dials.map(|mtls| Arc::as_ptr(&mtls.tls)).collect::<BTreeSet<_>>().len(), 1);
    for change in 1..=CHANGES {
        remote.mesh.chain.gateway.apply(export(0..PODS + change));
        remote.wait_for_routes(PODS + change).await;
    }
    println!("{PODS} pods: {memory} KiB; an added pod: {:.1?} of CPU", (cpu_time() - began) / CHANGES as u32);
}
