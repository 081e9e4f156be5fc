//! Reads the bearer token of a kubeconfig or a pod from its file. kube would send the file verbatim, and fail on the usual
//! trailing newline.

use http::header::AUTHORIZATION;
use http::{HeaderValue, Request};
use kube::client::{AuthError, Body};
use kube::config::AuthInfo;
use sealane_runtime::file::{self, FileError};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// How long a token is cached before its file is reread. Tokens are rotated long before they expire.
const TOKEN_CACHE_TTL: Duration = Duration::from_secs(50);
/// The maximum size of a token file. Real tokens have a few kilobytes.
const MAX_TOKEN_BYTES: u64 = 1024 * 1024;

/// A bearer token read from a file. Clones share the token.
#[derive(Debug, Clone)]
pub(super) struct BearerTokenFile {
    path: PathBuf,
    /// The cached header and when it was read.
    last: Arc<Mutex<(HeaderValue, Instant)>>,
}

impl BearerTokenFile {
    /// The user's token file, unless another credential takes precedence in kube's order.
    pub(super) fn of(user: &AuthInfo) -> kube::Result<Option<Self>> {
        let has_password = user.username.is_some() && user.password.is_some();
        let is_other = user.auth_provider.is_some() || has_password || user.token.is_some();
        let Some(path) = user.token_file.as_ref().filter(|_| !is_other) else { return Ok(None) };
        let header = read(Path::new(path)).map_err(kube::Error::Auth)?;
        Ok(Some(BearerTokenFile { path: path.into(), last: Arc::new(Mutex::new((header, Instant::now()))) }))
    }

    /// Sets the request's `Authorization` header to the bearer token.
    pub(super) fn authorize(&self, mut request: Request<Body>) -> Request<Body> {
        request.headers_mut().insert(AUTHORIZATION, self.header());
        request
    }

    fn header(&self) -> HeaderValue {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let (header, since) = &mut *last;
        if since.elapsed() >= TOKEN_CACHE_TTL {
            // Keep the cached token if the file was removed after it was read.
            if let Ok(now) = read(&self.path) {
                *header = now;
            }
            *since = Instant::now();
        }
        header.clone()
    }
}

fn read(path: &Path) -> Result<HeaderValue, AuthError> {
    // Read only regular files: opening a pipe could block forever.
    let token = file::read_text(path, MAX_TOKEN_BYTES).map_err(|error| match error {
        FileError::Io { source, .. } => source,
        refused => io::Error::other(refused),
    });
    let token = token.map_err(|error| AuthError::ReadTokenFile(error, path.to_owned()))?;
    let header = HeaderValue::try_from(format!("Bearer {}", token.trim()));
    let mut header = header.map_err(AuthError::InvalidBearerToken)?;
    header.set_sensitive(true);
    Ok(header)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::build_client;
    use kube::Config;
    use sealane_runtime::egress::Egress;
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn a_token_whose_file_ends_in_a_newline_is_sent_without_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("token");
        std::fs::write(&path, "secret\r\n").unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = format!("http://{}", listener.local_addr().unwrap());
        let asked = tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = vec![0; 4096];
            let length = stream.read(&mut request).await.unwrap();
            String::from_utf8_lossy(&request[..length]).to_lowercase()
        });
        let _ = rustls::crypto::CryptoProvider::clone(&sealane_trust::tls::provider()).install_default();
        let mut config = Config::new(server.parse().unwrap());
        config.auth_info.token_file = Some(path.display().to_string());
        let client = build_client(&config, Egress::default()).unwrap();
        assert!(client.apiserver_version().await.is_err(), "the server hangs up");
        let asked = asked.await.unwrap();
        assert!(asked.contains("authorization: bearer secret\r\n"), "{asked}");
    }

    #[test]
    fn pipe_as_token_file_does_not_block() {
        let directory = tempfile::tempdir().unwrap();
        let pipe = directory.path().join("token");
        assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
        let user = AuthInfo { token_file: Some(pipe.display().to_string()), ..AuthInfo::default() };
        let refused = BearerTokenFile::of(&user).unwrap_err().to_string();
        assert!(refused.contains("give a regular file"), "{refused}");
    }

    #[test]
    fn token_file_is_used_only_without_other_credentials() {
        let absent = AuthInfo { token_file: Some("/absent/token".to_owned()), ..AuthInfo::default() };
        assert!(BearerTokenFile::of(&absent).is_err());
        let other = AuthInfo {
            username: Some("me".to_owned()),
            password: Some("secret".to_owned().into()),
            ..absent
        };
        assert!(BearerTokenFile::of(&other).unwrap().is_none());
        assert!(BearerTokenFile::of(&AuthInfo::default()).unwrap().is_none());
    }
}
