//! The administrator's context: who we are, which federation, and where its servers are.

use anyhow::{Context as _, Result, bail};
use sealane_core::name::TrustDomain;
use sealane_federation::rest::types::Server;
use sealane_trust::bundle::Bundle;
use sealane_trust::egress::Egress;
use sealane_trust::file::{self, Access};
use sealane_trust::issue::Validity;
use sealane_trust::key::PrivateKey;
use sealane_trust::rustls::ClientConfig;
use sealane_trust::tls::{self, ALPN_H2, FederationPeers, Identity};
use sealane_trust::verify::Expiry;
use sealane_trust::{clock, pem};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The largest file that is read of a context.
const MAX_FILE: u64 = 256 * 1024;

/// Where one server is reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reach {
    /// HOST:PORT of gRPC.
    pub grpc: String,
    /// HOST:PORT of the status API.
    pub status: String,
}

impl Reach {
    /// Of a server whose addresses are known.
    #[must_use]
    pub fn of(server: &Server) -> Option<Self> {
        Some(Reach { grpc: server.address.clone()?, status: server.status_address.clone()? })
    }
}

/// The file `context.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ContextFile {
    federation: String,
    trust_domain: String,
    servers: Vec<Reach>,
}

/// A context directory, read and checked.
#[derive(Debug, Clone)]
pub struct Context {
    directory: PathBuf,
    file: ContextFile,
    identity: Identity,
    bundle: Bundle,
    egress: Egress,
}

impl Context {
    /// Reads a context directory.
    ///
    /// # Errors
    /// When a file is missing, damaged, or readable by others.
    pub fn load(directory: &Path) -> Result<Self> {
        let unreadable = || format!("cannot read the administrator's context {}", directory.display());
        let file = directory.join("context.json");
        if !directory.try_exists().with_context(unreadable)?
            || !directory.is_dir()
            || !file.try_exists().with_context(unreadable)?
        {
            bail!(
                "there is no administrator's context in {}: give its directory with --context or SEALANE_CONTEXT \
                 (`sealane federation init --admin-out DIR` creates the first one). If the servers run on Kubernetes, \
                 give the kubeconfig context of their cluster with --federation-context",
                directory.display()
            );
        }
        let damaged = |name: &str| format!("{} is damaged", directory.join(name).display());
        let text = file::read_text(&file, MAX_FILE)?;
        let parsed: ContextFile = serde_json::from_str(&text).with_context(|| damaged("context.json"))?;
        if parsed.servers.is_empty() {
            bail!("{}: it names no server", damaged("context.json"));
        }
        let domain = TrustDomain::parse(&parsed.trust_domain).with_context(|| damaged("context.json"))?;
        let certificates = |name: &str| -> Result<_> {
            pem::certificates(&file::read(&directory.join(name), MAX_FILE)?).with_context(|| damaged(name))
        };
        let key = PrivateKey::read_file(&directory.join("identity.key"))?;
        let identity =
            Identity::new(certificates("identity.pem")?, &key).with_context(|| damaged("identity.pem"))?;
        let bundle = Bundle::new(domain, certificates("roots.pem")?).with_context(|| damaged("roots.pem"))?;
        let egress = Egress::of_environment();
        Ok(Context { directory: directory.to_owned(), file: parsed, identity, bundle, egress })
    }

    /// Writes the file that names a federation and its servers.
    ///
    /// # Errors
    /// When it can not be written.
    pub fn write_file(
        directory: &Path,
        federation: &str,
        trust_domain: &TrustDomain,
        servers: Vec<Reach>,
    ) -> Result<()> {
        let text = Self::file_text(federation, trust_domain, servers)?;
        Ok(file::write(&directory.join("context.json"), &text, Access::Public)?)
    }

    /// What that file says.
    ///
    /// # Errors
    /// When it can not be written as JSON.
    pub fn file_text(federation: &str, trust_domain: &TrustDomain, servers: Vec<Reach>) -> Result<Vec<u8>> {
        let (federation, trust_domain) = (federation.to_owned(), trust_domain.to_string());
        Ok(serde_json::to_vec_pretty(&ContextFile { federation, trust_domain, servers })?)
    }

    /// The federation's id, in hexadecimal digits.
    #[must_use]
    pub fn federation(&self) -> &str {
        &self.file.federation
    }

    /// The federation's trust domain.
    #[must_use]
    pub fn trust_domain(&self) -> &TrustDomain {
        self.bundle.trust_domain()
    }

