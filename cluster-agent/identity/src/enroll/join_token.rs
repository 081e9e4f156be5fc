//! The source of a join token: a file, which may appear or change later, or standard input.

use super::EnrollError;
use sealane_runtime::file;
use sealane_trust::join_token::{JoinToken, JoinTokenError, TokenKind};
use sealane_trust::oidc;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};

const MAX_TOKEN_BYTES: u64 = 16 * 1024;

/// The source that `--join-token-file` names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JoinTokenSource {
    /// A token file, whose content may be replaced later.
    File(PathBuf),
    /// A file mounted from a Secret.
    Secret(PathBuf),
    /// Standard input, which is read once.
    Stdin(JoinToken),
}

impl JoinTokenSource {
    /// Reads the current token.
    ///
    /// # Errors
    /// Fails if the token is missing, unreadable, readable by other users, or not a cluster token.
    pub fn read(&self) -> Result<JoinToken, EnrollError> {
        match self {
            JoinTokenSource::File(path) | JoinTokenSource::Secret(path) => {
                parse(&file::read_private_text(path, MAX_TOKEN_BYTES)?)
                    .map_err(|error| EnrollError::TokenFile { path: path.clone(), error: Box::new(error) })
            }
            JoinTokenSource::Stdin(token) => Ok(token.clone()),
        }
    }

    /// Reads the token from standard input.
    ///
    /// # Errors
    /// As [`JoinTokenSource::read`].
    pub fn from_stdin() -> Result<Self, EnrollError> {
        Ok(JoinTokenSource::Stdin(parse(&file::read_stdin_text(MAX_TOKEN_BYTES)?)?))
    }

    /// Whether standard input is not a terminal.
    #[must_use]
    pub fn is_piped() -> bool {
        !std::io::stdin().is_terminal()
    }

    /// Whether this join token source can yield a new token later. Standard input cannot.
    #[must_use]
    pub fn may_change(&self) -> bool {
        !matches!(self, JoinTokenSource::Stdin(_))
    }

    /// Tells the operator where to put a new token.
    #[must_use]
    pub fn advice(&self) -> String {
        match self {
            JoinTokenSource::File(path) => format!("write it to {}", path.display()),
            JoinTokenSource::Secret(_) => {
                "put it into the Secret that the chart's value joinToken.secretName names \
                                      (sealane-join-token by default), under the key `token`"
                    .to_owned()
            }
            JoinTokenSource::Stdin(_) => RESTART_WITH_TOKEN_ADVICE.to_owned(),
        }
    }
}

/// The advice on where to put a new join token, when the agent does not watch a file for one.
pub const RESTART_WITH_TOKEN_ADVICE: &str =
    "start the agent with it (--join-token-file FILE) and with the same --dir";

fn parse(text: &str) -> Result<JoinToken, EnrollError> {
    let token = match JoinToken::parse(text) {
        // Users easily confuse a join token with a projected ServiceAccount token.
        Err(JoinTokenError::NotAToken) if oidc::UnverifiedJwt::parse(text).is_ok() => {
            return Err(EnrollError::ServiceAccountToken);
        }
        parsed => parsed?,
    };
    if token.kind != TokenKind::Cluster {
        return Err(EnrollError::NotForACluster);
    }
    Ok(token)
}

/// Whether the path is `-`, which means standard input.
#[must_use]
pub fn is_stdin(path: &Path) -> bool {
    path == Path::new("-")
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::identity::FederationId;
    use sealane_runtime::file::FileAccess;
    use sealane_trust::bundle::RootHash;

    fn token(kind: TokenKind) -> JoinToken {
        JoinToken::new(FederationId([7; 16]), kind, RootHash([8; 32]), vec!["a:1".to_owned()]).unwrap()
    }

    #[test]
    fn token_file_is_reread_and_errors_name_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("token");
        let source = JoinTokenSource::File(path.clone());
        assert!(matches!(source.read(), Err(EnrollError::File(error)) if error.is_missing()));
        for _ in 0..2 {
            let token = token(TokenKind::Cluster);
            file::write(&path, token.to_text().as_bytes(), FileAccess::Private).unwrap();
            assert_eq!(source.read().unwrap(), token);
        }
        file::write(&path, token(TokenKind::Server).to_text().as_bytes(), FileAccess::Private).unwrap();
        let message = source.read().unwrap_err().to_string();
        assert!(
            message.starts_with(&format!("{}: the join token is for a federation server", path.display()))
        );
        assert!(source.may_change() && source.advice().ends_with("/token"));
    }
}
