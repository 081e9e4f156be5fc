//! Escapes untrusted text in log lines: file names, and messages from other clusters or servers. Each event stays on one
//! line and has no terminal control characters. URLs lose their credentials and queries here, whichever code or library logs
//! them.

use sealane_core::text::url::redact_urls;
use sealane_core::text::{escape_control, one_line};
use std::fmt;
use std::io::{self, Write};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};

/// Formats an event's message and fields, escaped. Colour codes appear only around the escaped text, never inside it.
pub(crate) struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&one_line(redact_urls(text)))
    }
}

/// Writes JSON log lines, escaping the terminal control characters that JSON allows in strings.
pub(crate) struct EscapedJsonWriter<W>(pub(crate) W);

impl<W: Write> Write for EscapedJsonWriter<W> {
    /// Redacts URLs, escapes control characters and writes the log line. Each call must pass one whole line, as the log
    /// formatter does.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = escape_control(redact_urls(String::from_utf8_lossy(line).into_owned()));
        self.0.write_all(text.as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, pipe};

    const FILE: &str = "a\u{1b}[2J\u{202e}\u{9b}.yaml\nWARN b";

    fn log_warning() {
        tracing::warn!(url = "https://ann:pw@a.test/b?sig=c", file = %FILE, "a mistake");
    }

    #[test]
    fn event_is_one_line_without_control_characters() {
        let (mut reader, writer) = pipe().unwrap();
        let log = tracing_subscriber::fmt().fmt_fields(EscapedFields).with_ansi(true);
        let log = log.with_writer(move || writer.try_clone().unwrap()).finish();
        tracing::subscriber::with_default(log, log_warning);
        let mut output = String::new();
        reader.read_to_string(&mut output).unwrap();
        assert!(output.ends_with("a mistake url=\"https://(removed)@a.test/b?(removed)\" file=a\\u001b[2J\\u202e\\u009b.yaml\\nWARN b\n"), "{output:?}");
    }

    #[test]
    fn an_event_in_json_keeps_its_value() {
        let (mut reader, writer) = pipe().unwrap();
        let log = tracing_subscriber::fmt().json().flatten_event(true);
        let log = log.with_writer(move || EscapedJsonWriter(writer.try_clone().unwrap())).finish();
        tracing::subscriber::with_default(log, log_warning);
        let mut output = String::new();
        reader.read_to_string(&mut output).unwrap();
        assert!(output.contains("\"url\":\"https://(removed)@a.test/b?(removed)\","), "{output:?}");
        assert!(output.contains("\"file\":\"a\\u001b[2J\\u202e\\u009b.yaml\\nWARN b\""), "{output:?}");
    }
}
