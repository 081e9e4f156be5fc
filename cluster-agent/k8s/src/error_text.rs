//! Error messages for failed API server requests. They name the server.

use hyper_util::client::legacy;
use kube::config::{InClusterError, KubeconfigError};
use kube::runtime::watcher;
use kube::{Config, Error};
use sealane_runtime::error_text::{describe_io_error, error_chain};
use tower::BoxError;

/// An API server could not be reached.
#[derive(Debug, thiserror::Error)]
#[error("{server}: {}", error_chain(&**source))]
struct ApiTransportError {
    /// The server's URL.
    server: String,
    source: BoxError,
}

/// Adds the server's URL to transport errors. A kubeconfig has many servers, and kube's errors name none.
pub(super) fn with_server_url(config: &Config) -> impl Fn(legacy::Error) -> BoxError + Clone + use<> {
    let server = config.cluster_url.to_string().trim_end_matches('/').to_owned();
    move |error| ApiTransportError { server: server.clone(), source: error.into() }.into()
}

/// Describes an API error or a transport error.
#[must_use]
pub fn describe_api_error(error: &Error) -> String {
    let Error::Api(status) = error else { return error_chain(error) };
    match status.code {
        401 => {
            "the API server does not accept these credentials: the token or certificate may have expired, \
             or belong to another cluster"
                .to_owned()
        }
        code if status.message.is_empty() => format!("the API server answered {code} {}", status.reason),
        _ => status.message.clone(),
    }
}

/// Describes a watch error.
pub fn describe_watch_error(error: &watcher::Error) -> String {
    match error {
        watcher::Error::InitialListFailed(error)
        | watcher::Error::WatchStartFailed(error)
        | watcher::Error::WatchFailed(error) => describe_api_error(error),
        watcher::Error::WatchError(status) => describe_api_error(&Error::Api(status.clone())),
        watcher::Error::NoResourceVersion => error.to_string(),
    }
}

/// Describes why a kubeconfig is unusable.
pub(super) fn describe_kubeconfig_error(error: &KubeconfigError) -> String {
    use KubeconfigError as K;
    match error {
        K::ReadConfig(error, _) => describe_io_error(error),
        K::Parse(error) => format!("it is not a kubeconfig: {}", error.without_snippet()),
        K::CurrentContextNotSet => "it has no current context: choose one with --kube-context".to_owned(),
        K::LoadContext(name) => format!("it has no context {name:?}: choose another one with --kube-context"),
        K::LoadClusterOfContext(name) => {
            format!("its context refers to the cluster {name:?}, which it does not define")
        }
        K::MissingClusterUrl => {
            "it does not say where the API server is (`server` of the cluster)".to_owned()
        }
        other => error_chain(other),
    }
}

/// Describes why in-cluster configuration is unavailable.
pub(super) fn describe_in_cluster_error(error: &InClusterError) -> String {
    match error {
        InClusterError::ReadEnvironmentVariable(_) => {
            "this is not a pod, so use --kubeconfig to specify where the API server is".to_owned()
        }
        InClusterError::ReadCertificateBundle(error) | InClusterError::ReadDefaultNamespace(error) => {
            format!(
                "this pod has no access to its API server, because its ServiceAccount is not mounted \
                 (automountServiceAccountToken): {}",
                describe_io_error(error)
            )
        }
        other => error_chain(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kube::core::Status;

    fn refused(code: u16, message: &str, reason: &str) -> Error {
        Error::Api(Box::new(Status { code, ..Status::failure(message, reason) }))
    }

    #[test]
    fn api_error_shows_only_the_servers_message() {
        let forbidden = "secrets \"a\" is forbidden: User \"b\" cannot get resource \"secrets\"";
        assert_eq!(describe_api_error(&refused(403, forbidden, "Forbidden")), forbidden);
        assert_eq!(
            describe_api_error(&refused(503, "", "Unavailable")),
            "the API server answered 503 Unavailable"
        );
        assert!(
            describe_api_error(&refused(401, "Unauthorized", "Unauthorized")).contains("may have expired")
        );
    }

    #[test]
    fn missing_service_account_is_distinguished_from_no_pod() {
        let absent = std::env::VarError::NotPresent;
        assert!(
            describe_in_cluster_error(&InClusterError::ReadEnvironmentVariable(absent))
                .contains("is not a pod")
        );
        let unmounted = InClusterError::ReadCertificateBundle(std::io::ErrorKind::NotFound.into());
        assert!(describe_in_cluster_error(&unmounted).contains("automountServiceAccountToken"));
    }

    #[tokio::test]
    async fn a_server_that_does_not_answer_is_named() {
        // The socket reserves the port, and never listens.
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let gone = socket.local_addr().unwrap();
        let _ = rustls::crypto::CryptoProvider::clone(&sealane_trust::tls::provider()).install_default();
        let config = Config::new(format!("http://{gone}").parse().unwrap());
        let client =
            crate::client::build_client(&config, sealane_runtime::egress::Egress::default()).unwrap();
        let error = client.apiserver_version().await.unwrap_err();
        assert_eq!(
            describe_api_error(&error),
            format!("http://{gone}: connection refused, because nothing listens there")
        );
    }
}
