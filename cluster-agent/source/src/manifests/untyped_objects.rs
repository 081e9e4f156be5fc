//! Reads a file's objects of any kind, and finds the lines of their fields.

use super::documents::template_error;
use super::locate::line_of;
use super::split::{ObjectText, json_comment_line, split_objects};
use super::yaml::untyped;
use super::{MAX_DOCUMENTS, documents, encoding};
use sealane_agent_model::index::FieldError;
use serde_json::Value;

/// The decoded text of a YAML or JSON file.
#[derive(Debug)]
pub struct ManifestText(String);

/// One object of a file, or one item of a List.
#[derive(Debug)]
pub struct UntypedObject<'a> {
    file: &'a str,
    piece: ObjectText<'a>,
}

impl ManifestText {
    /// Decodes a file in any supported encoding.
    #[must_use]
    pub fn decode(bytes: Vec<u8>) -> Self {
        ManifestText(encoding::decode(bytes))
    }

    /// Splits the file, without parsing the objects.
    ///
    /// # Errors
    /// Fails if the file has too many documents.
    pub fn objects(&self) -> Result<Vec<UntypedObject<'_>>, String> {
        let pieces = split_objects(&self.0, MAX_DOCUMENTS)
            .ok_or_else(|| format!("holds more than {MAX_DOCUMENTS} documents"))?;
        Ok(pieces.into_iter().map(|piece| UntypedObject { file: &self.0, piece }).collect())
    }
}

impl UntypedObject<'_> {
    pub(super) fn text(&self) -> &str {
        &self.piece.text
    }

    /// Parses the object.
    ///
    /// # Errors
    /// Fails if it is neither YAML nor JSON.
    pub fn parse(&self) -> Result<Value, FieldError> {
        let text = self.text();
        let comment = || {
            json_comment_line(text)
                .map(|line| format!("line {line} has a comment, which JSON does not allow"))
        };
        match encoding::encoding_error(text).or_else(comment) {
            Some(reason) => Err(FieldError::new("", reason)),
            None => untyped(text).map_err(|error| template_error(text).unwrap_or(error)),
        }
    }

    /// The line of a field in the file, from 1. For a missing field, that of its nearest ancestor.
    #[must_use]
    pub fn line_of(&self, field: &str) -> usize {
        self.locate(FieldError::new(field, "")).0
    }

    /// Finds an error's line in the file, and makes its field and reason relative to the file.
    #[must_use]
    pub fn locate(&self, FieldError { field, reason }: FieldError) -> (usize, FieldError) {
        let UntypedObject { file, piece } = self;
        // A List with anchors or in flow style is converted to JSON, so its items have no lines of their own.
        let is_converted = !piece.list_path.is_empty() && !piece.text.trim().contains('\n');
        let in_list = || {
            let list: String = file.split_inclusive('\n').skip(piece.lines).collect();
            line_of(&list, &format!("{}.{field}", piece.list_path))
        };
        let first_line = || {
            let has_content = |line: &str| !line.trim().is_empty() && !line.trim_start().starts_with('#');
            piece.text.lines().position(has_content).unwrap_or(0) + 1
        };
        let line = if is_converted { in_list() } else { parser_line(&reason) };
        let line = line.or_else(|| line_of(&piece.text, &field)).unwrap_or_else(first_line);
        let reason = if parser_line(&reason).is_some() {
            documents::offset_line_number(&reason, piece.lines)
        } else {
            reason
        };
        (piece.lines + line, FieldError { field, reason })
    }
}

/// The line that a syntax or encoding error states.
fn parser_line(reason: &str) -> Option<usize> {
    let rest = reason.strip_prefix("line ").or_else(|| Some(reason.rsplit_once("(line ")?.1))?;
    rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}
