use super::*;
use rustls::NamedGroup::{self, X25519, X25519MLKEM768};
use sealane_trust::fixture::TestPki;
use sealane_trust::post_quantum::{PostQuantumMode, key_exchange};
use sealane_trust::tls::{ALPN_H2, ClientAuth, TrustDomainPolicy, server_config};
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, DuplexStream, duplex};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

/// What happens to a ClientHello.
#[derive(Clone, Copy)]
enum Fate {
    Pass,
    Delay,
    Discard,
    Close,
    Alert(AlertDescription),
}

use Fate::{Alert, Close, Delay, Discard, Pass};

/// A TLS server behind an in-memory relay.
struct Relay {
    destination: u64,
    client: Arc<TlsClientConfig>,
    server: TlsAcceptor,
    /// Decides by the number of earlier ClientHellos, and by whether this one is large.
    rule: Box<dyn Fn(usize, bool) -> Fate + Send + Sync>,
    /// The ClientHellos so far: `H` for hybrid, and `c` for classical.
    hellos: Mutex<String>,
}

impl Relay {
    fn new(rule: impl Fn(usize, bool) -> Fate + Send + Sync + 'static) -> Arc<Self> {
        Self::with_mode(PostQuantumMode::Prefer, rule)
    }

    fn with_mode(
        mode: PostQuantumMode,
        rule: impl Fn(usize, bool) -> Fate + Send + Sync + 'static,
    ) -> Arc<Self> {
        let pki = TestPki::generate();
        let policy = Arc::new(TrustDomainPolicy::matching(pki.bundle(), |_| true));
        Arc::new(Relay {
            destination: rand::random(),
            client: TlsClientConfig::new(mode, None, policy, &[ALPN_H2]),
            server: server_config(&pki.identity("server/1"), ClientAuth::None, &[ALPN_H2]).into(),
            rule: Box::new(rule),
            hellos: Mutex::default(),
        })
    }

    async fn serve(self: Arc<Self>, stream: DuplexStream) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        let is_large = stream.fill_buf().await?.len() > 1200;
        let fate = (self.rule)(self.hellos().len(), is_large);
        self.hellos.lock().unwrap().push(if is_large { 'H' } else { 'c' });
        match fate {
            Pass => {}
            Delay => sleep(Duration::from_millis(800)).await,
            Discard => std::future::pending().await,
            Close => return Ok(()),
            Alert(alert) => return stream.write_all(&[21, 3, 3, 0, 2, 2, alert.into()]).await,
        }
        self.server.accept(stream).await.map(drop)
    }

    async fn dial_within(self: Arc<Self>, millis: u64) -> Result<NamedGroup, io::ErrorKind> {
        let open = || {
            let (near, far) = duplex(16 * 1024);
            tokio::spawn(Arc::clone(&self).serve(far));
            std::future::ready(Ok(near))
        };
        let name = ServerName::try_from("a.test").unwrap();
        let dial = connect(&self.client, self.destination, &name, open);
        let result =
            timeout(Duration::from_millis(millis), dial).await.map_err(|_| io::ErrorKind::TimedOut)?;
        let connection = result.map_err(|error| io::Error::from(error).kind())?;
        Ok(key_exchange(connection.stream.get_ref().1).unwrap())
    }

    async fn dial(self: &Arc<Self>) -> Result<NamedGroup, io::ErrorKind> {
        Arc::clone(self).dial_within(1000).await
    }

    async fn dial_ten(self: &Arc<Self>) -> Vec<Result<NamedGroup, io::ErrorKind>> {
        (0..10).map(|_| Arc::clone(self).dial_within(1000)).collect::<JoinSet<_>>().join_all().await
    }

    fn hellos(&self) -> String {
        self.hellos.lock().unwrap().clone()
    }
}

