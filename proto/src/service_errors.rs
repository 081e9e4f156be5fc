//! The format of an agent's error report in `Applied.error`. Each failing service has one line, `namespace/name: sentence`,
//! which servers show with that service. Unreadable manifests may affect any service and use `manifests: sentence`. An error
//! about another object, such as a node, has no prefix.
//!
//! The remaining space reports AccessPolicy decisions and callers that gateways refused. These are not errors. They use
//! `access namespace/name: sentence`, possibly several lines per service.

pub use sealane_core::diagnostics::error_prefix::IMPORT_NOT_READY_PREFIX;
use sealane_core::diagnostics::error_prefix::MANIFEST_ERROR_PREFIX;
use sealane_core::name::ServiceKey;
use std::collections::BTreeMap;
use std::fmt::Write;

/// The maximum size of an agent's error report. Servers store only slightly more than this, and servers of the first release
/// only a quarter of it.
pub const MAX_REPORT_BYTES: usize = 4_000;
/// The maximum length of one message in a report. With many errors, messages are truncated further, down to
/// `MIN_MESSAGE_BYTES`, because a short line for each error is more useful than one full message.
const MAX_MESSAGE_BYTES: usize = 400;
const MIN_MESSAGE_BYTES: usize = 100;
/// The step by which all error messages are shortened, repeatedly, until an agent's error report fits its size limit.
const TRUNCATION_STEP: usize = 20;

/// The prefix of a line in an agent's error report that describes an AccessPolicy decision or a refused caller.
const ACCESS_PREFIX: &str = "access ";
/// The marker line that ends an agent's error report when not all lines about AccessPolicy decisions and refused callers
/// fit.
const ACCESS_TRUNCATED_LINE: &str = "access cut";
/// The text shown to users in place of `ACCESS_TRUNCATED_LINE`.
const ACCESS_TRUNCATED_NOTICE: &str = "the list is truncated: this cluster has more policies and refused callers than its agent can report \
     here. See the conditions of its AccessPolicies";

/// Formats errors about manifests, services and other objects. If they do not all fit, the last line counts the rest.
#[must_use]
pub fn format_report(unread: &[String], errors: &BTreeMap<ServiceKey, String>, others: &[String]) -> String {
    let unread = unread.iter().map(|sentence| (MANIFEST_ERROR_PREFIX.to_owned(), sentence));
    let errors = errors.iter().map(|(service, report)| (format!("{service}: "), report));
    let others = others.iter().map(|sentence| (String::new(), sentence));
    let all: Vec<(String, &String)> = unread.chain(errors).chain(others).collect();
    let fits = |max_bytes: &usize| {
        let line = |(about, sentence): &(String, &String)| {
            about.len() + sentence.len().min(max_bytes + '…'.len_utf8()) + 1
        };
        all.iter().map(line).sum::<usize>() <= MAX_REPORT_BYTES
    };
    let max_bytes = (MIN_MESSAGE_BYTES..=MAX_MESSAGE_BYTES)
        .rev()
        .step_by(TRUNCATION_STEP)
        .find(fits)
        .unwrap_or(MIN_MESSAGE_BYTES);
    let lines: Vec<String> = all
        .iter()
        .map(|(about, sentence)| format!("{about}{}\n", truncate_line(sentence, max_bytes)))
        .collect();
    let mut report = String::new();
    for (written, line) in lines.iter().enumerate() {
        if report.len() + line.len() > MAX_REPORT_BYTES {
            // Writing to a `String` cannot fail.
            let _ = writeln!(report, "and {} more", lines.len() - written);
            break;
        }
        report.push_str(line);
    }
    report.truncate(report.trim_end().len());
    report
}

/// Appends lines about AccessPolicy decisions and refused callers to a report, in order, as many as fit.
#[must_use]
pub fn append_access_lines(mut report: String, access: &[(ServiceKey, String)]) -> String {
    for (service, sentence) in access {
        let line = format!("{ACCESS_PREFIX}{service}: {}", truncate_line(sentence, MAX_MESSAGE_BYTES));
        let is_cut = report.len() + line.len() + 1 > MAX_REPORT_BYTES;
        if !report.is_empty() {
            report.push('\n');
        }
        report.push_str(if is_cut { ACCESS_TRUNCATED_LINE } else { &line });
        if is_cut {
            break;
        }
    }
    report
}

/// The messages about AccessPolicy decisions and refused callers for a service, from the error report of an exporting
/// cluster's agent.
pub fn access_messages<'a>(report: &'a str, service: &ServiceKey) -> impl Iterator<Item = &'a str> {
    refusal_messages(report, service)
        .chain(report.lines().any(|line| line == ACCESS_TRUNCATED_LINE).then_some(ACCESS_TRUNCATED_NOTICE))
}

/// The messages about callers that an importing cluster's gateways refused, from its agent's error report. They come before
/// the lines about AccessPolicy decisions, so they are complete even if those lines were truncated.
pub fn refusal_messages<'a>(report: &'a str, service: &ServiceKey) -> impl Iterator<Item = &'a str> {
    let start = format!("{ACCESS_PREFIX}{service}: ");
    report.lines().filter_map(move |line| line.strip_prefix(start.as_str()))
}

