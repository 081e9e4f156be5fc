global:
  # -- The registry for the images of all Sealane charts, such as `registry.example.org`; overrides `image.registry`
  imageRegistry: ""

image:
  # -- The registry; empty for the container runtime's default
  registry: ""
  # -- The image's path in the registry; empty for `sealane`
  repository: ""
  # -- The tag; empty for the chart's appVersion
  tag: ""
  # -- The image digest, `sha256:…`; overrides the tag
  digest: ""
  # -- The image pull policy: `Always`, `IfNotPresent` or `Never`
  pullPolicy: IfNotPresent
  # -- Image pull Secrets, as a list of `{name: …}`
  pullSecrets: []

# -- Labels for every object of the chart
commonLabels: {}

# -- Whether this cluster is OpenShift: `auto`, `always` or `never`. On OpenShift, the chart lets the cluster choose the pods'
# user id, and gives the agent the right `endpointslices/restricted`. `auto` cannot see the cluster in `helm template`
openshift: auto

# -- Whether the agent and all proxies use post-quantum key exchange: `prefer`, `require` or `off`.
# `require` refuses Sealane components that are older than 0.4 or have `off`
postQuantum: prefer

joinToken:
  # -- With `join.method: token`: the Secret with the join token of `sealane token create --cluster NAME`, under the key `token`. It is needed until
  # the cluster has joined; the name in the token is the cluster's name
  secretName: sealane-join-token

join:
  # -- How the cluster joins: `token`, by the single-use token of `joinToken`; or `serviceAccount`, by tokens of the agent's
  # ServiceAccount, which need no secret. The other values of `join` are for `serviceAccount`, and `sealane cluster add NAME`
  # prints them
  method: token
  # -- The cluster's name in the federation
  cluster: ""
  # -- The federation's id, which is the only audience of the tokens
  federation: ""
  # -- The SHA-256 of the federation's root certificate
  root: ""
  # -- `HOST:PORT` of the federation's servers
  servers: []
  # -- The token's lifetime in seconds; the kubelet renews it before it expires. Each token can be used for one join
  tokenExpirationSeconds: 600

cluster:
  # -- The network of this cluster's pods. Clusters that name the same network dial each other's pods directly; empty for a
  # network of its own
  network: ""
  # -- The default region, for endpoints whose Node has no label `topology.kubernetes.io/region`
  region: ""
  # -- The default zone, for endpoints whose Node and EndpointSlice have no zone
  zone: ""
  # -- Import only into namespaces with these labels: `key=value` or `key`, comma-separated. Other selectors (`!=`, `in`) are not
  # supported
  interestSelector: ""
  # -- The default traffic policy for callers in this cluster: `local` prefers this cluster, `spread` balances evenly over all
  # clusters, `zone` prefers the caller's zone. The annotation `sealane.dev/traffic` of a ServiceExport overrides it
  traffic: local
  # -- The `HOST:PORT` addresses at which other clusters dial this cluster's gateways. If empty, the agent discovers them from
  # the gateways' load balancer or nodes
  gatewayAddresses: []

derivedServices:
  # -- Labels for every Service that the agent creates for an import, such as those that a cluster policy requires. Keys that
  # Sealane, Kubernetes, Helm, Argo CD and similar tools use to track their objects are rejected
  labels: {}
  # -- Annotations for these Services; the same keys are rejected
  annotations: {}

