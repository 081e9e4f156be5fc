//! Parses YAML into a typed value within resource limits, with error messages for manifest authors.

use super::field::field_at;
use sealane_agent_model::index::{FieldError, describe_expected, type_mismatch};
use serde::de::DeserializeOwned;
use serde_saphyr::localizer::Localizer;
use serde_saphyr::{Error, Location, MessageFormatter, UserMessageFormatter};
use std::borrow::Cow;

/// Parses a document. An error names the field at the parser's position.
pub(super) fn yaml<T: DeserializeOwned>(text: &str) -> Result<T, FieldError> {
    parse(text, options())
}

/// Parses a document without a known type. `no` and `y` stay strings instead of becoming booleans.
pub(super) fn untyped<T: DeserializeOwned>(text: &str) -> Result<T, FieldError> {
    let mut options = options();
    options.strict_booleans = true;
    parse(text, options)
}

fn parse<T: DeserializeOwned>(text: &str, options: serde_saphyr::Options) -> Result<T, FieldError> {
    serde_saphyr::from_str_with_options(text, options).map_err(|error| {
        let error = error.without_snippet();
        let position = error.location().map(|l| (l.line(), l.column()));
        let field = position.map(|(line, _)| field_at(text, line)).unwrap_or_default();
        FieldError::new(field, error.render_with_formatter(&AuthorMessageFormatter))
    })
}

/// The line that a syntax or encoding error states.
pub(super) fn parser_line(reason: &str) -> Option<usize> {
    let rest = reason.strip_prefix("line ").or_else(|| Some(reason.rsplit_once("(line ")?.1))?;
    rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

/// Resource limits that no legitimate document reaches. They stop alias expansion attacks.
fn options() -> serde_saphyr::Options {
    let budget = serde_saphyr::budget! {
        max_reader_input_bytes: Some(2 * 1024 * 1024),
        max_events: 400_000,
        max_aliases: 1_000,
        max_anchors: 1_000,
        max_depth: 64,
        max_documents: 2,
        max_nodes: 200_000,
        max_total_scalar_bytes: 4 * 1024 * 1024,
        max_merge_keys: 1_000,
    };
    serde_saphyr::options! { budget: budget, with_snippet: false }
}

/// Rewrites the parser's programmer-oriented errors to say what the file must contain.
struct AuthorMessageFormatter;

impl MessageFormatter for AuthorMessageFormatter {
    fn localizer(&self) -> &dyn Localizer {
        &AuthorMessageFormatter
    }

    fn format_message<'a>(&self, error: &'a Error) -> Cow<'a, str> {
        Cow::Owned(match error {
            Error::NullIntoString { .. } => "has no value: give it one, or leave it out".to_owned(),
            Error::InvalidScalar { ty, .. } => format!("must be {}", describe_expected(ty)),
            Error::InvalidBooleanStrict { .. } => "must be true or false".to_owned(),
            Error::Unexpected { expected, .. } => format!("must be {}", describe_expected(expected)),
            Error::SerdeInvalidType { unexpected, expected, .. }
            | Error::SerdeInvalidValue { unexpected, expected, .. } => type_mismatch(unexpected, expected),
            Error::SerdeMissingField { field, .. } => format!("lacks the field `{field}`"),
            Error::DuplicateMappingKey { key: Some(key), .. } => format!("has the duplicate key `{key}`"),
            Error::ExternalMessage { msg, .. } => format!("is not valid YAML: {msg}"),
            _ => return UserMessageFormatter.format_message(error),
        })
    }
}

impl Localizer for AuthorMessageFormatter {
    fn attach_location<'a>(&self, message: Cow<'a, str>, at: Location) -> Cow<'a, str> {
        match at == Location::UNKNOWN {
            true => message,
            false => Cow::Owned(format!("{message} (line {}, column {})", at.line(), at.column())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::Service;

    #[test]
    fn error_says_what_the_value_must_be() {
        let table = [
            (
                "spec:\n  ports:\n  - port: lots\n",
                "spec.ports[0].port",
                "must be a whole number (line 3, column 11)",
            ),
            ("spec:\n  ports: 80\n", "spec.ports", "must be a list (line 2, column 10)"),
            ("metadata: web\n", "metadata", "must be an object with fields (line 1, column 11)"),
            (
                "metadata:\n  labels:\n    a: b\n    a: c\n",
                "metadata.labels.a",
                "has the duplicate key `a` (line 4, column 5)",
            ),
            (
                "spec:\n  publishNotReadyAddresses: maybe\n",
                "spec.publishNotReadyAddresses",
                "must be true or false (line 2, column 29)",
            ),
        ];
        for (text, field, reason) in table {
            let error = yaml::<Service>(text).unwrap_err();
            assert_eq!((error.field.as_str(), error.reason.as_str()), (field, reason), "{text}");
        }
        let null = yaml::<Vec<String>>("- a\n- null\n").unwrap_err();
        assert_eq!(null.reason, "has no value: give it one, or leave it out (line 2, column 3)");
        let broken = yaml::<Service>("metadata: {name: web\n").unwrap_err();
        assert!(broken.reason.starts_with("is not valid YAML: "), "{broken}");
    }
}
