//! Formatting helpers and HTML fragments shared by the pages.

use super::api_client::PageError;
use maud::{Markup, html};
use sealane_core::time::Millis;
use sealane_trust::clock::{self, humanize_seconds};
use std::fmt::Write;

/// A health level, worst first. The UI always shows a label beside its colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HealthLevel {
    Bad,
    Warning,
    Notice,
    Good,
}

impl HealthLevel {
    /// The CSS class that sets the level's colour.
    pub(super) const fn class(self) -> &'static str {
        match self {
            HealthLevel::Bad => "bad",
            HealthLevel::Warning => "warning",
            HealthLevel::Notice => "notice",
            HealthLevel::Good => "well",
        }
    }

    /// The symbol that shows the health level without colour.
    pub(super) const fn sign(self) -> &'static str {
        match self {
            HealthLevel::Bad => "×",
            HealthLevel::Warning => "!",
            HealthLevel::Notice => "·",
            HealthLevel::Good => "✓",
        }
    }
}

/// Renders a label in the colour of a health level.
pub(super) fn status_badge(health: HealthLevel, word: &str) -> Markup {
    html! { span class={ "mark " (health.class()) } { (word) } }
}

/// Percent-encodes text for use in a URL.
pub(super) fn percent_encode(text: &str) -> String {
    let mut url = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            url.push(char::from(byte));
        } else {
            // Infallible: writing to a String cannot fail.
            let _ = write!(url, "%{byte:02X}");
        }
    }
    url
}

/// Builds a query string from the non-empty parameters.
pub(super) fn query<'a>(params: impl IntoIterator<Item = (&'a str, Option<&'a str>)>) -> String {
    let params =
        params.into_iter().filter_map(|(name, value)| Some((name, value.filter(|v| !v.is_empty())?)));
    let pairs: Vec<String> =
        params.map(|(name, value)| format!("{name}={}", percent_encode(value))).collect();
    if pairs.is_empty() { String::new() } else { format!("?{}", pairs.join("&")) }
}

/// Returns a query parameter without surrounding whitespace; empty if it is absent.
pub(super) fn trimmed_param(text: Option<&String>) -> &str {
    text.map_or("", |text| text.trim())
}

/// Returns the URL of a service's page; `service` is NAMESPACE/NAME.
pub(super) fn service_url(service: &str) -> String {
    let (namespace, name) = service.split_once('/').unwrap_or((service, ""));
    format!("/ui/services/{}/{}", percent_encode(namespace), percent_encode(name))
}

/// A link to a cluster's page.
pub(super) fn cluster(name: &str) -> Markup {
    html! { a href={ "/ui/clusters/" (percent_encode(name)) } { (name) } }
}

/// A link to a service's page.
pub(super) fn service(name: &str) -> Markup {
    html! { a href=(service_url(name)) { (name) } }
}

/// Joins links with commas.
pub(super) fn comma_separated(links: impl IntoIterator<Item = Markup>) -> Markup {
    html! { @for (index, link) in links.into_iter().enumerate() { @if index > 0 { ", " } (link) } }
}

/// Renders a timestamp, both relative to now and absolute.
pub(super) fn instant(text: &str, now: Millis) -> Markup {
    let distance = clock::parse(text).map(|at| match at.since(now) {
        0 => format!("{} ago", humanize_seconds(now.since(at) / 1000)),
        ahead => format!("in {}", humanize_seconds(ahead / 1000)),
    });
    let whole = text.split_once('.').map_or(text.trim_end_matches('Z'), |(whole, _)| whole).replace('T', " ");
    html! {
        time datetime=(text) {
            @if let Some(distance) = distance { (distance) " " }
            span.at { (whole) @if text.ends_with('Z') { " UTC" } }
        }
    }
}

/// Formats an age in milliseconds as relative time.
pub(super) fn ago(ms: Option<u64>) -> String {
    ms.map_or_else(|| "–".to_owned(), |ms| format!("{} ago", humanize_seconds(ms / 1000)))
}