agent:
  # -- The number of agent replicas. All serve requests; only the leader, which holds the Lease, writes
  replicas: 1
  # -- The log filter: a level, or directives such as `info,sealane_agent=debug`
  log: info
  # -- The log format: `text` or `json`
  logFormat: json
  # -- The address that every port of the agent listens on; empty for every address of the pod. Its Services then have the
  # cluster's first address family. With `[::]` they have both families, with `0.0.0.0` only IPv4
  listenAddress: ""
  # -- The shutdown delay in seconds: a terminating pod is not ready but keeps serving, so that kube-proxy on every node can
  # remove it. 0 disables the delay. At most 60, because an uninstall waits for it
  lingerSeconds: 10
  # -- A Secret with your own CA, which signs the certificates of this cluster's proxies. It has the keys `tls.crt` and
  # `tls.key`, as cert-manager writes them. If empty, the agent creates a root certificate
  rootSecretName: ""
  # -- Who renews a root certificate that the agent created. With `automatic`, the agent does when a third of its lifetime
  # remains, unless the cluster has a ForeignMesh. With `manual`, only `sealane agent rotate-root` does
  rootRenewal: automatic
  # -- The private CIDR ranges from which the agent may fetch the keys of token issuers, such as the address of an issuer in the
  # cluster. Public addresses are always allowed
  jwksAllowedRanges: []
  # -- The outside hosts for which this cluster's gateways may be an exit, such as `api.example.com` or `*.example.com`. Add a CIDR
  # range if a host resolves to a loopback, link-local or cluster address
  allowExternalHosts: []
  # -- Extra arguments for `sealane agent run`
  extraArgs: []
  # -- More environment variables, as a list of `{name: …, value: …}` or `{name: …, valueFrom: …}`: for instance `HTTPS_PROXY`
  # and `NO_PROXY`, where the agent reaches the federation through an HTTP proxy
  extraEnv: []
  # -- ConfigMaps and Secrets whose entries become environment variables, as a list of `{configMapRef: {name: …}}` or
  # `{secretRef: {name: …}}`
  extraEnvFrom: []
  persistence:
    # -- Store the last view on a volume, so that an agent can restart with it while the servers are unreachable
    enabled: true
    # -- The volume's size
    size: 1Gi
    # -- The StorageClass; empty for the cluster's default
    storageClassName: ""
  resources:
    # -- The agent's resource requests
    requests: {cpu: 50m, memory: 64Mi}
    # -- The agent's resource limits; memory only, because CPU throttling delays every failover
    limits: {memory: 1Gi}
  # -- An existing PriorityClass for the agent and the gateways; empty for the one that this chart creates
  priorityClassName: ""
  # -- The pods' node selector
  nodeSelector: {}
  # -- The pods' tolerations
  tolerations: []
  # -- The pods' affinity rules
  affinity: {}
  # -- Topology spread constraints; if empty, replicas are spread over nodes and zones where possible
  topologySpreadConstraints: []
  # -- Annotations of the pods
  podAnnotations: {}
  podDisruptionBudget:
    # -- Whether a PodDisruptionBudget limits evictions to one agent at a time
    enabled: true

dns:
  # -- Whether the agent serves the DNS zone `clusterset.local`, behind the Service `sealane-dns`
  enabled: true
  service:
    # -- A fixed cluster IP for the Service, to which the cluster's DNS can forward; empty to allocate one
    clusterIP: ""

gateway:
  # -- Whether to run gateways. They carry calls to and from clusters in other networks, and probe other clusters
  enabled: false
  # -- The number of gateway replicas
  replicas: 2
  # -- Has no effect: gateways get their certificates with their pods' ServiceAccount tokens
  tokenSecretName: sealane-gateway-token
  # -- The log filter, as for the agent
  log: info
  # -- The log format: `text` or `json`
  logFormat: json
  # -- The listen address, which also sets the IP families of the Service, as for the agent
  listenAddress: ""
  # -- The shutdown delay in seconds: a terminating gateway is not ready but accepts connections, so that kube-proxy on every
  # node and the load balancer can remove it
  lingerSeconds: 10
  # -- The drain timeout in seconds: how long open connections may continue after the shutdown delay
  drainSeconds: 30
  # -- The CIDR ranges of load balancers that send the client's address with PROXY protocol version 2, such as `10.0.0.0/8`.
  # Every connection from them must start with the PROXY header
  proxyProtocolFrom: []
  # -- The client certificates that the gateways present to outside hosts, as a list of `{service: NAMESPACE/NAME, secretName: …}`.
  # Each names a ForeignService, and a TLS Secret in the release's namespace
  exitCertificates: []
  # -- Extra arguments for `sealane proxy`
  extraArgs: []
  service:
    # -- The Service type: `LoadBalancer`, `NodePort` or `ClusterIP`
    type: LoadBalancer
    # -- The port that other clusters dial
    port: 15443
    # -- The node port, for `NodePort`; null to allocate one
    nodePort: null
    # -- Annotations, such as those that a cloud's load balancer reads
    annotations: {}
    # -- `Local` preserves the client's address, which the gateway needs for its per-source limits
    externalTrafficPolicy: Local
  persistence:
    # -- Has no effect: gateways keep nothing on a disk
    enabled: true
    # -- Has no effect
    size: 64Mi
    # -- Has no effect
    storageClassName: ""
  resources:
    # -- A gateway's resource requests
    requests: {cpu: 100m, memory: 64Mi}
    # -- The resource limits
    limits: {memory: 512Mi}
  # -- The pods' node selector
  nodeSelector: {}
  # -- The pods' tolerations
  tolerations: []
  # -- The pods' affinity rules
  affinity: {}
  # -- Topology spread constraints; if empty, replicas are spread over nodes and zones where possible
  topologySpreadConstraints: []
  # -- Annotations of the pods
  podAnnotations: {}

