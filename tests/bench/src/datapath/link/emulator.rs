//! A link emulator: delays, rate-limits and drops the packets to and from one TCP port.
//!
//! The kernel routes these packets to a TUN device instead of loopback. One [`LinkDirection`] per direction decides when each packet
//! arrives, and the packet is then written back for the kernel to deliver.

use super::tun;
use crate::datapath::namespace;
use anyhow::{Context, Result, ensure};
use std::fs::File;
use std::hash::{DefaultHasher, Hasher};
use std::io::{self, Read, Write};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

/// The name of the TUN device.
const DEVICE: &str = "far";
/// Routes the packets of a port (`$2`) into the device (`$1`). Both ends have local addresses, so these rules must precede
/// the local routing table, and the device must accept local source addresses.
const ROUTES: &str = "ip link set dev \"$1\" up mtu 1500 txqueuelen 10000 \
    && cd /proc/sys/net/ipv4/conf \
    && echo 1 > \"$1/route_localnet\" && echo 1 > \"$1/accept_local\" \
    && echo 0 > \"$1/rp_filter\" && echo 0 > all/rp_filter \
    && ip route add default dev \"$1\" src 127.0.0.1 table 100 \
    && ip rule add pref 200 lookup local && ip rule del pref 0 \
    && ip rule add pref 100 iif lo ipproto tcp dport \"$2\" lookup 100 \
    && ip rule add pref 100 iif lo ipproto tcp sport \"$2\" lookup 100";
/// Packets may arrive this much early, because sleeping before each one would cost more than forwarding it.
const EARLY_DELIVERY_WINDOW: Duration = Duration::from_micros(250);
/// The size of the packet read buffer: larger than the TUN device's MTU.
const PACKET_BUFFER_BYTES: usize = 2048;
/// The protocol number of TCP.
const TCP: u8 = 6;

/// The parameters of an emulated link.
#[derive(Debug, Clone, Copy)]
pub(super) struct LinkParams {
    /// The TCP port whose packets use the link, in both directions.
    pub(super) port: u16,
    /// The round-trip time.
    pub(super) round_trip: Duration,
    /// The bandwidth of each direction.
    pub(super) bytes_per_second: u64,
    /// The seed that decides which packets are lost.
    pub(super) seed: u64,
}

/// Counts of forwarded and dropped packets.
#[derive(Debug, Clone, Copy)]
pub(super) struct PacketCounts {
    pub(super) carried: u64,
    pub(super) lost: u64,
    /// Packets dropped because the queue was full.
    pub(super) queue_drops: u64,
}

#[derive(Debug, Default)]
struct EmulatorState {
    /// The number of packets dropped per 10,000.
    loss: AtomicU64,
    carried: AtomicU64,
    lost: AtomicU64,
    queue_drops: AtomicU64,
}

/// An emulated link, which lasts until the program exits.
#[derive(Debug)]
pub(super) struct EmulatedLink(Arc<EmulatorState>);

impl EmulatedLink {
    /// Creates the link. Call this only in the run's own network namespace.
    ///
    /// # Errors
    /// Fails if the kernel refuses the device or its routes.
    pub(super) fn build(params: LinkParams) -> Result<Self> {
        let device = Arc::new(tun::create(DEVICE)?);
        let routes = Command::new("sh").args(["-c", ROUTES, "sh", DEVICE, &params.port.to_string()]).output();
        let routes = routes.context("can not run sh")?;
        ensure!(routes.status.success(), "no routes: {}", String::from_utf8_lossy(&routes.stderr).trim());
        let lanes = [(); 2].map(|()| {
            let (arrivals, arriving) = channel();
            let device = Arc::clone(&device);
            std::thread::spawn(move || log_failure(deliver(&device, &arriving)));
            (LinkDirection::new(params, Instant::now()), arrivals)
        });
        let shared = Arc::<EmulatorState>::default();
        let link = EmulatedLink(Arc::clone(&shared));
        std::thread::spawn(move || log_failure(carry(&device, params, lanes, &shared)));
        Ok(link)
    }

    /// Sets the number of lost packets per 10,000.
    pub(super) fn set_loss(&self, loss: u64) {
        self.0.loss.store(loss, Ordering::Relaxed);
    }

    /// Sets the congestion control of both ends of new connections over the link. It is an attribute of the link's route, because
    /// a namespace's default is limited to `tcp_allowed_congestion_control`, which often lacks CUBIC.
    ///
    /// # Errors
    /// Fails if the kernel does not have that algorithm.
    pub(super) fn set_congestion_control(&self, name: &str) -> Result<()> {
        namespace::run(
            "ip",
            &format!("route replace default dev {DEVICE} src 127.0.0.1 table 100 congctl {name}"),
        )
    }

    /// The packet counts so far.
    pub(super) fn packet_counts(&self) -> PacketCounts {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let EmulatorState { carried, lost, queue_drops, .. } = &*self.0;
        PacketCounts { carried: read(carried), lost: read(lost), queue_drops: read(queue_drops) }
    }
}