/// Formats a latency in microseconds with a readable unit.
pub(super) fn format_latency(us: Option<u64>) -> String {
    match us {
        None => "–".to_owned(),
        Some(us @ 0..1_000) => format!("{us} µs"),
        Some(us @ 1_000..10_000) => format!("{}.{} ms", us / 1_000, us % 1_000 / 100),
        Some(us @ 10_000..1_000_000) => format!("{} ms", us / 1_000),
        Some(us) => format!("{}.{} s", us / 1_000_000, us % 1_000_000 / 100_000),
    }
}

/// Formats a byte count with a readable unit.
pub(super) fn bytes(bytes: u64) -> String {
    match bytes {
        0..1_024 => format!("{bytes} B"),
        1_024..1_048_576 => format!("{} KiB", bytes >> 10),
        1_048_576..1_073_741_824 => format!("{} MiB", bytes >> 20),
        _ => format!("{} GiB", bytes >> 30),
    }
}

/// Formats a count with its noun: `1 cluster`, `3 clusters`.
pub(super) fn count(n: usize, one: &str) -> String {
    if n == 1 { format!("1 {one}") } else { format!("{n} {one}s") }
}

/// Renders Sealane's own text, in which backticks mark commands and identifiers: a problem's next step, or built-in
/// documentation. Never pass a message, which may quote user input.
pub(super) fn prose(text: &str) -> Markup {
    html! {
        @for (index, part) in text.split('`').enumerate() {
            @if index % 2 == 1 && part.starts_with("sealane ") { code.command { (part) } }
            @else if index % 2 == 1 { code { (part) } }
            @else { (part) }
        }
    }
}

/// Renders a command for copying, with its arguments shell-quoted.
pub(super) fn command(args: &[&str]) -> Markup {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_./=:,".contains(c);
    let word = |word: &&str| match !word.is_empty() && word.chars().all(plain) {
        true => (*word).to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    };
    let line: Vec<String> = args.iter().map(word).collect();
    html! { code.command { (line.join(" ")) } }
}

/// Renders the note that replaces a page section whose data could not be fetched.
pub(super) fn unavailable_note(what: &str, refusal: &PageError) -> Markup {
    html! { p.note { (what) " cannot be shown: " (refusal.message) } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_is_percent_encoded() {
        assert_eq!(percent_encode("a-1.b/../<é"), "a-1.b%2F..%2F%3C%C3%A9");
        assert_eq!(service_url("shop/cart?x"), "/ui/services/shop/cart%3Fx");
        assert_eq!(query([("q", Some("a&b")), ("from", None), ("page", Some(""))]), "?q=a%26b");
        assert_eq!(query([("q", None)]), "");
    }

    #[test]
    fn command_arguments_are_shell_quoted() {
        let html = command(&["sealane", "clusters", "a; rm -r 'b'"]).into_string();
        let quoted = "sealane clusters 'a; rm -r '\\''b'\\'''";
        assert_eq!(html, format!("<code class=\"command\">{quoted}</code>"));
    }

    #[test]
    fn commands_in_prose_are_copyable() {
        let html = prose("run `sealane status`, then read `a<b`").into_string();
        let expected = "run <code class=\"command\">sealane status</code>, then read <code>a&lt;b</code>";
        assert_eq!(html, expected);
    }

    #[test]
    fn timestamp_shows_relative_time() {
        let now = clock::parse("2026-11-21T12:00:00Z").unwrap();
        let render = |text| instant(text, now).into_string();
        assert!(
            render("2026-11-21T11:40:34.567Z")
                .contains("19 minutes ago <span class=\"at\">2026-11-21 11:40:34 UTC<")
        );
        assert!(render("2026-11-24T12:00:00Z").contains("in 3 days "));
        assert!(render("<b>").contains("&lt;b&gt;"));
    }

    #[test]
    fn sizes_and_durations_are_compact() {
        assert_eq!(
            [999, 1_500, 20_000, 2_340_000].map(|us| format_latency(Some(us))),
            ["999 µs", "1.5 ms", "20 ms", "2.3 s"]
        );
        assert_eq!([5, 2_048, 3 << 20, 5 << 30].map(bytes), ["5 B", "2 KiB", "3 MiB", "5 GiB"]);
        assert_eq!((count(1, "cluster"), count(0, "cluster")), ("1 cluster".into(), "0 clusters".into()));
    }
}
