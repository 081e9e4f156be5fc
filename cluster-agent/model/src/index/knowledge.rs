//! How far the index can be trusted to hold all objects of a kind.

/// What the agent knows about the objects of a kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum KindKnowledge {
    /// The kind was listed, or its CRD is absent. While it cannot be read, the last known objects stay.
    #[default]
    Complete,
    /// The kind cannot be listed, but no agent has recorded an object of it. The agent runs without it.
    Unused,
    /// The kind cannot be listed, and may have objects. That the index lacks one means nothing.
    Unknown,
}
