//! What is told where somebody else keeps changing an object of ours.

use crate::kubernetes::cache::by_service::Scene;
use crate::kubernetes::cache::object::{Kind, Part};
use crate::kubernetes::effect::{Note, Target, shown};

/// The reason of the Event.
const REASON: &str = "Contended";

/// An Event on the import, or the export, whose object it is; `None` while there is neither.
pub(crate) fn note(scene: &Scene, target: &Target) -> Option<Note> {
    let (key, part) = target;
    let kind = if key.kind == Kind::Export { Kind::Export } else { Kind::Import };
    let (about, seen) = scene.of(kind).next().or_else(|| scene.of(Kind::Export).next())?;
    let who = scene.objects.get(key).map_or(&[][..], |seen| seen.others(*part));
    if *part == Part::Status && who.is_empty() {
        // It only follows the generations that changes of the rest make.
        return None;
    }
    let who = if who.is_empty() { "somebody".to_owned() } else { who.join(", ") };
    let message = format!(
        "{who} keeps changing or removing {}: Sealane puts it right, each time after a longer wait of up to a minute",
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
