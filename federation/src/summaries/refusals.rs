//! The clients that this server refused recently. They reach `sealane status` with the server's health report.

use super::SummaryService;
use sealane_core::identity::ServerId;
use sealane_core::text::truncate_with_ellipsis;
use sealane_core::time::Millis;
use sealane_diagnostics::problem::{ClientRefusal, RefusalReason, RefusedClient};
use sealane_proto::servers::v1 as pb;
use sealane_proto::servers::v1::refused_client::Client;
use std::sync::{MutexGuard, PoisonError};

const MAX_REFUSALS: usize = 64;
const MAX_MESSAGE_BYTES: usize = 400;

/// One entry for each client and reason.
#[derive(Debug, Default)]
pub(super) struct RefusalLog(Vec<ClientRefusal>);

impl RefusalLog {
    fn record(&mut self, client: RefusedClient, reason: RefusalReason, message: &str, now: Millis) {
        self.expire(now);
        let known = self.0.iter().position(|known| known.client == client && known.reason == reason);
        let first = known.map_or(now, |index| self.0.remove(index).first);
        let mut message = truncate_with_ellipsis(message.to_owned(), MAX_MESSAGE_BYTES);
        message.shrink_to_fit();
        self.0.push(ClientRefusal { client, reason, message, first, last: now });
        // Keep the oldest entries, so that they can become ongoing. Those that anybody can cause are dropped first.
        self.0.sort_by_key(|refusal| (refusal.reason == RefusalReason::UnverifiedToken, refusal.first));
        self.0.truncate(MAX_REFUSALS);
    }

    fn expire(&mut self, now: Millis) {
        self.0.retain(|refusal| now.since(refusal.last) <= ClientRefusal::TTL_MS);
    }
}

impl SummaryService {
    /// Records a refusal. The client's name must come from its certificate or from the replicated state.
    pub(crate) fn record_refusal(&self, client: RefusedClient, reason: RefusalReason, message: &str) {
        let now = self.0.parts.writer.clock().now();
        self.refusal_log().record(client, reason, message, now);
    }

    pub(super) fn recent_refusals(&self) -> Vec<ClientRefusal> {
        let (now, mut log) = (self.0.parts.writer.clock().now(), self.refusal_log());
        log.expire(now);
        log.0.clone()
    }

    fn refusal_log(&self) -> MutexGuard<'_, RefusalLog> {
        self.0.refusals.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) fn to_wire(refusal: ClientRefusal) -> pb::RefusedClient {
    pb::RefusedClient {
        client: Some(match refusal.client {
            RefusedClient::Agent(cluster) => Client::Cluster(cluster.to_string()),
            RefusedClient::Server(id) => Client::Server(id.0),
            RefusedClient::User(user) => Client::User(user),
        }),
        reason: refusal.reason.as_str().to_owned(),
        message: refusal.message,
        first_ms: refusal.first.0,
        last_ms: refusal.last.0,
    }
}

/// `None` for a client or a reason that only a newer server knows.
pub(super) fn from_wire(refusal: pb::RefusedClient) -> Option<ClientRefusal> {
    Some(ClientRefusal {
        client: match refusal.client? {
            Client::Cluster(cluster) => RefusedClient::Agent(cluster.parse().ok()?),
            Client::Server(id) => RefusedClient::Server(ServerId(id)),
            Client::User(user) => RefusedClient::User(user),
        },
        reason: RefusalReason::ALL.into_iter().find(|reason| reason.as_str() == refusal.reason)?,
        message: refusal.message,
        first: Millis(refusal.first_ms),
        last: Millis(refusal.last_ms),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unverified_clients_displace_no_other_refusal() {
        let mut log = RefusalLog::default();
        let agent = |n: u32| RefusedClient::Agent(format!("c{n}").parse().unwrap());
        (0..100).for_each(|n| log.record(agent(n), RefusalReason::UnverifiedToken, "", Millis(1)));
        log.record(agent(0), RefusalReason::Join, "expired", Millis(2));
        log.record(agent(0), RefusalReason::Join, "used", Millis(3));
        assert_eq!(log.0.len(), MAX_REFUSALS);
        log.expire(Millis(ClientRefusal::TTL_MS + 2));
        let (reason, message) = (RefusalReason::Join, "used".to_owned());
        assert_eq!(
            log.0,
            [ClientRefusal { client: agent(0), reason, message, first: Millis(2), last: Millis(3) }]
        );
        assert_eq!(from_wire(to_wire(log.0[0].clone())).as_ref(), log.0.first());
    }
}
