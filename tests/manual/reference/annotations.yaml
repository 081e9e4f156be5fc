# The labels and annotations with the prefix `sealane.dev/`. The reference page is generated from this file.
# An entry without `description` gets the doc comment of the key's constant.

# A token audience and an API version.
ignored: [gateway, v1alpha1]

sections:
  - title: Sidecar injection
    introduction: |
      Set these on a pod, or on its namespace. The pod's value wins. A change applies to new pods, so restart the workload.
      A list is comma-separated and has at most 64 entries. A pod with an invalid value starts without a sidecar, and its
      annotation `sealane.dev/inject-status` gives the reason. If such a pod asks for the identity header, its creation is denied instead. See [Encrypt and authorize every call](../guides/mesh.md) and
      [Sidecars](../guides/sidecars.md).
    keys:
      - name: mesh
        kind: label
        objects: Namespace, Pod
        values: "`sidecar`, `node`, `disabled`"
        description: Adds pods to the mesh, with a sidecar or the [node proxy](../guides/node-mode.md) for all TCP calls. On the same object, it wins over `sealane.dev/inject`.
      - name: inject
        kind: label
        objects: Namespace, Pod
        values: "`enabled`, `disabled`"
        description: Injects a sidecar only for calls to imported services.
      - name: capture
        kind: annotation
        objects: Namespace, Pod
        values: "`redirect` (default), `explicit`"
        description: "`redirect` redirects the pod's connections to the sidecar. `explicit` redirects nothing: the application connects to the ports of `sealane.dev/outbound`."
      - name: outbound
        kind: annotation
        objects: Namespace, Pod
        values: list of `NAMESPACE/NAME:PORT=LOCAL_PORT`, such as `shop/cart:80=18080`
        description: The sidecar listens on 127.0.0.1 at the local port, and forwards to the port of the imported service. The local port must be 1024 or higher.
      - name: exclude-ports
        kind: annotation
        objects: Namespace, Pod
        values: list of ports, such as `3306,5432`
        description: Outbound connections to these ports bypass the sidecar.
      - name: exclude-cidrs
        kind: annotation
        objects: Namespace, Pod
        values: list of CIDRs, such as `10.96.7.0/24`
        description: Outbound connections to these addresses bypass the sidecar.
      - name: exclude-inbound-ports
        kind: annotation
        objects: Namespace, Pod
        values: list of ports, such as `9090`
        description: Inbound connections to these ports bypass the sidecar. They get no mTLS, and access policies do not apply.
      - name: original-source
        kind: annotation
        objects: Namespace, Pod
        values: "`true` (default) or `false`"
        description: In node mode, `false` makes the application see its own pod's address instead of [the caller's](../guides/node-mode.md#the-callers-address).
      - name: identity-header-ports
        kind: annotation
        objects: Namespace, Pod
        values: list of ports, such as `8080`
        description: Requests to these ports get the caller's SPIFFE ID in the [header `sealane-client-id`](http.md#the-callers-identity). The ports then accept only HTTP.
      - name: workload-api-volume
        kind: annotation
        objects: Pod
        values: the name of an `emptyDir` volume of the pod
        description: The sidecar or worker serves the [SPIFFE Workload API](../guides/other-meshes.md#give-a-program-its-identity) at the file `socket` in this volume. Every container that mounts the volume can get the pod's private key.
      - name: http-max-head-bytes
        kind: annotation
        objects: Namespace, Pod
        values: 8192 to 1048576; default 131072
        description: The size limit of an HTTP head, in bytes.
      - name: http-max-headers
        kind: annotation
        objects: Namespace, Pod
        values: 32 to 10000; default 1000
        description: The maximum number of headers in an HTTP/1 request or response.
      - name: http-max-streams
        kind: annotation
        objects: Namespace, Pod
        values: 16 to 8192; default 1024
        description: The maximum number of concurrent streams on a client's HTTP/2 connection.
      - name: proxy-requests
        kind: annotation
        objects: Namespace, Pod
        values: such as `cpu=50m,memory=64Mi`
        description: The sidecar's resource requests. For a resource that you name, the chart's default request and limit no longer apply.
      - name: proxy-limits
        kind: annotation
        objects: Namespace, Pod
        values: such as `memory=512Mi`
        description: The sidecar's resource limits. The chart's default request stays, or drops to the limit if that is lower.
      - name: proxy-log-level
        kind: annotation
        objects: Namespace, Pod
        values: "`error`, `warn`, `info` (default) or `debug`"
        description: The sidecar's [log level](../troubleshoot/first-steps.md#change-the-log-level).
      - name: proxy-state
        kind: annotation
        objects: Namespace, Pod
        values: "`volume` (default) or `none`"
        description: With `none`, the pod gets no `emptyDir` and [can be drained without a flag](../guides/sidecars.md#drain-a-node), but its sidecar can restart only while an agent is reachable.
      - name: proxy-uid
        kind: annotation
        objects: Namespace, Pod
        values: a UID that no other container of the pod has

  - title: Services and networks
    introduction: |
      Set these to control who imports a service, and how calls reach it. See [Export and import a service](../guides/export.md) and
      [Networks](../concepts/networks.md).
    keys:
      - name: importers
        kind: annotation
        objects: ServiceExport
        values: list of clusters, such as `west,north`
        description: The clusters that may import the service, besides the exporting one. An empty value allows no other cluster. Without the annotation, every cluster may import it.
      - name: import
        kind: label
        objects: Namespace
        values: "`disabled`"
        description: The cluster imports no services into this namespace.
      - name: traffic
        kind: annotation
        objects: ServiceExport
        values: "`local`, `spread`, `zone`"
        description: The endpoints that callers prefer. `local` prefers their own cluster, `zone` their own zone, and `spread` uses all clusters. The oldest export decides. The default is the calling cluster's chart value `cluster.traffic`.
      - name: tcp-failover
        kind: annotation
        objects: ServiceExport
        values: "`enabled`, `disabled` (default)"
        description: Lets a [drain](drains.md), or [pods that do not answer](connections.md#pods-that-accept-and-do-not-answer), move plain TCP connections to a lower priority. The oldest export decides.
      - name: require-policy
        kind: annotation
        objects: ServiceExport
        values: the name of an AccessPolicy
        description: An exporter serves the import only while it [enforces this policy](access-policies.md#required-policies).
      - name: access-differs
        kind: annotation
        objects: ServiceExport
        values: "`intended`"
        description: This cluster admits other callers than the other exporters on purpose, so `sealane status` does not warn of it.
      - name: foreign-callers
        kind: annotation
        objects: ServiceExport
        values: list of SPIFFE IDs, such as `spiffe://legacy.example/billing/*`
        description: The [foreign workloads that may call](../guides/other-meshes.md#let-them-call-a-service) the service. `*` may stand only in the path.
      - name: sessions
        kind: annotation
        objects: ServiceExport
        values: "`on` (default), `off`"
      - name: local-name
        kind: annotation or label
        objects: Service, Namespace
        values: "`clusterset`, `cluster` (default)"
        description: >-
          With `clusterset`, meshed callers and Gateways [treat the Service as the import](services.md#the-local-name-as-the-import) of the same
          name. The Service's value wins.
      - name: opaque-ports
        kind: annotation
        objects: Service
        values: list of ports, such as `8080,admin`
      - name: gateway-address
        kind: annotation
        objects: the gateways' Service
        values: list of `HOST` or `HOST:PORT`
      - name: network
        kind: annotation
        objects: Pod, Node
        values: a network name
      - name: inbound-port
        kind: annotation
        objects: Pod
        values: a port, usually `15008`
        description: The port on which the pod's sidecar accepts mTLS connections. Injection sets it. Set it yourself only for a sidecar that you add manually.

  - title: Routes
    introduction: |
      These control federation-wide routes and TrafficPolicies.
    keys:
      - name: scope
        kind: annotation
        objects: HTTPRoute, GRPCRoute, TCPRoute, TLSRoute, TrafficPolicy
        values: "`cluster` (default), `federation`"
        description: With `federation`, the route or policy applies in every cluster that imports the service that it is attached to.
      - name: federated-routes
        kind: label
        objects: Namespace
        values: "`disabled`"
        description: Refuses the routes and TrafficPolicies that other clusters send for this namespace's imports.

  - title: Set by Sealane
    introduction: Sealane and its charts set these. Do not change them. See also [the objects that the agent writes](objects.md).
    keys:
      - name: inject-status
        kind: annotation
        objects: Pod
        values: "`injected`, `injected: NOTE`, `not injected: REASON`"
      - name: injected-mesh
        kind: annotation
        objects: Pod
        values: "`sidecar`"
        description: Marks a pod whose sidecar was injected for the label `sealane.dev/mesh`. An admission policy rejects changes.
      - name: node-proxy
        kind: annotation
        objects: Pod
        values: "`required`"
        description: Marks a pod in node mode. Its init container waits for the pod's worker only while this annotation is set.
      - name: injected-by
        kind: annotation
        objects: Pod
        values: a fingerprint
      - name: injected-udp-reject
        kind: annotation
        objects: Pod
        values: "`true`"
        description: The capture rules reject UDP to the outside, because an enforced EgressPolicy selected the pod when it was created.
      - name: injected-udp-rules
        kind: annotation
        objects: Pod
        values: a fingerprint
        description: The UDP rules and the `strict` check of the EgressPolicies that selected the pod when it was created.
      - name: injected-uid
        kind: annotation
        objects: Pod
        values: a UID
        description: The sidecar's UID, which the capture rules exempt. Without the annotation, it is 5678.
      - name: inbound-capture
        kind: annotation
        objects: Pod
        values: "`true`, `false`"
      - name: inbound-capture-ports
        kind: annotation
        objects: Pod
        values: ports, separated by commas
      - name: dry-run
        kind: annotation
        objects: Pod
        values: "`true`"
      - name: ingress
        kind: label
        objects: a Gateway's Pod, Deployment, Service and ServiceAccount
        values: the Deployment's name
        description: Selects the pods of one Gateway.
      - name: load-balancer-defaults
        kind: annotation
        objects: a Gateway's Service
        values: JSON
        description: The cluster's defaults that the load balancer was created with, and keeps.
      - name: drain-seconds
        kind: label
        objects: gateway Pod
        values: the chart value `gateway.drainSeconds`
      - name: federation
        kind: annotation
        objects: objects that the agent writes, the federation's Secret
        values: a federation ID
        description: The federation that the object belongs to.
      - name: revision
        kind: annotation
        objects: objects that the agent writes
        values: a number
        description: The revision of the view from which the object was written. An agent does not overwrite an object that has a newer revision of the same federation.
      - name: doors
        kind: annotation
        objects: EndpointSlice
        values: list of `IMPORT_PORT=GATEWAY_PORT`
      - name: endpoint
        kind: annotation
        objects: EndpointSlice, Service
        values: an endpoint of a headless import
      - name: path
        kind: annotation
        objects: EndpointSlice files that the agent writes
        values: "`direct`, `gateway`"
        description: Whether the slice's addresses are those of the endpoints, or those of their cluster's gateways.
      - name: stub-domain
        kind: annotation
        objects: ConfigMap `kube-dns`
        values: the entry that `sealane dns` wrote
      - name: unused
        kind: annotation
        objects: the federation's Secret
        values: "`true`"
        description: Marks a new Secret, so that the first server may create a federation. It has no effect once the Secret records a federation.
      - name: restored
        kind: annotation
        objects: the federation's Secret
        values: the location of a backup
      - name: former-gateway
        kind: annotation
        objects: StatefulSet `sealane-gateway`
        values: "`true`"
        description: Marks the gateways of an earlier chart version. The agent deletes them when the new gateways are ready.
      - name: image
        kind: annotation
        objects: Chart.yaml of a released chart
        values: an image reference
        description: The image that the chart installs by default.
