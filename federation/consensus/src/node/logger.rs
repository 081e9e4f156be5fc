//! Forwards raft's slog records to tracing.

use slog::{Drain, KV, Level, OwnedKVList, Record};
use std::fmt;

/// Creates the slog logger for raft-rs.
pub(crate) fn logger() -> slog::Logger {
    slog::Logger::root(SlogToTracing.ignore_res(), slog::o!())
}

struct SlogToTracing;

/// Collects the key-value pairs of a raft-rs log record into one string of `key=value` items.
#[derive(Default)]
struct SlogFields(String);

impl slog::Serializer for SlogFields {
    fn emit_arguments(&mut self, key: slog::Key, value: &fmt::Arguments<'_>) -> slog::Result {
        use fmt::Write as _;
        let gap = if self.0.is_empty() { "" } else { " " };
        write!(self.0, "{gap}{key}={value}").map_err(slog::Error::Fmt)
    }
}

impl Drain for SlogToTracing {
    type Ok = ();
    type Err = slog::Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), slog::Never> {
        // Raft logs every election at INFO. Lower it, because the driver logs what operators need.
        let wanted = match record.level() {
            Level::Critical | Level::Error => tracing::enabled!(tracing::Level::ERROR),
            Level::Warning => tracing::enabled!(tracing::Level::WARN),
            Level::Info => tracing::enabled!(tracing::Level::DEBUG),
            Level::Debug | Level::Trace => tracing::enabled!(tracing::Level::TRACE),
        };
        if !wanted {
            return Ok(());
        }
        let mut fields = SlogFields::default();
        // Skip a field that cannot be formatted; there is nowhere to report that.
        let _ = record.kv().serialize(record, &mut fields);
        let _ = values.serialize(record, &mut fields);
        let (says, fields) = (record.msg().to_string(), fields.0);
        match record.level() {
            Level::Critical | Level::Error => tracing::error!(says, fields, "raft"),
            Level::Warning => tracing::warn!(says, fields, "raft"),
            Level::Info => tracing::debug!(says, fields, "raft"),
            Level::Debug | Level::Trace => tracing::trace!(says, fields, "raft"),
        }
        Ok(())
    }
}
