# How calls to one Service or ServiceImport are balanced, retried and limited.
#
# The bounds are those of lib/route/src/policy.rs. The agent also checks the rules that compare entries of `clusters`.
#
# The API server would drop a misspelt field, and the rest would apply. So the schema keeps unknown fields, and a rule rejects
# them: size() counts every field, has() only known ones.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: trafficpolicies.sealane.dev
  annotations:
    # Deleting a CRD deletes every object of its kind, whoever made it: neither an uninstall nor a tool that prunes may do it.
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  group: sealane.dev
  scope: Namespaced
  names:
    plural: trafficpolicies
    singular: trafficpolicy
    kind: TrafficPolicy
    listKind: TrafficPolicyList
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - {name: Kind, type: string, jsonPath: .spec.targetRef.kind, description: The kind of the target.}
        - {name: Target, type: string, jsonPath: .spec.targetRef.name, description: The name of the target.}
        - {name: Accepted, type: string, jsonPath: '.status.conditions[?(@.type=="Accepted")].status', description: Whether the policy is valid and applies to its target.}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          description: >-
            A TrafficPolicy defines how calls to one Service or ServiceImport are balanced, retried and limited. An invalid policy has
            no effect.
          type: object
          required: [spec]
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              description: The policy.
              type: object
              required: [targetRef]
              x-kubernetes-preserve-unknown-fields: true
              x-kubernetes-validations:
                - rule: >-
                    size(dyn(self)) ==
                    (has(self.targetRef) ? 1 : 0) + (has(self.clusters) ? 1 : 0) + (has(self.spillBelowHealthyPercent) ? 1 : 0)
                    + (has(self.affinity) ? 1 : 0) + (has(self.retries) ? 1 : 0) + (has(self.circuitBreaker) ? 1 : 0)
                    + (has(self.rateLimit) ? 1 : 0) + (has(self.faults) ? 1 : 0) + (has(self.failoverOnErrors) ? 1 : 0)
                    + (has(self.maxBodyBytes) ? 1 : 0) + (has(self.bufferBodyBytes) ? 1 : 0) + (has(self.compression) ? 1 : 0)
                  message: "has an unknown field; its fields are targetRef, clusters, spillBelowHealthyPercent, failoverOnErrors, affinity, retries, circuitBreaker, rateLimit, faults, maxBodyBytes, bufferBodyBytes, compression"
                - rule: >-
                    self.targetRef.kind == 'ServiceImport'
                    || !(has(self.spillBelowHealthyPercent) || has(self.clusters) && size(self.clusters) > 0)
                  message: clusters and spillBelowHealthyPercent need a ServiceImport
                - rule: >-
                    !(has(self.targetRef.port) || has(self.targetRef.sectionName))
                    || !(has(self.spillBelowHealthyPercent) || has(self.clusters) && size(self.clusters) > 0)
                  message: "clusters and spillBelowHealthyPercent apply to all ports: remove port and sectionName"
                - rule: >-
                    self.targetRef.kind != 'Gateway'
                    || has(self.rateLimit) && size(dyn(self)) == 2 && !has(self.targetRef.port) && !has(self.targetRef.sectionName)
                  message: a policy for a Gateway takes only rateLimit, and applies to all its listeners
                - rule: >-
                    self.targetRef.kind.endsWith('Route') || !(has(self.maxBodyBytes) || has(self.bufferBodyBytes) || has(self.compression))
                  message: maxBodyBytes, bufferBodyBytes and compression need a route of a Gateway as the target
                - rule: >-
                    !self.targetRef.kind.endsWith('Route') || !(has(self.targetRef.port) || has(self.affinity) || has(self.retries)
                    || has(self.circuitBreaker) || has(self.faults) || has(self.failoverOnErrors))
                  message: a policy for a route takes rateLimit, maxBodyBytes, bufferBodyBytes and compression, and no port
              properties:
                targetRef:
                  description: The called Service, ServiceImport or Gateway, or a route of a Gateway, in the policy's namespace.
                  type: object
                  required: [kind, name]
                  x-kubernetes-preserve-unknown-fields: true
                  x-kubernetes-validations:
                    - rule: >-
                        size(dyn(self)) ==
                        (has(self.group) ? 1 : 0) + (has(self.kind) ? 1 : 0) + (has(self.name) ? 1 : 0)
                        + (has(self.__namespace__) ? 1 : 0) + (has(self.port) ? 1 : 0) + (has(self.sectionName) ? 1 : 0)
                      message: "has an unknown field; its fields are group, kind, name, namespace, port, sectionName"
                    - rule: (self.kind == 'ServiceImport') == (has(self.group) && self.group == 'multicluster.x-k8s.io')
                      message: a ServiceImport needs the group multicluster.x-k8s.io, and a Service an empty group
                    - rule: >-
                        !has(self.group) || (self.kind in ['Gateway', 'HTTPRoute', 'GRPCRoute']) == (self.group == 'gateway.networking.k8s.io')
                      message: a Gateway or a route, and only these, has the group gateway.networking.k8s.io
                  properties:
                    group:
                      description: The API group. It is empty for a Service, multicluster.x-k8s.io for a ServiceImport, and gateway.networking.k8s.io for a Gateway or a route.
                      type: string
                      maxLength: 32
                      pattern: '^(core|multicluster\.x-k8s\.io|gateway\.networking\.k8s\.io)?$'
                    kind: {description: The kind of the target., type: string, enum: [Service, ServiceImport, Gateway, HTTPRoute, GRPCRoute]}
                    name: {description: The name of the target., type: string, minLength: 1, maxLength: 253}
                    namespace: {description: "The target's namespace. If set, it must be the policy's own namespace.", type: string, minLength: 1, maxLength: 63}
                    port: {description: The number of one port of the target., type: integer, minimum: 1, maximum: 65535}
                    sectionName: {description: "The name of one port of the target, or of one rule of a route.", type: string, minLength: 1, maxLength: 253}
                clusters:
                  description: The order and the weights of clusters. Clusters that no entry names come last.
                  type: array
                  maxItems: 32
                  x-kubernetes-list-type: atomic
                  items:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    x-kubernetes-validations:
                      - rule: >-
                          size(dyn(self)) ==
                          (has(self.name) ? 1 : 0) + (has(self.region) ? 1 : 0) + (has(self.priority) ? 1 : 0)
                          + (has(self.weight) ? 1 : 0)
                        message: "has an unknown field; its fields are name, region, priority, weight"
                      - {rule: has(self.name) != has(self.region), message: must have either name or region}
                    properties:
                      name: {description: "A cluster's name, or local for the caller's cluster.", type: string, minLength: 1, maxLength: 63}
                      region: {description: A region. The entry stands for all its clusters., type: string}
                      priority: {description: "The priority. The default is 0, which is used first.", type: integer, minimum: 0, maximum: 255}
                      weight:
                        description: >-
                          The weight within the priority. Set a weight on all entries of a priority, or on none of them. Without weights,
                          each endpoint gets the same share.
                        type: integer
                        minimum: 0
                        maximum: 4294967295
                spillBelowHealthyPercent:
                  description: >-
                    If the percentage of healthy endpoints in a priority falls below this value, some traffic moves to the next
                    priority. The fewer endpoints are healthy, the more traffic moves.
                  type: integer
                  minimum: 0
                  maximum: 100
                failoverOnErrors:
                  description: Whether failed requests may move traffic and retries to a cluster of a lower priority. The default is true.
                  type: boolean
                affinity:
                  description: >-
                    Session affinity, which sends a client to the same endpoint each time. Set exactly one field.
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                  x-kubernetes-validations:
                    - rule: >-
                        size(dyn(self)) ==
                        (has(self.cookie) ? 1 : 0) + (has(self.header) ? 1 : 0) + (has(self.clientAddress) ? 1 : 0)
                        + (has(self.sessionCookie) ? 1 : 0)
                      message: "has an unknown field; its fields are cookie, sessionCookie, header, clientAddress"
                    - rule: >-
                        (has(self.cookie) ? 1 : 0) + (has(self.sessionCookie) ? 1 : 0) + (has(self.header) ? 1 : 0)
                        + (has(self.clientAddress) && self.clientAddress ? 1 : 0) == 1
                      message: must have exactly one of cookie, sessionCookie, header and clientAddress
                  properties:
                    cookie: {description: The name of a cookie that the application sets., type: string, pattern: '^[-A-Za-z0-9!#$%&''*+.^_`|~]+$'}
                    sessionCookie:
                      description: A cookie that the proxy sets. It identifies the pod that answered, and reveals no address.
                      type: object
                      required: [name]
                      x-kubernetes-preserve-unknown-fields: true
                      x-kubernetes-validations:
                        - rule: >-
                            size(dyn(self)) ==
                            (has(self.name) ? 1 : 0) + (has(self.maxAgeSeconds) ? 1 : 0) + (has(self.secure) ? 1 : 0)
                            + (has(self.path) ? 1 : 0) + (has(self.domain) ? 1 : 0) + (has(self.sameSite) ? 1 : 0)
                          message: "has an unknown field; its fields are name, maxAgeSeconds, secure, path, domain, sameSite"
                      properties:
                        name: {description: The name of the cookie., type: string, pattern: '^[-A-Za-z0-9!#$%&''*+.^_`|~]+$'}
                        maxAgeSeconds:
                          description: The attribute Max-Age. Without it, the cookie ends with the browser's session.
                          type: integer
                          minimum: 1
                          maximum: 4294967295
                        secure: {description: Whether the cookie has the attribute Secure. The default is false., type: boolean}
                        path: {description: The attribute Path. The default is /., type: string, maxLength: 1024, pattern: '^/[!-:<-~]*$'}
                        domain: {description: The attribute Domain., type: string, maxLength: 253, pattern: '^[-A-Za-z0-9.]+$'}
                        sameSite: {description: The attribute SameSite. None needs secure., type: string, enum: [Strict, Lax, None]}
                    header: {description: The name of a header., type: string, pattern: '^[-A-Za-z0-9!#$%&''*+.^_`|~]+$'}
                    clientAddress: {description: Whether the client's address chooses the endpoint., type: boolean}
                retries:
                  description: The retry budget, and retries of gRPC calls.
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                  x-kubernetes-validations:
                    - rule: >-
                        size(dyn(self)) ==
                        (has(self.budgetPercent) ? 1 : 0) + (has(self.minPerSecond) ? 1 : 0) + (has(self.grpcCodes) ? 1 : 0)
                        + (has(self.grpcAttempts) ? 1 : 0)
                      message: "has an unknown field; its fields are budgetPercent, minPerSecond, grpcCodes, grpcAttempts"
                  properties:
                    budgetPercent:
                      description: The maximum number of retries per 100 requests, measured over ten seconds. The default is 20.
                      type: integer
                      minimum: 0
                      maximum: 100
                    minPerSecond:
                      description: The retries per second that are allowed in addition to budgetPercent. The default is 10.
                      type: integer
                      minimum: 0
                      maximum: 4294967295
                    grpcCodes:
                      description: The gRPC statuses that are retried.
                      type: array
                      x-kubernetes-list-type: atomic
                      items:
                        type: string
                        enum: &grpcCodes
                          [CANCELLED, UNKNOWN, INVALID_ARGUMENT, DEADLINE_EXCEEDED, NOT_FOUND, ALREADY_EXISTS, PERMISSION_DENIED,
                           RESOURCE_EXHAUSTED, FAILED_PRECONDITION, ABORTED, OUT_OF_RANGE, UNIMPLEMENTED, INTERNAL, UNAVAILABLE,
                           DATA_LOSS, UNAUTHENTICATED]
                    grpcAttempts:
                      description: How many further attempts a gRPC call may get. The default is 1.
                      type: integer
                      minimum: 0
                      maximum: 10
                circuitBreaker:
                  description: The limits of each calling proxy.
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                  x-kubernetes-validations:
                    - rule: >-
                        size(dyn(self)) ==
                        (has(self.maxRequests) ? 1 : 0) + (has(self.maxPending) ? 1 : 0) + (has(self.consecutiveErrors) ? 1 : 0)
                      message: "has an unknown field; its fields are maxRequests, maxPending, consecutiveErrors"
                    - rule: has(self.maxRequests) || !has(self.maxPending) || self.maxPending == 0
                      message: maxPending needs maxRequests
                  properties:
                    maxRequests: {description: The most requests in flight., type: integer, minimum: 1, maximum: 65535}
                    maxPending:
                      description: The maximum number of requests that wait because maxRequests is reached. The default is 0.
                      type: integer
                      minimum: 0
                      maximum: 65535
                    consecutiveErrors:
                      description: An endpoint is ejected after this many failed requests in a row.
                      type: integer
                      minimum: 1
                      maximum: 4294967295
                rateLimit:
                  description: The limits of each called pod, in requests a second.
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                  x-kubernetes-validations:
                    - rule: >-
                        size(dyn(self)) ==
                        (has(self.requestsPerSecond) ? 1 : 0) + (has(self.perCaller) ? 1 : 0)
                      message: "has an unknown field; its fields are requestsPerSecond, perCaller"
                    - {rule: has(self.requestsPerSecond) || has(self.perCaller), message: needs requestsPerSecond or perCaller}
                  properties:
                    requestsPerSecond: {description: The limit for all callers together., type: integer, minimum: 1, maximum: 4294967295}
                    perCaller: {description: "The limit for each caller's identity. For a Gateway, the limit applies to each client address instead.", type: integer, minimum: 1, maximum: 4294967295}
                maxBodyBytes: {description: "For a route, the size limit of a request's body.", type: integer, format: int64, minimum: 0}
                bufferBodyBytes:
                  description: For a route, the size up to which a body without a declared length is buffered and gets one. A larger one is refused.
                  type: integer
                  minimum: 1
                  maximum: 8388608
                compression:
                  description: For a route, the compression of responses.
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                  x-kubernetes-validations:
                    - rule: >-
                        size(dyn(self)) == (has(self.algorithms) ? 1 : 0) + (has(self.minBytes) ? 1 : 0) + (has(self.contentTypes) ? 1 : 0)
                      message: "has an unknown field; its fields are algorithms, minBytes, contentTypes"
                  properties:
                    algorithms:
                      description: The codings, the preferred one first. The default is zstd and gzip. An empty list turns compression off.
                      type: array
                      maxItems: 2
                      x-kubernetes-list-type: atomic
                      items: {type: string, enum: [zstd, gzip]}
                    minBytes: {description: A response that declares a smaller length is not compressed. The default is 1024., type: integer, minimum: 0, maximum: 4294967295}
                    contentTypes:
                      description: The media types. The default is the usual text formats.
                      type: array
                      maxItems: 64
                      x-kubernetes-list-type: atomic
                      items: {type: string, maxLength: 255}
                faults:
                  description: Injected delays and errors.
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                  x-kubernetes-validations:
                    - rule: >-
                        size(dyn(self)) ==
                        (has(self.delay) ? 1 : 0) + (has(self.abort) ? 1 : 0) + (has(self.rules) ? 1 : 0)
                      message: "has an unknown field; its fields are delay, abort, rules"
                  properties:
                    rules:
                      description: The names of the route rules whose requests get the faults. The default is all requests.
                      type: array
                      maxItems: 64
                      items: {type: string, maxLength: 253}
                    delay:
                      description: A delay before the request is sent.
                      type: object
                      required: [percent, duration]
                      x-kubernetes-preserve-unknown-fields: true
                      x-kubernetes-validations:
                        - rule: >-
                            size(dyn(self)) ==
                            (has(self.percent) ? 1 : 0) + (has(self.duration) ? 1 : 0)
                          message: "has an unknown field; its fields are percent, duration"
                      properties:
                        percent: {description: The share of the requests., type: integer, minimum: 0, maximum: 100}
                        duration: {description: "The delay, such as 500ms or 1m30s.", type: string, pattern: '^([0-9]{1,5}(h|m|s|ms)){1,4}$'}
                    abort:
                      description: >-
                        An error that the proxy returns instead of forwarding the request.
                      type: object
                      required: [percent, status]
                      x-kubernetes-preserve-unknown-fields: true
                      x-kubernetes-validations:
                        - rule: >-
                            size(dyn(self)) ==
                            (has(self.percent) ? 1 : 0) + (has(self.status) ? 1 : 0) + (has(self.grpcCode) ? 1 : 0)
                          message: "has an unknown field; its fields are percent, status, grpcCode"
                      properties:
                        percent: {description: The share of the requests., type: integer, minimum: 0, maximum: 100}
                        status: {description: The HTTP status., type: integer, minimum: 400, maximum: 599}
                        grpcCode: {description: The status for gRPC calls. The default is UNAVAILABLE., type: string, enum: *grpcCodes}
            status:
              description: The policy's status. The agent writes it.
              type: object
              properties:
                conditions:
                  description: The current conditions, one per type.
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [lastTransitionTime, message, reason, status, type]
                    properties:
                      type:
                        description: The condition type, such as Accepted.
                        type: string
                        maxLength: 316
                      status:
                        description: The condition's status.
                        type: string
                        enum: ["True", "False", Unknown]
                      reason:
                        description: A machine-readable reason, or several separated by commas.
                        type: string
                        minLength: 1
                        maxLength: 1024
                      message:
                        description: A human-readable message.
                        type: string
                        maxLength: 32768
                      lastTransitionTime:
                        description: When the status last changed.
                        type: string
                        format: date-time
                      observedGeneration:
                        description: The object's generation that the condition refers to.
                        type: integer
                        format: int64
                        minimum: 0
