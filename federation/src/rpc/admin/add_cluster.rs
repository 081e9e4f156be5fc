//! Adds a cluster that joins with tokens from its own OIDC issuer.

use super::{AdminService, invalid};
use crate::rpc::{refused, unexpected};
use sealane_core::command::{AddCluster, AdminAction};
use sealane_core::name::ClusterName;
use sealane_core::reply::Reply;
use sealane_core::state::{NamespaceGrant, TokenIssuer};
use sealane_proto::convert::field;
use sealane_proto::federation::v1 as pb;
use sealane_proto::federation::v1::add_cluster_request::Issuer as Stated;
use sealane_trust::{CertificateDer, oidc, tls};
use tonic::{Request, Status};

impl AdminService {
    pub(super) async fn handle_add_cluster(
        &self,
        request: Request<pb::AddClusterRequest>,
    ) -> Result<pb::AddClusterReply, Status> {
        let admin = self.authenticate_after_catch_up(&request).await?;
        let request = request.into_inner();
        let key = request.key.clone();
        let add = parse_add_cluster(request)?;
        let name = add.name.clone();
        match self.command(admin.clone(), &key, AdminAction::AddCluster(add)).await?.1 {
            Reply::Done => {}
            Reply::Refused(refusal) => return Err(refused(&refusal)),
            _ => return Err(unexpected()),
        }
        tracing::info!(%admin, cluster = %name, "added a cluster, which may join with tokens of its issuer");
        let admission = self.serving.replica.state().1.state.admissions.get(&name).cloned();
        let admission = admission.ok_or_else(|| {
            Status::unavailable(
                "the cluster was added, but this server has not applied the change yet, or the cluster has \
                 since been removed: check `sealane clusters`",
            )
        })?;
        Ok(pb::AddClusterReply {
            federation: self.serving.federation.0.to_vec(),
            root_hash: self.serving.pki.root_hash().0.to_vec(),
            servers: self.serving.addresses(),
            trust_domain: admission.trust_domain.to_string(),
        })
    }

    pub(super) async fn handle_end_admission(
        &self,
        request: Request<pb::EndAdmissionRequest>,
    ) -> Result<pb::EndAdmissionReply, Status> {
        let admin = self.authenticate_after_catch_up(&request).await?;
        let request = request.into_inner();
        let name: ClusterName = field::name(&request.name, "name").map_err(|e| invalid(&e))?;
        let action = AdminAction::EndAdmission { name: name.clone() };
        match self.command(admin.clone(), &request.key, action).await?.1 {
            Reply::Done => {
                tracing::info!(%admin, cluster = %name, "a cluster may no longer join, because its Admission was deleted");
                Ok(pb::EndAdmissionReply {})
            }
            Reply::Refused(refusal) => Err(refused(&refusal)),
            _ => Err(unexpected()),
        }
    }
}

fn parse_add_cluster(request: pb::AddClusterRequest) -> Result<AddCluster, Status> {
    let stated = |namespaces: Vec<String>| (!namespaces.is_empty()).then_some(NamespaceGrant { namespaces });
    let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let trust_domain = text(&request.trust_domain);
    Ok(AddCluster {
        name: field::name(&request.name, "name").map_err(|e| invalid(&e))?,
        trust_domain: field::optional_name(trust_domain.as_deref(), "trust_domain")
            .map_err(|e| invalid(&e))?,
        exports: stated(request.exports),
        imports: stated(request.imports),
        identities: stated(request.identities),
        drained: request.drained,
        issuer: issuer(request.issuer)?,
        subject: field::name(&request.subject, "subject").map_err(|e| invalid(&e))?,
        declared: request.declared,
    })
}

fn issuer(stated: Option<Stated>) -> Result<TokenIssuer, Status> {
    let issuer = match stated.ok_or_else(|| Status::invalid_argument("issuer: is missing"))? {
        Stated::Keys(pb::add_cluster_request::GivenKeys { name, jwks }) => {
            let keys = oidc::keys(&jwks).map_err(|e| Status::invalid_argument(format!("jwks: {e}")))?;
            let name = (!name.is_empty()).then_some(name);
            TokenIssuer::Keys {
                name: field::optional_name(name.as_deref(), "issuer").map_err(|e| invalid(&e))?,
                keys,
            }
        }
        Stated::Discovery(pb::add_cluster_request::Discovery { url, authorities }) => {
            let roots: Vec<_> = authorities.iter().map(|a| CertificateDer::from(a.as_slice())).collect();
            if !roots.is_empty() {
                let sound = tls::web_client(&roots);
                sound.map_err(|e| Status::invalid_argument(format!("authorities: {e}")))?;
            }
            TokenIssuer::Discovery { url: field::name(&url, "issuer").map_err(|e| invalid(&e))?, authorities }
        }
    };
    match issuer.validation_error() {
        Some(flaw) => Err(Status::invalid_argument(flaw)),
        None => Ok(issuer),
    }
}
