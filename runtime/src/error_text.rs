//! Turns errors into messages for operators.
//!
//! OS, TLS and HTTP errors are written for programmers. This module rewrites each as a cause, with a fix where one exists.
//! The caller must add the operation and the file or address, which only it knows.

mod tls;

use sealane_core::text::url::redact_urls;
use sealane_core::text::visible;
use std::error::Error;
use std::io::{self, Write};
use std::process::ExitCode;

const LATE: &str = "it did not answer in time";
const CLOSED: &str = "the connection was closed before a response arrived";
const NO_GRPC: &str = "a different service is listening there: check the address and the port";
const NO_HTTP: &str = "the server uses a different protocol: check the address and the port";
const UNRESOLVED: &str = "failed to lookup address information: ";

/// Formats an error and all its sources on one line, skipping wrappers that add no information.
#[must_use]
pub fn causes(error: &(dyn Error + 'static)) -> String {
    let mut text = String::new();
    let mut next = Some(error);
    while let Some(cause) = next {
        next = cause.source();
        // The outer error may already end with this source's raw text.
        let raw = cause.to_string();
        let told = text.strip_suffix(&raw).map(str::len).filter(|_| !raw.is_empty());
        text.truncate(told.unwrap_or(text.len()));
        if is_envelope(cause, &raw) {
            text.truncate(text.trim_end_matches([':', ' ']).len());
            continue;
        }
        let said = describe(cause);
        if told.is_some() || !text.ends_with(&said) {
            text.push_str(if told.is_some() || text.is_empty() { "" } else { ": " });
            text.push_str(&said);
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
pub fn system(error: &io::Error) -> String {
    use io::ErrorKind as K;
    if let Some(inner) = error.get_ref() {
        return describe(inner);
    }
    let errno = error.raw_os_error().map(rustix::io::Errno::from_raw_os_error);
    let said = match (errno, error.kind()) {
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
        (_, K::TimedOut) => LATE,
        (_, K::ConnectionReset | K::ConnectionAborted | K::BrokenPipe | K::NotConnected) => {
            "the other side closed the connection"
        }
        _ => return error.to_string(),
    };
    said.to_owned()
}

/// Prints a program's fatal error to stderr and returns the failure exit code.
pub fn complain(program: &str, error: &(dyn Error + 'static)) -> ExitCode {
    // If stderr is closed, the exit code still reports the failure.
    let _ = writeln!(io::stderr(), "{program}: {}", visible(redact_urls(causes(error))));
    ExitCode::FAILURE
}

/// Whether an error only wraps its source and adds no information.
fn is_envelope(error: &(dyn Error + 'static), text: &str) -> bool {
    const SAYING_NOTHING: [&str; 8] = [
        "ApiError: ",
        "ServiceError: ",
        "HyperError: ",
        "client error (",
        "tcp connect error",
        "dns error",
        "transport error",
        "error sending request",
    ];
    let by_text = || SAYING_NOTHING.iter().any(|start| text.starts_with(start));
    error.source().is_some() && (error.is::<hyper::Error>() || by_text())
}

/// Describes a gRPC status: the server's message, or the transport error if no server answered. A locally created status has
/// the transport error as its source.
fn answered(status: &tonic::Status) -> String {
    match status.source() {
        Some(source) => root_cause(source),
        None if status.message().is_empty() => status.code().to_string(),
        None => in_other_words(status.message()).unwrap_or(status.message()).to_owned(),
    }
}

/// Returns the error's text, replacing library messages that are unclear to users.
fn describe(error: &(dyn Error + 'static)) -> String {
    if let Some(status) = error.downcast_ref() {
        return answered(status);
    }
    if let Some(error) = error.downcast_ref() {
        return system(error);
    }
    if let Some(error) = error.downcast_ref() {
        return tls::words(error);
    }
    if let Some(error) = error.downcast_ref::<hyper::Error>() {
        if error.is_canceled() || error.is_closed() || error.is_incomplete_message() {
            return CLOSED.to_owned();
        }
        if error.is_parse() {
            return NO_HTTP.to_owned();
        }
    }
    let text = error.to_string();
    if let Some(why) = text.strip_prefix(UNRESOLVED) {
        return format!("this name has no address ({why}): check the name, and this machine's DNS servers");
    }
    in_other_words(&text).map_or(text, str::to_owned)
}

/// Matches by text, for library errors whose types are private.
fn in_other_words(text: &str) -> Option<&'static str> {
    const LATE_ONES: [&str; 5] = [
        "Timeout expired",
        "deadline has elapsed",
        "keep-alive timed out",
        "operation timed out",
        "timed out",
    ];
    const CUT_ONES: [&str; 5] = [
        "broken pipe",
        "connection reset",
        "connection closed",
        "stream closed because of a broken pipe",
        "connection error received: not a result of an error",
    ];
    match text {
        _ if LATE_ONES.contains(&text) => Some(LATE),
        _ if CUT_ONES.contains(&text) => Some(CLOSED),
        // The gRPC client's error when a plain web server answers.
        _ if text.starts_with("protocol error: received message with invalid compression flag") => {
            Some(NO_GRPC)
        }
        // The HTTP/2 client's errors when the server uses another protocol.
        "connection error detected: frame with invalid size"
        | "connection error detected: unspecific protocol error detected" => Some(NO_HTTP),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
