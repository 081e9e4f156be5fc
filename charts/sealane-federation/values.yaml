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
# user id. `auto` cannot see the cluster in `helm template`
openshift: auto

# -- Whether the servers use post-quantum key exchange: `prefer`, `require` or `off`.
# `require` refuses Sealane components that are older than 0.4 or have `off`
postQuantum: prefer

federation:
  # -- The trust domain of servers, agents and administrators; it cannot be changed later
  trustDomain: sealane.local
  # -- The Secret with the federation's identity and root key. The chart creates it empty, the founding server fills it once,
  # and an uninstall keeps it
  secretName: sealane-federation

servers:
  # -- The number of servers: 1, 3 or 5. New servers join automatically. Before you scale down, remove the last servers with
  # `sealane server remove`
  replicas: 3
  # -- The servers' advertised addresses, one entry `{grpc: HOST:PORT, status: HOST:PORT}` each, in pod order. If empty, their
  # in-cluster DNS names are used, which other clusters cannot reach. They are recorded when a server joins
  addresses: []
  # -- The domain of this cluster's Services
  clusterDomain: cluster.local
  # -- The log filter: a level, or directives such as `info,sealane_federation=debug`
  log: info
  # -- The log format: `text` or `json`
  logFormat: json
  # -- The address that every port of a server listens on; empty for every address of the pod. Their Services then have the
  # cluster's first address family. With `[::]` they have both families, with `0.0.0.0` only IPv4
  listenAddress: ""
  # -- The lifetime of agent and server certificates, `2s` to `7d`
  certificateTtl: 7d
  # -- Extra arguments for `sealane federation run`
  extraArgs: []
  # -- More environment variables, as a list of `{name: …, value: …}` or `{name: …, valueFrom: …}`: for instance `HTTPS_PROXY`
  # and `NO_PROXY`, where the servers fetch the keys of a cluster's issuer through an HTTP proxy
  extraEnv: []
  # -- ConfigMaps and Secrets whose entries become environment variables, as a list of `{configMapRef: {name: …}}` or
  # `{secretRef: {name: …}}`
  extraEnvFrom: []
  persistence:
    # -- Store the raft log on a volume. Without one, a rescheduled server must join again, and a single server loses all data
    enabled: true
    # -- The volume's size
    size: 8Gi
    # -- The StorageClass, preferably with local disks; empty for the cluster's default
    storageClassName: ""
  resources:
    # -- A server's resource requests
    requests: {cpu: 100m, memory: 128Mi}
    # -- A server's resource limits; memory only, because a CPU-throttled server can be mistaken for a failed one
    limits: {memory: 2Gi}
  # -- An existing PriorityClass; empty for the one that this chart creates
  priorityClassName: ""
  # -- The pods' node selector
  nodeSelector: {}
  # -- The pods' tolerations
  tolerations: []
  # -- The pods' affinity rules
  affinity: {}
  # -- Topology spread constraints; if empty, servers are spread over nodes and zones where possible
  topologySpreadConstraints: []
  # -- Annotations of the pods
  podAnnotations: {}
  podDisruptionBudget:
    # -- Whether a PodDisruptionBudget limits evictions to one server at a time
    enabled: true

external:
  # -- Whether each server gets its own Service for other clusters to dial. Put the resulting addresses in `servers.addresses`
  enabled: false
  # -- `LoadBalancer` or `NodePort`
  type: LoadBalancer
  # -- The node ports, for `NodePort`: one entry `{grpc: PORT, status: PORT}` each, in pod order
  nodePorts: []
  # -- Annotations, such as those that a cloud's load balancer reads
  annotations: {}

metrics:
  # -- Whether metrics are served to other pods (port 7445); otherwise only inside the pod
  enabled: false
  # -- The NetworkPolicy peers that may scrape the metrics; all if empty
  from: []

monitoring:
  # -- Labels that a Prometheus operator uses to select the objects below, such as `{release: prometheus}`
  labels: {}
  podMonitor:
    # -- Whether to create a PodMonitor for the servers. It needs `metrics.enabled`
    enabled: false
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

bundles:
  # -- Whether to publish the clusters' roots to foreign meshes, at port 7447 of the Service `sealane-bundles`
  enabled: false
  # -- The Secret with a certificate for the profile https_web: the keys `tls.crt` and `tls.key`. Empty: https_spiffe
  certificateSecret: ""
  # -- The type of that Service. Nothing in front of it may terminate TLS for https_spiffe
  serviceType: ClusterIP
  # -- Annotations for that Service
  annotations: {}

web:
  # -- Whether to serve the read-only web UI at the Service `sealane-web`, for users who sign in at your identity provider
  enabled: false
  # -- The Secret with the web UI's certificate: the keys `tls.crt` and `tls.key`, as cert-manager writes them
  certificateSecret: ""
  # -- The https URL of the issuer whose tokens are accepted (OpenID Connect)
  issuer: ""
  # -- The audience of these tokens, which is usually the client id
  audience: ""
  # -- The claim that lists a person's groups
  groupsClaim: groups
  # -- The groups whose members may read
  readerGroups: []
  # -- The groups whose members may read, tap requests, and see the logs of the servers
  operatorGroups: []
  # -- The groups whose members may do what operators may, and download backups
  adminGroups: []

serviceAccount:
  # -- Annotations for the ServiceAccounts `sealane-federation` (servers) and `sealane-backup` (backups), such as those that
  # assign a cloud IAM role
  annotations: {}

priorityClass:
  # -- Whether to create the PriorityClass `sealane-federation`
  create: true
  # -- The priority value; pods with higher values are scheduled first
  value: 100000000

networkPolicy:
  # -- Whether a NetworkPolicy restricts ingress to the servers' ports
  enabled: true

backup:
  # -- Whether a CronJob backs up the federation into a bucket. Backups hold the federation-wide routes unencrypted, but no private
  # key: keep a copy of the Secret `federation.secretName` elsewhere
  enabled: false
  # -- The cron schedule, in UTC
  schedule: "17 */6 * * *"
  # -- The folder of the bucket: `s3://BUCKET/FOLDER`, `gs://BUCKET/FOLDER` or `azblob://ACCOUNT/CONTAINER/FOLDER`
  destination: ""
  # -- The number of backups to keep; older ones are deleted
  keep: 28
  # -- A Secret with the bucket's credentials, such as `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`; its entries become
  # environment variables. Leave it empty if `serviceAccount.annotations` provides the credentials
  existingSecret: ""
  # -- Whether credentials may come from the node's metadata service, which GKE requires
  metadataCredentials: false
  resources:
    # -- The backup Job's resource requests
    requests: {cpu: 10m, memory: 32Mi}
    # -- The resource limits
    limits: {memory: 128Mi}

restore:
  # -- A backup in a bucket, or a bucket folder with backups, from which the first server restores a federation that has lost all servers.
  # With `-`, it reads a file that you send with `kubectl attach`. First restore the Secret `federation.secretName` from its copy. The restore runs once, and also uses
  # `backup.existingSecret` and `backup.metadataCredentials`
  from: ""

attend:
  resources:
    # -- The resource requests of the controller container, which runs beside each server and reconciles this cluster's
    # objects
    requests: {cpu: 10m, memory: 32Mi}
    # -- The resource limits
    limits: {memory: 128Mi}