/// Returns an agent's error report without the lines about AccessPolicy decisions and refused callers.
#[must_use]
pub fn without_access(report: &str) -> String {
    let errors: Vec<&str> = report.lines().filter(|line| !line.starts_with(ACCESS_PREFIX)).collect();
    errors.join("\n")
}

/// Returns the error about a service from an agent's error report, if there is one.
#[must_use]
pub fn service_error<'a>(report: &'a str, service: &ServiceKey) -> Option<&'a str> {
    let start = format!("{service}: ");
    report.lines().find_map(|line| line.strip_prefix(start.as_str()))
}

/// Returns the errors about unreadable manifests from an agent's error report.
pub fn manifest_errors(report: &str) -> impl Iterator<Item = &str> {
    report.lines().filter_map(|line| line.strip_prefix(MANIFEST_ERROR_PREFIX))
}

/// Joins a message into one line and truncates it.
fn truncate_line(sentence: &str, max_bytes: usize) -> String {
    let mut line = sentence.replace(['\n', '\r'], " ");
    if line.len() > max_bytes {
        line.truncate(line.floor_char_boundary(max_bytes));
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
    fn service_error_round_trips() {
        let errors = BTreeMap::from([
            (key("shop/cart"), "somebody's\nobject is in the way".to_owned()),
            (key("shop/web"), "é".repeat(MAX_MESSAGE_BYTES)),
        ]);
        let node = "nodes: of n1 this is left out: its zone".to_owned();
        let report = format_report(&["a.yaml: is no YAML".to_owned()], &errors, std::slice::from_ref(&node));
        assert_eq!(report.lines().last(), Some(node.as_str()));
        assert_eq!(manifest_errors(&report).collect::<Vec<_>>(), ["a.yaml: is no YAML"]);
        assert_eq!(service_error(&report, &key("shop/cart")), Some("somebody's object is in the way"));
        assert_eq!(
            service_error(&report, &key("shop/web")),
            Some(format!("{}…", "é".repeat(MAX_MESSAGE_BYTES / 2)).as_str())
        );
        assert_eq!(service_error(&report, &key("shop/car")), None);
        assert_eq!(format_report(&[], &BTreeMap::new(), &[]), "");
    }

    #[test]
    fn many_errors_are_each_shortened() {
        let errors: BTreeMap<ServiceKey, String> =
            (0..30).map(|n| (key(&format!("shop/web-{n:02}")), "x".repeat(300))).collect();
        let report = format_report(&[], &errors, &[]);
        assert!(errors.keys().all(|service| service_error(&report, service).is_some()), "{report}");
    }

    #[test]
    fn messages_are_truncated_no_more_than_needed() {
        let errors: BTreeMap<ServiceKey, String> =
            (0..25).map(|n| (key(&format!("shop/web-{n:02}")), "x".repeat(170))).collect();
        let report = format_report(&[], &errors, &[]);
        assert_eq!(report.matches(&"x".repeat(140)).count(), 25, "{report}");
    }

    #[test]
    fn access_lines_fill_remaining_space_and_are_not_errors() {
        let errors = BTreeMap::from([(key("access/web"), "is in the way".to_owned())]);
        let trouble = format_report(&[], &errors, &[]);
        let access_to = |report: &str, service: &str| {
            access_messages(report, &key(service)).map(str::to_owned).collect::<Vec<_>>()
        };
        let line = |service: &str, sentence: &str| (key(service), sentence.to_owned());
        let lines = [line("shop/cart", "refused a\nb"), line("shop/web", "c"), line("shop/cart", "d")];
        let report = append_access_lines(trouble.clone(), &lines);
        assert_eq!(access_to(&report, "shop/cart"), ["refused a b", "d"]);
        assert_eq!(access_to(&report, "access/web"), Vec::<String>::new());
        assert_eq!((service_error(&report, &key("shop/cart")), without_access(&report)), (None, trouble));
        let many: Vec<_> = (0..100).map(|n| line(&format!("shop/web-{n:02}"), &"x".repeat(100))).collect();
        let report = append_access_lines(String::new(), &many);
        assert!(report.len() <= MAX_REPORT_BYTES + 20, "{report}");
        assert_eq!(access_to(&report, "shop/web-00"), ["x".repeat(100), ACCESS_TRUNCATED_NOTICE.to_owned()]);
        assert_eq!(access_to(&report, "shop/web-99"), [ACCESS_TRUNCATED_NOTICE]);
        assert_eq!(refusal_messages(&report, &key("shop/web-99")).count(), 0);
        assert_eq!(append_access_lines(String::new(), &[]), "");
    }

    #[test]
    fn omitted_errors_are_counted() {
        let errors: BTreeMap<ServiceKey, String> =
            (0..100).map(|n| (key(&format!("shop/web-{n:02}")), "x".repeat(100))).collect();
        let report = format_report(&[], &errors, &[]);
        let lines: Vec<&str> = report.lines().collect();
        assert!(report.len() <= MAX_REPORT_BYTES + 20 && lines.len() > 2, "{report}");
        assert_eq!(lines.last().copied(), Some(format!("and {} more", 101 - lines.len()).as_str()));
    }
}
