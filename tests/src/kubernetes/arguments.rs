//! Builds the command-line arguments of control plane programs.

use std::net::IpAddr;
use std::path::Path;

/// The issuer of ServiceAccount tokens.
pub const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";
/// The port of every API server.
pub const PORT: u16 = 6443;
/// etcd's client port.
pub const ETCD_PORT: u16 = 2379;

/// The settings of an API server.
#[derive(Debug, Clone)]
pub struct ApiServerOptions<'a> {
    /// The issuer of the API server's ServiceAccount tokens.
    pub issuer: &'a str,
    /// The API server's listen address.
    pub bind: IpAddr,
    /// The address at which the Service `kubernetes` reaches the API server.
    pub advertise: IpAddr,
    /// The address of etcd.
    pub etcd: IpAddr,
    /// The folder of the cluster's certificates.
    pub pki: &'a Path,
    /// The Service CIDRs, one per IP family, separated by a comma.
    pub services: &'a str,
    /// Additional arguments, as `--name=value`.
    pub more: &'a [String],
}

impl ApiServerOptions<'_> {
    /// The command-line arguments.
    #[must_use]
    pub fn to_arguments(&self) -> Vec<String> {
        let ApiServerOptions { issuer, bind, advertise, etcd, services, .. } = self;
        let pki = self.pki.display();
        let mut args = vec![
            format!("--etcd-servers=http://{etcd}:{ETCD_PORT}"),
            format!("--bind-address={bind}"),
            format!("--secure-port={PORT}"),
            format!("--advertise-address={advertise}"),
            format!("--service-cluster-ip-range={services}"),
            format!("--tls-cert-file={pki}/apiserver.pem"),
            format!("--tls-private-key-file={pki}/apiserver.key"),
            format!("--client-ca-file={pki}/ca.pem"),
            format!("--service-account-issuer={issuer}"),
            format!("--service-account-key-file={pki}/sa.pub"),
            format!("--service-account-signing-key-file={pki}/sa.key"),
            format!("--kubelet-client-certificate={pki}/admin.pem"),
            format!("--kubelet-client-key={pki}/admin.key"),
            format!("--kubelet-certificate-authority={pki}/ca.pem"),
            // Reach kubelets by IP address, or `kubectl exec` and `kubectl logs` hang while resolving the node's name.
            "--kubelet-preferred-address-types=InternalIP".to_owned(),
            format!("--requestheader-client-ca-file={pki}/ca.pem"),
            // Without this flag, the API server refuses to start if the front proxy CA is also the client CA.
            "--requestheader-allowed-names=front-proxy-client".to_owned(),
            "--requestheader-username-headers=X-Remote-User".to_owned(),
            "--requestheader-group-headers=X-Remote-Group".to_owned(),
            "--requestheader-extra-headers-prefix=X-Remote-Extra-".to_owned(),
            format!("--proxy-client-cert-file={pki}/front-proxy.pem"),
            format!("--proxy-client-key-file={pki}/front-proxy.key"),
            // Route webhook calls directly to the pods of the webhook's Service.
            "--enable-aggregator-routing=true".to_owned(),
            "--authorization-mode=Node,RBAC".to_owned(),
            "--enable-admission-plugins=NodeRestriction".to_owned(),
            "--allow-privileged=true".to_owned(),
        ];
        args.extend_from_slice(self.more);
        args
    }
}

/// The arguments of a single-member etcd without fsync.
#[must_use]
pub fn etcd(directory: &Path, address: IpAddr) -> Vec<String> {
    let (client, peer) = (format!("http://{address}:{ETCD_PORT}"), format!("http://{address}:2380"));
    vec![
        format!("--data-dir={}", directory.display()),
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={client}"),
        format!("--listen-peer-urls={peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
        format!("--initial-cluster=default={peer}"),
        "--unsafe-no-fsync".to_owned(),
        "--log-level=warn".to_owned(),
    ]
}

/// The arguments of a controller manager that listens on `bind`.
#[must_use]
pub fn controllers(pki: &Path, kubeconfig: &Path, bind: IpAddr, more: &[String]) -> Vec<String> {
    let pki = pki.display();
    let mut args = vec![
        format!("--kubeconfig={}", kubeconfig.display()),
        format!("--bind-address={bind}"),
        "--leader-elect=false".to_owned(),
        format!("--service-account-private-key-file={pki}/sa.key"),
        format!("--root-ca-file={pki}/ca.pem"),
        format!("--cluster-signing-cert-file={pki}/ca.pem"),
        format!("--cluster-signing-key-file={pki}/ca.key"),
        "--use-service-account-credentials=true".to_owned(),
        // Do not batch EndpointSlice updates.
        "--endpointslice-updates-batch-period=0s".to_owned(),
    ];
    args.extend_from_slice(more);
    args
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_api_servers_own_arguments_come_last_so_that_they_win() {
        let more = ["--max-requests-inflight=1".to_owned()];
        let address: IpAddr = "127.16.0.1".parse().unwrap();
        let server = ApiServerOptions {
            issuer: ISSUER,
            bind: address,
            advertise: address,
            etcd: address,
            pki: Path::new("/p"),
            services: "10.111.0.0/16",
            more: &more,
        };
        let args = server.to_arguments();
        assert_eq!(args[0], "--etcd-servers=http://127.16.0.1:2379");
        assert_eq!(args.last().unwrap(), "--max-requests-inflight=1");
        assert!(args.contains(&"--client-ca-file=/p/ca.pem".to_owned()));
    }
}
