//! Turns errors into messages for operators.
//!
//! OS, TLS and HTTP errors are written for programmers. This module rewrites each as a cause, with a fix where one exists.
//! The caller must add the operation and the file or address, which only it knows.

mod tls;

pub use tls::POST_QUANTUM_REQUIRED_MESSAGE;

use sealane_core::text::escape_control;
use sealane_core::text::url::redact_urls;
use std::error::Error;
use std::io::{self, Write};
use std::process::ExitCode;

const TIMEOUT_MESSAGE: &str = "it did not answer in time";
const CLOSED_MESSAGE: &str = "the connection was closed before a response arrived";
const NOT_GRPC_MESSAGE: &str = "a different service is listening there: check the address and the port";
const NOT_HTTP_MESSAGE: &str = "the server uses a different protocol: check the address and the port";
const DNS_ERROR_PREFIX: &str = "failed to lookup address information: ";

/// Formats an error and all its sources on one line, skipping wrappers that add no information.
#[must_use]
pub fn error_chain(error: &(dyn Error + 'static)) -> String {
    let mut text = String::new();
    let mut next = Some(error);
    while let Some(cause) = next {
        next = cause.source();
        // The outer error's text may already end with this source's text. Cut that off, so that it appears only once.
        let raw = cause.to_string();
        let repeated_at = text.strip_suffix(&raw).map(str::len).filter(|_| !raw.is_empty());
        text.truncate(repeated_at.unwrap_or(text.len()));
        if is_wrapper(cause, &raw) {
            text.truncate(text.trim_end_matches([':', ' ']).len());
            continue;
        }
        let message = describe(cause);
        if repeated_at.is_some() || !text.ends_with(&message) {
            text.push_str(if repeated_at.is_some() || text.is_empty() { "" } else { ": " });
            text.push_str(&message);
        }
        if cause.is::<tonic::Status>() {
            break;
        }
    }
    text
}

/// Describes the innermost source of an error. Use it when the outer errors add no information.
#[must_use]
pub fn root_cause(error: &(dyn Error + 'static)) -> String {
    let mut inner = error;
    while let Some(source) = inner.source() {
        inner = source;
    }
    describe(inner)
}

/// Describes an OS error and suggests a fix. Put the operation and its file or address before the result.
#[must_use]
pub fn describe_io_error(error: &io::Error) -> String {
    use io::ErrorKind as K;
    if let Some(inner) = error.get_ref() {
        return describe(inner);
    }
    let errno = error.raw_os_error().map(rustix::io::Errno::from_raw_os_error);
    let message = match (errno, error.kind()) {
        (Some(rustix::io::Errno::MFILE), _) => {
            "too many open files in this process: raise its limit (ulimit -n)"
        }
        (Some(rustix::io::Errno::NFILE), _) => "too many open files on this machine: raise fs.file-max",
        (Some(rustix::io::Errno::IO), _) => "disk I/O error: see the kernel log",
        (Some(rustix::io::Errno::LOOP), _) => "too many levels of symbolic links",
        (_, K::PermissionDenied) => {
            let user = rustix::process::geteuid().as_raw();
            return format!("permission denied for user {user}: give this user access, or use another one");
        }
        (_, K::NotFound) => "there is no such file or directory",
        (_, K::AlreadyExists) => "a file or directory with this name already exists",
        (_, K::IsADirectory) => "it is a directory",
        (_, K::NotADirectory) => "a component of this path is not a directory",
        (_, K::ReadOnlyFilesystem) => "the file system is read-only: choose another path",
        (_, K::StorageFull) => "the disk is full: free up space",
        (_, K::QuotaExceeded) => "the disk quota is exceeded: free up space, or raise the quota",
        (_, K::OutOfMemory) => "out of memory",
        (_, K::AddrInUse) => "another process listens there: stop it, or choose another address",
        (_, K::AddrNotAvailable) => "this machine does not have this address: use one of its local addresses",
        (_, K::ConnectionRefused) => "connection refused, because nothing listens there",
        (_, K::HostUnreachable | K::NetworkUnreachable | K::NetworkDown) => {
            "no route to host: check the address, routes and firewalls"
        }
        (_, K::TimedOut) => TIMEOUT_MESSAGE,
        (_, K::ConnectionReset | K::ConnectionAborted | K::BrokenPipe | K::NotConnected) => {
            "the other side closed the connection"
        }
        _ => return error.to_string(),
    };
    message.to_owned()
}

/// Prints a program's fatal error to stderr and returns the failure exit code.
pub fn report_fatal_error(program: &str, error: &(dyn Error + 'static)) -> ExitCode {
    // Ignore a write error: if stderr is closed, the exit code still reports the failure.
    let _ = writeln!(io::stderr(), "{program}: {}", escape_control(redact_urls(error_chain(error))));
    ExitCode::FAILURE
}

/// Whether an error only wraps its source and adds no information.
fn is_wrapper(error: &(dyn Error + 'static), text: &str) -> bool {
    const WRAPPER_PREFIXES: [&str; 8] = [
        "ApiError: ",
        "ServiceError: ",
        "HyperError: ",
        "client error (",
        "tcp connect error",
        "dns error",
        "transport error",
        "error sending request",
    ];
    let by_text = || WRAPPER_PREFIXES.iter().any(|start| text.starts_with(start));
    error.source().is_some() && (error.is::<hyper::Error>() || by_text())
}

/// Describes a gRPC status: the server's message, or the transport error if no server answered. A locally created status has
/// the transport error as its source.
fn describe_status(status: &tonic::Status) -> String {
    match status.source() {
        Some(source) => root_cause(source),
        None if status.message().is_empty() => status.code().to_string(),
        None => translate_library_error(status.message()).unwrap_or(status.message()).to_owned(),
    }
}

/// Returns the error's text, replacing library messages that are unclear to users.
fn describe(error: &(dyn Error + 'static)) -> String {
    if let Some(status) = error.downcast_ref() {
        return describe_status(status);
    }
    if let Some(error) = error.downcast_ref() {
        return describe_io_error(error);
    }
    if let Some(error) = error.downcast_ref() {
        return tls::describe_tls_error(error);
    }
    if let Some(error) = error.downcast_ref::<hyper::Error>() {
        if error.is_canceled() || error.is_closed() || error.is_incomplete_message() {
            return CLOSED_MESSAGE.to_owned();
        }
        if error.is_parse() {
            return NOT_HTTP_MESSAGE.to_owned();
        }
    }
    let text = error.to_string();
    if let Some(why) = text.strip_prefix(DNS_ERROR_PREFIX) {
        return describe_dns_error(why);
    }
    translate_library_error(&text).map_or(text, str::to_owned)
}

/// Describes a failed lookup of a name.
pub(crate) fn describe_dns_error(why: impl std::fmt::Display) -> String {
    format!("this name has no address ({why}): check the name, and this machine's DNS servers")
}

/// Translates a library error into a message for users. Matches the error's text, because its type is private.
fn translate_library_error(text: &str) -> Option<&'static str> {
    const TIMEOUT_TEXTS: [&str; 5] = [
        "Timeout expired",
        "deadline has elapsed",
        "keep-alive timed out",
        "operation timed out",
        "timed out",
    ];
    const CLOSED_TEXTS: [&str; 5] = [
        "broken pipe",
        "connection reset",
        "connection closed",
        "stream closed because of a broken pipe",
        "connection error received: not a result of an error",
    ];
    match text {
        _ if TIMEOUT_TEXTS.contains(&text) => Some(TIMEOUT_MESSAGE),
        _ if CLOSED_TEXTS.contains(&text) => Some(CLOSED_MESSAGE),
        // The gRPC client's error when a plain web server answers.
        _ if text.starts_with("protocol error: received message with invalid compression flag") => {
            Some(NOT_GRPC_MESSAGE)
        }
        // The HTTP/2 client's errors when the server uses another protocol.
        "connection error detected: frame with invalid size"
        | "connection error detected: unspecific protocol error detected" => Some(NOT_HTTP_MESSAGE),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
