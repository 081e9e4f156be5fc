//! The naming and retention of backups in a bucket.
//!
//! Invariant: a name contains the federation and the time, so that no other file is ever mistaken for a backup.

use sealane_core::time::Millis;
use sealane_trust::clock;

const NAME_PREFIX: &str = "sealane-";
const NAME_SUFFIX: &str = ".backup";
/// The length of a timestamp such as 20261221T133000Z.
const TIMESTAMP_LEN: usize = 16;
/// The allowed difference between the time in a backup's name and the time recorded inside the backup. The two come from the
/// clocks of different machines.
const CLOCK_SKEW_WINDOW_MS: u64 = 15 * 60 * 1000;

/// The name of a backup of this federation.
pub(super) fn name(federation: &str, created_at: Millis) -> String {
    format!("{NAME_PREFIX}{federation}-{}{NAME_SUFFIX}", timestamp(created_at))
}

/// Formats a time for a name, so that names sort by time.
fn timestamp(at: Millis) -> String {
    clock::rfc3339(Millis(at.0 / 1000 * 1000)).replace(['-', ':'], "")
}

/// Parses the federation and the timestamp from a backup's file name; `None` if it is not a backup's name.
fn parse_name(name: &str) -> Option<(&str, &str)> {
    let (federation, time) = name.strip_prefix(NAME_PREFIX)?.strip_suffix(NAME_SUFFIX)?.rsplit_once('-')?;
    let is_time = time.len() == TIMESTAMP_LEN && time.ends_with('Z') && time.is_ascii();
    (is_time && !federation.is_empty()).then_some((federation, time))
}

/// Verifies that the time in a backup's name matches the time that the server signed.
///
/// # Errors
/// Fails if the backup was made at a different time than its name says.
pub(super) fn check(name: &str, created_at: Millis) -> Result<(), String> {
    let (first, last) = (
        timestamp(Millis(created_at.0.saturating_sub(CLOCK_SKEW_WINDOW_MS))),
        timestamp(created_at.plus(CLOCK_SKEW_WINDOW_MS)),
    );
    match parse_name(name) {
        Some((_, time)) if first.as_str() <= time && time <= last.as_str() => Ok(()),
        _ => Err(format!(
            "{name} has the name of the newest backup, but it was made at {}: it was renamed. Choose \
             a backup, and append its name to the folder",
            clock::rfc3339(created_at)
        )),
    }
}

/// Whether a bucket path names a single backup rather than a folder.
pub(super) fn is_backup(path: &str) -> bool {
    path.ends_with(NAME_SUFFIX)
}

/// The names to delete, so that the newest `keep` backups of this federation remain.
pub(super) fn surplus(names: &[String], federation: &str, keep: usize) -> Vec<String> {
    let of_this = |name: &&String| parse_name(name).is_some_and(|(owner, _)| owner == federation);
    let mut own: Vec<&String> = names.iter().filter(of_this).collect();
    own.sort();
    own.iter().take(own.len().saturating_sub(keep)).map(|name| (*name).clone()).collect()
}

/// The newest backup among these names, optionally of one federation.
///
/// # Errors
/// Fails if there is none, or if several federations have backups and none was given.
pub(super) fn newest<'a>(names: &'a [String], federation: Option<&str>) -> Result<&'a str, String> {
    let mut found: Vec<(&str, &str, &str)> = names
        .iter()
        .filter_map(|name| parse_name(name).map(|(owner, time)| (owner, time, name.as_str())))
        .filter(|(owner, ..)| federation.is_none_or(|federation| federation == *owner))
        .collect();
    found.sort_unstable();
    let Some((owner, _, newest)) = found.last() else {
        let of = federation.map(|federation| format!(" of the federation {federation}"));
        return Err(format!("there is no backup{}", of.unwrap_or_default()));
    };
    match found.first() {
        Some((other, ..)) if other != owner => Err(format!(
            "there are backups of the federations {other} and {owner}: name one backup, as in {newest}"
        )),
        _ => Ok(*newest),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn name_contains_federation_and_time() {
        let name = name("07", Millis(1_795_261_234_567));
        assert_eq!(name, "sealane-07-20261121T114034Z.backup");
        assert_eq!(parse_name(&name), Some(("07", "20261121T114034Z")));
        for other in
            ["notes.txt", "sealane-07.backup", "sealane--20261121T114034Z.backup", "sealane-07-x.backup"]
        {
            assert_eq!(parse_name(other), None, "{other}");
        }
    }

    #[test]
    fn a_backup_under_a_newer_name_is_refused() {
        let minutes = |count: u64| Millis(1_795_261_234_567 + count * 60_000);
        let name = name("07", minutes(60));
        assert!([46, 60, 74].into_iter().all(|taken| check(&name, minutes(taken)).is_ok()));
        for taken in [0, 44, 76] {
            let refused = check(&name, minutes(taken)).unwrap_err();
            assert!(
                refused.contains(&name) && refused.contains(&clock::rfc3339(minutes(taken))),
                "{refused}"
            );
        }
    }

    #[test]
    fn only_oldest_backups_of_this_federation_are_pruned() {
        let all = names(&[
            "sealane-07-20261123T000000Z.backup",
            "sealane-07-20261121T000000Z.backup",
            "notes.txt",
            "sealane-08-20261101T000000Z.backup",
            "sealane-07-20261122T000000Z.backup",
        ]);
        assert_eq!(surplus(&all, "07", 3), names(&[]));
        assert_eq!(surplus(&all, "07", 1), [all[1].clone(), all[4].clone()]);
    }

    #[test]
    fn newest_backup_is_chosen_if_unambiguous() {
        let one = names(&["sealane-07-20261121T000000Z.backup", "sealane-07-20261122T000000Z.backup", "a"]);
        assert_eq!(newest(&one, None), Ok("sealane-07-20261122T000000Z.backup"));
        assert_eq!(newest(&names(&["a"]), None), Err("there is no backup".to_owned()));
        let two = names(&["sealane-07-20261121T000000Z.backup", "sealane-08-20261122T000000Z.backup"]);
        assert!(newest(&two, None).unwrap_err().contains("of the federations 07 and 08"));
        assert_eq!(newest(&two, Some("07")), Ok("sealane-07-20261121T000000Z.backup"));
        assert_eq!(newest(&two, Some("09")), Err("there is no backup of the federation 09".to_owned()));
    }
}
