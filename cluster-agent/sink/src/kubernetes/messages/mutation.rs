//! What is said of an object of ours that did not stay as it was written.

use super::diff::Difference;
use crate::kubernetes::cache::object::Kind;
use crate::kubernetes::effect::{Target, shown};
use sealane_core::labels::{MANAGED_BY, MANAGER, SLICE_MANAGER};

/// How an object is otherwise than it was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Altered {
    /// For people: who did what to which object.
    pub said: String,
    /// Whether clients may not get where they should.
    pub grave: bool,
    /// Whether this was seen before the last write, and may be otherwise now.
    pub former: bool,
}

impl Altered {
    /// It was stored so, whatever was sent.
    pub(crate) fn when_stored(target: &Target, difference: Difference) -> Self {
        let Difference { said, grave } = difference;
        let (what, mark) =
            (shown(target), if target.0.kind == Kind::Slice { SLICE_MANAGER } else { MANAGED_BY });
        // An export is its owner's, and bears no label of ours.
        let way_out = match target.0.kind {
            Kind::Export => format!("let it pass what the field manager {MANAGER} writes"),
            Kind::Import | Kind::Service | Kind::Slice => {
                format!("exempt objects with the label {mark}={MANAGER} from it")
            }
        };
        let said =
            format!("a webhook or an admission policy of this cluster changes {what}: {said}; {way_out}");
        Altered { said, grave, former: false }
    }

    /// Others change it again and again.
    pub(crate) fn afterwards(target: &Target, writers: &[String], difference: Difference) -> Self {
        let Difference { said, grave } = difference;
        let who = if writers.is_empty() { "somebody".to_owned() } else { writers.join(", ") };
        Altered { said: format!("{who} keeps changing {}: {said}", shown(target)), grave, former: false }
    }

    /// Others remove it again and again.
    pub(crate) fn removed(target: &Target) -> Self {
        Altered { said: format!("somebody keeps removing {}", target.0), grave: true, former: false }
    }
}
