//! The Event for a managed object that another writer keeps changing.

use crate::kubernetes::cache::by_service::Scene;
use crate::kubernetes::cache::object::{Kind, Part};
use crate::kubernetes::effect::{Note, Target, shown};

/// The Event reason for an object that another writer keeps changing.
const REASON: &str = "Contended";

/// An Event on the import or export to which the object belongs; `None` if neither exists.
pub(crate) fn note(scene: &Scene, target: &Target) -> Option<Note> {
    let (key, part) = target;
    let kind = if key.kind == Kind::Export { Kind::Export } else { Kind::Import };
    let (about, seen) = scene.of(kind).next().or_else(|| scene.of(Kind::Export).next())?;
    let who = scene.objects.get(key).map_or(&[][..], |seen| seen.others(*part));
    if *part == Part::Status && who.is_empty() {
        // No contention: the status only tracks the generations that changes to the spec create.
        return None;
    }
    let who = if who.is_empty() { "somebody".to_owned() } else { who.join(", ") };
    let message = format!(
        "{who} keeps changing or removing {}: Sealane restores it, with a backoff of up to a minute",
        shown(target)
    );
    Some(Note {
        about: about.clone(),
        uid: seen.uid.clone(),
        warning: true,
        reason: REASON.to_owned(),
        message,
    })
}
