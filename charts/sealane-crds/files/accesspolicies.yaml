# Who may call the pods of a namespace, or of the whole cluster, and who may enter through a Gateway.
#
# The API server would drop a null or an unknown field, and a dropped field widens access. So the schema keeps both (nullable,
# x-kubernetes-preserve-unknown-fields), and a rule refuses them: size() counts every field, has() only known ones with a value.
# A merge patch turns a null into a deletion, so transition rules (oldSelf) refuse an update that loses a restriction.
# No field of a rule has a default: the agent finds dropped nulls only if the stored rules equal the applied ones.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: accesspolicies.sealane.dev
  annotations:
    # Deleting a CRD deletes every object of its kind, whoever made it: neither an uninstall nor a tool that prunes may do it.
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  group: sealane.dev
  scope: Namespaced
  names:
    plural: accesspolicies
    singular: accesspolicy
    kind: AccessPolicy
    listKind: AccessPolicyList
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - {name: Mode, type: string, jsonPath: .spec.mode, description: Whether callers that match no rule are denied or only reported.}
        - {name: mTLS, type: string, jsonPath: .spec.mtls, description: How plaintext callers are handled.}
        - {name: Accepted, type: string, jsonPath: '.status.conditions[?(@.type=="Accepted")].status', description: Whether the policy is valid.}
        - {name: Enforced, type: string, jsonPath: '.status.conditions[?(@.type=="Enforced")].status', description: Whether the policy is enforced for all callers of its pods.}
        - {name: Refused, type: string, jsonPath: '.status.conditions[?(@.type=="CallersRefused")].status', description: Whether the policy denies callers.}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          description: >-
            An AccessPolicy defines who may call the pods that it selects. By default, it selects all pods of its namespace. A policy in
            the namespace of Sealane's agent applies to the pods of every namespace. If several policies apply to a pod, a call needs to
            be allowed by only one of them. A matching deny rule overrides every allow rule. If targetRef is set, the policy does not
            protect pods, but a Gateway, a route of a Gateway, or an exit (an egress gateway for an outside host).
          type: object
          x-kubernetes-preserve-unknown-fields: true
          x-kubernetes-validations:
            - rule: >-
                size(dyn(self)) ==
                (has(self.apiVersion) ? 1 : 0)
                + (has(self.kind) ? 1 : 0)
                + (has(self.metadata) ? 1 : 0)
                + (has(self.spec) ? 1 : 0)
                + (has(self.status) ? 1 : 0)
              message: "has an unknown field, or a field without a value; the top-level fields are apiVersion, kind, metadata, spec, status"
            - rule: >-
                !has(oldSelf.spec) || has(self.spec)
              message: >-
                spec is missing or has no value; to admit every caller, delete the policy
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              description: The policy. Without the field rules, it does not restrict callers by identity.
              type: object
              x-kubernetes-preserve-unknown-fields: true
              x-kubernetes-validations:
                - rule: >-
                    size(dyn(self)) ==
                    (has(self.podSelector) ? 1 : 0)
                    + (has(self.mode) ? 1 : 0)
                    + (has(self.mtls) ? 1 : 0)
                    + (has(self.rules) ? 1 : 0)
                    + (has(self.targetRef) ? 1 : 0)
                  message: "has an unknown field, or a field without a value; its fields are podSelector, mode, mtls, rules, targetRef"
                - rule: has(self.targetRef) == has(oldSelf.targetRef)
                  message: an update cannot add or remove spec.targetRef; create a new policy and delete this one
                - rule: >-
                    !has(self.targetRef) || has(self.rules) && !has(self.podSelector) && !has(self.mtls)
                  message: a policy with targetRef needs rules, and has neither podSelector nor mtls
                - rule: >-
                    has(self.targetRef) || !has(self.rules)
                    || !self.rules.exists(r, has(r.http) && !has(r.http.ports) || has(r.deny) && has(r.deny.http) && !has(r.deny.http.ports))
                  message: an http rule for pods needs ports
                - rule: >-
                    has(self.targetRef) && self.targetRef.kind != 'ForeignService' || !has(self.rules)
                    || !self.rules.exists(r, has(r.hosts) || has(r.addresses)
                    || has(r.http) && (has(r.http.hosts) || has(r.http.addresses))
                    || has(r.deny) && (has(r.deny.hosts) || has(r.deny.addresses)
                    || has(r.deny.http) && (has(r.deny.http.hosts) || has(r.deny.http.addresses))
                    || has(r.deny.except) && (has(r.deny.except.hosts) || has(r.deny.except.addresses))
                    || has(r.deny.exceptAny) && r.deny.exceptAny.exists(e, has(e.hosts) || has(e.addresses))))
                  message: hosts and addresses need spec.targetRef with a Gateway
                - rule: >-
                    !has(self.targetRef) || self.targetRef.kind == 'ForeignService' || !has(self.rules)
                    || !self.rules.exists(r, has(r.identities) || has(r.clusters) || has(r.namespaces)
                    || has(r.http) && (has(r.http.identities) || has(r.http.clusters) || has(r.http.namespaces))
                    || has(r.deny) && (has(r.deny.identities) || has(r.deny.clusters) || has(r.deny.namespaces)
                    || has(r.deny.http) && (has(r.deny.http.identities) || has(r.deny.http.clusters) || has(r.deny.http.namespaces))
                    || has(r.deny.except) && (has(r.deny.except.identities) || has(r.deny.except.clusters) || has(r.deny.except.namespaces))
                    || has(r.deny.exceptAny) && r.deny.exceptAny.exists(e, has(e.identities) || has(e.clusters) || has(e.namespaces))))
                  message: a Gateway's client has no identity, cluster or namespace; use addresses or a token
                - rule: >-
                    !has(oldSelf.rules) || has(self.rules)
                  message: >-
                    an update cannot remove spec.rules; a rule for every caller is identities: ["*"]
                - rule: >-
                    !has(oldSelf.mtls) || oldSelf.mtls != 'Strict' || has(self.mtls)
                  message: >-
                    an update cannot remove spec.mtls: Strict; set it to Permissive first
                - rule: >-
                    !has(oldSelf.podSelector)
                    || !(has(oldSelf.podSelector.matchLabels) && size(oldSelf.podSelector.matchLabels) > 0
                    || has(oldSelf.podSelector.matchExpressions) && size(oldSelf.podSelector.matchExpressions) > 0)
                    || has(self.podSelector)
                    && (has(self.podSelector.matchLabels) && size(self.podSelector.matchLabels) > 0
                    || has(self.podSelector.matchExpressions) && size(self.podSelector.matchExpressions) > 0)
                  message: >-
                    an update cannot empty spec.podSelector; to select all pods, create a new policy and delete this one
              properties:
                targetRef:
                  nullable: true
                  description: A Gateway, an HTTPRoute, a GRPCRoute or a ForeignService of the type External in the policy's namespace. The policy then applies to this target instead of pods.
                  type: object
                  required: [kind, name]
                  x-kubernetes-preserve-unknown-fields: true
                  x-kubernetes-validations:
                    - rule: >-
                        size(dyn(self)) ==
                        (has(self.group) ? 1 : 0)
                        + (has(self.kind) ? 1 : 0)
                        + (has(self.name) ? 1 : 0)
                        + (has(self.sectionName) ? 1 : 0)
                      message: "has an unknown field, or a field without a value; its fields are group, kind, name, sectionName"
                    - rule: "!has(self.sectionName) || self.kind.endsWith('Route')"
                      message: only a route has a sectionName; name hosts or ports in the rules
                  properties:
                    group: {description: The API group. It may be omitted., type: string, enum: [gateway.networking.k8s.io, sealane.dev]}
                    kind: {description: The kind of the target., type: string, enum: [Gateway, HTTPRoute, GRPCRoute, ForeignService]}
                    name: {description: The target's name., type: string, maxLength: 253, pattern: '^[a-z0-9.-]+$'}
                    sectionName: {description: The name of one rule of the route., type: string, nullable: true, minLength: 1, maxLength: 253}
                podSelector:
                  nullable: true
                  description: The pods that the policy applies to. The default is all pods.
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                  x-kubernetes-validations:
                    - rule: >-
                        size(dyn(self)) ==
                        (has(self.matchLabels) ? 1 : 0)
                        + (has(self.matchExpressions) ? 1 : 0)
                      message: "has an unknown field, or a field without a value; its fields are matchLabels, matchExpressions"
                  properties:
                    matchLabels:
                      nullable: true
                      description: Labels that a pod must have.
                      type: object
                      maxProperties: 64
                      additionalProperties: {type: string, maxLength: 63, nullable: true}
                      x-kubernetes-validations:
                        - rule: >-
                            self.all(key, type(self[key]) == string)
                          message: >-
                            a label has no value
                        - rule: >-
                            size(self) > 0 || size(oldSelf) == 0
                          message: >-
                            an update cannot make matchLabels empty; fill it in, or remove the field
                        - rule: >-
                            self.all(key, self[key] != '' || !(key in oldSelf) || oldSelf[key] == '')
                          message: >-
                            an update cannot make the value of a label empty
                    matchExpressions:
                      nullable: true
                      description: Further requirements for a pod's labels.
                      type: array
                      maxItems: 64
                      x-kubernetes-list-type: atomic
                      x-kubernetes-validations:
                        - rule: >-
                            size(self) > 0 || size(oldSelf) == 0
                          message: >-
                            an update cannot make matchExpressions empty; fill it in, or remove the field
                        - rule: >-
                            !self.exists(e, has(e.values) && '' in e.values) || oldSelf.exists(e, has(e.values) && '' in e.values)
                          message: >-
                            an update cannot add an empty text to values
                      items:
                        type: object
                        required: [key, operator]
                        properties:
                          key:
                            description: The label key.
                            type: string
                            minLength: 1
                            maxLength: 317
                          operator:
                            description: How the label is compared with the values.
                            type: string
                            maxLength: 12
                            enum: [In, NotIn, Exists, DoesNotExist]
                          values:
                            description: The label values, for In and NotIn.
                            type: array
                            maxItems: 64
                            x-kubernetes-list-type: atomic
                            items: {type: string, maxLength: 63}
                        x-kubernetes-preserve-unknown-fields: true
                        x-kubernetes-validations:
                          - rule: >-
                              size(dyn(self)) ==
                              (has(self.key) ? 1 : 0)
                              + (has(self.operator) ? 1 : 0)
                              + (has(self.values) ? 1 : 0)
                            message: "has an unknown field, or a field without a value; its fields are key, operator, values"
                          - rule: "(self.operator in ['In', 'NotIn']) == (has(self.values) && size(self.values) > 0)"
                            message: In and NotIn need values; Exists and DoesNotExist take none
                mode:
                  description: >-
                    How calls that the rules refuse are handled: Enforce denies them, Audit allows and reports them.
                  type: string
                  enum: [Enforce, Audit]
                  default: Enforce
                mtls:
                  nullable: true
                  description: >-
                    How plaintext callers are handled: Permissive allows them, Audit allows and reports them, Strict rejects them. A
                    change takes effect when a pod next starts.
                  type: string
                  enum: [Permissive, Audit, Strict]
                rules:
                  nullable: true
                  description: >-
                    The allow and deny rules. A call is allowed if it matches any allow rule and no deny rule. A policy with only deny rules refuses only the calls that match them. An empty list admits nobody.
                  x-kubernetes-validations:
                    - rule: size(self) > 0 || !oldSelf.exists(rule, has(rule.deny))
                      message: an update cannot empty rules that have a deny; to remove the deny, delete the policy
                  type: array
                  maxItems: 64
                  x-kubernetes-list-type: atomic
                  items:
                    description: >-
                      A call matches a rule if it matches at least one item in each list that the rule sets.
                    type: object
                    properties:
                      identities:
                        nullable: true
                        description: The callers' SPIFFE IDs. The wildcard * matches any characters.
                        type: array
                        minItems: 1
                        maxItems: 64
                        x-kubernetes-list-type: atomic
                        items:
                          type: string
                          maxLength: 2048
                          pattern: ^(spiffe://[A-Za-z0-9._/*-]|\*)[A-Za-z0-9._/*-]*$
                          x-kubernetes-validations:
                            - rule: "self.startsWith('spiffe://') || self.startsWith('*')"
                              message: "must be a SPIFFE ID such as spiffe://east.example/ns/shop/sa/web, or a pattern such as */ns/shop/sa/*"
                      clusters: &clusters
                        nullable: true
                        description: The callers' clusters.
                        type: array
                        minItems: 1
                        maxItems: 64
                        x-kubernetes-list-type: atomic
                        items: {type: string, maxLength: 63, pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'}
                      namespaces: &namespaces
                        nullable: true
                        description: The callers' namespaces.
                        type: array
                        minItems: 1
                        maxItems: 64
                        x-kubernetes-list-type: atomic
                        items: {type: string, maxLength: 63, pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'}
                      hosts: &hosts
                        nullable: true
                        description: For a Gateway, the requested host names. A leading *. matches one or more labels.
                        type: array
                        minItems: 1
                        maxItems: 64
                        x-kubernetes-list-type: atomic
                        items: {type: string, maxLength: 253, pattern: '^(\*\.)?[A-Za-z0-9-]{1,63}(\.[A-Za-z0-9-]{1,63})*\.?$'}
                      addresses: &addresses
                        nullable: true
                        description: For a Gateway, the clients' addresses as CIDR ranges.
                        type: array
                        minItems: 1
                        maxItems: 64
                        x-kubernetes-list-type: atomic
                        items: {type: string, maxLength: 49, format: cidr}
                      ports: &ports
                        nullable: true
                        description: Ports of the called pod or of the Gateway.
                        type: array
                        minItems: 1
                        maxItems: 64
                        x-kubernetes-list-type: atomic
                        items: {type: integer, format: int32, minimum: 1, maximum: 65535}
                      # An older CRD may prune http or deny. They have no siblings, so that leaves an empty rule, which admits nobody.
                      http:
                        nullable: true
                        description: >-
                          A rule for HTTP and gRPC requests. A request matches the rule if it matches at least one item in each list
                          that the rule sets.
                        type: object
                        properties:
                          identities: &identities
                            nullable: true
                            description: The callers' SPIFFE IDs. The wildcard * matches any characters.
                            type: array
                            minItems: 1
                            maxItems: 64
                            x-kubernetes-list-type: atomic
                            items:
                              type: string
                              maxLength: 2048
                              pattern: ^(spiffe://[A-Za-z0-9._/*-]|\*)[A-Za-z0-9._/*-]*$
                          clusters: *clusters
                          namespaces: *namespaces
                          hosts: *hosts
                          addresses: *addresses
                          ports: &httpPorts
                            nullable: true
                            description: >-
                              Ports of the called pod or of the Gateway. A port that you list here accepts only HTTP.
                            type: array
                            minItems: 1
                            maxItems: 64
                            x-kubernetes-list-type: atomic
                            items: {type: integer, format: int32, minimum: 1, maximum: 65535}
                          methods: &methods
                            nullable: true
                            description: The request's method, such as GET.
                            type: array
                            minItems: 1
                            maxItems: 64
                            x-kubernetes-list-type: atomic
                            items: {type: string, maxLength: 32, pattern: '^[A-Z][A-Z_-]*$'}
                          paths: &paths
                            nullable: true
                            description: >-
                              The request's path: exact, a prefix such as /public/* or /admin*, a suffix such as *.js, or a template
                              in which {*} is one segment and {**} several. For gRPC, /package.Service/Method or /package.Service/*.
                            type: array
                            minItems: 1
                            maxItems: 64
                            x-kubernetes-list-type: atomic
                            items:
                              type: string
                              minLength: 1
                              maxLength: 1024
                              pattern: ^(\*(([A-Za-z0-9_~!$&'()+,=:@-]|[^\x00-\x7f]|%[89A-Fa-f][0-9A-Fa-f])|\.)*)?(/(\.*([A-Za-z0-9_~!$&'()+,=:@-]|[^\x00-\x7f]|%[89A-Fa-f][0-9A-Fa-f])(([A-Za-z0-9_~!$&'()+,=:@-]|[^\x00-\x7f]|%[89A-Fa-f][0-9A-Fa-f])|\.)*|\{\*\*?\}))*(/|/\.*\*|\*)?$
                          headers: &headers
                            nullable: true
                            description: Conditions on request headers, which must all hold. In a value, * matches any characters.
                            type: array
                            minItems: 1
                            maxItems: 16
                            x-kubernetes-list-type: atomic
                            items:
                              type: object
                              required: [name]
                              properties:
                                name: {description: The header's name., type: string, maxLength: 256, pattern: '^[A-Za-z0-9._-]+$'}
                                values:
                                  nullable: true
                                  description: The header must have one of these values.
                                  type: array
                                  minItems: 1
                                  maxItems: 64
                                  x-kubernetes-list-type: atomic
                                  items: &headerValue {type: string, minLength: 1, maxLength: 512}
                                notValues:
                                  nullable: true
                                  description: The header must be absent, or have none of these values.
                                  type: array
                                  minItems: 1
                                  maxItems: 64
                                  x-kubernetes-list-type: atomic
                                  items: *headerValue
                              x-kubernetes-preserve-unknown-fields: true
                              x-kubernetes-validations:
                                - rule: >-
                                    size(dyn(self)) ==
                                    (has(self.name) ? 1 : 0)
                                    + (has(self.values) ? 1 : 0)
                                    + (has(self.notValues) ? 1 : 0)
                                  message: "has an unknown field, or a field without a value; its fields are name, values, notValues"
                                - {rule: has(self.values) || has(self.notValues), message: needs values or notValues}
                          token: &token
                            nullable: true
                            description: >-
                              The JSON Web Token (JWT) that a request needs. The token rules of one policy may use
                              at most 16 different sources of signing keys.
                            type: object
                            required: [issuer]
                            properties:
                              issuer:
                                description: The exact value of the claim iss, up to 2048 bytes. If neither jwksUri nor jwks is set, it must be an https URL for OIDC discovery.
                                type: string
                                minLength: 1
                                maxLength: 2048
                              audiences:
                                nullable: true
                                description: The accepted values of the claim aud, each up to 512 bytes.
                                type: array
                                minItems: 1
                                maxItems: 64
                                x-kubernetes-list-type: atomic
                                items: {type: string, minLength: 1, maxLength: 512}
                              claims:
                                nullable: true
                                description: >-
                                  Each listed claim must have one of the values listed for it (up to 64 strings of up to 512 bytes). Use
                                  dots to name a nested claim. Quote numbers and booleans.
                                type: object
                                minProperties: 1
                                maxProperties: 16
                                additionalProperties:
                                  nullable: true
                                  type: array
                                  minItems: 1
                                  maxItems: 64
                                  x-kubernetes-list-type: atomic
                                  items: {type: string, minLength: 1, maxLength: 512}
                                x-kubernetes-validations:
                                  - rule: self.all(name, dyn(self[name]) != null)
                                    message: a claim has no value
                              optional: {nullable: true, type: boolean, description: "Whether a request without a token passes too. One with an invalid token does not."}
                              anyAudience: {nullable: true, type: boolean, description: "Whether the claim aud is not checked. Then require another claim, such as client_id."}
                              from:
                                nullable: true
                                description: Where a request has its token. The default is the bearer token of the header Authorization.
                                type: array
                                minItems: 1
                                maxItems: 16
                                x-kubernetes-list-type: atomic
                                items:
                                  type: object
                                  properties:
                                    header: {nullable: true, description: The name of a header., type: string, maxLength: 256, pattern: '^[A-Za-z0-9._-]+$'}
                                    prefix: {nullable: true, description: "The text before the token in the header. For Authorization, the default is Bearer and a space.", type: string, minLength: 1, maxLength: 512}
                                    cookie: {nullable: true, description: The name of a cookie., type: string, minLength: 1, maxLength: 512}
                                    queryParameter: {nullable: true, description: The name of a query parameter., type: string, minLength: 1, maxLength: 512}
                                  x-kubernetes-preserve-unknown-fields: true
                                  x-kubernetes-validations:
                                    - rule: >-
                                        size(dyn(self)) ==
                                        (has(self.header) ? 1 : 0)
                                        + (has(self.prefix) ? 1 : 0)
                                        + (has(self.cookie) ? 1 : 0)
                                        + (has(self.queryParameter) ? 1 : 0)
                                      message: "has an unknown field, or a field without a value; its fields are header, prefix, cookie, queryParameter"
                                    - rule: "has(self.header) ? !has(self.cookie) && !has(self.queryParameter) : size(dyn(self)) == 1 && !has(self.prefix)"
                                      message: must have exactly one of header, cookie and queryParameter; only a header has a prefix
                              fromAuthorizer: {nullable: true, type: boolean, description: "Whether the token may be in a header that the request's authorizer sets. The authorizer is then asked first."}
                              claimHeaders:
                                nullable: true
                                description: The request headers that get the value of a claim, as header and claim. A client cannot set them.
                                type: object
                                minProperties: 1
                                maxProperties: 16
                                additionalProperties: {type: string, minLength: 1, maxLength: 512}
                              payloadHeader:
                                nullable: true
                                description: The request header that gets the token's payload in base64url. A client cannot set it.
                                type: string
                                maxLength: 256
                                pattern: ^[A-Za-z0-9._-]+$
                              clusterKeys: {nullable: true, type: boolean, description: "Whether the keys are those of this cluster's API server, which signs ServiceAccount tokens."}
                              allowPlaintextJwks: {nullable: true, type: boolean, description: "Whether jwksUri, or the issuer for discovery, may be the http URL of a Service of this cluster."}
                              jwksUri:
                                nullable: true
                                description: The https URL of the issuer's key set, instead of discovery. Up to 2048 bytes.
                                type: string
                                maxLength: 2048
                                pattern: '^https?://[^\s/?#@]+([/?][^\s#]*)?$'
                              jwks:
                                nullable: true
                                description: The issuer's key set as JSON, instead of discovery. Up to 64 keys and 256 KiB.
                                type: string
                                minLength: 1
                                maxLength: 262144
                              caBundle:
                                nullable: true
                                description: >-
                                  The CA certificates of the server from which the issuer's keys are fetched, as PEM. Up to 16
                                  certificates and 64 KiB.
                                type: string
                                maxLength: 65536
                                pattern: '-----END CERTIFICATE-----\s*$'
                            x-kubernetes-preserve-unknown-fields: true
                            x-kubernetes-validations:
                              - rule: >-
                                  size(dyn(self)) ==
                                  (has(self.issuer) ? 1 : 0)
                                  + (has(self.audiences) ? 1 : 0)
                                  + (has(self.claims) ? 1 : 0)
                                  + (has(self.jwksUri) ? 1 : 0)
                                  + (has(self.jwks) ? 1 : 0)
                                  + (has(self.caBundle) ? 1 : 0)
                                  + (has(self.anyAudience) ? 1 : 0)
                                  + (has(self.optional) ? 1 : 0)
                                  + (has(self.from) ? 1 : 0)
                                  + (has(self.fromAuthorizer) ? 1 : 0)
                                  + (has(self.claimHeaders) ? 1 : 0)
                                  + (has(self.payloadHeader) ? 1 : 0)
                                  + (has(self.clusterKeys) ? 1 : 0)
                                  + (has(self.allowPlaintextJwks) ? 1 : 0)
                                message: >-
                                  has an unknown field, or a field without a value; its fields are
                                  issuer, audiences, claims, jwksUri, jwks, caBundle, anyAudience, optional, from, fromAuthorizer, claimHeaders,
                                  payloadHeader, clusterKeys, allowPlaintextJwks
                              - rule: has(self.audiences) != (has(self.anyAudience) && self.anyAudience)
                                message: needs either audiences or anyAudience
                              - rule: >-
                                  !has(self.jwksUri) || self.jwksUri.startsWith('https://') || has(self.allowPlaintextJwks) && self.allowPlaintextJwks
                                message: jwksUri must be an https URL, unless allowPlaintextJwks is set
                              - rule: >-
                                  !has(self.jwks) || !(has(self.jwksUri) || has(self.caBundle))
                                message: >-
                                  jwks needs no server; remove it, or jwksUri and caBundle
                              - rule: >-
                                  has(self.jwks) || has(self.jwksUri) || has(self.clusterKeys) || has(self.allowPlaintextJwks) || self.issuer.startsWith('https://')
                                message: >-
                                  issuer must be an https URL for OIDC discovery; for another issuer, set jwksUri or jwks
                          authorizer:
                            nullable: true
                            description: A service that decides about each matching request, with Envoy's external authorization protocol (ext_authz).
                            type: object
                            required: [port, protocol]
                            properties:
                              service:
                                nullable: true
                                description: The name of the Service or ServiceImport.
                                type: string
                                maxLength: 63
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                              namespace:
                                nullable: true
                                description: The service's namespace. The default is the policy's.
                                type: string
                                maxLength: 63
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                              kind:
                                nullable: true
                                description: The service's kind. The default is Service. Pod means a loopback port of the protected pod, without a service.
                                type: string
                                enum: [Service, ServiceImport, Pod]
                              port: {description: The service's port., type: integer, format: int32, minimum: 1, maximum: 65535}
                              protocol: {description: The authorizer's protocol., type: string, maxLength: 4, enum: [GRPC, HTTP]}
                              timeout:
                                nullable: true
                                description: >-
                                  The timeout for one call to the authorizer, from 1ms to 10s. The default is 1s.
                                type: string
                                maxLength: 16
                                pattern: ^([0-9]{1,5}m?s){1,2}$
                                x-kubernetes-validations:
                                  - rule: duration(self) > duration('0s') && duration(self) <= duration('10s')
                                    message: must be from 1ms to 10s
                              pathPrefix:
                                nullable: true
                                description: >-
                                  For an HTTP authorizer, a prefix such as /check. The proxy prepends it to the request's path when it
                                  calls the authorizer. Up to 1024 bytes.
                                type: string
                                minLength: 1
                                maxLength: 1024
                                pattern: ^(/\.*[A-Za-z0-9_~!$&'()+,=:@-][A-Za-z0-9._~!$&'()+,=:@-]*)*/?$
                              path:
                                nullable: true
                                description: For an HTTP authorizer, the path of every check, such as /oauth2/auth. The request's path is then in X-Forwarded-Uri.
                                type: string
                                minLength: 1
                                maxLength: 1024
                                pattern: ^(/\.*[A-Za-z0-9_~!$&'()+,=:@-][A-Za-z0-9._~!$&'()+,=:@-]*)*/?$
                              admitStatuses:
                                nullable: true
                                description: For an HTTP authorizer, the statuses that admit a request. The default is only 200.
                                type: array
                                minItems: 1
                                maxItems: 64
                                x-kubernetes-list-type: atomic
                                items: {type: integer, format: int32, minimum: 200, maximum: 299}
                              requestHeaders:
                                nullable: true
                                description: The headers that the authorizer gets besides Host and Authorization. The default is none for HTTP, and all for GRPC.
                                type: array
                                minItems: 1
                                maxItems: 64
                                x-kubernetes-list-type: atomic
                                items: &header
                                  description: Host, sealane-client-id, and framing and connection headers cannot be listed.
                                  type: string
                                  maxLength: 256
                                  pattern: ^([A-Za-z0-9._-]+|\*)$
                                  x-kubernetes-validations:
                                    - rule: >-
                                        !(self.lowerAscii() in ['connection', 'content-length', 'expect', 'host', 'http2-settings', 'keep-alive',
                                        'proxy-connection', 'te', 'trailer', 'transfer-encoding', 'upgrade', 'sealane-client-id'])
                                      message: Host, sealane-client-id, and framing and connection headers cannot be listed
                              responseHeaders:
                                nullable: true
                                description: >-
                                  The headers that are copied from the authorizer's response to a request that it allows. If the client
                                  sends these headers itself, its values are always removed. For GRPC, * lets the authorizer replace any other header.
                                type: array
                                minItems: 1
                                maxItems: 64
                                x-kubernetes-list-type: atomic
                                items: *header
                              clientHeaders:
                                nullable: true
                                description: The headers that are copied from an allowing response to the client's response, such as Set-Cookie.
                                type: array
                                minItems: 1
                                maxItems: 64
                                x-kubernetes-list-type: atomic
                                items: *header
                            x-kubernetes-preserve-unknown-fields: true
                            x-kubernetes-validations:
                              - rule: >-
                                  size(dyn(self)) ==
                                  (has(self.service) ? 1 : 0)
                                  + (has(self.__namespace__) ? 1 : 0)
                                  + (has(self.kind) ? 1 : 0)
                                  + (has(self.port) ? 1 : 0)
                                  + (has(self.protocol) ? 1 : 0)
                                  + (has(self.timeout) ? 1 : 0)
                                  + (has(self.pathPrefix) ? 1 : 0)
                                  + (has(self.requestHeaders) ? 1 : 0)
                                  + (has(self.responseHeaders) ? 1 : 0)
                                  + (has(self.path) ? 1 : 0)
                                  + (has(self.admitStatuses) ? 1 : 0)
                                  + (has(self.clientHeaders) ? 1 : 0)
                                message: >-
                                  has an unknown field, or a field without a value; its fields are
                                  service, namespace, kind, port, protocol, timeout, pathPrefix, requestHeaders, responseHeaders, path,
                                  admitStatuses, clientHeaders
                              - rule: has(self.service) != (has(self.kind) && self.kind == 'Pod')
                                message: needs either service, or the kind Pod
                              - rule: >-
                                  !has(self.pathPrefix) || self.protocol == 'HTTP'
                                message: >-
                                  pathPrefix is only for the protocol HTTP
                        x-kubernetes-preserve-unknown-fields: true
                        x-kubernetes-validations:
                          - rule: >-
                              size(dyn(self)) ==
                              (has(self.identities) ? 1 : 0)
                              + (has(self.clusters) ? 1 : 0)
                              + (has(self.namespaces) ? 1 : 0)
                              + (has(self.ports) ? 1 : 0)
                              + (has(self.hosts) ? 1 : 0)
                              + (has(self.addresses) ? 1 : 0)
                              + (has(self.methods) ? 1 : 0)
                              + (has(self.paths) ? 1 : 0)
                              + (has(self.headers) ? 1 : 0)
                              + (has(self.token) ? 1 : 0)
                              + (has(self.authorizer) ? 1 : 0)
                            message: >-
                              has an unknown field, or a field without a value; its fields are
                              identities, clusters, namespaces, ports, hosts, addresses, methods, paths, headers, token, authorizer
                          - rule: >-
                              has(self.methods) || has(self.paths) || has(self.headers) || has(self.token) || has(self.authorizer)
                            message: >-
                              needs methods or paths, or headers, a token or an authorizer
                      deny:
                        nullable: true
                        description: >-
                          Refuses the matching calls, whatever other rules and policies allow. Set either the field http, or any of the fields identities, clusters,
                          namespaces, ports, hosts and addresses.
                        type: object
                        properties:
                          identities: *identities
                          clusters: *clusters
                          namespaces: *namespaces
                          hosts: *hosts
                          addresses: *addresses
                          ports: *ports
                          http:
                            nullable: true
                            description: The denied requests. In a policy for pods, the field ports is required. Also set methods or paths, unless an exception has methods, paths or a token.
                            type: object
                            properties:
                              identities: *identities
                              clusters: *clusters
                              namespaces: *namespaces
                              hosts: *hosts
                              addresses: *addresses
                              ports: *httpPorts
                              methods: *methods
                              paths: *paths
                              headers: *headers
                            x-kubernetes-preserve-unknown-fields: true
                            x-kubernetes-validations:
                              - rule: >-
                                  size(dyn(self)) ==
                                  (has(self.identities) ? 1 : 0)
                                  + (has(self.clusters) ? 1 : 0)
                                  + (has(self.namespaces) ? 1 : 0)
                                  + (has(self.ports) ? 1 : 0)
                                  + (has(self.hosts) ? 1 : 0)
                                  + (has(self.addresses) ? 1 : 0)
                                  + (has(self.methods) ? 1 : 0)
                                  + (has(self.paths) ? 1 : 0)
                                  + (has(self.headers) ? 1 : 0)
                                message: >-
                                  has an unknown field, or a field without a value; its fields are
                                  identities, clusters, namespaces, ports, hosts, addresses, methods, paths, headers
                          except:
                            nullable: true
                            description: >-
                              An exception to the deny rule. A call is exempt if it matches every field that you set here. You can set
                              methods, paths and token only if the rule has deny.http.
                            type: object
                            properties: &exceptionFields
                              identities: *identities
                              clusters: *clusters
                              namespaces: *namespaces
                              hosts: *hosts
                              addresses: *addresses
                              ports: *ports
                              methods: *methods
                              paths: *paths
                              headers: *headers
                              token: *token
                            x-kubernetes-preserve-unknown-fields: true
                            x-kubernetes-validations: &exceptionRules
                              - rule: >-
                                  size(dyn(self)) ==
                                  (has(self.identities) ? 1 : 0)
                                  + (has(self.clusters) ? 1 : 0)
                                  + (has(self.namespaces) ? 1 : 0)
                                  + (has(self.ports) ? 1 : 0)
                                  + (has(self.hosts) ? 1 : 0)
                                  + (has(self.addresses) ? 1 : 0)
                                  + (has(self.methods) ? 1 : 0)
                                  + (has(self.paths) ? 1 : 0)
                                  + (has(self.headers) ? 1 : 0)
                                  + (has(self.token) ? 1 : 0)
                                message: >-
                                  has an unknown field, or a field without a value; its fields are
                                  identities, clusters, namespaces, ports, hosts, addresses, methods, paths, headers, token
                              - rule: >-
                                  size(dyn(self)) > 0
                                message: >-
                                  is empty, and would exempt every caller; fill it in, or remove it
                          exceptAny:
                            nullable: true
                            description: >-
                              A list of exceptions to the deny rule, as an alternative to the field except. A call is exempt if it
                              matches any of them.
                            type: array
                            minItems: 1
                            maxItems: 16
                            x-kubernetes-list-type: atomic
                            items:
                              type: object
                              properties: *exceptionFields
                              x-kubernetes-preserve-unknown-fields: true
                              x-kubernetes-validations: *exceptionRules
                        x-kubernetes-preserve-unknown-fields: true
                        x-kubernetes-validations:
                          - rule: >-
                              size(dyn(self)) ==
                              (has(self.identities) ? 1 : 0)
                              + (has(self.clusters) ? 1 : 0)
                              + (has(self.namespaces) ? 1 : 0)
                              + (has(self.ports) ? 1 : 0)
                              + (has(self.hosts) ? 1 : 0)
                              + (has(self.addresses) ? 1 : 0)
                              + (has(self.http) ? 1 : 0)
                              + (has(self.except) ? 1 : 0)
                              + (has(self.exceptAny) ? 1 : 0)
                            message: >-
                              has an unknown field, or a field without a value; its fields are
                              identities, clusters, namespaces, ports, hosts, addresses, http, except, exceptAny
                          - rule: >-
                              has(self.http) != (has(self.identities) || has(self.clusters) || has(self.namespaces) || has(self.ports) || has(self.hosts) || has(self.addresses))
                            message: >-
                              needs either http, or any of identities, clusters, namespaces, ports, hosts and addresses; a deny for every caller has identities: ["*"]
                          - rule: >-
                              !(has(self.except) && has(self.exceptAny))
                            message: >-
                              except is beside exceptAny; make it an item of exceptAny
                          - rule: >-
                              has(self.http)
                              || !(has(self.except) && (has(self.except.methods) || has(self.except.paths) || has(self.except.headers) || has(self.except.token))
                              || has(self.exceptAny) && self.exceptAny.exists(e, has(e.methods) || has(e.paths) || has(e.headers) || has(e.token)))
                            message: >-
                              an exception with methods, paths or a token needs deny.http
                          - rule: >-
                              !has(self.http) || has(self.http.methods) || has(self.http.paths) || has(self.http.headers)
                              || has(self.except) && (has(self.except.methods) || has(self.except.paths) || has(self.except.headers) || has(self.except.token))
                              || has(self.exceptAny) && self.exceptAny.exists(e, has(e.methods) || has(e.paths) || has(e.headers) || has(e.token))
                            message: >-
                              http needs methods or paths, unless an exception has methods, paths or a token
                    x-kubernetes-preserve-unknown-fields: true
                    x-kubernetes-validations:
                      - rule: >-
                          size(dyn(self)) ==
                          (has(self.identities) ? 1 : 0)
                          + (has(self.clusters) ? 1 : 0)
                          + (has(self.namespaces) ? 1 : 0)
                          + (has(self.ports) ? 1 : 0)
                          + (has(self.hosts) ? 1 : 0)
                          + (has(self.addresses) ? 1 : 0)
                          + (has(self.http) ? 1 : 0)
                          + (has(self.deny) ? 1 : 0)
                        message: >-
                          has an unknown field, or a field without a value; its fields are
                          identities, clusters, namespaces, ports, hosts, addresses, http, deny
                      - rule: >-
                          !has(self.http) || size(dyn(self)) == 1
                        message: >-
                          http must be the only field of its rule; move the other fields into it
                      - rule: >-
                          !has(self.deny) || size(dyn(self)) == 1
                        message: >-
                          deny must be the only field of its rule; move the other fields into it
                      - rule: >-
                          has(self.identities) || has(self.clusters) || has(self.namespaces) || has(self.ports) || has(self.hosts) || has(self.addresses) || has(self.http) || has(self.deny)
                        message: >-
                          a rule must say whom it admits; a rule for every caller is identities: ["*"]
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
                        description: The condition type (Accepted, Enforced, ResolvedRefs, CallersRefused, Shadowed).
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
