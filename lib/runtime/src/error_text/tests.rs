use super::*;
use rustls::{AlertDescription, CertificateError, InvalidMessage, OtherError};
use rustls_pki_types::{ServerName, UnixTime};
use std::sync::Arc;
use std::time::Duration;

/// A Sealane error with a source.
#[derive(Debug, thiserror::Error)]
#[error("cannot read /a/b: {source}")]
struct ContextError {
    source: io::Error,
}

/// A library's wrapper around an error.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct WrapperError(&'static str, #[source] Box<dyn Error + Send + Sync>);

fn os(errno: rustix::io::Errno) -> io::Error {
    io::Error::from_raw_os_error(errno.raw_os_error())
}

#[test]
fn os_errors_suggest_a_fix() {
    use rustix::io::Errno as E;
    let table = [
        (E::NOENT, "there is no such file or directory"),
        (E::ADDRINUSE, "another process listens there: stop it, or choose another address"),
        (E::ADDRNOTAVAIL, "this machine does not have this address: use one of its local addresses"),
        (E::CONNREFUSED, "connection refused, because nothing listens there"),
        (E::CONNRESET, "the other side closed the connection"),
        (E::HOSTUNREACH, "no route to host: check the address, routes and firewalls"),
        (E::TIMEDOUT, TIMEOUT_MESSAGE),
        (E::NOSPC, "the disk is full: free up space"),
        (E::DQUOT, "the disk quota is exceeded: free up space, or raise the quota"),
        (E::ROFS, "the file system is read-only: choose another path"),
        (E::MFILE, "too many open files in this process: raise its limit (ulimit -n)"),
        (E::NFILE, "too many open files on this machine: raise fs.file-max"),
        (E::LOOP, "too many levels of symbolic links"),
    ];
    for (errno, expected) in table {
        assert_eq!(describe_io_error(&os(errno)), expected);
    }
    let user = rustix::process::geteuid().as_raw();
    assert!(describe_io_error(&os(E::ACCESS)).starts_with(&format!("permission denied for user {user}: ")));
}

#[test]
fn each_cause_appears_once_and_reworded() {
    let expected = "cannot read /a/b: there is no such file or directory";
    let missing = || ContextError { source: os(rustix::io::Errno::NOENT) };
    assert_eq!(error_chain(&missing()), expected);
    assert_eq!(error_chain(&WrapperError("begin", missing().into())), format!("begin: {expected}"));
    let refused = os(rustix::io::Errno::CONNREFUSED);
    let dialled =
        WrapperError("client error (Connect)", WrapperError("tcp connect error", refused.into()).into());
    let client_error = WrapperError("ServiceError: client error (Connect)", dialled.into());
    let ours = WrapperError("cannot ask: ServiceError: client error (Connect)", client_error.into());
    assert_eq!(error_chain(&ours), "cannot ask: connection refused, because nothing listens there");
}

#[test]
fn dns_failure_is_described() {
    let text = "failed to lookup address information: Name or service not known";
    let message = describe_io_error(&io::Error::other(text));
    assert_eq!(
        message,
        "this name has no address (Name or service not known): check the name, and this machine's DNS servers"
    );
}

#[test]
fn certificate_errors_name_the_owner_and_the_clock() {
    let at = |s| UnixTime::since_unix_epoch(Duration::from_secs(s));
    let refused = |why| root_cause(&io::Error::other(rustls::Error::InvalidCertificate(why)));
    let early =
        CertificateError::NotValidYetContext { time: at(1_797_764_605), not_before: at(1_797_764_665) };
    let message = refused(early);
    assert!(message.contains("valid from 2026-12-20T"), "{message}");
    assert!(message.contains("the clock here says 2026-12-20T") && message.contains("is wrong"), "{message}");
    let late = CertificateError::ExpiredContext { time: at(1_797_764_605), not_after: at(1_797_764_600) };
    assert!(refused(late).starts_with("the peer's certificate expired at 2026-12-20T"));
    let other = CertificateError::NotValidForNameContext {
        expected: ServerName::try_from("10.0.0.1").unwrap(),
        presented: vec!["DnsName(\"kubernetes\")".to_owned(), "IpAddress(10.96.0.1)".to_owned()],
    };
    assert!(
        refused(other)
            .starts_with("the peer's certificate is for kubernetes, 10.96.0.1 and not for 10.0.0.1: ")
    );
    let authority = CertificateError::Other(OtherError(Arc::new(webpki::Error::CaUsedAsEndEntity)));
    let message = refused(authority);
    assert!(message.contains("self-signed") && !message.contains("EndEntity"), "{message}");
    let critical = OtherError(Arc::new(webpki::Error::UnsupportedCriticalExtension));
    assert!(refused(CertificateError::Other(critical)).contains("without `critical`"));
}

#[test]
fn tls_alerts_describe_the_local_certificate() {
    let describe = |error: rustls::Error| root_cause(&io::Error::other(error));
    let expired = describe(rustls::Error::AlertReceived(AlertDescription::CertificateExpired));
    assert!(expired.starts_with("the peer refuses this side's certificate: it has expired"), "{expired}");
    let plain = describe(rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType));
    assert_eq!(plain, "the server does not speak TLS: check the address and the port");
    let other = describe(rustls::Error::AlertReceived(AlertDescription::NoApplicationProtocol));
    assert_eq!(other, "the server uses a different protocol: check the address and the port");
}

#[test]
fn grpc_status_shows_server_message_or_transport_error() {
    assert_eq!(
        error_chain(&tonic::Status::not_found("there is no cluster east")),
        "there is no cluster east"
    );
    let late = tonic::Status::from_error(Box::new(tonic::TimeoutExpired(())));
    assert_eq!(error_chain(&late), "it did not answer in time");
}