    /// The federation's roots.
    #[must_use]
    pub fn roots(&self) -> &[sealane_trust::CertificateDer<'static>] {
        self.bundle.roots()
    }

    /// Where the servers are.
    #[must_use]
    pub fn servers(&self) -> &[Reach] {
        &self.file.servers
    }

    /// Puts the servers with these gRPC addresses first.
    pub fn prefer(&mut self, grpc: &[String]) {
        self.file.servers.sort_by_key(|s| !grpc.contains(&s.grpc));
    }

    /// Forgets all servers but the one with this gRPC address.
    ///
    /// # Errors
    /// When there is none.
    pub fn keep_only(&mut self, grpc: &str) -> Result<()> {
        self.file.servers.retain(|s| s.grpc == grpc);
        if self.file.servers.is_empty() {
            bail!("the context has no server with the address {grpc}");
        }
        Ok(())
    }

    /// Forgets all servers, and knows this one.
    pub fn move_to(&mut self, reach: Reach) {
        self.file.servers = vec![reach];
    }

    /// TLS to the servers and no one else, as the administrator.
    #[must_use]
    pub fn tls(&self, alpn: &[&[u8]]) -> Arc<ClientConfig> {
        tls::client_config(
            Some(&self.identity),
            Arc::new(FederationPeers::servers(self.bundle.clone())),
            alpn,
        )
    }

    /// TLS to the servers for their time alone, as nobody: it works however wrong a clock is.
    #[must_use]
    pub fn tls_for_time(&self) -> Arc<ClientConfig> {
        let servers = FederationPeers::servers(self.bundle.clone()).with_expiry(Expiry::Ignored);
        tls::client_config(None, Arc::new(servers), &[ALPN_H2])
    }

    /// Which servers are reached through a forward proxy: as the environment says.
    #[must_use]
    pub fn egress(&self) -> &Egress {
        &self.egress
    }

    /// The same context where no forward proxy stands between: beside the servers.
    #[must_use]
    pub fn without_proxy(self) -> Self {
        Context { egress: Egress::default(), ..self }
    }

    /// Says so when the certificate is expired, in words that help.
    ///
    /// # Errors
    /// When it is expired.
    pub fn check_expiry(&self) -> Result<()> {
        let (end, now) = (self.identity.current().not_after, clock::now());
        if end < now {
            bail!(
                "the certificate in {directory} expired on {}, and the clock here says {}. To renew it, copy {directory} to the machine of a federation \
                 server, start that server with `--renew-admin DIR`, and copy the directory back",
                clock::rfc3339(end),
                clock::rfc3339(now),
                directory = self.directory.display()
            );
        }
        Ok(())
    }

    /// A warning, if the certificate expires soon.
    #[must_use]
    pub fn ends_soon(&self) -> Option<String> {
        let svid = self.identity.current();
        let validity = Validity { not_before: svid.not_before, not_after: svid.not_after };
        validity.is_ending(clock::now()).then(|| {
            format!(
                "your own certificate, in {}, expires on {}: have a federation server renew it that runs with `--renew-admin DIR`",
                self.directory.display(),
                clock::rfc3339(svid.not_after)
            )
        })
    }

    /// Remembers where the servers are now. Nothing is written when nothing changed.
    ///
    /// # Errors
    /// When the file can not be written.
    pub fn remember(&mut self, mut servers: Vec<Reach>) -> Result<bool> {
        servers.sort_by(|a, b| a.grpc.cmp(&b.grpc));
        let mut known = self.file.servers.clone();
        known.sort_by(|a, b| a.grpc.cmp(&b.grpc));
        if servers.is_empty() || servers == known {
            return Ok(false);
        }
        self.file.servers = servers;
        let text = serde_json::to_vec_pretty(&self.file).context("context.json")?;
        file::write(&self.directory.join("context.json"), &text, Access::Public)?;
        Ok(true)
    }
}

/// The context directory when none is named: `~/.sealane`.
#[must_use]
pub fn default_directory() -> PathBuf {
    std::env::home_dir().unwrap_or_default().join(".sealane")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_has_no_context_is_told_where_there_is_one() {
        let directory = tempfile::tempdir().unwrap();
        for place in [directory.path().join("none"), directory.path().to_owned()] {
            let said = Context::load(&place).unwrap_err().to_string();
            assert!(
                said.starts_with("there is no administrator's context in /")
                    && said.contains("SEALANE_CONTEXT"),
                "{said}"
            );
            assert!(said.ends_with("their cluster with --federation-context"), "{said}");
        }
    }
}
