//! What an agent says of services that something is wrong with in its cluster: the text of `Applied.error`, a line for each,
//! `namespace/name: sentence`. Servers show it where somebody asks about the service. What can not be read at all may be about any
//! service: `manifests: sentence`. What is about no service, such as a node, is a sentence alone.
//!
//! In the room that is left it says what AccessPolicies do to the callers of its services, and whom its gateways refuse, which is
//! no trouble: `access namespace/name: sentence`, several lines for a service.

pub use sealane_core::diagnostics::problem::NOT_READY;
use sealane_core::diagnostics::problem::UNREAD;
use sealane_core::name::ServiceKey;
use std::collections::BTreeMap;
use std::fmt::Write;

/// The longest text: servers keep not much more. Those of the first release keep a quarter of it.
pub const MOST: usize = 4_000;
/// The longest sentence, and how short it gets where there are many: a word about each says more than all about the first.
const LONGEST: usize = 400;
const SHORTEST: usize = 100;
/// By how much all sentences are shortened at once, until there is room for them.
const STEP: usize = 20;

/// What a line begins with that says what policies do to callers.
const ACCESS: &str = "access ";
/// The line that says that there was no room for all of these.
const CUT: &str = "access cut";
/// What people read then.
const UNTOLD: &str = "there may be more: this cluster has more policies and refused callers than its agent can tell here. Look at \
                      the conditions of its AccessPolicies";

/// Says what can not be read, what is wrong with services, and what with other objects, as much as there is room for, and how
/// much more there is.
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
            // Infallible: a String takes everything.
            let _ = writeln!(said, "and {} more", lines.len() - told);
            break;
        }
        said.push_str(line);
    }
    said.truncate(said.trim_end().len());
    said
}

/// Adds what policies do to the callers of services, as much as there is room for: the first of it comes first.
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

/// What policies do to the callers of a service, by what the agent of an exporter said.
pub fn access<'a>(said: &'a str, service: &ServiceKey) -> impl Iterator<Item = &'a str> {
    turned_away(said, service).chain(said.lines().any(|line| line == CUT).then_some(UNTOLD))
}

/// Whom the gateways of a cluster refused that only imports the service, by what its agent said. That comes first, so that it
/// does not matter whether there was room for all that follows.
pub fn turned_away<'a>(said: &'a str, service: &ServiceKey) -> impl Iterator<Item = &'a str> {
    let start = format!("{ACCESS}{service}: ");
    said.lines().filter_map(move |line| line.strip_prefix(start.as_str()))
}

/// What was said without what policies do: what is wrong.
#[must_use]
pub fn without_access(said: &str) -> String {
    let troubles: Vec<&str> = said.lines().filter(|line| !line.starts_with(ACCESS)).collect();
    troubles.join("\n")
}

/// What was said about a service.
#[must_use]
pub fn about<'a>(said: &'a str, service: &ServiceKey) -> Option<&'a str> {
    let start = format!("{service}: ");
    said.lines().find_map(|line| line.strip_prefix(start.as_str()))
}

/// What was said about what can not be read.
pub fn unread(said: &str) -> impl Iterator<Item = &str> {
    said.lines().filter_map(|line| line.strip_prefix(UNREAD))
}

/// In one line, and not too long.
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
