//! The format of an agent's error report in `Applied.error`. Each failing service has one line, `namespace/name: sentence`,
//! which servers show with that service. Unreadable manifests may affect any service and use `manifests: sentence`. An error
//! about another object, such as a node, has no prefix.
//!
//! The remaining space reports AccessPolicy decisions and callers that gateways refused. These are not errors. They use
//! `access namespace/name: sentence`, possibly several lines per service.

pub use sealane_core::diagnostics::problem::NOT_READY;
use sealane_core::diagnostics::problem::UNREAD;
use sealane_core::name::ServiceKey;
use std::collections::BTreeMap;
use std::fmt::Write;

/// The maximum size of a report. Servers keep little more, and those of the first release only a quarter of it.
pub const MOST: usize = 4_000;
/// The maximum and minimum length that messages are truncated to. With many errors, a short line for each is more useful
/// than the full first one.
const LONGEST: usize = 400;
const SHORTEST: usize = 100;
/// How much all messages are shortened per step until the report fits.
const STEP: usize = 20;

/// The prefix of a line about access decisions.
const ACCESS: &str = "access ";
/// The marker line for truncated access lines.
const CUT: &str = "access cut";
/// The text shown to users in place of that marker.
const UNTOLD: &str = "the list is truncated: this cluster has more policies and refused callers than its agent can report \
     here. See the conditions of its AccessPolicies";

/// Formats errors about manifests, services and other objects. If they do not all fit, the last line counts the rest.
#[must_use]
pub fn say(unread: &[String], troubles: &BTreeMap<ServiceKey, String>, others: &[String]) -> String {
    let unread = unread.iter().map(|sentence| (UNREAD.to_owned(), sentence));
    let troubles = troubles.iter().map(|(service, said)| (format!("{service}: "), said));
    let others = others.iter().map(|sentence| (String::new(), sentence));
    let all: Vec<(String, &String)> = unread.chain(troubles).chain(others).collect();
    let fits = |longest: &usize| {
        let line = |(about, sentence): &(String, &String)| {
            about.len() + sentence.len().min(longest + '…'.len_utf8()) + 1
        };
        all.iter().map(line).sum::<usize>() <= MOST
    };
    let longest = (SHORTEST..=LONGEST).rev().step_by(STEP).find(fits).unwrap_or(SHORTEST);
    let lines: Vec<String> =
        all.iter().map(|(about, sentence)| format!("{about}{}\n", shorten(sentence, longest))).collect();
    let mut said = String::new();
    for (told, line) in lines.iter().enumerate() {
        if said.len() + line.len() > MOST {
            // Writing to a `String` cannot fail.
            let _ = writeln!(said, "and {} more", lines.len() - told);
            break;
        }
        said.push_str(line);
    }
    said.truncate(said.trim_end().len());
    said
}

/// Appends access lines in order, as many as fit.
#[must_use]
pub fn with_access(mut said: String, access: &[(ServiceKey, String)]) -> String {
    for (service, sentence) in access {
        let line = format!("{ACCESS}{service}: {}", shorten(sentence, LONGEST));
        let is_cut = said.len() + line.len() + 1 > MOST;
        if !said.is_empty() {
            said.push('\n');
        }
        said.push_str(if is_cut { CUT } else { &line });
        if is_cut {
            break;
        }
    }
    said
}

/// The access messages about a service in an exporting agent's report.
pub fn access<'a>(said: &'a str, service: &ServiceKey) -> impl Iterator<Item = &'a str> {
    turned_away(said, service).chain(said.lines().any(|line| line == CUT).then_some(UNTOLD))
}

/// The callers that an importing cluster's gateways refused, from its agent's report. These lines come first, so truncation
/// of later lines does not matter.
pub fn turned_away<'a>(said: &'a str, service: &ServiceKey) -> impl Iterator<Item = &'a str> {
    let start = format!("{ACCESS}{service}: ");
    said.lines().filter_map(move |line| line.strip_prefix(start.as_str()))
}

/// The report's errors, without the access lines.
#[must_use]
pub fn without_access(said: &str) -> String {
    let troubles: Vec<&str> = said.lines().filter(|line| !line.starts_with(ACCESS)).collect();
    troubles.join("\n")
}

/// The report's error about a service.
#[must_use]
pub fn about<'a>(said: &'a str, service: &ServiceKey) -> Option<&'a str> {
    let start = format!("{service}: ");
    said.lines().find_map(|line| line.strip_prefix(start.as_str()))
}