#[tokio::test(start_paused = true)]
async fn firewall_is_remembered_and_retried_until_it_is_repaired() {
    for fate in [Discard, Close, Alert(AlertDescription::DecodeError)] {
        let relay = Relay::new(move |earlier, is_large| if is_large && earlier < 6 { fate } else { Pass });
        for (pause, group, hellos) in [
            (0, X25519, "HcH"),
            (0, X25519, "HcHc"),
            (600, X25519, "HcHcHc"),
            (600, X25519MLKEM768, "HcHcHcH"),
            (0, X25519MLKEM768, "HcHcHcHH"),
        ] {
            sleep(Duration::from_secs(pause)).await;
            assert_eq!(relay.dial().await, Ok(group));
            assert_eq!(relay.hellos(), hellos);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_dials_all_pass_a_firewall() {
    for fate in [Discard, Close, Alert(AlertDescription::DecodeError)] {
        let relay = Relay::new(move |_, is_large| if is_large { fate } else { Pass });
        assert_eq!(relay.dial_ten().await, [Ok(X25519); 10]);
        assert_eq!(relay.hellos().matches('H').count(), 11, "they share one trial");
    }
}

#[tokio::test(start_paused = true)]
async fn dead_peer_gets_one_extra_handshake_and_no_downgrade() {
    for (fate, error) in [(Discard, io::ErrorKind::TimedOut), (Close, io::ErrorKind::UnexpectedEof)] {
        let relay = Relay::new(move |earlier, _| if earlier < 11 { fate } else { Pass });
        assert_eq!(relay.dial_ten().await, [Err(error); 10]);
        assert_eq!(relay.dial().await, Ok(X25519MLKEM768));
        assert_eq!(relay.hellos().matches('c').count(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn one_lost_handshake_causes_no_downgrade() {
    for fate in [Discard, Close, Alert(AlertDescription::DecodeError)] {
        let relay = Relay::new(move |earlier, _| if earlier == 0 { fate } else { Pass });
        assert_eq!(relay.dial().await, Ok(X25519MLKEM768));
        assert_eq!(relay.dial().await, Ok(X25519MLKEM768));
        assert_eq!(relay.hellos(), "HcHH");
    }
}

#[tokio::test(start_paused = true)]
async fn slow_peer_that_requires_the_hybrid_is_reached_and_gets_only_one_trial() {
    let relay =
        Relay::new(|_, is_large| if is_large { Delay } else { Alert(AlertDescription::HandshakeFailure) });
    assert_eq!(relay.dial().await, Ok(X25519MLKEM768));
    assert_eq!(relay.dial_ten().await, [Ok(X25519MLKEM768); 10]);
    assert_eq!(relay.hellos().matches('c').count(), 1);
}

#[tokio::test(start_paused = true)]
async fn alert_from_behind_a_firewall_is_reported_but_proves_nothing() {
    let relay =
        Relay::new(|_, is_large| if is_large { Discard } else { Alert(AlertDescription::UnrecognisedName) });
    assert_eq!(relay.dial().await, Err(io::ErrorKind::InvalidData));
    assert_eq!(relay.dial().await, Err(io::ErrorKind::InvalidData));
    assert_eq!(relay.hellos(), "HcHHcH");
}

#[tokio::test(start_paused = true)]
async fn caller_with_a_short_timeout_learns_of_a_firewall_far_away() {
    let relay = Relay::new(|_, is_large| if is_large { Discard } else { Delay });
    for expected in [Err(io::ErrorKind::TimedOut), Err(io::ErrorKind::TimedOut), Ok(X25519), Ok(X25519)] {
        assert_eq!(relay.dial().await, expected, "{}", relay.hellos());
    }
}

#[tokio::test(start_paused = true)]
async fn require_never_falls_back() {
    for fate in [Discard, Close, Alert(AlertDescription::DecodeError)] {
        let relay =
            Relay::with_mode(PostQuantumMode::Require, move |_, is_large| if is_large { fate } else { Pass });
        assert!(relay.dial().await.is_err());
        assert_eq!(relay.hellos(), "H");
    }
}
