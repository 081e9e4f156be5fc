//! Which commands of the log count as revocations. A server syncs its commit index before it applies one (ADR 64).
//!
//! A command counts if it can invalidate a certificate, a key, a token or a grant, whether or not it does.

use prost::Message;
use sealane_core::command::{Action, CatalogChange, Command};
use sealane_proto::Wire;

/// The fields of `store.v1.Command` that classify a catalog write. Nearly all commands are such writes, and decoding them twice
/// would slow every write.
#[derive(Message)]
struct CommandOutline {
    #[prost(message, optional, tag = "17")]
    catalog: Option<CatalogOutline>,
}

#[derive(Message)]
struct CatalogOutline {
    /// The field is repeated. Protobuf merges its values into this one.
    #[prost(message, optional, tag = "4")]
    changes: Option<ChangeOutline>,
}

#[derive(Message)]
struct ChangeOutline {
    #[prost(message, optional, tag = "8")]
    put_bundle: Option<()>,
}

/// False for bytes that are no command: they are never applied.
pub(super) fn is_revocation(command: &[u8]) -> bool {
    match <CommandOutline as Message>::decode(command) {
        Ok(CommandOutline { catalog: Some(catalog) }) => {
            catalog.changes.is_some_and(|all| all.put_bundle.is_some())
        }
        _ => Command::decode(command).is_ok_and(|command| may_revoke(&command.action)),
    }
}

fn may_revoke(action: &Action) -> bool {
    match action {
        // A join consumes its token, and a changed admission may narrow a grant.
        Action::Admin { .. }
        | Action::RemoveServer { .. }
        | Action::Join { .. }
        | Action::JoinByIssuer { .. }
        | Action::Readmit { .. }
        | Action::Renew { .. } => true,
        // A new bundle may lack a root.
        Action::Catalog { changes, .. } => {
            changes.iter().any(|change| matches!(change, CatalogChange::PutBundle { .. }))
        }
        Action::Found { .. }
        | Action::PutServer { .. }
        | Action::PutCapacity { .. }
        | Action::RaiseVersion { .. }
        | Action::OpenSession { .. }
        | Action::Lapse { .. }
        | Action::Close { .. }
        | Action::Revive { .. }
        | Action::ExpireDrain { .. } => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::command::{AdminAction, PreviousKey};
    use sealane_core::identity::{ClusterId, ServerId, SessionId};
    use sealane_core::model::trust_bundle::Bundle;
    use sealane_core::state::{UserId, UserRole};
    use sealane_core::time::Millis;

    #[test]
    fn revocations_are_told_from_ordinary_writes_by_their_bytes() {
        let (cluster, session) = (ClusterId(1), SessionId([1; 16]));
        let (token, key, not_after) = ([2; 32], [3; 32], Millis(9));
        let admin = |action| Action::Admin { key: [4; 16], action };
        let catalog = |changes| Action::Catalog { cluster, session, sequence: 1, changes };
        let user = UserId { role: UserRole::Reader, name: "ann".parse().unwrap() };
        let bundle = Bundle {
            trust_domain: "east.test".parse().unwrap(),
            sequence: 2,
            refresh_hint_s: 1,
            roots: vec![vec![5]],
        };
        let ordinary = || CatalogChange::RemoveEndpoints {
            service: "shop/cart".parse().unwrap(),
            ids: Default::default(),
        };
        let former = PreviousKey { cluster, generation: 1 };
        for (action, expected) in [
            (admin(AdminAction::RevokeUser { user, below: None }), true),
            (admin(AdminAction::RemoveCluster { name: "east".parse().unwrap() }), true),
            (admin(AdminAction::EndAdmission { name: "east".parse().unwrap() }), true),
            (Action::RemoveServer { id: ServerId(2) }, true),
            (Action::Join { token, key, not_after }, true),
            (Action::Readmit { token, former, key, not_after }, true),
            (catalog(vec![ordinary(), CatalogChange::PutBundle { bundle }, ordinary()]), true),
            (catalog(vec![ordinary(), ordinary()]), false),
            (catalog(Vec::new()), false),
            (Action::Lapse { cluster, session }, false),
        ] {
            let command = Command { min_version: 1, at: Millis(1), principal: None, action };
            let found = (is_revocation(&command.encode()), may_revoke(&command.action));
            assert_eq!(found, (expected, expected), "{command:?}");
        }
        assert!(!is_revocation(b"") && !is_revocation(b"\xff"));
    }
}
