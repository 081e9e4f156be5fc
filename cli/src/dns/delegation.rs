//! Adds and removes the Corefile server block that delegates `clusterset.local`.
//!
//! Invariant: a marker comment identifies Sealane's server block. All other bytes of the Corefile are preserved, and a block
//! that another writer changed is no longer managed.

use super::corefile::{Corefile, CorefileError, ServerBlock};
pub(super) use sealane_core::net::sni::CLUSTERSET_ZONE as ZONE;
use std::net::IpAddr;
use std::ops::Range;

/// The prefix of the comment that marks Sealane's server block in a Corefile.
const MARKER_PREFIX: &str = "# sealane-dns:";
const MARKER_TEXT: &str = "`sealane dns apply` added this block, and `sealane dns undo` removes it";

/// Which DNS server answers for `clusterset.local`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ZoneDelegation {
    /// CoreDNS resolves the zone itself, from the ServiceImports.
    Plugin,
    /// CoreDNS forwards the zone to the agents' Service, which has this address.
    Stub(IpAddr),
}

/// The port and bind addresses of a CoreDNS server block. Sealane's block must use the same ones, or it gets no queries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CorefileListener {
    /// The port, such as `:53`; empty for the server's default.
    port: String,
    bind: Vec<String>,
}

/// The result of editing a DNS server's configuration text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum TextEdit {
    /// The edited DNS configuration text. If it equals the original, nothing needs to be written.
    Text(String),
    /// No edit: another writer configured `clusterset.local`, or changed Sealane's block.
    Unmanaged,
}

impl CorefileListener {
    /// The port and bind addresses of the Corefile server block that answers for a zone. The root zone's name is empty.
    pub(super) fn for_zone(file: &Corefile, zone: &str) -> Option<Self> {
        file.blocks.iter().find_map(|block| CorefileListener::of(block, zone))
    }

    fn of(block: &ServerBlock, zone: &str) -> Option<Self> {
        let bind = block.directive("bind").flatten().cloned().collect();
        Some(CorefileListener { port: block.port(zone)?.to_owned(), bind })
    }

    /// The key of Sealane's server block: the zone and the port.
    pub(super) fn key(&self) -> String {
        format!("{ZONE}{}", self.port)
    }
}

impl Default for CorefileListener {
    fn default() -> Self {
        CorefileListener { port: ":53".to_owned(), bind: Vec::new() }
    }
}

/// Renders Sealane's server block, without a trailing newline.
pub(super) fn block(listen: &CorefileListener, delegation: ZoneDelegation) -> String {
    let mut lines = vec![format!("{} {{", listen.key()), "    errors".to_owned()];
    if !listen.bind.is_empty() {
        lines.push(format!("    bind {}", listen.bind.join(" ")));
    }
    match delegation {
        ZoneDelegation::Plugin => {
            lines.push(format!("    kubernetes {ZONE} {{"));
            lines.push(format!("        multicluster {ZONE}"));
            lines.push("    }".to_owned());
            lines.push("    loadbalance".to_owned());
        }
        ZoneDelegation::Stub(address) => lines.push(format!("    forward . {address}")),
    }
    lines.push("}".to_owned());
    lines.join("\n")
}

/// Returns the Corefile text with exactly one copy of Sealane's server block.
pub(super) fn apply(
    text: &str,
    listen: &CorefileListener,
    delegation: ZoneDelegation,
) -> Result<TextEdit, CorefileError> {
    let file = Corefile::read(text)?;
    let Some(at) = managed_range(text, &file) else {
        if file.serves(ZONE) {
            return Ok(TextEdit::Unmanaged);
        }
        let end = line_end(text);
        let block = block_with_marker(listen, delegation, end);
        return Ok(TextEdit::Text(if text.is_empty() || text.ends_with('\n') {
            [text, block.as_str(), end].concat()
        } else {
            [text, end, block.as_str()].concat()
        }));
    };
    let existing = &text[at.clone()];
    if !is_unmodified(existing) {
        return Ok(TextEdit::Unmanaged);
    }
    let block = block_with_marker(listen, delegation, line_end(existing));
    Ok(TextEdit::Text([&text[..at.start], block.as_str(), &text[at.end..]].concat()))
}

