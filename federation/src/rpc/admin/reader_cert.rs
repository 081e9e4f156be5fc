//! Issues read-only user certificates. They are not recorded in the replicated state, and stay valid until they expire.

use super::AdminService;
use crate::identity::pki::ADMIN_CERT_TTL;
use crate::rpc::invalid;
use sealane_core::name::ServiceAccount;
use sealane_proto::convert::field;
use sealane_proto::federation::v1 as pb;
use sealane_trust::clock;
use sealane_trust::csr::Csr;
use sealane_trust::issue::Validity;
use std::time::Duration;
use tonic::{Request, Status};

/// The minimum TTL of a read-only user's certificate.
const MIN_READER_TTL: Duration = Duration::from_secs(60);

impl AdminService {
    pub(super) fn handle_create_reader(
        &self,
        request: Request<pb::CreateReaderRequest>,
    ) -> Result<pb::CreateReaderReply, Status> {
        let admin = self.serving.admin(&request)?;
        let pb::CreateReaderRequest { name, csr, ttl_s } = request.into_inner();
        let name: ServiceAccount = field::name(&name, "name").map_err(|e| invalid(&e))?;
        let csr = Csr::parse(&csr).map_err(|e| Status::invalid_argument(format!("csr: {e}")))?;
        let ttl = Duration::from_secs(ttl_s);
        if !(MIN_READER_TTL..=ADMIN_CERT_TTL).contains(&ttl) {
            let days = ADMIN_CERT_TTL.as_secs() / 86_400;
            return Err(Status::invalid_argument(format!("ttl_s: must be from a minute to {days} days")));
        }
        let validity = Validity::starting(clock::now(), ttl);
        let issued = self.serving.pki.issue_reader(csr.public_key(), &name, validity).map_err(|error| {
            tracing::error!(%error, "cannot issue a reader's certificate");
            Status::failed_precondition(format!("this server cannot issue the certificate: {error}"))
        })?;
        let until = clock::rfc3339(issued.not_after);
        tracing::info!(%admin, reader = %name, until, "issued a reader's certificate");
        let chain = issued.chain.iter().map(|certificate| certificate.to_vec()).collect();
        Ok(pb::CreateReaderReply { chain, expires_ms: issued.not_after.0 })
    }
}
