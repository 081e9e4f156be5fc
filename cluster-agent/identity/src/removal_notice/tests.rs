use super::*;
use sealane_core::identity::{ClusterId, FederationId, ServerId, SpiffeId};
use sealane_proto::Wire;
use sealane_trust::clock;
use sealane_trust::issue::{CertificateAuthority, LeafParams, Validity};
use sealane_trust::key::PrivateKey;
use sealane_trust::tls::TlsIdentity;
use std::time::Duration;

const FEDERATION: FederationId = FederationId([7; 16]);

fn membership() -> ClusterMembership {
    ClusterMembership {
        federation: FEDERATION,
        federation_domain: "fed".parse().unwrap(),
        cluster_id: ClusterId(3),
        cluster: "east".parse().unwrap(),
        trust_domain: "east.fed".parse().unwrap(),
        servers: Vec::new(),
    }
}

fn revision(index: u64) -> Revision {
    Revision { generation: 1, index }
}

fn departure() -> wire::Departure {
    wire::Departure {
        federation: FEDERATION.0.to_vec(),
        cluster_id: 3,
        cluster: "east".to_owned(),
        revision: Some(revision(50).to_wire()),
    }
}

struct TestFederationCa(CertificateAuthority);

impl TestFederationCa {
    fn new() -> Self {
        let validity = Validity::starting(clock::now(), Duration::from_secs(3600));
        TestFederationCa(CertificateAuthority::root(&"fed".parse().unwrap(), "root", validity).unwrap())
    }

    fn roots(&self) -> Bundle {
        Bundle::new("fed".parse().unwrap(), vec![self.0.root_certificate().clone()]).unwrap()
    }

    fn identity(&self, spiffe_id: SpiffeId, cluster_id: Option<ClusterId>) -> TlsIdentity {
        let key = PrivateKey::generate().unwrap();
        let validity = Validity::starting(clock::now(), Duration::from_secs(600));
        let leaf = LeafParams { spiffe_id, cluster_id, validity, dns_sans: Vec::new() };
        TlsIdentity::new(self.0.issue(key.public(), &leaf).unwrap().chain, &key).unwrap()
    }

    fn server(&self) -> TlsIdentity {
        self.identity(SpiffeId::server(&"fed".parse().unwrap(), ServerId(1)), None)
    }

    fn sign_goodbye(
        &self,
        identity: &TlsIdentity,
        change: impl FnOnce(&mut wire::Departure),
    ) -> wire::Goodbye {
        let mut departure = departure();
        change(&mut departure);
        let signed = SignedStatement::new(identity, GOODBYE_PURPOSE, departure.encode_to_vec()).unwrap();
        let chain = signed.chain.iter().map(|c| c.to_vec()).collect();
        wire::Goodbye { departure: signed.statement, signature: signed.signature, chain }
    }

    fn check(&self, goodbye: &wire::Goodbye) -> Result<Revision, GoodbyeError> {
        verify(&goodbye.encode_to_vec(), &membership(), &self.roots(), revision(40), clock::now())
    }
}

#[test]
fn server_signed_goodbye_for_this_member_is_valid() {
    let federation = TestFederationCa::new();
    let goodbye = federation.sign_goodbye(&federation.server(), |_| {});
    assert_eq!(federation.check(&goodbye), Ok(revision(50)));
}

#[test]
fn forged_unsigned_stale_or_misaddressed_goodbye_is_rejected() {
    let (federation, foreign) = (TestFederationCa::new(), TestFederationCa::new());
    let server = federation.server();
    let refused = |goodbye: &wire::Goodbye| federation.check(goodbye).unwrap_err().to_string();
    let other = |id: u64, federation: &str| {
        format!("it is for cluster east with the id {id} of federation {federation}")
    };

    let forged = foreign.sign_goodbye(&foreign.server(), |_| {});
    assert_eq!(refused(&forged), "the peer's certificate is not signed by a root that is trusted here");
    let unsigned = wire::Goodbye { signature: Vec::new(), ..federation.sign_goodbye(&server, |_| {}) };
    assert_eq!(refused(&unsigned), "the signature does not match the statement");
    let changed = wire::Goodbye {
        departure: departure().encode_to_vec(),
        ..federation.sign_goodbye(&server, |d| d.cluster_id = 2)
    };
    assert_eq!(refused(&changed), "the signature does not match the statement");
    let agent = SpiffeId::agent(&"fed".parse().unwrap(), &"west".parse().unwrap());
    let by_an_agent = federation.sign_goodbye(&federation.identity(agent, Some(ClusterId(4))), |_| {});
    assert_eq!(
        refused(&by_an_agent),
        "spiffe://fed/agent/west signed it, and that is not a federation server"
    );
    let replayed = federation.sign_goodbye(&server, |d| d.cluster_id = 2);
    assert_eq!(refused(&replayed), other(2, &FEDERATION.to_string()));
    let elsewhere = federation.sign_goodbye(&server, |d| d.federation = vec![8; 16]);
    assert_eq!(refused(&elsewhere), other(3, &FederationId([8; 16]).to_string()));
    let old = federation.sign_goodbye(&server, |d| d.revision = Some(revision(39).to_wire()));
    assert_eq!(refused(&old), "it is from revision 1.39, and the agent has a view from 1.40");
    assert!(matches!(federation.check(&wire::Goodbye::default()), Err(GoodbyeError::Statement(_))));
    assert!(matches!(
        verify(b"was removed", &membership(), &federation.roots(), revision(40), clock::now()),
        Err(GoodbyeError::Malformed(_))
    ));
}