/// Returns the Corefile text without Sealane's server block.
pub(super) fn undo(text: &str) -> Result<TextEdit, CorefileError> {
    if !text.contains(MARKER_PREFIX) {
        return Ok(TextEdit::Text(text.to_owned()));
    }
    let Some(at) = managed_range(text, &Corefile::read(text)?) else {
        return Ok(TextEdit::Text(text.to_owned()));
    };
    let existing = &text[at.clone()];
    if !is_unmodified(existing) {
        return Ok(TextEdit::Unmanaged);
    }
    let (end, before, after) = (line_end(existing), &text[..at.start], &text[at.end..]);
    Ok(TextEdit::Text(match after.strip_prefix(end) {
        Some(after) => [before, after].concat(),
        // The original Corefile had no final newline, so `apply` added one before the block. Remove that too.
        None if after.is_empty() => before.strip_suffix(end).unwrap_or(before).to_owned(),
        None => [before, after].concat(),
    }))
}

/// The byte range of Sealane's server block, with its marker comment.
fn managed_range(text: &str, file: &Corefile) -> Option<Range<usize>> {
    let mut gap = 0;
    for block in &file.blocks {
        let mark = text[gap..block.span.start].rfind(MARKER_PREFIX).filter(|_| block.port(ZONE).is_some());
        if let Some(mark) = mark {
            return Some(gap + mark..block.span.end);
        }
        gap = block.span.end;
    }
    None
}

fn block_with_marker(listen: &CorefileListener, delegation: ZoneDelegation, end: &str) -> String {
    format!("{MARKER_PREFIX} {MARKER_TEXT}\n{}", block(listen, delegation)).replace('\n', end)
}

/// The line ending that a text uses.
fn line_end(text: &str) -> &'static str {
    if text.contains("\r\n") { "\r\n" } else { "\n" }
}

