//! How long a session through a gateway takes new streams.
//!
//! A gateway does not decrypt, so it cannot say in a session that it was told to stop. It lets open connections go on for a while
//! and cuts them then. The proxies of its cluster know how long that is, and say it when they take a session's first stream.

use super::LIFE;
use http::{HeaderMap, Response};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// For how many seconds connections go on through any gateway of the called cluster after it was told to stop.
const DRAIN: &str = "sealane-drain";
/// The same where nobody says it: released gateways do so by default.
const UNSAID: u32 = 30;
/// How many seconds the last stream has at least.
const LAST: u32 = 15;

fn life(drain: Option<u32>) -> u64 {
    u64::from(drain.unwrap_or(UNSAID).saturating_sub(LAST)).min(LIFE.as_secs())
}

/// The answer that an application took a stream.
pub(crate) fn taken(drain: Option<u32>) -> Response<()> {
    let mut answer = Response::new(());
    if let Some(drain) = drain {
        answer.headers_mut().insert(DRAIN, drain.into());
    }
    answer
}

/// The life of the sessions with one place behind a gateway, in seconds. With 0 none is kept.
#[derive(Debug)]
pub(crate) struct Life(AtomicU64);

impl Default for Life {
    fn default() -> Self {
        Life(AtomicU64::new(life(None)))
    }
}

impl Life {
    /// As the last new session heard it.
    pub(crate) fn get(&self) -> Duration {
        Duration::from_secs(self.0.load(Ordering::Relaxed))
    }

    /// Takes in what the answer to a session's first stream says.
    pub(super) fn hear(&self, headers: &HeaderMap) {
        let drain = headers.get(DRAIN).and_then(|said| said.to_str().ok()?.parse::<u32>().ok());
        self.0.store(life(drain), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_lasts_as_long_as_its_last_stream_surely_has_time() {
        let heard = Life::default();
        assert_eq!(heard.get().as_secs(), 15);
        for (drain, expected) in
            [(Some(300), 285), (Some(3_600), 600), (None, 15), (Some(20), 5), (Some(15), 0), (Some(0), 0)]
        {
            heard.hear(taken(drain).headers());
            assert_eq!(heard.get().as_secs(), expected, "{drain:?}");
        }
        let mut strange = HeaderMap::new();
        strange.insert(DRAIN, "-1".parse().unwrap());
        heard.hear(&strange);
        assert_eq!(heard.get().as_secs(), 15);
    }
}
