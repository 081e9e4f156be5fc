//! Where a join token is given to the agent: in a file, which may come later and may change, or on standard input.

use super::EnrollError;
use sealane_runtime::file;
use sealane_trust::join_token::{JoinToken, TokenError, TokenKind};
use sealane_trust::oidc;
use std::io::IsTerminal;
use std::path::{Path, PathBuf};

/// The largest token file.
const MAX_TOKEN: u64 = 16 * 1024;

/// What `--join-token-file` names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GivenToken {
    /// A file, whose token may be replaced by another one.
    File(PathBuf),
    /// The file that a Secret of the cluster becomes.
    Secret(PathBuf),
    /// Standard input, which is read once.
    Input(JoinToken),
}

impl GivenToken {
    /// The token that is there now.
    ///
    /// # Errors
    /// When there is none, it can not be read, is exposed to others, or is no cluster's token.
    pub fn read(&self) -> Result<JoinToken, EnrollError> {
        match self {
            GivenToken::File(path) | GivenToken::Secret(path) => {
                parse(&file::read_private_text(path, MAX_TOKEN)?)
                    .map_err(|error| EnrollError::GivenToken { path: path.clone(), error: Box::new(error) })
            }
            GivenToken::Input(token) => Ok(token.clone()),
        }
    }

    /// The token on standard input.
    ///
    /// # Errors
    /// As [`GivenToken::read`].
    pub fn from_input() -> Result<Self, EnrollError> {
        Ok(GivenToken::Input(parse(&file::read_stdin_text(MAX_TOKEN)?)?))
    }

    /// Whether something other than a person's keyboard is on standard input.
    #[must_use]
    pub fn is_piped() -> bool {
        !std::io::stdin().is_terminal()
    }

    /// Whether another token may come to the same place.
    #[must_use]
    pub fn may_change(&self) -> bool {
        !matches!(self, GivenToken::Input(_))
    }

    /// What a person does with a new token.
    #[must_use]
    pub fn advice(&self) -> String {
        match self {
            GivenToken::File(path) => format!("write it to {}", path.display()),
            GivenToken::Secret(_) => {
                "put it into the Secret that the chart's value joinToken.secretName names \
                                      (sealane-join-token by default), under the key `token`"
                    .to_owned()
            }
            GivenToken::Input(_) => START_WITH_IT.to_owned(),
        }
    }
}

/// What a person does with a new token where the agent does not look for one.
pub const START_WITH_IT: &str = "start the agent with it (--join-token-file FILE) and with the same --dir";

fn parse(text: &str) -> Result<JoinToken, EnrollError> {
    let token = match JoinToken::parse(text) {
        // Easily mixed up: both are files that join a cluster.
        Err(TokenError::NotAToken) if oidc::Token::parse(text).is_ok() => {
            return Err(EnrollError::Projected);
        }
        parsed => parsed?,
    };
    if token.kind != TokenKind::Cluster {
        return Err(EnrollError::NotForACluster);
    }
    Ok(token)
}

/// Whether an argument means standard input.
#[must_use]
pub fn is_input(path: &Path) -> bool {
    path == Path::new("-")
}

#[cfg(test)]
mod tests {
    use super::*;
    use sealane_core::identity::FederationId;
    use sealane_runtime::file::Access;
    use sealane_trust::bundle::RootHash;

    fn token(kind: TokenKind) -> JoinToken {
        JoinToken::new(FederationId([7; 16]), kind, RootHash([8; 32]), vec!["a:1".to_owned()]).unwrap()
    }

    #[test]
    fn the_token_of_a_file_is_read_anew_each_time_and_what_is_wrong_with_it_names_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("token");
        let given = GivenToken::File(path.clone());
        assert!(matches!(given.read(), Err(EnrollError::File(error)) if error.is_missing()));
        for _ in 0..2 {
            let token = token(TokenKind::Cluster);
            file::write(&path, token.to_text().as_bytes(), Access::Private).unwrap();
            assert_eq!(given.read().unwrap(), token);
        }
        file::write(&path, token(TokenKind::Server).to_text().as_bytes(), Access::Private).unwrap();
        let said = given.read().unwrap_err().to_string();
        assert!(said.starts_with(&format!("{}: the join token is for a federation server", path.display())));
        assert!(given.may_change() && given.advice().ends_with("/token"));
    }
}