/// Whether Sealane's server block is unmodified, ignoring indentation.
fn is_unmodified(existing: &str) -> bool {
    let Ok(file) = Corefile::read(existing) else { return false };
    let [own] = &file.blocks[..] else { return false };
    let Some(listen) = CorefileListener::of(own, ZONE) else { return false };
    let address = own.directive("forward").flatten().find_map(|arg| arg.parse().ok());
    let written =
        block_with_marker(&listen, address.map_or(ZoneDelegation::Plugin, ZoneDelegation::Stub), "\n");
    existing.lines().map(str::trim).eq(written.lines().map(str::trim))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const KUBEADM: &str = ".:53 {\n    errors\n    kubernetes cluster.local in-addr.arpa ip6.arpa {\n       pods insecure\n    \
                           }\n    forward . /etc/resolv.conf\n    reload\n}\n";

    fn stub() -> ZoneDelegation {
        ZoneDelegation::Stub("10.96.0.53".parse().unwrap())
    }

    fn applied(text: &str, delegation: ZoneDelegation) -> String {
        let listen = CorefileListener::for_zone(&Corefile::read(text).unwrap(), "").unwrap_or_default();
        let TextEdit::Text(next) = apply(text, &listen, delegation).unwrap() else { panic!("{text:?}") };
        next
    }

    #[test]
    fn block_is_appended_with_marker() {
        let expected = format!(
            "{KUBEADM}# sealane-dns: `sealane dns apply` added this block, and `sealane dns undo` removes it\n\
             clusterset.local:53 {{\n    errors\n    kubernetes clusterset.local {{\n        multicluster \
             clusterset.local\n    }}\n    loadbalance\n}}\n"
        );
        assert_eq!(applied(KUBEADM, ZoneDelegation::Plugin), expected);
        let stub = applied(KUBEADM, stub());
        assert!(stub.ends_with("clusterset.local:53 {\n    errors\n    forward . 10.96.0.53\n}\n"), "{stub}");
        // Switching to the CoreDNS plugin, which resolves the zone itself, replaces the existing server block that forwards
        // the zone.
        assert_eq!(applied(&stub, ZoneDelegation::Plugin), expected);
    }

    #[test]
    fn the_block_listens_where_the_clusters_own_does() {
        let text = applied(". {\n  bind 10.0.0.10 ::1\n}", stub());
        assert!(text.ends_with(
            "\nclusterset.local {\n    errors\n    bind 10.0.0.10 ::1\n    forward . 10.96.0.53\n}"
        ));
        assert_eq!(applied(&text, stub()), text);
        assert!(applied(".:8053 {\n}", stub()).contains("clusterset.local:8053 {"));
    }

    #[test]
    fn foreign_configuration_of_the_zone_stays() {
        let own = format!("{KUBEADM}clusterset.local {{\n    forward . 10.0.0.1\n}}\n");
        assert_eq!(apply(&own, &CorefileListener::default(), stub()), Ok(TextEdit::Unmanaged));
        assert_eq!(undo(&own), Ok(TextEdit::Text(own.clone())));
        let text = applied(KUBEADM, stub());
        for changed in [
            text.replace("10.96.0.53\n", "10.96.0.53\n    cache 30\n"),
            text.replace("    forward . 10.96.0.53\n", "    # by hand\n    forward . 10.96.0.53\n"),
        ] {
            assert_eq!(
                apply(&changed, &CorefileListener::default(), stub()),
                Ok(TextEdit::Unmanaged),
                "{changed}"
            );
            assert_eq!(undo(&changed), Ok(TextEdit::Unmanaged), "{changed}");
        }
    }

    #[test]
    fn undo_keeps_what_others_changed_around_the_block_since() {
        let text = applied(KUBEADM.trim_end(), ZoneDelegation::Plugin);
        let later = text.replace("    reload\n", "    reload\n    log\n") + "\nlater.test {\n    errors\n}\n";
        let tabs = later.replace("    ", "\t");
        let expected =
            KUBEADM.replace("    reload\n", "    reload\n    log\n") + "later.test {\n    errors\n}\n";
        assert_eq!(undo(&later), Ok(TextEdit::Text(expected.clone())));
        assert_eq!(undo(&tabs), Ok(TextEdit::Text(expected.replace("    ", "\t"))));
    }

    /// A proptest strategy for realistic Corefiles.
    fn corefile() -> impl Strategy<Value = String> {
        let part = prop::sample::select(vec![
            "",
            "   ",
            "# a comment { \"",
            "# sealane-dns: left by somebody",
            "import custom/*.server",
            "(common) {|\terrors|\tlog \"a } b\"|}",
            ".:53 {|    errors|    kubernetes cluster.local in-addr.arpa {|       pods insecure|    }|}",
            "a.test b.test:1053, |  c.test {|  import common|  bind 127.0.0.1 # here|}",
            "{$ZONE}:53 { cache 30 }",
        ]);
        let end = prop::sample::select(vec!["\n", "\r\n"]);
        (prop::collection::vec((part, end.clone()), 0..8), end, any::<bool>()).prop_map(
            |(parts, end, whole)| {
                let mut text: String =
                    parts.iter().map(|(part, own)| part.replace('|', end) + *own).collect();
                if !whole {
                    text.truncate(text.trim_end_matches(['\r', '\n']).len());
                }
                text
            },
        )
    }

    /// Arbitrary sequences of tokens that are special to CoreDNS.
    fn token_soup() -> impl Strategy<Value = String> {
        let part = prop::sample::select(vec![
            "a",
            ".",
            "{",
            "}",
            "{",
            "}",
            " ",
            " ",
            "\n",
            "\n",
            "\r",
            "\t",
            "#",
            "\"",
            "\\",
            ",",
            ":53",
            "import",
            "é",
            "\u{feff}",
            "\u{85}",
            "# sealane-dns:",
            "clusterset.local",
        ]);
        prop::collection::vec(part, 0..24).prop_map(|parts| parts.concat())
    }

    fn check_round_trip(text: &str, delegation: ZoneDelegation) -> Result<(), TestCaseError> {
        let Ok(before) = Corefile::read(text) else { return Ok(()) };
        let listen = CorefileListener::for_zone(&before, "").unwrap_or_default();
        let TextEdit::Text(once) = apply(text, &listen, delegation).unwrap() else {
            prop_assert!(before.serves(ZONE));
            return Ok(());
        };
        let after = Corefile::read(&once).unwrap();
        prop_assert_eq!(after.blocks.len(), before.blocks.len() + 1);
        prop_assert!(after.serves(ZONE));
        prop_assert_eq!(apply(&once, &listen, delegation), Ok(TextEdit::Text(once.clone())));
        prop_assert_eq!(undo(&once), Ok(TextEdit::Text(text.to_owned())));
        Ok(())
    }

    proptest! {
        #[test]
        fn apply_is_idempotent_and_undo_restores_every_byte(
            text in prop_oneof![corefile(), token_soup()], plugin in any::<bool>(),
        ) {
            check_round_trip(&text, if plugin { ZoneDelegation::Plugin } else { stub() })?;
        }
    }
}
