//! Prepares a state for servers that resume from a possibly incomplete copy: a backup, or one surviving disk.

use crate::command::COMMAND_VERSION;
use crate::identity::ServerId;
use crate::state::{Cluster, JoinTokenRecord, ServerRecord, State, TokenScope};
use crate::time::Millis;
use std::sync::Arc;

impl State {
    /// Starts a new revision generation, so that every earlier revision is older than all later ones, whatever its log
    /// index. The generation comes from the clock, because another copy of this state may be restored later without knowing
    /// the generation chosen here.
    ///
    /// New server ids start at the generation number too, because this state's next ids may have been assigned since the
    /// copy was made. Cluster ids are reused, with keys of the new generation, so an id unknown to this state is not
    /// mistaken for a removed cluster's.
    pub fn start_generation(&mut self, now: Millis) {
        let meta = &mut self.meta;
        let generation = (now.0 / 1000).max(meta.revision.generation.saturating_add(1));
        meta.revision.generation = generation;
        meta.next_server = meta.next_server.max(generation);
        self.prevent_session_resume();
    }

    /// Makes every agent compare digests in its next session. The sequence numbers of a copy do not prove that it has the
    /// agent's catalog: the agent may have started again at 1 since, and servers write newer trust bundles into restored
    /// sessions.
    fn prevent_session_resume(&mut self) {
        let clusters = self.clusters.iter().map(|(id, cluster)| {
            let mut cluster = Cluster::clone(cluster);
            if let Some(session) = &mut cluster.session {
                session.id = session.id.without_origin();
            }
            (*id, Arc::new(cluster))
        });
        self.clusters = clusters.collect();
    }

    /// Replaces all server records with one for the new server that starts from this state. Returns the new server's id.
    ///
    /// Unused join tokens are dropped: they may have been used since the backup, and a token must not admit twice.
    pub fn restore_to_new_server(
        &mut self,
        now: Millis,
        address: String,
        status_address: String,
    ) -> ServerId {
        self.start_generation(now);
        // The restore leaves no server of an older version, so the federation can use the newest command version.
        self.meta.cluster_version = COMMAND_VERSION;
        let id = ServerId(self.meta.next_server);
        self.meta.next_server = id.0.saturating_add(1);
        let server = ServerRecord { id, address, status_address, capacity: 0 };
        self.servers = std::iter::once((id, Arc::new(server))).collect();
        let retained = self.tokens.iter().filter(|(_, token)| is_retryable_join(token));
        self.tokens = retained.map(|(hash, token)| (*hash, Arc::clone(token))).collect();
        id
    }
}

/// Whether a cluster joined with this token and may still retry to get its certificate.
fn is_retryable_join(token: &JoinTokenRecord) -> bool {
    token.consumed.is_some() && !matches!(token.scope, TokenScope::Server { .. })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::ClusterId;
    use crate::state::TokenConsumption;
    use crate::testing::{TestFederation, http, put};
    use crate::time::Revision;

    const NOW: Millis = Millis(1_797_000_000_000);

    #[test]
    fn restoring_one_state_twice_never_reuses_a_server_id() {
        let backup = TestFederation::of(&["east"]).state;
        let begun = |now| backup.clone().restore_to_new_server(now, "a:1".to_owned(), "a:2".to_owned());
        assert_eq!((begun(NOW), begun(NOW.plus(60_000))), (ServerId(1_797_000_000), ServerId(1_797_000_060)));
        // A second restore does not reuse a server id even if the clock jumped backwards.
        let mut later = backup.clone();
        later.restore_to_new_server(NOW, "a:1".to_owned(), "a:2".to_owned());
        assert_eq!(
            later.restore_to_new_server(Millis(5), "a:1".to_owned(), "a:2".to_owned()),
            ServerId(1_797_000_001)
        );
    }

    #[test]
    fn restore_keeps_members_and_drops_servers_and_unused_tokens() {
        let mut world = TestFederation::of(&["east", "west"]);
        world.put("west", vec![put("shop/cart", http())]);
        let mut before = world.state;
        before.meta.next_server = 104;
        before.meta.cluster_version = 3;
        let consumed = Some(TokenConsumption { key: [9; 32], cluster: Some(ClusterId(1)) });
        let member = TokenScope::Member { id: ClusterId(1) };
        let server = TokenScope::Server { id: ServerId(103) };
        before.tokens = [(1, &member, &consumed), (2, &member, &None), (3, &server, &consumed)]
            .into_iter()
            .map(|(n, scope, consumed)| {
                let (hash, expires) = ([n; 32], Millis(u64::MAX));
                let token =
                    JoinTokenRecord { hash, scope: scope.clone(), expires, consumed: consumed.clone() };
                (hash, Arc::new(token))
            })
            .collect();

        let mut after = before.clone();
        let id = ServerId(1_797_000_000);
        assert_eq!(after.restore_to_new_server(NOW, "a:1".to_owned(), "a:2".to_owned()), id);
        let (address, status_address) = ("a:1".to_owned(), "a:2".to_owned());
        let server = ServerRecord { id, address, status_address, capacity: 0 };
        let mut expected = before.clone();
        expected.meta.revision = Revision { generation: id.0, ..before.meta.revision };
        expected.meta.next_server = id.0 + 1;
        expected.meta.cluster_version = COMMAND_VERSION;
        expected.servers = std::iter::once((server.id, Arc::new(server))).collect();
        expected.tokens.remove(&[2; 32]);
        expected.tokens.remove(&[3; 32]);
        for id in before.clusters.keys() {
            let cluster = Arc::make_mut(expected.clusters.get_mut(id).unwrap());
            cluster.session.as_mut().unwrap().id.0[8..].fill(0);
        }
        assert_eq!(after, expected);
        assert_eq!(State::from_records(after.records()), Ok(after));
    }
}