/// Logs a failure of the link emulator. Nothing more is needed: the stalled connections time out and end the run.
fn log_failure(ended: io::Result<()>) {
    if let Err(error) = ended {
        eprintln!("the link broke: {error}");
    }
}

/// A packet with its scheduled arrival time.
type ScheduledPacket = (Instant, Vec<u8>);

fn carry(
    mut device: &File,
    params: LinkParams,
    mut lanes: [(LinkDirection, Sender<ScheduledPacket>); 2],
    shared: &EmulatorState,
) -> io::Result<()> {
    let mut packet = [0u8; PACKET_BUFFER_BYTES];
    let mut number = 0;
    loop {
        let length = device.read(&mut packet)?;
        let packet = &packet[..length];
        // Skip packets that are not to or from the emulated port, such as those that the kernel itself sends on every
        // device.
        let Some(direction) = direction(packet, params.port) else { continue };
        let (lane, arrivals) = &mut lanes[direction];
        number += 1;
        let counter = if is_lost(params.seed, number, shared.loss.load(Ordering::Relaxed)) {
            &shared.lost
        } else if let Some(arrives) = lane.enqueue(Instant::now(), length) {
            arrivals.send((arrives, packet.to_vec())).map_err(io::Error::other)?;
            &shared.carried
        } else {
            &shared.queue_drops
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

fn deliver(mut device: &File, arriving: &Receiver<ScheduledPacket>) -> io::Result<()> {
    for (arrives, packet) in arriving {
        let early = arrives.saturating_duration_since(Instant::now());
        if early > EARLY_DELIVERY_WINDOW {
            std::thread::sleep(early);
        }
        device.write_all(&packet)?;
    }
    Ok(())
}

/// The direction of a TCP/IPv4 packet: 0 if it goes to the port, 1 if it comes from the port.
fn direction(packet: &[u8], port: u16) -> Option<usize> {
    let first = packet.first()?;
    if first >> 4 != 4 || *packet.get(9)? != TCP {
        return None;
    }
    let ports = usize::from(first & 0x0f) * 4;
    let destination = packet.get(ports + 2..ports + 4)?;
    Some(usize::from(destination != port.to_be_bytes()))
}

/// Whether this packet is lost. Pseudo-random, and the same in each run with this seed.
fn is_lost(seed: u64, number: u64, loss: u64) -> bool {
    let mut hasher = DefaultHasher::new();
    hasher.write_u64(seed);
    hasher.write_u64(number);
    hasher.finish() % 10_000 < loss
}

/// One direction of the link: a queue, a serialization delay per byte, then the propagation delay.
#[derive(Debug)]
struct LinkDirection {
    one_way_delay: Duration,
    bytes_per_second: f64,
    /// How long a packet may wait. The queue holds one bandwidth-delay product.
    max_queue_delay: Duration,
    /// When the emulated link will have sent all queued packets.
    free: Instant,
}

impl LinkDirection {
    fn new(params: LinkParams, now: Instant) -> Self {
        let bytes_per_second = params.bytes_per_second as f64;
        LinkDirection {
            one_way_delay: params.round_trip / 2,
            bytes_per_second,
            max_queue_delay: params.round_trip,
            free: now,
        }
    }

    /// Returns the arrival time of a packet sent now, or `None` if the queue is full.
    fn enqueue(&mut self, now: Instant, bytes: usize) -> Option<Instant> {
        let start = self.free.max(now);
        if start - now > self.max_queue_delay {
            return None;
        }
        self.free = start + Duration::from_secs_f64(bytes as f64 / self.bytes_per_second);
        Some(self.free + self.one_way_delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn packets_are_serialized_and_a_full_queue_drops() {
        let start = Instant::now();
        // At this link's bandwidth, sending a packet of 1,000 bytes takes a millisecond.
        let mut lane = LinkDirection::new(
            LinkParams { port: 1, round_trip: 10 * MS, bytes_per_second: 1_000_000, seed: 0 },
            start,
        );
        let arrives: Vec<_> = (0..13).map(|_| lane.enqueue(start, 1000)).collect();
        let expected: Vec<_> =
            (1..=11).map(|turn| Some(start + (turn + 5) * MS)).chain([None, None]).collect();
        assert_eq!(arrives, expected);
        assert_eq!(lane.enqueue(start + 100 * MS, 1000), Some(start + 106 * MS));
    }

    #[test]
    fn loss_rate_matches_the_setting() {
        let lost = |loss| (0..1_000_000).filter(|number| is_lost(0, *number, loss)).count();
        assert_eq!(lost(0), 0);
        assert!((900..1_100).contains(&lost(10)), "{}", lost(10));
    }

    #[test]
    fn a_direction_is_known_by_the_port() {
        let mut packet = [0u8; 40];
        (packet[0], packet[9]) = (0x45, TCP);
        packet[20..24].copy_from_slice(&[0, 7, 0, 9]);
        assert_eq!([direction(&packet, 9), direction(&packet, 7)], [Some(0), Some(1)]);
        packet[9] = 17;
        assert_eq!([direction(&packet, 9), direction(&[], 9)], [None, None]);
    }
}
