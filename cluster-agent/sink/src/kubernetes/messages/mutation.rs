//! Describes drift: a managed object that did not stay as it was written.

use super::diff::Difference;
use crate::kubernetes::cache::object::Kind;
use crate::kubernetes::effect::{Target, shown};
use sealane_core::labels::{MANAGED_BY, MANAGER, SLICE_MANAGER};

/// How an object differs from what was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Altered {
    /// A message that says who changed what in which object.
    pub said: String,
    /// Whether the drift may misroute clients.
    pub grave: bool,
    /// Whether it was observed before the last write, and may be outdated.
    pub former: bool,
}

impl Altered {
    /// Admission changed the object when it was stored.
    pub(crate) fn when_stored(target: &Target, difference: Difference) -> Self {
        let Difference { said, grave } = difference;
        let (what, mark) =
            (shown(target), if target.0.kind == Kind::Slice { SLICE_MANAGER } else { MANAGED_BY });
        // A ServiceExport belongs to its owner and has no label of the agent.
        let way_out = match target.0.kind {
            Kind::Export => format!("exempt writes by the field manager {MANAGER} from it"),
            Kind::Import | Kind::Service | Kind::Slice => {
                format!("exempt objects with the label {mark}={MANAGER} from it")
            }
        };
        let said =
            format!("a webhook or an admission policy of this cluster changes {what}: {said}; {way_out}");
        Altered { said, grave, former: false }
    }

    /// Other writers change the object repeatedly.
    pub(crate) fn afterwards(target: &Target, writers: &[String], difference: Difference) -> Self {
        let Difference { said, grave } = difference;
        let who = if writers.is_empty() { "somebody".to_owned() } else { writers.join(", ") };
        Altered { said: format!("{who} keeps changing {}: {said}", shown(target)), grave, former: false }
    }

    /// Another writer deletes the object repeatedly.
    pub(crate) fn removed(target: &Target) -> Self {
        Altered { said: format!("somebody keeps removing {}", target.0), grave: true, former: false }
    }
}
