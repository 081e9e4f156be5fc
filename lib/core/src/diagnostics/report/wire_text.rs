//! The texts in which agents and servers of all releases exchange reports: the entries of a summary, and the lines of an agent's
//! error report.
//!
//! Invariant: encoding a decoded entry gives the same text, so a server passes on what it does not understand.

use super::{ObjectReport, ReportEffect, ReportReason};
use crate::diagnostics::error_prefix::{
    EXPORT_REFUSED_PREFIX, IMPORT_NOT_READY_PREFIX, MANIFEST_DIRECTORY_SUBJECT, MANIFEST_ERROR_PREFIX,
    TOKEN_KEYS_PREFIX,
};
use crate::diagnostics::summary::truncate_text;
use crate::kind::Kind;
use crate::name::ServiceKey;

/// The effects that a text can name. Released servers look for their words.
const ENCODED_EFFECTS: [ReportEffect; 4] = [
    ReportEffect::LastValidVersion,
    ReportEffect::ObjectUnused,
    ReportEffect::PartIgnored,
    ReportEffect::PolicyInvalid,
];

/// An [`ObjectReport`] as an entry of a summary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportText {
    /// The object.
    pub subject: String,
    /// `FIELD: MESSAGE (FILE: EFFECT)`, without the parts that the report lacks.
    pub why: String,
    /// Whether the summary's findings replace the entry, which is then only for servers that do not read findings.
    pub is_superseded: bool,
}

impl ObjectReport {
    /// Encodes the report. The texts are truncated to the limit of a summary, so the least important part comes last.
    #[must_use]
    pub fn to_text(&self) -> ReportText {
        let ObjectReport { object, field, effect, message, file, .. } = self;
        let colon = if field.is_empty() { "" } else { ": " };
        let location = file.as_ref().map(|file| format!(" ({file}: {})", effect.describe(field)));
        ReportText {
            subject: truncate_text(object),
            why: truncate_text(&format!("{field}{colon}{message}{}", location.unwrap_or_default())),
            is_superseded: self.reason == ReportReason::RouteConditionsFail,
        }
    }

    /// Decodes a report. A truncated text has no effect.
    #[must_use]
    pub fn from_text(ReportText { subject, why, is_superseded }: ReportText) -> Self {
        let reason = match subject.as_str() {
            _ if is_superseded => ReportReason::RouteConditionsFail,
            MANIFEST_DIRECTORY_SUBJECT => ReportReason::DirectoryUnreadable,
            _ if Kind::ALL.iter().any(|kind| kind.resource() == subject) => ReportReason::KindUnreadable,
            _ => ReportReason::Invalid,
        };
        let located = ENCODED_EFFECTS.into_iter().find_map(|effect| {
            let (message, file) =
                why.strip_suffix(&format!(": {})", effect.describe("")))?.rsplit_once(" (")?;
            let report = ObjectReport::new(&subject, "", reason, effect, message.to_owned());
            Some(ObjectReport { file: Some(file.to_owned()), ..report })
        });
        located.unwrap_or_else(|| ObjectReport::new(&subject, "", reason, ReportEffect::Unspecified, why))
    }

    /// Whether the report is about routes. An agent without findings names a route that it received only in the message.
    #[must_use]
    pub fn is_about_routes(&self) -> bool {
        [&self.object, &self.message].iter().any(|text| text.contains("Route "))
    }
}

/// One line of the error report that an agent sends with its applied revision. `sealane_proto::service_errors` writes the lines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ErrorLine<'a> {
    /// A manifest cannot be read.
    Manifest(&'a str),
    /// The keys of an AccessPolicy's issuer cannot be fetched.
    TokenKeys(&'a str),
    /// The servers refuse an export.
    ExportRefused(ServiceKey, &'a str),
    /// The agent cannot create an import.
    ImportNotReady(ServiceKey, &'a str),
    /// An object of a service is invalid.
    InvalidObject(ServiceKey, &'a str),
    /// More lines did not fit.
    Omitted,
    /// Any other error.
    Other(&'a str),
}

impl<'a> ErrorLine<'a> {
    /// Decodes the lines of an error report.
    pub fn all(report: &'a str) -> impl Iterator<Item = Self> {
        report.lines().filter(|line| !line.is_empty()).map(Self::decode)
    }

    fn decode(line: &'a str) -> Self {
        let of_service = || {
            let (service, message) = line.split_once(": ")?;
            let service = ServiceKey::parse(service).ok()?;
            Some(if let Some(why) = message.strip_prefix(EXPORT_REFUSED_PREFIX) {
                Self::ExportRefused(service, why)
            } else if let Some(why) = message.strip_prefix(IMPORT_NOT_READY_PREFIX) {
                Self::ImportNotReady(service, why)
            } else {
                Self::InvalidObject(service, message)
            })
        };
        let is_count = line.starts_with("and ") && line.ends_with(" more");
        (line.strip_prefix(MANIFEST_ERROR_PREFIX).map(Self::Manifest))
            .or_else(|| line.strip_prefix(TOKEN_KEYS_PREFIX).map(Self::TokenKeys))
            .or_else(of_service)
            .unwrap_or(if is_count { Self::Omitted } else { Self::Other(line) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(why: &str) -> ReportText {
        ReportText { subject: "AccessPolicy shop/p".to_owned(), why: why.to_owned(), is_superseded: false }
    }

    #[test]
    fn texts_of_released_agents_are_decoded_and_encoded_unchanged() {
        for (why, effect) in [
            ("spec: is empty (line 3) (a.yaml: last valid version applies)", ReportEffect::LastValidVersion),
            ("kind: is unknown (a (1).yaml: it is not used)", ReportEffect::ObjectUnused),
            ("spec.ports[1]: is no port (services: this is left out)", ReportEffect::PartIgnored),
            (
                "spec.mode: \"last valid version\" (a.yaml: the whole policy is invalid)",
                ReportEffect::PolicyInvalid,
            ),
            ("spec: is empty (a.yaml: last valid", ReportEffect::Unspecified),
        ] {
            let report = ObjectReport::from_text(text(why));
            assert_eq!((report.effect, report.to_text()), (effect, text(why)));
        }
    }

    #[test]
    fn report_is_encoded_with_its_field_and_file() {
        let (reason, effect) = (ReportReason::Invalid, ReportEffect::ObjectUnused);
        let report = ObjectReport::new("AccessPolicy shop/p", "spec", reason, effect, "is empty".to_owned());
        let report = ObjectReport { file: Some("a.yaml".to_owned()), ..report };
        assert_eq!(report.to_text(), text("spec: is empty (a.yaml: it is not used)"));
    }

    #[test]
    fn error_lines_are_decoded() {
        let cart = || ServiceKey::parse("shop/cart").unwrap();
        let report = "manifests: a\ntoken keys: b\nshop/cart: the federation refuses the export: c\n\
                      shop/cart: the import is not ready: d\nshop/cart: e\n\nNode n1: f\nand 3 more";
        let expected = [
            ErrorLine::Manifest("a"),
            ErrorLine::TokenKeys("b"),
            ErrorLine::ExportRefused(cart(), "c"),
            ErrorLine::ImportNotReady(cart(), "d"),
            ErrorLine::InvalidObject(cart(), "e"),
            ErrorLine::Other("Node n1: f"),
            ErrorLine::Omitted,
        ];
        assert_eq!(Vec::from_iter(ErrorLine::all(report)), expected);
    }
}