serviceAccount:
  # -- Annotations of the agent's ServiceAccount
  annotations: {}

rbac:
  # -- Whether to create the agent's roles and role bindings; the agent cannot work without them
  create: true
  aggregate:
    # -- Whether the ClusterRole `view` also reads ServiceImports, ServiceExports, ForeignServices, AccessPolicies, EgressPolicies and TrafficPolicies
    view: true
    # -- Whether the ClusterRoles `edit` and `admin` also write ServiceExports, ForeignServices, AccessPolicies, EgressPolicies and TrafficPolicies
    edit: false
  coreDNS:
    # -- Whether CoreDNS may read ServiceImports, which its standard role does not allow. It needs this to serve
    # `clusterset.local` itself. An uninstall keeps this role, because CoreDNS still uses it
    create: false
    # -- The ServiceAccount of CoreDNS
    serviceAccount: coredns
    # -- The namespace of this ServiceAccount
    namespace: kube-system

cleanup:
  # -- Whether `helm uninstall` runs a pre-delete Job that removes the objects that the agents created
  enabled: true
  # -- Render this Job even if Helm has no cluster access, as in `helm template`. Only for tools that support Helm's
  # `pre-delete` hook, such as newer versions of Argo CD: with `kubectl apply`, the Job would uninstall Sealane at once
  always: false

priorityClass:
  # -- Whether to create the PriorityClass `sealane-cluster`
  create: true
  # -- The priority value; pods with higher values are scheduled first
  value: 100000000

networkPolicy:
  # -- Whether NetworkPolicies restrict ingress to the agent and the gateways
  enabled: true
  # -- The NetworkPolicy peers that may scrape the metrics of agents and gateways; none if empty. They cannot read the agent's
  # status, which is served only inside its pod, for example to `kubectl port-forward`
  metricsFrom: []
  # -- The NetworkPolicy peers, such as load balancers, that may check the gateways' `/readyz` on port 15100. They can also
  # read the gateways' metrics there, but not the agents'
  healthChecksFrom: []

telemetry:
  # -- Whether proxies count HTTP and gRPC requests, for the metrics, `sealane stat` and the service graph
  requestMetrics: true
  # -- Whether the federation's administrators and operators may watch this cluster's requests with `sealane tap`
  allowTap: false
  # -- Whether the federation's readers see the fields of this cluster's routes and policies, without secret values, and the paths of denied requests
  configDetails: true
  accessLog:
    # -- Which requests the proxies write to their standard output: `none`, `failures` or `all`
    requests: none
    # -- The percentage of those requests that is logged
    percent: 100
  tracing:
    # -- The OTLP/HTTP endpoint for spans, such as `http://otel-collector.tracing:4318`. Tracing is off without it
    endpoint: ""
    # -- The percentage of requests without a trace context that start a trace
    percent: 1

