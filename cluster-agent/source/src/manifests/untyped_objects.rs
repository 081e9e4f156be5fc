//! Reads a file's objects of any kind, and finds the lines of their fields.

use super::documents::template_error;
use super::locate::FieldLines;
use super::split::{ObjectText, json_comment_line, split_objects};
use super::yaml::{parser_line, untyped};
use super::{MAX_DOCUMENTS, documents, encoding};
use sealane_agent_model::index::FieldError;
use serde_json::Value;
use std::sync::{Arc, OnceLock};

/// The decoded text of a YAML or JSON file.
#[derive(Debug)]
pub struct ManifestText(String);

/// One object of a file, or one item of a List.
#[derive(Debug)]
pub struct UntypedObject<'a> {
    piece: ObjectText<'a>,
    /// The file, from the line at which the object or its converted List starts.
    rest_of_file: &'a str,
    /// The items of a converted List share the lines of the List.
    field_lines: Arc<OnceLock<FieldLines>>,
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
        let (mut objects, mut rest_of_file, mut skipped) = (Vec::<UntypedObject<'_>>::new(), &*self.0, 0);
        for piece in pieces {
            while skipped < piece.lines {
                rest_of_file = rest_of_file.split_once('\n').unwrap_or_default().1;
                skipped += 1;
            }
            let sibling = objects.last().filter(|last| {
                piece.is_converted && last.piece.is_converted && last.piece.lines == piece.lines
            });
            let field_lines = sibling.map(|sibling| sibling.field_lines.clone()).unwrap_or_default();
            objects.push(UntypedObject { piece, rest_of_file, field_lines });
        }
        Ok(objects)
    }
}

impl UntypedObject<'_> {
    /// The object as a document of its own.
    #[must_use]
    pub fn text(&self) -> &str {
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

    /// Finds an error's line in the file, and makes its field and reason relative to the file. The reason includes the effect.
    #[must_use]
    pub fn locate(&self, error: FieldError) -> (usize, FieldError) {
        let (reason, field) = (error.message(), error.field);
        let piece = &self.piece;
        let lines = |text| self.field_lines.get_or_init(|| FieldLines::of(text));
        let first_line = || {
            let has_content = |line: &str| !line.trim().is_empty() && !line.trim_start().starts_with('#');
            piece.text.lines().position(has_content).unwrap_or(0) + 1
        };
        let line = match piece.is_converted {
            true => lines(self.rest_of_file).line_of(&format!("{}.{field}", piece.list_path)),
            false => parser_line(&reason).or_else(|| lines(self.text()).line_of(&field)),
        };
        let line = line.unwrap_or_else(first_line);
        let reason = if parser_line(&reason).is_some() {
            documents::offset_line_number(&reason, piece.lines)
        } else {
            reason
        };
        (piece.lines + line, FieldError::new(field, reason))
    }
}