/// The report's errors about unreadable manifests.
pub fn unread(said: &str) -> impl Iterator<Item = &str> {
    said.lines().filter_map(|line| line.strip_prefix(UNREAD))
}

/// Joins a message into one line and truncates it.
fn shorten(sentence: &str, longest: usize) -> String {
    let mut line = sentence.replace(['\n', '\r'], " ");
    if line.len() > longest {
        line.truncate(line.floor_char_boundary(longest));
        line.push('…');
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(service: &str) -> ServiceKey {
        ServiceKey::parse(service).unwrap()
    }

    #[test]
    fn what_is_said_of_a_service_is_found_again() {
        let troubles = BTreeMap::from([
            (key("shop/cart"), "somebody's\nobject is in the way".to_owned()),
            (key("shop/web"), "é".repeat(LONGEST)),
        ]);
        let node = "nodes: of n1 this is left out: its zone".to_owned();
        let said = say(&["a.yaml: is no YAML".to_owned()], &troubles, std::slice::from_ref(&node));
        assert_eq!(said.lines().last(), Some(node.as_str()));
        assert_eq!(unread(&said).collect::<Vec<_>>(), ["a.yaml: is no YAML"]);
        assert_eq!(about(&said, &key("shop/cart")), Some("somebody's object is in the way"));
        assert_eq!(about(&said, &key("shop/web")), Some(format!("{}…", "é".repeat(LONGEST / 2)).as_str()));
        assert_eq!(about(&said, &key("shop/car")), None);
        assert_eq!(say(&[], &BTreeMap::new(), &[]), "");
    }

    #[test]
    fn where_there_are_many_each_is_told_in_fewer_words() {
        let troubles: BTreeMap<ServiceKey, String> =
            (0..30).map(|n| (key(&format!("shop/web-{n:02}")), "x".repeat(300))).collect();
        let said = say(&[], &troubles, &[]);
        assert!(troubles.keys().all(|service| about(&said, service).is_some()), "{said}");
    }

    #[test]
    fn sentences_are_no_shorter_than_they_must_be() {
        let troubles: BTreeMap<ServiceKey, String> =
            (0..25).map(|n| (key(&format!("shop/web-{n:02}")), "x".repeat(170))).collect();
        let said = say(&[], &troubles, &[]);
        assert_eq!(said.matches(&"x".repeat(140)).count(), 25, "{said}");
    }

    #[test]
    fn what_policies_do_is_said_where_there_is_room_and_is_no_trouble() {
        let troubles = BTreeMap::from([(key("access/web"), "is in the way".to_owned())]);
        let trouble = say(&[], &troubles, &[]);
        let access_to =
            |said: &str, service: &str| access(said, &key(service)).map(str::to_owned).collect::<Vec<_>>();
        let line = |service: &str, sentence: &str| (key(service), sentence.to_owned());
        let lines = [line("shop/cart", "refused a\nb"), line("shop/web", "c"), line("shop/cart", "d")];
        let said = with_access(trouble.clone(), &lines);
        assert_eq!(access_to(&said, "shop/cart"), ["refused a b", "d"]);
        assert_eq!(access_to(&said, "access/web"), Vec::<String>::new());
        assert_eq!((about(&said, &key("shop/cart")), without_access(&said)), (None, trouble));
        let many: Vec<_> = (0..100).map(|n| line(&format!("shop/web-{n:02}"), &"x".repeat(100))).collect();
        let said = with_access(String::new(), &many);
        assert!(said.len() <= MOST + 20, "{said}");
        assert_eq!(access_to(&said, "shop/web-00"), ["x".repeat(100), UNTOLD.to_owned()]);
        assert_eq!(access_to(&said, "shop/web-99"), [UNTOLD]);
        assert_eq!(turned_away(&said, &key("shop/web-99")).count(), 0);
        assert_eq!(with_access(String::new(), &[]), "");
    }

    #[test]
    fn of_too_many_it_is_said_how_many_more_there_are() {
        let troubles: BTreeMap<ServiceKey, String> =
            (0..100).map(|n| (key(&format!("shop/web-{n:02}")), "x".repeat(100))).collect();
        let said = say(&[], &troubles, &[]);
        let lines: Vec<&str> = said.lines().collect();
        assert!(said.len() <= MOST + 20 && lines.len() > 2, "{said}");
        assert_eq!(lines.last().copied(), Some(format!("and {} more", 101 - lines.len()).as_str()));
    }
}