monitoring:
  # -- Labels that a Prometheus operator uses to select the objects below, such as `{release: prometheus}`
  labels: {}
  podMonitor:
    # -- Whether to create a PodMonitor for agents and gateways. Prometheus must be in `networkPolicy.metricsFrom`
    enabled: false
    # -- Whether to also create one for the sidecars of all namespaces. The request metrics come from them
    sidecars: false
    # -- The scrape interval
    interval: 30s
  rules:
    # -- Whether to create a PrometheusRule with the alerts of `monitoring/rules.yaml`
    enabled: false
    # -- The base URL of Sealane's docs, for the links in alerts
    docs: docs
  dashboards:
    # -- Whether to create ConfigMaps with the Grafana dashboards of the folder `monitoring`
    enabled: false
    # -- The labels that Grafana's sidecar uses to select them
    labels: {grafana_dashboard: "1"}

injection:
  # -- Whether the agent injects a sidecar into new pods that have the label `sealane.dev/mesh: sidecar` or `sealane.dev/inject: enabled`,
  # or whose namespace has it. A first `sealane cluster add` sets this to `true`, unless `rbac.create` is `false`
  enabled: false
  # -- The webhook's failure policy while no agent responds: `Ignore` starts the pod without a sidecar unless an enforced policy selects it, `Fail` rejects it
  failurePolicy: Ignore
  # -- What a meshed pod does with a call to an unknown destination while no agent answers: `forward` sends it unchanged,
  # `refuse` closes the connection
  unknownDestinations: forward
  # -- The cluster's Service CIDR ranges; if empty, the agent reads them from the API server
  serviceRanges: []
  resources:
    # -- A sidecar's default resource requests; a pod can override them
    requests: {cpu: 10m, memory: 24Mi}
    # -- A sidecar's default resource limits; a pod can override them
    limits: {memory: 256Mi}

ingress:
  # -- The namespaces in which Gateways of the class `sealane` run, or `["*"]` for all. They must exist. The agent may read
  # Secrets and create Deployments there. If empty, ingress is off
  namespaces: []
  # -- The default parameters of Gateways: `replicas`, `resources`, `service`, `patch` and `proxy`
  parameters: {}
  # -- How long a stopping pod of a Gateway still accepts connections. It must exceed the time in which the load balancer
  # notices a failed health check. A rollout waits as long for a new pod. `gateway.lingerSeconds` applies if it is longer
  lingerSeconds: 30
  loadBalancer:
    # -- The annotations of each new load balancer of a Gateway. An existing one keeps those that it was created with
    annotations: {}
    # -- The `loadBalancerClass` of each new load balancer of a Gateway
    class: ""

nodeProxy:
  # -- Whether to install the node proxy, a privileged DaemonSet in the namespace `sealane-node`. It meshes the pods that have the
  # label `sealane.dev/mesh: node`, or whose namespace has it. It needs `injection.enabled`
  enabled: false
  # -- How long open connections may continue after an upgrade of the node proxy, or after their pod has left the mesh
  drainSeconds: 86400
  # -- The memory that one pod's worker may use, in MiB. A worker that uses more is restarted
  workerMemoryMiB: 512
  # -- The threads that serve connections in each worker
  workerThreads: 1
  # -- The resource requests of the supervisor and all workers of one node. There is no limit, because it would end all of them
  requests: {cpu: 100m, memory: 256Mi}
  # -- The nodes that run the node proxy. Pods in node mode cannot start on others
  nodeSelector: {kubernetes.io/os: linux}
  # -- The node proxy's affinity rules. If empty, it avoids Fargate nodes and virtual kubelets, which run no DaemonSets
  affinity: {}
  # -- The node proxy's tolerations. They must cover every node with pods in node mode
  tolerations: [{operator: Exists}]
  # -- The node proxy's SELinux label, which nodes without SELinux ignore. An empty `type` selects the runtime's default
  seLinuxOptions: {type: spc_t}
  # -- The node proxy's PriorityClass. With a lower one, the kubelet may evict it and leave the node's pods without a network
  priorityClassName: system-node-critical
  # -- Annotations for the node proxy's pods
  podAnnotations: {}
  # -- The log filter of the supervisor and the workers
  log: info
