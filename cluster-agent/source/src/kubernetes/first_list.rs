//! Decides what the agent knows about a kind that it has not listed since its start (ADR 65). No I/O.

use super::record::KindRecord;
use sealane_agent_model::index::KindKnowledge;
use sealane_core::kind::{Kind, WhileUnknown};

/// What became of the first list of a collection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum FirstList {
    #[default]
    Pending,
    /// The list of an extension kind keeps failing, although the API server answers for other kinds.
    Failing,
    Forbidden,
    /// The API server does not serve the kind. It may be starting.
    NotServed,
    /// The CRD is absent.
    Absent,
    Complete,
}

impl FirstList {
    /// `None` while that is undecided. `record` is `None` until it has been read.
    pub(super) fn knowledge(self, kind: Kind, record: Option<&KindRecord>) -> Option<KindKnowledge> {
        Some(match self {
            FirstList::Complete | FirstList::Absent => KindKnowledge::Complete,
            FirstList::Pending => return None,
            FirstList::NotServed if record?.was_used(kind) => return None,
            FirstList::NotServed => KindKnowledge::Complete,
            FirstList::Forbidden | FirstList::Failing if record?.was_used(kind) => KindKnowledge::Unknown,
            // An earlier version wrote no record, and may have had objects.
            FirstList::Failing if !record?.was_listed(kind) => KindKnowledge::Unknown,
            FirstList::Forbidden | FirstList::Failing => KindKnowledge::Unused,
        })
    }
}

/// Whether the initial sync waits for a kind.
pub(super) fn blocks_sync(kind: Kind, knowledge: Option<KindKnowledge>) -> bool {
    match kind.while_unknown() {
        Some(WhileUnknown::AgentWaits) => knowledge.is_none_or(|known| known == KindKnowledge::Unknown),
        Some(WhileUnknown::NewPodsWait) => knowledge.is_none(),
        Some(WhileUnknown::GatewaysWait) | None => false,
    }
}

/// What an unknown kind means for the mesh, for a message.
pub(super) fn describe_effect(kind: Kind) -> Option<&'static str> {
    match kind.while_unknown()? {
        WhileUnknown::AgentWaits => Some("the agent waits, and servers and proxies keep what they have"),
        WhileUnknown::NewPodsWait => Some("new pods wait, and running proxies keep what they have"),
        WhileUnknown::GatewaysWait => None,
    }
}
