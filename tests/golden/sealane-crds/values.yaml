---
# Source: sealane-crds/templates/job.yaml
# Installs the CRDs. Unlike a tool that applies rendered manifests, the Job can first check which ones the cluster has.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: sealane-crds
  namespace: sealane-system
  labels:
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane-crds
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-crds-0.5.0
  annotations:
    argocd.argoproj.io/hook: PreSync
    argocd.argoproj.io/hook-delete-policy: BeforeHookCreation
    argocd.argoproj.io/sync-wave: "-2"
automountServiceAccountToken: false
---
# Source: sealane-crds/templates/job.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: sealane-crds
  namespace: sealane-system
  labels:
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane-crds
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-crds-0.5.0
  annotations:
    argocd.argoproj.io/hook: PreSync
    argocd.argoproj.io/hook-delete-policy: BeforeHookCreation
    argocd.argoproj.io/sync-wave: "-2"
data:
  accesspolicies.yaml: |-
    apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata:
      annotations:
        argocd.argoproj.io/sync-options: Prune=false,Delete=false
        helm.sh/resource-policy: keep
        kustomize.toolkit.fluxcd.io/prune: disabled
      labels:
        app.kubernetes.io/instance: sealane
        app.kubernetes.io/managed-by: Helm
        app.kubernetes.io/name: sealane-crds
        app.kubernetes.io/part-of: sealane
        app.kubernetes.io/version: 0.5.0
        helm.sh/chart: sealane-crds-0.5.0
      name: accesspolicies.sealane.dev
    spec:
      group: sealane.dev
      names:
        kind: AccessPolicy
        listKind: AccessPolicyList
        plural: accesspolicies
        singular: accesspolicy
      scope: Namespaced
      versions:
      - additionalPrinterColumns:
        - description: Whether callers that match no rule are denied or only reported.
          jsonPath: .spec.mode
          name: Mode
          type: string
        - description: How plaintext callers are handled.
          jsonPath: .spec.mtls
          name: mTLS
          type: string
        - description: Whether the policy is valid.
          jsonPath: .status.conditions[?(@.type=="Accepted")].status
          name: Accepted
          type: string
        - description: Whether the policy is enforced for all callers of its pods.
          jsonPath: .status.conditions[?(@.type=="Enforced")].status
          name: Enforced
          type: string
        - description: Whether the policy denies callers.
          jsonPath: .status.conditions[?(@.type=="CallersRefused")].status
          name: Refused
          type: string
        - jsonPath: .metadata.creationTimestamp
          name: Age
          type: date
        name: v1alpha1
        schema:
          openAPIV3Schema:
            description: An AccessPolicy defines who may call the pods that it selects.
              By default, it selects all pods of its namespace. A policy in the namespace
              of Sealane's agent applies to the pods of every namespace. If several policies
              apply to a pod, a call needs to be allowed by only one of them. A matching
              deny rule overrides every allow rule. If targetRef is set, the policy does
              not protect pods, but a Gateway, a route of a Gateway, or an exit (an egress
              gateway for an outside host).
            properties:
              apiVersion:
                type: string
              kind:
                type: string
              metadata:
                type: object
              spec:
                description: The policy. Without the field rules, it does not restrict
                  callers by identity.
                properties:
                  mode:
                    default: Enforce
                    description: 'How calls that the rules refuse are handled: Enforce
                      denies them, Audit allows and reports them.'
                    enum:
                    - Enforce
                    - Audit
                    type: string
                  mtls:
                    description: 'How plaintext callers are handled: Permissive allows
                      them, Audit allows and reports them, Strict rejects them. A change
                      takes effect when a pod next starts.'
                    enum:
                    - Permissive
                    - Audit
                    - Strict
                    nullable: true
                    type: string
                  podSelector:
                    description: The pods that the policy applies to. The default is all
                      pods.
                    nullable: true
                    properties:
                      matchExpressions:
                        description: Further requirements for a pod's labels.
                        items:
                          properties:
                            key:
                              description: The label key.
                              maxLength: 317
                              minLength: 1
                              type: string
                            operator:
                              description: How the label is compared with the values.
                              enum:
                              - In
                              - NotIn
                              - Exists
                              - DoesNotExist
                              maxLength: 12
                              type: string
                            values:
                              description: The label values, for In and NotIn.
                              items:
                                maxLength: 63
                                type: string
                              maxItems: 64
                              type: array
                              x-kubernetes-list-type: atomic
                          required:
                          - key
                          - operator
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                          x-kubernetes-validations:
                          - message: has an unknown field, or a field without a value;
                              its fields are key, operator, values
                            rule: 'size(dyn(self)) == (has(self.key) ? 1 : 0) + (has(self.operator)
                              ? 1 : 0) + (has(self.values) ? 1 : 0)'
                          - message: In and NotIn need values; Exists and DoesNotExist
                              take none
                            rule: (self.operator in ['In', 'NotIn']) == (has(self.values)
                              && size(self.values) > 0)
                        maxItems: 64
                        nullable: true
                        type: array
                        x-kubernetes-list-type: atomic
                        x-kubernetes-validations:
                        - message: an update cannot make matchExpressions empty; fill
                            it in, or remove the field
                          rule: size(self) > 0 || size(oldSelf) == 0
                        - message: an update cannot add an empty text to values
                          rule: '!self.exists(e, has(e.values) && '''' in e.values) ||
                            oldSelf.exists(e, has(e.values) && '''' in e.values)'
                      matchLabels:
                        additionalProperties:
                          maxLength: 63
                          nullable: true
                          type: string
                        description: Labels that a pod must have.
                        maxProperties: 64
                        nullable: true
                        type: object
                        x-kubernetes-validations:
                        - message: a label has no value
                          rule: self.all(key, type(self[key]) == string)
                        - message: an update cannot make matchLabels empty; fill it in,
                            or remove the field
                          rule: size(self) > 0 || size(oldSelf) == 0
                        - message: an update cannot make the value of a label empty
                          rule: self.all(key, self[key] != '' || !(key in oldSelf) ||
                            oldSelf[key] == '')
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    x-kubernetes-validations:
                    - message: has an unknown field, or a field without a value; its fields
                        are matchLabels, matchExpressions
                      rule: 'size(dyn(self)) == (has(self.matchLabels) ? 1 : 0) + (has(self.matchExpressions)
                        ? 1 : 0)'
                  rules:
                    description: The allow and deny rules. A call is allowed if it matches
                      any allow rule and no deny rule. A policy with only deny rules refuses
                      only the calls that match them. An empty list admits nobody.
                    items:
                      description: A call matches a rule if it matches at least one item
                        in each list that the rule sets.
                      properties:
                        addresses:
                          description: For a Gateway, the clients' addresses as CIDR ranges.
                          items:
                            format: cidr
                            maxLength: 49
                            type: string
                          maxItems: 64
                          minItems: 1
                          nullable: true
                          type: array
                          x-kubernetes-list-type: atomic
                        clusters:
                          description: The callers' clusters.
                          items:
                            maxLength: 63
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                            type: string
                          maxItems: 64
                          minItems: 1
                          nullable: true
                          type: array
                          x-kubernetes-list-type: atomic
                        deny:
                          description: Refuses the matching calls, whatever other rules
                            and policies allow. Set either the field http, or any of the
                            fields identities, clusters, namespaces, ports, hosts and
                            addresses.
                          nullable: true
                          properties:
                            addresses:
                              description: For a Gateway, the clients' addresses as CIDR
                                ranges.
                              items:
                                format: cidr
                                maxLength: 49
                                type: string
                              maxItems: 64
                              minItems: 1
                              nullable: true
                              type: array
                              x-kubernetes-list-type: atomic
                            clusters:
                              description: The callers' clusters.
                              items:
                                maxLength: 63
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                type: string
                              maxItems: 64
                              minItems: 1
                              nullable: true
                              type: array
                              x-kubernetes-list-type: atomic
                            except:
                              description: An exception to the deny rule. A call is exempt
                                if it matches every field that you set here. You can set
                                methods, paths and token only if the rule has deny.http.
                              nullable: true
                              properties:
                                addresses:
                                  description: For a Gateway, the clients' addresses as
                                    CIDR ranges.
                                  items:
                                    format: cidr
                                    maxLength: 49
                                    type: string
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                clusters:
                                  description: The callers' clusters.
                                  items:
                                    maxLength: 63
                                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                    type: string
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                headers:
                                  description: Conditions on request headers, which must
                                    all hold. In a value, * matches any characters.
                                  items:
                                    properties:
                                      name:
                                        description: The header's name.
                                        maxLength: 256
                                        pattern: ^[A-Za-z0-9._-]+$
                                        type: string
                                      notValues:
                                        description: The header must be absent, or have
                                          none of these values.
                                        items:
                                          maxLength: 512
                                          minLength: 1
                                          type: string
                                        maxItems: 64
                                        minItems: 1
                                        nullable: true
                                        type: array
                                        x-kubernetes-list-type: atomic
                                      values:
                                        description: The header must have one of these
                                          values.
                                        items:
                                          maxLength: 512
                                          minLength: 1
                                          type: string
                                        maxItems: 64
                                        minItems: 1
                                        nullable: true
                                        type: array
                                        x-kubernetes-list-type: atomic
                                    required:
                                    - name
                                    type: object
                                    x-kubernetes-preserve-unknown-fields: true
                                    x-kubernetes-validations:
                                    - message: has an unknown field, or a field without
                                        a value; its fields are name, values, notValues
                                      rule: 'size(dyn(self)) == (has(self.name) ? 1 :
                                        0) + (has(self.values) ? 1 : 0) + (has(self.notValues)
                                        ? 1 : 0)'
                                    - message: needs values or notValues
                                      rule: has(self.values) || has(self.notValues)
                                  maxItems: 16
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                hosts:
                                  description: For a Gateway, the requested host names.
                                    A leading *. matches one or more labels.
                                  items:
                                    maxLength: 253
                                    pattern: ^(\*\.)?[A-Za-z0-9-]{1,63}(\.[A-Za-z0-9-]{1,63})*\.?$
                                    type: string
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                identities:
                                  description: The callers' SPIFFE IDs. The wildcard *
                                    matches any characters.
                                  items:
                                    maxLength: 2048
                                    pattern: ^(spiffe://[A-Za-z0-9._/*-]|\*)[A-Za-z0-9._/*-]*$
                                    type: string
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                methods:
                                  description: The request's method, such as GET.
                                  items:
                                    maxLength: 32
                                    pattern: ^[A-Z][A-Z_-]*$
                                    type: string
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                namespaces:
                                  description: The callers' namespaces.
                                  items:
                                    maxLength: 63
                                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                    type: string
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                paths:
                                  description: 'The request''s path: exact, a prefix such
                                    as /public/* or /admin*, a suffix such as *.js, or
                                    a template in which {*} is one segment and {**} several.
                                    For gRPC, /package.Service/Method or /package.Service/*.'
                                  items:
                                    maxLength: 1024
                                    minLength: 1
                                    pattern: ^(\*(([A-Za-z0-9_~!$&'()+,=:@-]|[^\x00-\x7f]|%[89A-Fa-f][0-9A-Fa-f])|\.)*)?(/(\.*([A-Za-z0-9_~!$&'()+,=:@-]|[^\x00-\x7f]|%[89A-Fa-f][0-9A-Fa-f])(([A-Za-z0-9_~!$&'()+,=:@-]|[^\x00-\x7f]|%[89A-Fa-f][0-9A-Fa-f])|\.)*|\{\*\*?\}))*(/|/\.*\*|\*)?$
                                    type: string
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                ports:
                                  description: Ports of the called pod or of the Gateway.
                                  items:
                                    format: int32
                                    maximum: 65535
                                    minimum: 1
                                    type: integer
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                token:
                                  description: The JSON Web Token (JWT) that a request
                                    needs. The token rules of one policy may use at most
                                    16 different sources of signing keys.
                                  nullable: true
                                  properties:
                                    allowPlaintextJwks:
                                      description: Whether jwksUri, or the issuer for
                                        discovery, may be the http URL of a Service of
                                        this cluster.
                                      nullable: true
                                      type: boolean
                                    anyAudience:
                                      description: Whether the claim aud is not checked.
                                        Then require another claim, such as client_id.
                                      nullable: true
                                      type: boolean
                                    audiences:
                                      description: The accepted values of the claim aud,
                                        each up to 512 bytes.
                                      items:
                                        maxLength: 512
                                        minLength: 1
                                        type: string
                                      maxItems: 64
                                      minItems: 1
                                      nullable: true
                                      type: array
                                      x-kubernetes-list-type: atomic
                                    caBundle:
                                      description: The CA certificates of the server from
                                        which the issuer's keys are fetched, as PEM. Up
                                        to 16 certificates and 64 KiB.
                                      maxLength: 65536
                                      nullable: true
                                      pattern: '-----END CERTIFICATE-----\s*$'
                                      type: string
                                    claimHeaders:
                                      additionalProperties:
                                        maxLength: 512
                                        minLength: 1
                                        type: string
                                      description: The request headers that get the value
                                        of a claim, as header and claim. A client cannot
                                        set them.
                                      maxProperties: 16
                                      minProperties: 1
                                      nullable: true
                                      type: object
                                    claims:
                                      additionalProperties:
                                        items:
                                          maxLength: 512
                                          minLength: 1
                                          type: string
                                        maxItems: 64
                                        minItems: 1
                                        nullable: true
                                        type: array
                                        x-kubernetes-list-type: atomic
                                      description: Each listed claim must have one of
                                        the values listed for it (up to 64 strings of
                                        up to 512 bytes). Use dots to name a nested claim.
                                        Quote numbers and booleans.
                                      maxProperties: 16
                                      minProperties: 1
                                      nullable: true
                                      type: object
                                      x-kubernetes-validations:
                                      - message: a claim has no value
                                        rule: self.all(name, dyn(self[name]) != null)
                                    clusterKeys:
                                      description: Whether the keys are those of this
                                        cluster's API server, which signs ServiceAccount
                                        tokens.
                                      nullable: true
                                      type: boolean
                                    from:
                                      description: Where a request has its token. The
                                        default is the bearer token of the header Authorization.
                                      items:
                                        properties:
                                          cookie:
                                            description: The name of a cookie.
                                            maxLength: 512
                                            minLength: 1
                                            nullable: true
                                            type: string
                                          header:
                                            description: The name of a header.
                                            maxLength: 256
                                            nullable: true
                                            pattern: ^[A-Za-z0-9._-]+$
                                            type: string
                                          prefix:
                                            description: The text before the token in
                                              the header. For Authorization, the default
                                              is Bearer and a space.
                                            maxLength: 512
                                            minLength: 1
                                            nullable: true
                                            type: string
                                          queryParameter:
                                            description: The name of a query parameter.
                                            maxLength: 512
                                            minLength: 1
                                            nullable: true
                                            type: string
                                        type: object
                                        x-kubernetes-preserve-unknown-fields: true
                                        x-kubernetes-validations:
                                        - message: has an unknown field, or a field without
                                            a value; its fields are header, prefix, cookie,
                                            queryParameter
                                          rule: 'size(dyn(self)) == (has(self.header)
                                            ? 1 : 0) + (has(self.prefix) ? 1 : 0) + (has(self.cookie)
                                            ? 1 : 0) + (has(self.queryParameter) ? 1 :
                                            0)'
                                        - message: must have exactly one of header, cookie
                                            and queryParameter; only a header has a prefix
                                          rule: 'has(self.header) ? !has(self.cookie)
                                            && !has(self.queryParameter) : size(dyn(self))
                                            == 1 && !has(self.prefix)'
                                      maxItems: 16
                                      minItems: 1
                                      nullable: true
                                      type: array
                                      x-kubernetes-list-type: atomic
                                    fromAuthorizer:
                                      description: Whether the token may be in a header
                                        that the request's authorizer sets. The authorizer
                                        is then asked first.
                                      nullable: true
                                      type: boolean
                                    issuer:
                                      description: The exact value of the claim iss, up
                                        to 2048 bytes. If neither jwksUri nor jwks is
                                        set, it must be an https URL for OIDC discovery.
                                      maxLength: 2048
                                      minLength: 1
                                      type: string
                                    jwks:
                                      description: The issuer's key set as JSON, instead
                                        of discovery. Up to 64 keys and 256 KiB.
                                      maxLength: 262144
                                      minLength: 1
                                      nullable: true
                                      type: string
                                    jwksUri:
                                      description: The https URL of the issuer's key set,
                                        instead of discovery. Up to 2048 bytes.
                                      maxLength: 2048
                                      nullable: true
                                      pattern: ^https?://[^\s/?#@]+([/?][^\s#]*)?$
                                      type: string
                                    optional:
                                      description: Whether a request without a token passes
                                        too. One with an invalid token does not.
                                      nullable: true
                                      type: boolean
                                    payloadHeader:
                                      description: The request header that gets the token's
                                        payload in base64url. A client cannot set it.
                                      maxLength: 256
                                      nullable: true
                                      pattern: ^[A-Za-z0-9._-]+$
                                      type: string
                                  required:
                                  - issuer
                                  type: object
                                  x-kubernetes-preserve-unknown-fields: true
                                  x-kubernetes-validations:
                                  - message: has an unknown field, or a field without
                                      a value; its fields are issuer, audiences, claims,
                                      jwksUri, jwks, caBundle, anyAudience, optional,
                                      from, fromAuthorizer, claimHeaders, payloadHeader,
                                      clusterKeys, allowPlaintextJwks
                                    rule: 'size(dyn(self)) == (has(self.issuer) ? 1 :
                                      0) + (has(self.audiences) ? 1 : 0) + (has(self.claims)
                                      ? 1 : 0) + (has(self.jwksUri) ? 1 : 0) + (has(self.jwks)
                                      ? 1 : 0) + (has(self.caBundle) ? 1 : 0) + (has(self.anyAudience)
                                      ? 1 : 0) + (has(self.optional) ? 1 : 0) + (has(self.from)
                                      ? 1 : 0) + (has(self.fromAuthorizer) ? 1 : 0) +
                                      (has(self.claimHeaders) ? 1 : 0) + (has(self.payloadHeader)
                                      ? 1 : 0) + (has(self.clusterKeys) ? 1 : 0) + (has(self.allowPlaintextJwks)
                                      ? 1 : 0)'
                                  - message: needs either audiences or anyAudience
                                    rule: has(self.audiences) != (has(self.anyAudience)
                                      && self.anyAudience)
                                  - message: jwksUri must be an https URL, unless allowPlaintextJwks
                                      is set
                                    rule: '!has(self.jwksUri) || self.jwksUri.startsWith(''https://'')
                                      || has(self.allowPlaintextJwks) && self.allowPlaintextJwks'
                                  - message: jwks needs no server; remove it, or jwksUri
                                      and caBundle
                                    rule: '!has(self.jwks) || !(has(self.jwksUri) || has(self.caBundle))'
                                  - message: issuer must be an https URL for OIDC discovery;
                                      for another issuer, set jwksUri or jwks
                                    rule: has(self.jwks) || has(self.jwksUri) || has(self.clusterKeys)
                                      || has(self.allowPlaintextJwks) || self.issuer.startsWith('https://')
                              type: object
                              x-kubernetes-preserve-unknown-fields: true
                              x-kubernetes-validations:
                              - message: has an unknown field, or a field without a value;
                                  its fields are identities, clusters, namespaces, ports,
                                  hosts, addresses, methods, paths, headers, token
                                rule: 'size(dyn(self)) == (has(self.identities) ? 1 :
                                  0) + (has(self.clusters) ? 1 : 0) + (has(self.namespaces)
                                  ? 1 : 0) + (has(self.ports) ? 1 : 0) + (has(self.hosts)
                                  ? 1 : 0) + (has(self.addresses) ? 1 : 0) + (has(self.methods)
                                  ? 1 : 0) + (has(self.paths) ? 1 : 0) + (has(self.headers)
                                  ? 1 : 0) + (has(self.token) ? 1 : 0)'
                              - message: is empty, and would exempt every caller; fill
                                  it in, or remove it
                                rule: size(dyn(self)) > 0
                            exceptAny:
                              description: A list of exceptions to the deny rule, as an
                                alternative to the field except. A call is exempt if it
                                matches any of them.
                              items:
                                properties:
                                  addresses:
                                    description: For a Gateway, the clients' addresses
                                      as CIDR ranges.
                                    items:
                                      format: cidr
                                      maxLength: 49
                                      type: string
                                    maxItems: 64
                                    minItems: 1
                                    nullable: true
                                    type: array
                                    x-kubernetes-list-type: atomic
                                  clusters:
                                    description: The callers' clusters.
                                    items:
                                      maxLength: 63
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                      type: string
                                    maxItems: 64
                                    minItems: 1
                                    nullable: true
                                    type: array
                                    x-kubernetes-list-type: atomic
                                  headers:
                                    description: Conditions on request headers, which
                                      must all hold. In a value, * matches any characters.
                                    items:
                                      properties:
                                        name:
                                          description: The header's name.
                                          maxLength: 256
                                          pattern: ^[A-Za-z0-9._-]+$
                                          type: string
                                        notValues:
                                          description: The header must be absent, or have
                                            none of these values.
                                          items:
                                            maxLength: 512
                                            minLength: 1
                                            type: string
                                          maxItems: 64
                                          minItems: 1
                                          nullable: true
                                          type: array
                                          x-kubernetes-list-type: atomic
                                        values:
                                          description: The header must have one of these
                                            values.
                                          items:
                                            maxLength: 512
                                            minLength: 1
                                            type: string
                                          maxItems: 64
                                          minItems: 1
                                          nullable: true
                                          type: array
                                          x-kubernetes-list-type: atomic
                                      required:
                                      - name
                                      type: object
                                      x-kubernetes-preserve-unknown-fields: true
                                      x-kubernetes-validations:
                                      - message: has an unknown field, or a field without
                                          a value; its fields are name, values, notValues
                                        rule: 'size(dyn(self)) == (has(self.name) ? 1
                                          : 0) + (has(self.values) ? 1 : 0) + (has(self.notValues)
                                          ? 1 : 0)'
                                      - message: needs values or notValues
                                        rule: has(self.values) || has(self.notValues)
                                    maxItems: 16
                                    minItems: 1
                                    nullable: true
                                    type: array
                                    x-kubernetes-list-type: atomic
                                  hosts:
                                    description: For a Gateway, the requested host names.
                                      A leading *. matches one or more labels.
                                    items:
                                      maxLength: 253
                                      pattern: ^(\*\.)?[A-Za-z0-9-]{1,63}(\.[A-Za-z0-9-]{1,63})*\.?$
                                      type: string
                                    maxItems: 64
                                    minItems: 1
                                    nullable: true
                                    type: array
                                    x-kubernetes-list-type: atomic
                                  identities:
                                    description: The callers' SPIFFE IDs. The wildcard
                                      * matches any characters.
                                    items:
                                      maxLength: 2048
                                      pattern: ^(spiffe://[A-Za-z0-9._/*-]|\*)[A-Za-z0-9._/*-]*$
                                      type: string
                                    maxItems: 64
                                    minItems: 1
                                    nullable: true
                                    type: array
                                    x-kubernetes-list-type: atomic
                                  methods:
                                    description: The request's method, such as GET.
                                    items:
                                      maxLength: 32
                                      pattern: ^[A-Z][A-Z_-]*$
                                      type: string
                                    maxItems: 64
                                    minItems: 1
                                    nullable: true
                                    type: array
                                    x-kubernetes-list-type: atomic
                                  namespaces:
                                    description: The callers' namespaces.
                                    items:
                                      maxLength: 63
                                      pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                      type: string
                                    maxItems: 64
                                    minItems: 1
                                    nullable: true
                                    type: array
                                    x-kubernetes-list-type: atomic
                                  paths:
                                    description: 'The request''s path: exact, a prefix
                                      such as /public/* or /admin*, a suffix such as *.js,
                                      or a template in which {*} is one segment and {**}
                                      several. For gRPC, /package.Service/Method or /package.Service/*.'
                                    items:
                                      maxLength: 1024
                                      minLength: 1
                                      pattern: ^(\*(([A-Za-z0-9_~!$&'()+,=:@-]|[^\x00-\x7f]|%[89A-Fa-f][0-9A-Fa-f])|\.)*)?(/(\.*([A-Za-z0-9_~!$&'()+,=:@-]|[^\x00-\x7f]|%[89A-Fa-f][0-9A-Fa-f])(([A-Za-z0-9_~!$&'()+,=:@-]|[^\x00-\x7f]|%[89A-Fa-f][0-9A-Fa-f])|\.)*|\{\*\*?\}))*(/|/\.*\*|\*)?$
                                      type: string
                                    maxItems: 64
                                    minItems: 1
                                    nullable: true
                                    type: array
                                    x-kubernetes-list-type: atomic
                                  ports:
                                    description: Ports of the called pod or of the Gateway.
                                    items:
                                      format: int32
                                      maximum: 65535
                                      minimum: 1
                                      type: integer
                                    maxItems: 64
                                    minItems: 1
                                    nullable: true
                                    type: array
                                    x-kubernetes-list-type: atomic
                                  token:
                                    description: The JSON Web Token (JWT) that a request
                                      needs. The token rules of one policy may use at
                                      most 16 different sources of signing keys.
                                    nullable: true
                                    properties:
                                      allowPlaintextJwks:
                                        description: Whether jwksUri, or the issuer for
                                          discovery, may be the http URL of a Service
                                          of this cluster.
                                        nullable: true
                                        type: boolean
                                      anyAudience:
                                        description: Whether the claim aud is not checked.
                                          Then require another claim, such as client_id.
                                        nullable: true
                                        type: boolean
                                      audiences:
                                        description: The accepted values of the claim
                                          aud, each up to 512 bytes.
                                        items:
                                          maxLength: 512
                                          minLength: 1
                                          type: string
                                        maxItems: 64
                                        minItems: 1
                                        nullable: true
                                        type: array
                                        x-kubernetes-list-type: atomic
                                      caBundle:
                                        description: The CA certificates of the server
                                          from which the issuer's keys are fetched, as
                                          PEM. Up to 16 certificates and 64 KiB.
                                        maxLength: 65536
                                        nullable: true
                                        pattern: '-----END CERTIFICATE-----\s*$'
                                        type: string
                                      claimHeaders:
                                        additionalProperties:
                                          maxLength: 512
                                          minLength: 1
                                          type: string
                                        description: The request headers that get the
                                          value of a claim, as header and claim. A client
                                          cannot set them.
                                        maxProperties: 16
                                        minProperties: 1
                                        nullable: true
                                        type: object
                                      claims:
                                        additionalProperties:
                                          items:
                                            maxLength: 512
                                            minLength: 1
                                            type: string
                                          maxItems: 64
                                          minItems: 1
                                          nullable: true
                                          type: array
                                          x-kubernetes-list-type: atomic
                                        description: Each listed claim must have one of
                                          the values listed for it (up to 64 strings of
                                          up to 512 bytes). Use dots to name a nested
                                          claim. Quote numbers and booleans.
                                        maxProperties: 16
                                        minProperties: 1
                                        nullable: true
                                        type: object
                                        x-kubernetes-validations:
                                        - message: a claim has no value
                                          rule: self.all(name, dyn(self[name]) != null)
                                      clusterKeys:
                                        description: Whether the keys are those of this
                                          cluster's API server, which signs ServiceAccount
                                          tokens.
                                        nullable: true
                                        type: boolean
                                      from:
                                        description: Where a request has its token. The
                                          default is the bearer token of the header Authorization.
                                        items:
                                          properties:
                                            cookie:
                                              description: The name of a cookie.
                                              maxLength: 512
                                              minLength: 1
                                              nullable: true
                                              type: string
                                            header:
                                              description: The name of a header.
                                              maxLength: 256
                                              nullable: true
                                              pattern: ^[A-Za-z0-9._-]+$
                                              type: string
                                            prefix:
                                              description: The text before the token in
                                                the header. For Authorization, the default
                                                is Bearer and a space.
                                              maxLength: 512
                                              minLength: 1
                                              nullable: true
                                              type: string
                                            queryParameter:
                                              description: The name of a query parameter.
                                              maxLength: 512
                                              minLength: 1
                                              nullable: true
                                              type: string
                                          type: object
                                          x-kubernetes-preserve-unknown-fields: true
                                          x-kubernetes-validations:
                                          - message: has an unknown field, or a field
                                              without a value; its fields are header,
                                              prefix, cookie, queryParameter
                                            rule: 'size(dyn(self)) == (has(self.header)
                                              ? 1 : 0) + (has(self.prefix) ? 1 : 0) +
                                              (has(self.cookie) ? 1 : 0) + (has(self.queryParameter)
                                              ? 1 : 0)'
                                          - message: must have exactly one of header,
                                              cookie and queryParameter; only a header
                                              has a prefix
                                            rule: 'has(self.header) ? !has(self.cookie)
                                              && !has(self.queryParameter) : size(dyn(self))
                                              == 1 && !has(self.prefix)'
                                        maxItems: 16
                                        minItems: 1
                                        nullable: true
                                        type: array
                                        x-kubernetes-list-type: atomic
                                      fromAuthorizer:
                                        description: Whether the token may be in a header
                                          that the request's authorizer sets. The authorizer
                                          is then asked first.
                                        nullable: true
                                        type: boolean
                                      issuer:
                                        description: The exact value of the claim iss,
                                          up to 2048 bytes. If neither jwksUri nor jwks
                                          is set, it must be an https URL for OIDC discovery.
                                        maxLength: 2048
                                        minLength: 1
                                        type: string
                                      jwks:
                                        description: The issuer's key set as JSON, instead
                                          of discovery. Up to 64 keys and 256 KiB.
                                        maxLength: 262144
                                        minLength: 1
                                        nullable: true
                                        type: string
                                      jwksUri:
                                        description: The https URL of the issuer's key
                                          set, instead of discovery. Up to 2048 bytes.
                                        maxLength: 2048
                                        nullable: true
                                        pattern: ^https?://[^\s/?#@]+([/?][^\s#]*)?$
                                        type: string
                                      optional:
                                        description: Whether a request without a token
                                          passes too. One with an invalid token does not.
                                        nullable: true
                                        type: boolean
                                      payloadHeader:
                                        description: The request header that gets the
                                          token's payload in base64url. A client cannot
                                          set it.
                                        maxLength: 256
                                        nullable: true
                                        pattern: ^[A-Za-z0-9._-]+$
                                        type: string
                                    required:
                                    - issuer
                                    type: object
                                    x-kubernetes-preserve-unknown-fields: true
                                    x-kubernetes-validations:
                                    - message: has an unknown field, or a field without
                                        a value; its fields are issuer, audiences, claims,
                                        jwksUri, jwks, caBundle, anyAudience, optional,
                                        from, fromAuthorizer, claimHeaders, payloadHeader,
                                        clusterKeys, allowPlaintextJwks
                                      rule: 'size(dyn(self)) == (has(self.issuer) ? 1
                                        : 0) + (has(self.audiences) ? 1 : 0) + (has(self.claims)
                                        ? 1 : 0) + (has(self.jwksUri) ? 1 : 0) + (has(self.jwks)
                                        ? 1 : 0) + (has(self.caBundle) ? 1 : 0) + (has(self.anyAudience)
                                        ? 1 : 0) + (has(self.optional) ? 1 : 0) + (has(self.from)
                                        ? 1 : 0) + (has(self.fromAuthorizer) ? 1 : 0)
                                        + (has(self.claimHeaders) ? 1 : 0) + (has(self.payloadHeader)
                                        ? 1 : 0) + (has(self.clusterKeys) ? 1 : 0) + (has(self.allowPlaintextJwks)
                                        ? 1 : 0)'
                                    - message: needs either audiences or anyAudience
                                      rule: has(self.audiences) != (has(self.anyAudience)
                                        && self.anyAudience)
                                    - message: jwksUri must be an https URL, unless allowPlaintextJwks
                                        is set
                                      rule: '!has(self.jwksUri) || self.jwksUri.startsWith(''https://'')
                                        || has(self.allowPlaintextJwks) && self.allowPlaintextJwks'
                                    - message: jwks needs no server; remove it, or jwksUri
                                        and caBundle
                                      rule: '!has(self.jwks) || !(has(self.jwksUri) ||
                                        has(self.caBundle))'
                                    - message: issuer must be an https URL for OIDC discovery;
                                        for another issuer, set jwksUri or jwks
                                      rule: has(self.jwks) || has(self.jwksUri) || has(self.clusterKeys)
                                        || has(self.allowPlaintextJwks) || self.issuer.startsWith('https://')
                                type: object
                                x-kubernetes-preserve-unknown-fields: true
                                x-kubernetes-validations:
                                - message: has an unknown field, or a field without a
                                    value; its fields are identities, clusters, namespaces,
                                    ports, hosts, addresses, methods, paths, headers,
                                    token
                                  rule: 'size(dyn(self)) == (has(self.identities) ? 1
                                    : 0) + (has(self.clusters) ? 1 : 0) + (has(self.namespaces)
                                    ? 1 : 0) + (has(self.ports) ? 1 : 0) + (has(self.hosts)
                                    ? 1 : 0) + (has(self.addresses) ? 1 : 0) + (has(self.methods)
                                    ? 1 : 0) + (has(self.paths) ? 1 : 0) + (has(self.headers)
                                    ? 1 : 0) + (has(self.token) ? 1 : 0)'
                                - message: is empty, and would exempt every caller; fill
                                    it in, or remove it
                                  rule: size(dyn(self)) > 0
                              maxItems: 16
                              minItems: 1
                              nullable: true
                              type: array
                              x-kubernetes-list-type: atomic
                            hosts:
                              description: For a Gateway, the requested host names. A
                                leading *. matches one or more labels.
                              items:
                                maxLength: 253
                                pattern: ^(\*\.)?[A-Za-z0-9-]{1,63}(\.[A-Za-z0-9-]{1,63})*\.?$
                                type: string
                              maxItems: 64
                              minItems: 1
                              nullable: true
                              type: array
                              x-kubernetes-list-type: atomic
                            http:
                              description: The denied requests. In a policy for pods,
                                the field ports is required. Also set methods or paths,
                                unless an exception has methods, paths or a token.
                              nullable: true
                              properties:
                                addresses:
                                  description: For a Gateway, the clients' addresses as
                                    CIDR ranges.
                                  items:
                                    format: cidr
                                    maxLength: 49
                                    type: string
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                clusters:
                                  description: The callers' clusters.
                                  items:
                                    maxLength: 63
                                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                    type: string
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                headers:
                                  description: Conditions on request headers, which must
                                    all hold. In a value, * matches any characters.
                                  items:
                                    properties:
                                      name:
                                        description: The header's name.
                                        maxLength: 256
                                        pattern: ^[A-Za-z0-9._-]+$
                                        type: string
                                      notValues:
                                        description: The header must be absent, or have
                                          none of these values.
                                        items:
                                          maxLength: 512
                                          minLength: 1
                                          type: string
                                        maxItems: 64
                                        minItems: 1
                                        nullable: true
                                        type: array
                                        x-kubernetes-list-type: atomic
                                      values:
                                        description: The header must have one of these
                                          values.
                                        items:
                                          maxLength: 512
                                          minLength: 1
                                          type: string
                                        maxItems: 64
                                        minItems: 1
                                        nullable: true
                                        type: array
                                        x-kubernetes-list-type: atomic
                                    required:
                                    - name
                                    type: object
                                    x-kubernetes-preserve-unknown-fields: true
                                    x-kubernetes-validations:
                                    - message: has an unknown field, or a field without
                                        a value; its fields are name, values, notValues
                                      rule: 'size(dyn(self)) == (has(self.name) ? 1 :
                                        0) + (has(self.values) ? 1 : 0) + (has(self.notValues)
                                        ? 1 : 0)'
                                    - message: needs values or notValues
                                      rule: has(self.values) || has(self.notValues)
                                  maxItems: 16
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                hosts:
                                  description: For a Gateway, the requested host names.
                                    A leading *. matches one or more labels.
                                  items:
                                    maxLength: 253
                                    pattern: ^(\*\.)?[A-Za-z0-9-]{1,63}(\.[A-Za-z0-9-]{1,63})*\.?$
                                    type: string
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                identities:
                                  description: The callers' SPIFFE IDs. The wildcard *
                                    matches any characters.
                                  items:
                                    maxLength: 2048
                                    pattern: ^(spiffe://[A-Za-z0-9._/*-]|\*)[A-Za-z0-9._/*-]*$
                                    type: string
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                methods:
                                  description: The request's method, such as GET.
                                  items:
                                    maxLength: 32
                                    pattern: ^[A-Z][A-Z_-]*$
                                    type: string
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                namespaces:
                                  description: The callers' namespaces.
                                  items:
                                    maxLength: 63
                                    pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                    type: string
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                paths:
                                  description: 'The request''s path: exact, a prefix such
                                    as /public/* or /admin*, a suffix such as *.js, or
                                    a template in which {*} is one segment and {**} several.
                                    For gRPC, /package.Service/Method or /package.Service/*.'
                                  items:
                                    maxLength: 1024
                                    minLength: 1
                                    pattern: ^(\*(([A-Za-z0-9_~!$&'()+,=:@-]|[^\x00-\x7f]|%[89A-Fa-f][0-9A-Fa-f])|\.)*)?(/(\.*([A-Za-z0-9_~!$&'()+,=:@-]|[^\x00-\x7f]|%[89A-Fa-f][0-9A-Fa-f])(([A-Za-z0-9_~!$&'()+,=:@-]|[^\x00-\x7f]|%[89A-Fa-f][0-9A-Fa-f])|\.)*|\{\*\*?\}))*(/|/\.*\*|\*)?$
                                    type: string
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                ports:
                                  description: Ports of the called pod or of the Gateway.
                                    A port that you list here accepts only HTTP.
                                  items:
                                    format: int32
                                    maximum: 65535
                                    minimum: 1
                                    type: integer
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                              type: object
                              x-kubernetes-preserve-unknown-fields: true
                              x-kubernetes-validations:
                              - message: has an unknown field, or a field without a value;
                                  its fields are identities, clusters, namespaces, ports,
                                  hosts, addresses, methods, paths, headers
                                rule: 'size(dyn(self)) == (has(self.identities) ? 1 :
                                  0) + (has(self.clusters) ? 1 : 0) + (has(self.namespaces)
                                  ? 1 : 0) + (has(self.ports) ? 1 : 0) + (has(self.hosts)
                                  ? 1 : 0) + (has(self.addresses) ? 1 : 0) + (has(self.methods)
                                  ? 1 : 0) + (has(self.paths) ? 1 : 0) + (has(self.headers)
                                  ? 1 : 0)'
                            identities:
                              description: The callers' SPIFFE IDs. The wildcard * matches
                                any characters.
                              items:
                                maxLength: 2048
                                pattern: ^(spiffe://[A-Za-z0-9._/*-]|\*)[A-Za-z0-9._/*-]*$
                                type: string
                              maxItems: 64
                              minItems: 1
                              nullable: true
                              type: array
                              x-kubernetes-list-type: atomic
                            namespaces:
                              description: The callers' namespaces.
                              items:
                                maxLength: 63
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                type: string
                              maxItems: 64
                              minItems: 1
                              nullable: true
                              type: array
                              x-kubernetes-list-type: atomic
                            ports:
                              description: Ports of the called pod or of the Gateway.
                              items:
                                format: int32
                                maximum: 65535
                                minimum: 1
                                type: integer
                              maxItems: 64
                              minItems: 1
                              nullable: true
                              type: array
                              x-kubernetes-list-type: atomic
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                          x-kubernetes-validations:
                          - message: has an unknown field, or a field without a value;
                              its fields are identities, clusters, namespaces, ports,
                              hosts, addresses, http, except, exceptAny
                            rule: 'size(dyn(self)) == (has(self.identities) ? 1 : 0) +
                              (has(self.clusters) ? 1 : 0) + (has(self.namespaces) ? 1
                              : 0) + (has(self.ports) ? 1 : 0) + (has(self.hosts) ? 1
                              : 0) + (has(self.addresses) ? 1 : 0) + (has(self.http) ?
                              1 : 0) + (has(self.except) ? 1 : 0) + (has(self.exceptAny)
                              ? 1 : 0)'
                          - message: 'needs either http, or any of identities, clusters,
                              namespaces, ports, hosts and addresses; a deny for every
                              caller has identities: ["*"]'
                            rule: has(self.http) != (has(self.identities) || has(self.clusters)
                              || has(self.namespaces) || has(self.ports) || has(self.hosts)
                              || has(self.addresses))
                          - message: except is beside exceptAny; make it an item of exceptAny
                            rule: '!(has(self.except) && has(self.exceptAny))'
                          - message: an exception with methods, paths or a token needs
                              deny.http
                            rule: has(self.http) || !(has(self.except) && (has(self.except.methods)
                              || has(self.except.paths) || has(self.except.headers) ||
                              has(self.except.token)) || has(self.exceptAny) && self.exceptAny.exists(e,
                              has(e.methods) || has(e.paths) || has(e.headers) || has(e.token)))
                          - message: http needs methods or paths, unless an exception
                              has methods, paths or a token
                            rule: '!has(self.http) || has(self.http.methods) || has(self.http.paths)
                              || has(self.http.headers) || has(self.except) && (has(self.except.methods)
                              || has(self.except.paths) || has(self.except.headers) ||
                              has(self.except.token)) || has(self.exceptAny) && self.exceptAny.exists(e,
                              has(e.methods) || has(e.paths) || has(e.headers) || has(e.token))'
                        hosts:
                          description: For a Gateway, the requested host names. A leading
                            *. matches one or more labels.
                          items:
                            maxLength: 253
                            pattern: ^(\*\.)?[A-Za-z0-9-]{1,63}(\.[A-Za-z0-9-]{1,63})*\.?$
                            type: string
                          maxItems: 64
                          minItems: 1
                          nullable: true
                          type: array
                          x-kubernetes-list-type: atomic
                        http:
                          description: A rule for HTTP and gRPC requests. A request matches
                            the rule if it matches at least one item in each list that
                            the rule sets.
                          nullable: true
                          properties:
                            addresses:
                              description: For a Gateway, the clients' addresses as CIDR
                                ranges.
                              items:
                                format: cidr
                                maxLength: 49
                                type: string
                              maxItems: 64
                              minItems: 1
                              nullable: true
                              type: array
                              x-kubernetes-list-type: atomic
                            authorizer:
                              description: A service that decides about each matching
                                request, with Envoy's external authorization protocol
                                (ext_authz).
                              nullable: true
                              properties:
                                admitStatuses:
                                  description: For an HTTP authorizer, the statuses that
                                    admit a request. The default is only 200.
                                  items:
                                    format: int32
                                    maximum: 299
                                    minimum: 200
                                    type: integer
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                clientHeaders:
                                  description: The headers that are copied from an allowing
                                    response to the client's response, such as Set-Cookie.
                                  items:
                                    description: Host, sealane-client-id, and framing
                                      and connection headers cannot be listed.
                                    maxLength: 256
                                    pattern: ^([A-Za-z0-9._-]+|\*)$
                                    type: string
                                    x-kubernetes-validations:
                                    - message: Host, sealane-client-id, and framing and
                                        connection headers cannot be listed
                                      rule: '!(self.lowerAscii() in [''connection'', ''content-length'',
                                        ''expect'', ''host'', ''http2-settings'', ''keep-alive'',
                                        ''proxy-connection'', ''te'', ''trailer'', ''transfer-encoding'',
                                        ''upgrade'', ''sealane-client-id''])'
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                kind:
                                  description: The service's kind. The default is Service.
                                    Pod means a loopback port of the protected pod, without
                                    a service.
                                  enum:
                                  - Service
                                  - ServiceImport
                                  - Pod
                                  nullable: true
                                  type: string
                                namespace:
                                  description: The service's namespace. The default is
                                    the policy's.
                                  maxLength: 63
                                  nullable: true
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                  type: string
                                path:
                                  description: For an HTTP authorizer, the path of every
                                    check, such as /oauth2/auth. The request's path is
                                    then in X-Forwarded-Uri.
                                  maxLength: 1024
                                  minLength: 1
                                  nullable: true
                                  pattern: ^(/\.*[A-Za-z0-9_~!$&'()+,=:@-][A-Za-z0-9._~!$&'()+,=:@-]*)*/?$
                                  type: string
                                pathPrefix:
                                  description: For an HTTP authorizer, a prefix such as
                                    /check. The proxy prepends it to the request's path
                                    when it calls the authorizer. Up to 1024 bytes.
                                  maxLength: 1024
                                  minLength: 1
                                  nullable: true
                                  pattern: ^(/\.*[A-Za-z0-9_~!$&'()+,=:@-][A-Za-z0-9._~!$&'()+,=:@-]*)*/?$
                                  type: string
                                port:
                                  description: The service's port.
                                  format: int32
                                  maximum: 65535
                                  minimum: 1
                                  type: integer
                                protocol:
                                  description: The authorizer's protocol.
                                  enum:
                                  - GRPC
                                  - HTTP
                                  maxLength: 4
                                  type: string
                                requestHeaders:
                                  description: The headers that the authorizer gets besides
                                    Host and Authorization. The default is none for HTTP,
                                    and all for GRPC.
                                  items:
                                    description: Host, sealane-client-id, and framing
                                      and connection headers cannot be listed.
                                    maxLength: 256
                                    pattern: ^([A-Za-z0-9._-]+|\*)$
                                    type: string
                                    x-kubernetes-validations:
                                    - message: Host, sealane-client-id, and framing and
                                        connection headers cannot be listed
                                      rule: '!(self.lowerAscii() in [''connection'', ''content-length'',
                                        ''expect'', ''host'', ''http2-settings'', ''keep-alive'',
                                        ''proxy-connection'', ''te'', ''trailer'', ''transfer-encoding'',
                                        ''upgrade'', ''sealane-client-id''])'
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                responseHeaders:
                                  description: The headers that are copied from the authorizer's
                                    response to a request that it allows. If the client
                                    sends these headers itself, its values are always
                                    removed. For GRPC, * lets the authorizer replace any
                                    other header.
                                  items:
                                    description: Host, sealane-client-id, and framing
                                      and connection headers cannot be listed.
                                    maxLength: 256
                                    pattern: ^([A-Za-z0-9._-]+|\*)$
                                    type: string
                                    x-kubernetes-validations:
                                    - message: Host, sealane-client-id, and framing and
                                        connection headers cannot be listed
                                      rule: '!(self.lowerAscii() in [''connection'', ''content-length'',
                                        ''expect'', ''host'', ''http2-settings'', ''keep-alive'',
                                        ''proxy-connection'', ''te'', ''trailer'', ''transfer-encoding'',
                                        ''upgrade'', ''sealane-client-id''])'
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                service:
                                  description: The name of the Service or ServiceImport.
                                  maxLength: 63
                                  nullable: true
                                  pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                  type: string
                                timeout:
                                  description: The timeout for one call to the authorizer,
                                    from 1ms to 10s. The default is 1s.
                                  maxLength: 16
                                  nullable: true
                                  pattern: ^([0-9]{1,5}m?s){1,2}$
                                  type: string
                                  x-kubernetes-validations:
                                  - message: must be from 1ms to 10s
                                    rule: duration(self) > duration('0s') && duration(self)
                                      <= duration('10s')
                              required:
                              - port
                              - protocol
                              type: object
                              x-kubernetes-preserve-unknown-fields: true
                              x-kubernetes-validations:
                              - message: has an unknown field, or a field without a value;
                                  its fields are service, namespace, kind, port, protocol,
                                  timeout, pathPrefix, requestHeaders, responseHeaders,
                                  path, admitStatuses, clientHeaders
                                rule: 'size(dyn(self)) == (has(self.service) ? 1 : 0)
                                  + (has(self.__namespace__) ? 1 : 0) + (has(self.kind)
                                  ? 1 : 0) + (has(self.port) ? 1 : 0) + (has(self.protocol)
                                  ? 1 : 0) + (has(self.timeout) ? 1 : 0) + (has(self.pathPrefix)
                                  ? 1 : 0) + (has(self.requestHeaders) ? 1 : 0) + (has(self.responseHeaders)
                                  ? 1 : 0) + (has(self.path) ? 1 : 0) + (has(self.admitStatuses)
                                  ? 1 : 0) + (has(self.clientHeaders) ? 1 : 0)'
                              - message: needs either service, or the kind Pod
                                rule: has(self.service) != (has(self.kind) && self.kind
                                  == 'Pod')
                              - message: pathPrefix is only for the protocol HTTP
                                rule: '!has(self.pathPrefix) || self.protocol == ''HTTP'''
                            clusters:
                              description: The callers' clusters.
                              items:
                                maxLength: 63
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                type: string
                              maxItems: 64
                              minItems: 1
                              nullable: true
                              type: array
                              x-kubernetes-list-type: atomic
                            headers:
                              description: Conditions on request headers, which must all
                                hold. In a value, * matches any characters.
                              items:
                                properties:
                                  name:
                                    description: The header's name.
                                    maxLength: 256
                                    pattern: ^[A-Za-z0-9._-]+$
                                    type: string
                                  notValues:
                                    description: The header must be absent, or have none
                                      of these values.
                                    items:
                                      maxLength: 512
                                      minLength: 1
                                      type: string
                                    maxItems: 64
                                    minItems: 1
                                    nullable: true
                                    type: array
                                    x-kubernetes-list-type: atomic
                                  values:
                                    description: The header must have one of these values.
                                    items:
                                      maxLength: 512
                                      minLength: 1
                                      type: string
                                    maxItems: 64
                                    minItems: 1
                                    nullable: true
                                    type: array
                                    x-kubernetes-list-type: atomic
                                required:
                                - name
                                type: object
                                x-kubernetes-preserve-unknown-fields: true
                                x-kubernetes-validations:
                                - message: has an unknown field, or a field without a
                                    value; its fields are name, values, notValues
                                  rule: 'size(dyn(self)) == (has(self.name) ? 1 : 0) +
                                    (has(self.values) ? 1 : 0) + (has(self.notValues)
                                    ? 1 : 0)'
                                - message: needs values or notValues
                                  rule: has(self.values) || has(self.notValues)
                              maxItems: 16
                              minItems: 1
                              nullable: true
                              type: array
                              x-kubernetes-list-type: atomic
                            hosts:
                              description: For a Gateway, the requested host names. A
                                leading *. matches one or more labels.
                              items:
                                maxLength: 253
                                pattern: ^(\*\.)?[A-Za-z0-9-]{1,63}(\.[A-Za-z0-9-]{1,63})*\.?$
                                type: string
                              maxItems: 64
                              minItems: 1
                              nullable: true
                              type: array
                              x-kubernetes-list-type: atomic
                            identities:
                              description: The callers' SPIFFE IDs. The wildcard * matches
                                any characters.
                              items:
                                maxLength: 2048
                                pattern: ^(spiffe://[A-Za-z0-9._/*-]|\*)[A-Za-z0-9._/*-]*$
                                type: string
                              maxItems: 64
                              minItems: 1
                              nullable: true
                              type: array
                              x-kubernetes-list-type: atomic
                            methods:
                              description: The request's method, such as GET.
                              items:
                                maxLength: 32
                                pattern: ^[A-Z][A-Z_-]*$
                                type: string
                              maxItems: 64
                              minItems: 1
                              nullable: true
                              type: array
                              x-kubernetes-list-type: atomic
                            namespaces:
                              description: The callers' namespaces.
                              items:
                                maxLength: 63
                                pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                                type: string
                              maxItems: 64
                              minItems: 1
                              nullable: true
                              type: array
                              x-kubernetes-list-type: atomic
                            paths:
                              description: 'The request''s path: exact, a prefix such
                                as /public/* or /admin*, a suffix such as *.js, or a template
                                in which {*} is one segment and {**} several. For gRPC,
                                /package.Service/Method or /package.Service/*.'
                              items:
                                maxLength: 1024
                                minLength: 1
                                pattern: ^(\*(([A-Za-z0-9_~!$&'()+,=:@-]|[^\x00-\x7f]|%[89A-Fa-f][0-9A-Fa-f])|\.)*)?(/(\.*([A-Za-z0-9_~!$&'()+,=:@-]|[^\x00-\x7f]|%[89A-Fa-f][0-9A-Fa-f])(([A-Za-z0-9_~!$&'()+,=:@-]|[^\x00-\x7f]|%[89A-Fa-f][0-9A-Fa-f])|\.)*|\{\*\*?\}))*(/|/\.*\*|\*)?$
                                type: string
                              maxItems: 64
                              minItems: 1
                              nullable: true
                              type: array
                              x-kubernetes-list-type: atomic
                            ports:
                              description: Ports of the called pod or of the Gateway.
                                A port that you list here accepts only HTTP.
                              items:
                                format: int32
                                maximum: 65535
                                minimum: 1
                                type: integer
                              maxItems: 64
                              minItems: 1
                              nullable: true
                              type: array
                              x-kubernetes-list-type: atomic
                            token:
                              description: The JSON Web Token (JWT) that a request needs.
                                The token rules of one policy may use at most 16 different
                                sources of signing keys.
                              nullable: true
                              properties:
                                allowPlaintextJwks:
                                  description: Whether jwksUri, or the issuer for discovery,
                                    may be the http URL of a Service of this cluster.
                                  nullable: true
                                  type: boolean
                                anyAudience:
                                  description: Whether the claim aud is not checked. Then
                                    require another claim, such as client_id.
                                  nullable: true
                                  type: boolean
                                audiences:
                                  description: The accepted values of the claim aud, each
                                    up to 512 bytes.
                                  items:
                                    maxLength: 512
                                    minLength: 1
                                    type: string
                                  maxItems: 64
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                caBundle:
                                  description: The CA certificates of the server from
                                    which the issuer's keys are fetched, as PEM. Up to
                                    16 certificates and 64 KiB.
                                  maxLength: 65536
                                  nullable: true
                                  pattern: '-----END CERTIFICATE-----\s*$'
                                  type: string
                                claimHeaders:
                                  additionalProperties:
                                    maxLength: 512
                                    minLength: 1
                                    type: string
                                  description: The request headers that get the value
                                    of a claim, as header and claim. A client cannot set
                                    them.
                                  maxProperties: 16
                                  minProperties: 1
                                  nullable: true
                                  type: object
                                claims:
                                  additionalProperties:
                                    items:
                                      maxLength: 512
                                      minLength: 1
                                      type: string
                                    maxItems: 64
                                    minItems: 1
                                    nullable: true
                                    type: array
                                    x-kubernetes-list-type: atomic
                                  description: Each listed claim must have one of the
                                    values listed for it (up to 64 strings of up to 512
                                    bytes). Use dots to name a nested claim. Quote numbers
                                    and booleans.
                                  maxProperties: 16
                                  minProperties: 1
                                  nullable: true
                                  type: object
                                  x-kubernetes-validations:
                                  - message: a claim has no value
                                    rule: self.all(name, dyn(self[name]) != null)
                                clusterKeys:
                                  description: Whether the keys are those of this cluster's
                                    API server, which signs ServiceAccount tokens.
                                  nullable: true
                                  type: boolean
                                from:
                                  description: Where a request has its token. The default
                                    is the bearer token of the header Authorization.
                                  items:
                                    properties:
                                      cookie:
                                        description: The name of a cookie.
                                        maxLength: 512
                                        minLength: 1
                                        nullable: true
                                        type: string
                                      header:
                                        description: The name of a header.
                                        maxLength: 256
                                        nullable: true
                                        pattern: ^[A-Za-z0-9._-]+$
                                        type: string
                                      prefix:
                                        description: The text before the token in the
                                          header. For Authorization, the default is Bearer
                                          and a space.
                                        maxLength: 512
                                        minLength: 1
                                        nullable: true
                                        type: string
                                      queryParameter:
                                        description: The name of a query parameter.
                                        maxLength: 512
                                        minLength: 1
                                        nullable: true
                                        type: string
                                    type: object
                                    x-kubernetes-preserve-unknown-fields: true
                                    x-kubernetes-validations:
                                    - message: has an unknown field, or a field without
                                        a value; its fields are header, prefix, cookie,
                                        queryParameter
                                      rule: 'size(dyn(self)) == (has(self.header) ? 1
                                        : 0) + (has(self.prefix) ? 1 : 0) + (has(self.cookie)
                                        ? 1 : 0) + (has(self.queryParameter) ? 1 : 0)'
                                    - message: must have exactly one of header, cookie
                                        and queryParameter; only a header has a prefix
                                      rule: 'has(self.header) ? !has(self.cookie) && !has(self.queryParameter)
                                        : size(dyn(self)) == 1 && !has(self.prefix)'
                                  maxItems: 16
                                  minItems: 1
                                  nullable: true
                                  type: array
                                  x-kubernetes-list-type: atomic
                                fromAuthorizer:
                                  description: Whether the token may be in a header that
                                    the request's authorizer sets. The authorizer is then
                                    asked first.
                                  nullable: true
                                  type: boolean
                                issuer:
                                  description: The exact value of the claim iss, up to
                                    2048 bytes. If neither jwksUri nor jwks is set, it
                                    must be an https URL for OIDC discovery.
                                  maxLength: 2048
                                  minLength: 1
                                  type: string
                                jwks:
                                  description: The issuer's key set as JSON, instead of
                                    discovery. Up to 64 keys and 256 KiB.
                                  maxLength: 262144
                                  minLength: 1
                                  nullable: true
                                  type: string
                                jwksUri:
                                  description: The https URL of the issuer's key set,
                                    instead of discovery. Up to 2048 bytes.
                                  maxLength: 2048
                                  nullable: true
                                  pattern: ^https?://[^\s/?#@]+([/?][^\s#]*)?$
                                  type: string
                                optional:
                                  description: Whether a request without a token passes
                                    too. One with an invalid token does not.
                                  nullable: true
                                  type: boolean
                                payloadHeader:
                                  description: The request header that gets the token's
                                    payload in base64url. A client cannot set it.
                                  maxLength: 256
                                  nullable: true
                                  pattern: ^[A-Za-z0-9._-]+$
                                  type: string
                              required:
                              - issuer
                              type: object
                              x-kubernetes-preserve-unknown-fields: true
                              x-kubernetes-validations:
                              - message: has an unknown field, or a field without a value;
                                  its fields are issuer, audiences, claims, jwksUri, jwks,
                                  caBundle, anyAudience, optional, from, fromAuthorizer,
                                  claimHeaders, payloadHeader, clusterKeys, allowPlaintextJwks
                                rule: 'size(dyn(self)) == (has(self.issuer) ? 1 : 0) +
                                  (has(self.audiences) ? 1 : 0) + (has(self.claims) ?
                                  1 : 0) + (has(self.jwksUri) ? 1 : 0) + (has(self.jwks)
                                  ? 1 : 0) + (has(self.caBundle) ? 1 : 0) + (has(self.anyAudience)
                                  ? 1 : 0) + (has(self.optional) ? 1 : 0) + (has(self.from)
                                  ? 1 : 0) + (has(self.fromAuthorizer) ? 1 : 0) + (has(self.claimHeaders)
                                  ? 1 : 0) + (has(self.payloadHeader) ? 1 : 0) + (has(self.clusterKeys)
                                  ? 1 : 0) + (has(self.allowPlaintextJwks) ? 1 : 0)'
                              - message: needs either audiences or anyAudience
                                rule: has(self.audiences) != (has(self.anyAudience) &&
                                  self.anyAudience)
                              - message: jwksUri must be an https URL, unless allowPlaintextJwks
                                  is set
                                rule: '!has(self.jwksUri) || self.jwksUri.startsWith(''https://'')
                                  || has(self.allowPlaintextJwks) && self.allowPlaintextJwks'
                              - message: jwks needs no server; remove it, or jwksUri and
                                  caBundle
                                rule: '!has(self.jwks) || !(has(self.jwksUri) || has(self.caBundle))'
                              - message: issuer must be an https URL for OIDC discovery;
                                  for another issuer, set jwksUri or jwks
                                rule: has(self.jwks) || has(self.jwksUri) || has(self.clusterKeys)
                                  || has(self.allowPlaintextJwks) || self.issuer.startsWith('https://')
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                          x-kubernetes-validations:
                          - message: has an unknown field, or a field without a value;
                              its fields are identities, clusters, namespaces, ports,
                              hosts, addresses, methods, paths, headers, token, authorizer
                            rule: 'size(dyn(self)) == (has(self.identities) ? 1 : 0) +
                              (has(self.clusters) ? 1 : 0) + (has(self.namespaces) ? 1
                              : 0) + (has(self.ports) ? 1 : 0) + (has(self.hosts) ? 1
                              : 0) + (has(self.addresses) ? 1 : 0) + (has(self.methods)
                              ? 1 : 0) + (has(self.paths) ? 1 : 0) + (has(self.headers)
                              ? 1 : 0) + (has(self.token) ? 1 : 0) + (has(self.authorizer)
                              ? 1 : 0)'
                          - message: needs methods or paths, or headers, a token or an
                              authorizer
                            rule: has(self.methods) || has(self.paths) || has(self.headers)
                              || has(self.token) || has(self.authorizer)
                        identities:
                          description: The callers' SPIFFE IDs. The wildcard * matches
                            any characters.
                          items:
                            maxLength: 2048
                            pattern: ^(spiffe://[A-Za-z0-9._/*-]|\*)[A-Za-z0-9._/*-]*$
                            type: string
                            x-kubernetes-validations:
                            - message: must be a SPIFFE ID such as spiffe://east.example/ns/shop/sa/web,
                                or a pattern such as */ns/shop/sa/*
                              rule: self.startsWith('spiffe://') || self.startsWith('*')
                          maxItems: 64
                          minItems: 1
                          nullable: true
                          type: array
                          x-kubernetes-list-type: atomic
                        namespaces:
                          description: The callers' namespaces.
                          items:
                            maxLength: 63
                            pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                            type: string
                          maxItems: 64
                          minItems: 1
                          nullable: true
                          type: array
                          x-kubernetes-list-type: atomic
                        ports:
                          description: Ports of the called pod or of the Gateway.
                          items:
                            format: int32
                            maximum: 65535
                            minimum: 1
                            type: integer
                          maxItems: 64
                          minItems: 1
                          nullable: true
                          type: array
                          x-kubernetes-list-type: atomic
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                      x-kubernetes-validations:
                      - message: has an unknown field, or a field without a value; its
                          fields are identities, clusters, namespaces, ports, hosts, addresses,
                          http, deny
                        rule: 'size(dyn(self)) == (has(self.identities) ? 1 : 0) + (has(self.clusters)
                          ? 1 : 0) + (has(self.namespaces) ? 1 : 0) + (has(self.ports)
                          ? 1 : 0) + (has(self.hosts) ? 1 : 0) + (has(self.addresses)
                          ? 1 : 0) + (has(self.http) ? 1 : 0) + (has(self.deny) ? 1 :
                          0)'
                      - message: http must be the only field of its rule; move the other
                          fields into it
                        rule: '!has(self.http) || size(dyn(self)) == 1'
                      - message: deny must be the only field of its rule; move the other
                          fields into it
                        rule: '!has(self.deny) || size(dyn(self)) == 1'
                      - message: 'a rule must say whom it admits; a rule for every caller
                          is identities: ["*"]'
                        rule: has(self.identities) || has(self.clusters) || has(self.namespaces)
                          || has(self.ports) || has(self.hosts) || has(self.addresses)
                          || has(self.http) || has(self.deny)
                    maxItems: 64
                    nullable: true
                    type: array
                    x-kubernetes-list-type: atomic
                    x-kubernetes-validations:
                    - message: an update cannot empty rules that have a deny; to remove
                        the deny, delete the policy
                      rule: size(self) > 0 || !oldSelf.exists(rule, has(rule.deny))
                  targetRef:
                    description: A Gateway, an HTTPRoute, a GRPCRoute or a ForeignService
                      of the type External in the policy's namespace. The policy then
                      applies to this target instead of pods.
                    nullable: true
                    properties:
                      group:
                        description: The API group. It may be omitted.
                        enum:
                        - gateway.networking.k8s.io
                        - sealane.dev
                        type: string
                      kind:
                        description: The kind of the target.
                        enum:
                        - Gateway
                        - HTTPRoute
                        - GRPCRoute
                        - ForeignService
                        type: string
                      name:
                        description: The target's name.
                        maxLength: 253
                        pattern: ^[a-z0-9.-]+$
                        type: string
                      sectionName:
                        description: The name of one rule of the route.
                        maxLength: 253
                        minLength: 1
                        nullable: true
                        type: string
                    required:
                    - kind
                    - name
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    x-kubernetes-validations:
                    - message: has an unknown field, or a field without a value; its fields
                        are group, kind, name, sectionName
                      rule: 'size(dyn(self)) == (has(self.group) ? 1 : 0) + (has(self.kind)
                        ? 1 : 0) + (has(self.name) ? 1 : 0) + (has(self.sectionName) ?
                        1 : 0)'
                    - message: only a route has a sectionName; name hosts or ports in
                        the rules
                      rule: '!has(self.sectionName) || self.kind.endsWith(''Route'')'
                type: object
                x-kubernetes-preserve-unknown-fields: true
                x-kubernetes-validations:
                - message: has an unknown field, or a field without a value; its fields
                    are podSelector, mode, mtls, rules, targetRef
                  rule: 'size(dyn(self)) == (has(self.podSelector) ? 1 : 0) + (has(self.mode)
                    ? 1 : 0) + (has(self.mtls) ? 1 : 0) + (has(self.rules) ? 1 : 0) +
                    (has(self.targetRef) ? 1 : 0)'
                - message: an update cannot add or remove spec.targetRef; create a new
                    policy and delete this one
                  rule: has(self.targetRef) == has(oldSelf.targetRef)
                - message: a policy with targetRef needs rules, and has neither podSelector
                    nor mtls
                  rule: '!has(self.targetRef) || has(self.rules) && !has(self.podSelector)
                    && !has(self.mtls)'
                - message: an http rule for pods needs ports
                  rule: has(self.targetRef) || !has(self.rules) || !self.rules.exists(r,
                    has(r.http) && !has(r.http.ports) || has(r.deny) && has(r.deny.http)
                    && !has(r.deny.http.ports))
                - message: hosts and addresses need spec.targetRef with a Gateway
                  rule: has(self.targetRef) && self.targetRef.kind != 'ForeignService'
                    || !has(self.rules) || !self.rules.exists(r, has(r.hosts) || has(r.addresses)
                    || has(r.http) && (has(r.http.hosts) || has(r.http.addresses)) ||
                    has(r.deny) && (has(r.deny.hosts) || has(r.deny.addresses) || has(r.deny.http)
                    && (has(r.deny.http.hosts) || has(r.deny.http.addresses)) || has(r.deny.except)
                    && (has(r.deny.except.hosts) || has(r.deny.except.addresses)) || has(r.deny.exceptAny)
                    && r.deny.exceptAny.exists(e, has(e.hosts) || has(e.addresses))))
                - message: a Gateway's client has no identity, cluster or namespace; use
                    addresses or a token
                  rule: '!has(self.targetRef) || self.targetRef.kind == ''ForeignService''
                    || !has(self.rules) || !self.rules.exists(r, has(r.identities) ||
                    has(r.clusters) || has(r.namespaces) || has(r.http) && (has(r.http.identities)
                    || has(r.http.clusters) || has(r.http.namespaces)) || has(r.deny)
                    && (has(r.deny.identities) || has(r.deny.clusters) || has(r.deny.namespaces)
                    || has(r.deny.http) && (has(r.deny.http.identities) || has(r.deny.http.clusters)
                    || has(r.deny.http.namespaces)) || has(r.deny.except) && (has(r.deny.except.identities)
                    || has(r.deny.except.clusters) || has(r.deny.except.namespaces)) ||
                    has(r.deny.exceptAny) && r.deny.exceptAny.exists(e, has(e.identities)
                    || has(e.clusters) || has(e.namespaces))))'
                - message: 'an update cannot remove spec.rules; a rule for every caller
                    is identities: ["*"]'
                  rule: '!has(oldSelf.rules) || has(self.rules)'
                - message: 'an update cannot remove spec.mtls: Strict; set it to Permissive
                    first'
                  rule: '!has(oldSelf.mtls) || oldSelf.mtls != ''Strict'' || has(self.mtls)'
                - message: an update cannot empty spec.podSelector; to select all pods,
                    create a new policy and delete this one
                  rule: '!has(oldSelf.podSelector) || !(has(oldSelf.podSelector.matchLabels)
                    && size(oldSelf.podSelector.matchLabels) > 0 || has(oldSelf.podSelector.matchExpressions)
                    && size(oldSelf.podSelector.matchExpressions) > 0) || has(self.podSelector)
                    && (has(self.podSelector.matchLabels) && size(self.podSelector.matchLabels)
                    > 0 || has(self.podSelector.matchExpressions) && size(self.podSelector.matchExpressions)
                    > 0)'
              status:
                description: The policy's status. The agent writes it.
                properties:
                  conditions:
                    description: The current conditions, one per type.
                    items:
                      properties:
                        lastTransitionTime:
                          description: When the status last changed.
                          format: date-time
                          type: string
                        message:
                          description: A human-readable message.
                          maxLength: 32768
                          type: string
                        observedGeneration:
                          description: The object's generation that the condition refers
                            to.
                          format: int64
                          minimum: 0
                          type: integer
                        reason:
                          description: A machine-readable reason, or several separated
                            by commas.
                          maxLength: 1024
                          minLength: 1
                          type: string
                        status:
                          description: The condition's status.
                          enum:
                          - "True"
                          - "False"
                          - Unknown
                          type: string
                        type:
                          description: The condition type (Accepted, Enforced, ResolvedRefs,
                            CallersRefused, Shadowed).
                          maxLength: 316
                          type: string
                      required:
                      - lastTransitionTime
                      - message
                      - reason
                      - status
                      - type
                      type: object
                    type: array
                    x-kubernetes-list-map-keys:
                    - type
                    x-kubernetes-list-type: map
                type: object
            type: object
            x-kubernetes-preserve-unknown-fields: true
            x-kubernetes-validations:
            - message: has an unknown field, or a field without a value; the top-level
                fields are apiVersion, kind, metadata, spec, status
              rule: 'size(dyn(self)) == (has(self.apiVersion) ? 1 : 0) + (has(self.kind)
                ? 1 : 0) + (has(self.metadata) ? 1 : 0) + (has(self.spec) ? 1 : 0) + (has(self.status)
                ? 1 : 0)'
            - message: spec is missing or has no value; to admit every caller, delete
                the policy
              rule: '!has(oldSelf.spec) || has(self.spec)'
        served: true
        storage: true
        subresources:
          status: {}
  admissions.yaml: |-
    apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata:
      annotations:
        argocd.argoproj.io/sync-options: Prune=false,Delete=false
        helm.sh/resource-policy: keep
        kustomize.toolkit.fluxcd.io/prune: disabled
      labels:
        app.kubernetes.io/instance: sealane
        app.kubernetes.io/managed-by: Helm
        app.kubernetes.io/name: sealane-crds
        app.kubernetes.io/part-of: sealane
        app.kubernetes.io/version: 0.5.0
        helm.sh/chart: sealane-crds-0.5.0
      name: admissions.sealane.dev
    spec:
      group: sealane.dev
      names:
        kind: Admission
        listKind: AdmissionList
        plural: admissions
        singular: admission
      scope: Namespaced
      versions:
      - additionalPrinterColumns:
        - description: Whether the cluster may join.
          jsonPath: .status.conditions[?(@.type=="Accepted")].status
          name: Accepted
          type: string
        - description: The issuer of the cluster's tokens.
          jsonPath: .spec.issuer
          name: Issuer
          type: string
        - jsonPath: .metadata.creationTimestamp
          name: Age
          type: date
        name: v1alpha1
        schema:
          openAPIV3Schema:
            description: An Admission allows one cluster to join the federation. Name
              the Admission after that cluster, and create it in the namespace of the
              federation servers. To join, the cluster's agent authenticates with its
              Kubernetes ServiceAccount token. Deleting the Admission prevents further
              joins, but does not remove a cluster that has joined.
            properties:
              apiVersion:
                type: string
              kind:
                type: string
              metadata:
                type: object
              spec:
                description: The tokens with which the cluster may join, its grants, and
                  whether it is drained.
                properties:
                  drained:
                    description: Whether the cluster is drained, so that calls go to other
                      exporters. The cluster joins in this state. A member is drained
                      or undrained when the value changes, so the field does not undo
                      a later `sealane cluster undrain`.
                    nullable: true
                    type: boolean
                  exports:
                    description: Patterns for the namespaces from which the cluster may
                      export services. The default is all but kube-* and sealane-system.
                      A cluster keeps the patterns that were set when it joined.
                    items:
                      maxLength: 64
                      minLength: 1
                      type: string
                    maxItems: 64
                    nullable: true
                    type: array
                    x-kubernetes-list-type: atomic
                  identities:
                    description: Patterns for the namespaces whose identities other clusters
                      accept from this cluster. The default is all. A cluster keeps the
                      patterns that were set when it joined.
                    items:
                      maxLength: 64
                      minLength: 1
                      type: string
                    maxItems: 64
                    nullable: true
                    type: array
                    x-kubernetes-list-type: atomic
                  imports:
                    description: Patterns for the namespaces into which the cluster may
                      import services. The default is all. A cluster keeps the patterns
                      that were set when it joined.
                    items:
                      maxLength: 64
                      minLength: 1
                      type: string
                    maxItems: 64
                    nullable: true
                    type: array
                    x-kubernetes-list-type: atomic
                  issuer:
                    description: The OIDC issuer of the tokens. Without jwks it must be
                      an https URL where the servers can fetch the issuer's keys.
                    maxLength: 2048
                    minLength: 1
                    nullable: true
                    type: string
                  jwks:
                    description: The issuer's public keys, as the cluster's API server
                      shows them at /openid/v1/jwks.
                    maxLength: 65536
                    minLength: 1
                    nullable: true
                    type: string
                  removed:
                    description: 'Removes the cluster from the federation, as `sealane
                      cluster remove` does: the other clusters lose its services, and
                      the removed cluster cannot join again.'
                    nullable: true
                    type: boolean
                  subject:
                    default: system:serviceaccount:sealane-system:sealane-agent
                    description: The subject that the tokens must have, which is the ServiceAccount
                      of the cluster's agent.
                    maxLength: 512
                    minLength: 1
                    nullable: true
                    type: string
                type: object
                x-kubernetes-preserve-unknown-fields: true
                x-kubernetes-validations:
                - message: has an unknown field, or a field without a value; its fields
                    are issuer, jwks, subject, exports, imports, identities, drained,
                    removed
                  rule: 'size(dyn(self)) == (has(self.issuer) ? 1 : 0) + (has(self.jwks)
                    ? 1 : 0) + (has(self.subject) ? 1 : 0) + (has(self.exports) ? 1 :
                    0) + (has(self.imports) ? 1 : 0) + (has(self.identities) ? 1 : 0)
                    + (has(self.drained) ? 1 : 0) + (has(self.removed) ? 1 : 0)'
                - message: an update cannot empty spec.exports; list the namespaces, or
                    delete the object and create it again
                  rule: '!has(oldSelf.exports) || size(oldSelf.exports) == 0 || has(self.exports)
                    && size(self.exports) > 0 || has(self.removed) && self.removed'
                - message: an update cannot empty spec.imports; list the namespaces, or
                    delete the object and create it again
                  rule: '!has(oldSelf.imports) || size(oldSelf.imports) == 0 || has(self.imports)
                    && size(self.imports) > 0 || has(self.removed) && self.removed'
                - message: an update cannot empty spec.identities; list the namespaces,
                    or delete the object and create it again
                  rule: '!has(oldSelf.identities) || size(oldSelf.identities) == 0 ||
                    has(self.identities) && size(self.identities) > 0 || has(self.removed)
                    && self.removed'
                - message: give an issuer, or its keys as jwks
                  rule: has(self.issuer) || has(self.jwks) || (has(self.removed) && self.removed)
              status:
                description: Whether the cluster may join, and the values that its agent
                  needs to join. The servers write it.
                properties:
                  conditions:
                    description: The current conditions, one per type.
                    items:
                      properties:
                        lastTransitionTime:
                          description: When the status last changed.
                          format: date-time
                          type: string
                        message:
                          description: A human-readable message.
                          maxLength: 32768
                          type: string
                        observedGeneration:
                          description: The object's generation that the condition refers
                            to.
                          format: int64
                          minimum: 0
                          type: integer
                        reason:
                          description: A machine-readable reason.
                          maxLength: 1024
                          minLength: 1
                          type: string
                        status:
                          description: The condition's status.
                          enum:
                          - "True"
                          - "False"
                          - Unknown
                          type: string
                        type:
                          description: The condition type (Accepted).
                          maxLength: 316
                          type: string
                      required:
                      - lastTransitionTime
                      - message
                      - reason
                      - status
                      - type
                      type: object
                    type: array
                    x-kubernetes-list-map-keys:
                    - type
                    x-kubernetes-list-type: map
                  epoch:
                    description: An identifier that changes when the federation servers
                      are restored from a backup. The servers use it to detect that their
                      restored state may lack this Admission.
                    type: string
                  federation:
                    description: The federation's id, which is also the audience of the
                      tokens.
                    type: string
                  root:
                    description: The SHA-256 of the federation's root certificate.
                    type: string
                  servers:
                    description: The server addresses for agents.
                    items:
                      type: string
                    type: array
                    x-kubernetes-list-type: atomic
                  trustDomain:
                    description: The trust domain that the cluster has, or will have.
                    type: string
                type: object
            required:
            - spec
            type: object
            x-kubernetes-preserve-unknown-fields: true
            x-kubernetes-validations:
            - message: has an unknown field, or a field without a value; the top-level
                fields are apiVersion, kind, metadata, spec, status
              rule: 'size(dyn(self)) == (has(self.apiVersion) ? 1 : 0) + (has(self.kind)
                ? 1 : 0) + (has(self.metadata) ? 1 : 0) + (has(self.spec) ? 1 : 0) + (has(self.status)
                ? 1 : 0)'
            - message: the name is that of the cluster, with at most 63 characters and
                no dots
              rule: self.metadata.name.size() <= 63 && !self.metadata.name.contains('.')
        served: true
        storage: true
        subresources:
          status: {}
  clusterproperties.yaml: |-
    apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata:
      annotations:
        api-approved.kubernetes.io: https://github.com/kubernetes/enhancements/pull/3084
        argocd.argoproj.io/sync-options: Prune=false,Delete=false
        helm.sh/resource-policy: keep
        kustomize.toolkit.fluxcd.io/prune: disabled
      labels:
        app.kubernetes.io/instance: sealane
        app.kubernetes.io/managed-by: Helm
        app.kubernetes.io/name: sealane-crds
        app.kubernetes.io/part-of: sealane
        app.kubernetes.io/version: 0.5.0
        helm.sh/chart: sealane-crds-0.5.0
      name: clusterproperties.about.k8s.io
    spec:
      group: about.k8s.io
      names:
        kind: ClusterProperty
        listKind: ClusterPropertyList
        plural: clusterproperties
        singular: clusterproperty
      scope: Cluster
      versions:
      - additionalPrinterColumns:
        - description: The property's value.
          jsonPath: .spec.value
          name: Value
          type: string
        - jsonPath: .metadata.creationTimestamp
          name: Age
          type: date
        name: v1beta1
        schema:
          openAPIV3Schema:
            description: A property of this cluster. The object's name identifies the
              property.
            properties:
              apiVersion:
                type: string
              kind:
                type: string
              metadata:
                type: object
              spec:
                description: The property.
                properties:
                  value:
                    description: The property's value.
                    maxLength: 128000
                    minLength: 1
                    type: string
                required:
                - value
                type: object
              status:
                description: Unused.
                type: object
            required:
            - spec
            type: object
        served: true
        storage: true
        subresources:
          status: {}
      - additionalPrinterColumns:
        - description: The property's value.
          jsonPath: .spec.value
          name: Value
          type: string
        - jsonPath: .metadata.creationTimestamp
          name: Age
          type: date
        name: v1alpha1
        schema:
          openAPIV3Schema:
            description: A property of this cluster. The object's name identifies the
              property.
            properties:
              apiVersion:
                type: string
              kind:
                type: string
              metadata:
                type: object
              spec:
                description: The property.
                properties:
                  value:
                    description: The property's value.
                    maxLength: 128000
                    minLength: 1
                    type: string
                required:
                - value
                type: object
              status:
                description: Unused.
                type: object
            required:
            - spec
            type: object
        served: true
        storage: false
        subresources:
          status: {}
  egresspolicies.yaml: |-
    apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata:
      annotations:
        argocd.argoproj.io/sync-options: Prune=false,Delete=false
        helm.sh/resource-policy: keep
        kustomize.toolkit.fluxcd.io/prune: disabled
      labels:
        app.kubernetes.io/instance: sealane
        app.kubernetes.io/managed-by: Helm
        app.kubernetes.io/name: sealane-crds
        app.kubernetes.io/part-of: sealane
        app.kubernetes.io/version: 0.5.0
        helm.sh/chart: sealane-crds-0.5.0
      name: egresspolicies.sealane.dev
    spec:
      group: sealane.dev
      names:
        kind: EgressPolicy
        listKind: EgressPolicyList
        plural: egresspolicies
        singular: egresspolicy
      scope: Namespaced
      versions:
      - additionalPrinterColumns:
        - description: Whether destinations that match no rule are refused or only reported.
          jsonPath: .spec.mode
          name: Mode
          type: string
        - description: Whether the policy is valid.
          jsonPath: .status.conditions[?(@.type=="Accepted")].status
          name: Accepted
          type: string
        - description: Whether the policy is enforced for all of its pods.
          jsonPath: .status.conditions[?(@.type=="Enforced")].status
          name: Enforced
          type: string
        - jsonPath: .metadata.creationTimestamp
          name: Age
          type: date
        name: v1alpha1
        schema:
          openAPIV3Schema:
            description: An EgressPolicy defines the destinations outside the cluster
              that the selected meshed pods may connect to. If several policies of a namespace
              select a pod, a destination needs to match a rule in only one of them. A
              policy in the namespace of Sealane's agent limits the pods of every namespace.
              A policy in a pod's own namespace can tighten that cluster-wide limit, but
              cannot loosen it.
            properties:
              apiVersion:
                type: string
              kind:
                type: string
              metadata:
                type: object
              spec:
                description: The policy.
                properties:
                  mode:
                    default: Enforce
                    description: 'How destinations that match no rule are handled: Enforce
                      refuses them, Audit allows and reports them.'
                    enum:
                    - Enforce
                    - Audit
                    type: string
                  podSelector:
                    description: The pods that the policy applies to. The default is all
                      pods.
                    nullable: true
                    properties:
                      matchExpressions:
                        description: Further requirements for a pod's labels.
                        items:
                          properties:
                            key:
                              description: The label key.
                              maxLength: 317
                              minLength: 1
                              type: string
                            operator:
                              description: How the label is compared with the values.
                              enum:
                              - In
                              - NotIn
                              - Exists
                              - DoesNotExist
                              maxLength: 12
                              type: string
                            values:
                              description: The label values, for In and NotIn.
                              items:
                                maxLength: 63
                                type: string
                              maxItems: 64
                              type: array
                              x-kubernetes-list-type: atomic
                          required:
                          - key
                          - operator
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                          x-kubernetes-validations:
                          - message: has an unknown field, or a field without a value;
                              its fields are key, operator, values
                            rule: 'size(dyn(self)) == (has(self.key) ? 1 : 0) + (has(self.operator)
                              ? 1 : 0) + (has(self.values) ? 1 : 0)'
                          - message: In and NotIn need values; Exists and DoesNotExist
                              take none
                            rule: (self.operator in ['In', 'NotIn']) == (has(self.values)
                              && size(self.values) > 0)
                        maxItems: 64
                        nullable: true
                        type: array
                        x-kubernetes-list-type: atomic
                        x-kubernetes-validations:
                        - message: an update cannot make matchExpressions empty; fill
                            it in, or remove the field
                          rule: size(self) > 0 || size(oldSelf) == 0
                        - message: an update cannot add an empty text to values
                          rule: '!self.exists(e, has(e.values) && '''' in e.values) ||
                            oldSelf.exists(e, has(e.values) && '''' in e.values)'
                      matchLabels:
                        additionalProperties:
                          maxLength: 63
                          nullable: true
                          type: string
                        description: Labels that a pod must have.
                        maxProperties: 64
                        nullable: true
                        type: object
                        x-kubernetes-validations:
                        - message: a label has no value
                          rule: self.all(key, type(self[key]) == string)
                        - message: an update cannot make matchLabels empty; fill it in,
                            or remove the field
                          rule: size(self) > 0 || size(oldSelf) == 0
                        - message: an update cannot make the value of a label empty
                          rule: self.all(key, self[key] != '' || !(key in oldSelf) ||
                            oldSelf[key] == '')
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    x-kubernetes-validations:
                    - message: has an unknown field, or a field without a value; its fields
                        are matchLabels, matchExpressions
                      rule: 'size(dyn(self)) == (has(self.matchLabels) ? 1 : 0) + (has(self.matchExpressions)
                        ? 1 : 0)'
                  rules:
                    description: The allowed destinations, with at most 10,000 hosts and
                      10,000 address ranges in all. An empty list allows none.
                    items:
                      properties:
                        addresses:
                          description: IPv4 or IPv6 ranges in CIDR notation.
                          items:
                            maxLength: 49
                            pattern: ^[0-9A-Fa-f:.]+/[0-9]{1,3}$
                            type: string
                          maxItems: 10000
                          minItems: 1
                          nullable: true
                          type: array
                          x-kubernetes-list-type: atomic
                        hosts:
                          description: DNS names. A leading wildcard stands for one or
                            more labels.
                          items:
                            maxLength: 254
                            pattern: ^(\*\.)?[A-Za-z0-9-]+(\.[A-Za-z0-9-]+)*\.?$
                            type: string
                          maxItems: 10000
                          minItems: 1
                          nullable: true
                          type: array
                          x-kubernetes-list-type: atomic
                        ports:
                          description: The ports, as numbers or as ranges such as 11000-11999.
                            A rule without hosts may omit them, and then allows all ports.
                          items:
                            maxLength: 11
                            maximum: 65535
                            minimum: 1
                            pattern: ^[0-9]{1,5}-[0-9]{1,5}$
                            x-kubernetes-int-or-string: true
                          maxItems: 64
                          minItems: 1
                          nullable: true
                          type: array
                          x-kubernetes-list-type: atomic
                        protocol:
                          description: With TCP, DNS must have resolved a name that matches
                            one of the hosts to the dialled address. If protocol is not
                            set, the hosts are compared with the TLS server name or the
                            HTTP Host header. A rule with UDP allows datagrams to its
                            addresses, and no connections.
                          enum:
                          - TCP
                          - UDP
                          maxLength: 3
                          nullable: true
                          type: string
                        via:
                          description: The exit (egress gateway) for the connections that
                            match this rule. These connections never go directly from
                            the pod to the destination.
                          nullable: true
                          properties:
                            clusters:
                              description: The only clusters whose exits are used, in
                                the order of failover.
                              items:
                                maxLength: 253
                                minLength: 1
                                type: string
                              maxItems: 64
                              minItems: 1
                              type: array
                              x-kubernetes-list-type: atomic
                            service:
                              description: An exported ForeignService of the type External,
                                as NAME or NAMESPACE/NAME.
                              maxLength: 127
                              pattern: ^([a-z0-9-]+/)?[a-z0-9-]+$
                              type: string
                          required:
                          - service
                          - clusters
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                          x-kubernetes-validations:
                          - message: has an unknown field, or a field without a value;
                              its fields are service, clusters
                            rule: 'size(dyn(self)) == (has(self.service) ? 1 : 0) + (has(self.clusters)
                              ? 1 : 0)'
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                      x-kubernetes-validations:
                      - message: has an unknown field, or a field without a value; its
                          fields are hosts, addresses, ports, protocol, via
                        rule: 'size(dyn(self)) == (has(self.hosts) ? 1 : 0) + (has(self.addresses)
                          ? 1 : 0) + (has(self.ports) ? 1 : 0) + (has(self.protocol) ?
                          1 : 0) + (has(self.via) ? 1 : 0)'
                      - message: a rule needs hosts or addresses
                        rule: has(self.hosts) || has(self.addresses)
                      - message: a rule with hosts needs ports
                        rule: '!has(self.hosts) || has(self.ports)'
                      - message: a rule for UDP takes only addresses, because a datagram
                          names no host
                        rule: '!has(self.protocol) || self.protocol != ''UDP'' || !has(self.hosts)'
                      - message: addresses cannot be used with via, because an exit connects
                          only to hosts
                        rule: '!has(self.via) || !has(self.addresses)'
                      - message: a port range cannot be used with via, because an exit
                          has single ports
                        rule: '!has(self.via) || !has(self.ports) || self.ports.all(port,
                          type(port) == int)'
                    maxItems: 1000
                    type: array
                    x-kubernetes-list-type: atomic
                  strict:
                    description: The traffic that an enforced policy also refuses unless
                      the addresses of a rule allow it. Otherwise that traffic passes
                      and is reported. ServiceEndpoints covers the endpoints of Services
                      that are no pods of the cluster. PrivateUDP covers UDP to private
                      addresses outside the cluster.
                    items:
                      enum:
                      - ServiceEndpoints
                      - PrivateUDP
                      maxLength: 16
                      type: string
                    maxItems: 2
                    minItems: 1
                    nullable: true
                    type: array
                    x-kubernetes-list-type: atomic
                required:
                - rules
                type: object
                x-kubernetes-preserve-unknown-fields: true
                x-kubernetes-validations:
                - message: has an unknown field, or a field without a value; its fields
                    are podSelector, mode, strict, rules
                  rule: 'size(dyn(self)) == (has(self.podSelector) ? 1 : 0) + (has(self.mode)
                    ? 1 : 0) + (has(self.strict) ? 1 : 0) + (has(self.rules) ? 1 : 0)'
                - message: an update cannot empty spec.podSelector; to select all pods,
                    create a new policy and delete this one
                  rule: '!has(oldSelf.podSelector) || !(has(oldSelf.podSelector.matchLabels)
                    && size(oldSelf.podSelector.matchLabels) > 0 || has(oldSelf.podSelector.matchExpressions)
                    && size(oldSelf.podSelector.matchExpressions) > 0) || has(self.podSelector)
                    && (has(self.podSelector.matchLabels) && size(self.podSelector.matchLabels)
                    > 0 || has(self.podSelector.matchExpressions) && size(self.podSelector.matchExpressions)
                    > 0)'
              status:
                description: The policy's status. The agent writes it.
                properties:
                  conditions:
                    description: The current conditions, one per type.
                    items:
                      properties:
                        lastTransitionTime:
                          description: When the status last changed.
                          format: date-time
                          type: string
                        message:
                          description: A human-readable message.
                          maxLength: 32768
                          type: string
                        observedGeneration:
                          description: The object's generation that the condition refers
                            to.
                          format: int64
                          minimum: 0
                          type: integer
                        reason:
                          description: A machine-readable reason, or several separated
                            by commas.
                          maxLength: 1024
                          minLength: 1
                          type: string
                        status:
                          description: The condition's status.
                          enum:
                          - "True"
                          - "False"
                          - Unknown
                          type: string
                        type:
                          description: The condition type (Accepted, Enforced, ResolvedRefs).
                          maxLength: 316
                          type: string
                      required:
                      - lastTransitionTime
                      - message
                      - reason
                      - status
                      - type
                      type: object
                    type: array
                    x-kubernetes-list-map-keys:
                    - type
                    x-kubernetes-list-type: map
                type: object
            required:
            - spec
            type: object
            x-kubernetes-preserve-unknown-fields: true
            x-kubernetes-validations:
            - message: has an unknown field, or a field without a value; its fields are
                apiVersion, kind, metadata, spec, status
              rule: 'size(dyn(self)) == (has(self.apiVersion) ? 1 : 0) + (has(self.kind)
                ? 1 : 0) + (has(self.metadata) ? 1 : 0) + (has(self.spec) ? 1 : 0) + (has(self.status)
                ? 1 : 0)'
        served: true
        storage: true
        subresources:
          status: {}
  foreignmeshes.yaml: |-
    apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata:
      annotations:
        argocd.argoproj.io/sync-options: Prune=false,Delete=false
        helm.sh/resource-policy: keep
        kustomize.toolkit.fluxcd.io/prune: disabled
      labels:
        app.kubernetes.io/instance: sealane
        app.kubernetes.io/managed-by: Helm
        app.kubernetes.io/name: sealane-crds
        app.kubernetes.io/part-of: sealane
        app.kubernetes.io/version: 0.5.0
        helm.sh/chart: sealane-crds-0.5.0
      name: foreignmeshes.sealane.dev
    spec:
      group: sealane.dev
      names:
        kind: ForeignMesh
        listKind: ForeignMeshList
        plural: foreignmeshes
        singular: foreignmesh
      scope: Namespaced
      versions:
      - additionalPrinterColumns:
        - description: The mesh's trust domain.
          jsonPath: .spec.trustDomain
          name: Domain
          type: string
        - description: Ready, Degraded, Untrusted or NotAccepted.
          jsonPath: .status.conditions[?(@.type=="Ready")].reason
          name: State
          type: string
        - description: What the object does, or why it does not.
          jsonPath: .status.conditions[?(@.type=="Ready")].message
          name: Message
          priority: 1
          type: string
        - jsonPath: .metadata.creationTimestamp
          name: Age
          type: date
        name: v1alpha1
        schema:
          openAPIV3Schema:
            description: A ForeignMesh makes this cluster trust the root certificates
              of another mesh, that is, of a SPIFFE trust domain outside the federation.
              It takes effect only if you create it in the namespace of Sealane's agent.
              A ForeignMesh alone does not allow the other mesh's workloads to call any
              service.
            properties:
              apiVersion:
                type: string
              kind:
                type: string
              metadata:
                properties:
                  name:
                    maxLength: 63
                    pattern: ^[a-z]([-a-z0-9]*[a-z0-9])?$
                    type: string
                type: object
              spec:
                description: The mesh.
                properties:
                  bundle:
                    description: Where the roots come from.
                    properties:
                      endpointID:
                        description: The SPIFFE ID of the bundle endpoint. Setting it
                          selects the SPIFFE federation profile https_spiffe. The default
                          profile is https_web.
                        maxLength: 2048
                        type: string
                      maxAge:
                        description: How long the roots are trusted while no fetch succeeds,
                          from 10m to 365d. The default is 7d.
                        maxLength: 32
                        type: string
                      roots:
                        description: The initial root certificates, as PEM or as a SPIFFE
                          bundle. If endpointID belongs to another trust domain, give
                          the roots of that domain.
                        maxLength: 262144
                        type: string
                      url:
                        description: The https URL of the SPIFFE bundle endpoint. Without
                          it, the roots never change.
                        maxLength: 2048
                        pattern: ^https://
                        type: string
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  dialect:
                    description: The server name and ALPN that the mesh expects. The default
                      is SPIFFE.
                    enum:
                    - SPIFFE
                    - Istio
                    type: string
                  gateways:
                    description: The HOST:PORT addresses through which the mesh's services
                      are called. Without any, proxies dial each service's host.
                    items:
                      maxLength: 260
                      type: string
                    maxItems: 64
                    type: array
                  trustDomain:
                    description: The trust domain, without spiffe://.
                    maxLength: 255
                    type: string
                required:
                - trustDomain
                - bundle
                type: object
                x-kubernetes-preserve-unknown-fields: true
              status:
                description: The object's status. The agent writes it.
                properties:
                  conditions:
                    description: The current conditions, one per type.
                    items:
                      properties:
                        lastTransitionTime:
                          description: When the status last changed.
                          format: date-time
                          type: string
                        message:
                          description: A human-readable message.
                          maxLength: 32768
                          type: string
                        observedGeneration:
                          description: The object's generation that the condition refers
                            to.
                          format: int64
                          minimum: 0
                          type: integer
                        reason:
                          description: A machine-readable reason, or several separated
                            by commas.
                          maxLength: 1024
                          minLength: 1
                          type: string
                        status:
                          description: The condition's status.
                          enum:
                          - "True"
                          - "False"
                          - Unknown
                          type: string
                        type:
                          description: The condition type, such as Accepted.
                          maxLength: 316
                          type: string
                      required:
                      - lastTransitionTime
                      - message
                      - reason
                      - status
                      - type
                      type: object
                    type: array
                    x-kubernetes-list-map-keys:
                    - type
                    x-kubernetes-list-type: map
                type: object
            required:
            - spec
            type: object
        served: true
        storage: true
        subresources:
          status: {}
  foreignservices.yaml: |-
    apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata:
      annotations:
        argocd.argoproj.io/sync-options: Prune=false,Delete=false
        helm.sh/resource-policy: keep
        kustomize.toolkit.fluxcd.io/prune: disabled
      labels:
        app.kubernetes.io/instance: sealane
        app.kubernetes.io/managed-by: Helm
        app.kubernetes.io/name: sealane-crds
        app.kubernetes.io/part-of: sealane
        app.kubernetes.io/version: 0.5.0
        helm.sh/chart: sealane-crds-0.5.0
      name: foreignservices.sealane.dev
    spec:
      group: sealane.dev
      names:
        kind: ForeignService
        listKind: ForeignServiceList
        plural: foreignservices
        singular: foreignservice
      scope: Namespaced
      versions:
      - additionalPrinterColumns:
        - description: The name of the ForeignMesh.
          jsonPath: .spec.mesh
          name: Mesh
          type: string
        - description: The name of the service or the outside host.
          jsonPath: .spec.host
          name: Host
          type: string
        - description: Ready, Degraded, Untrusted or NotAccepted.
          jsonPath: .status.conditions[?(@.type=="Ready")].reason
          name: State
          type: string
        - description: What the object does, or why it does not.
          jsonPath: .status.conditions[?(@.type=="Ready")].message
          name: Message
          priority: 1
          type: string
        - jsonPath: .metadata.creationTimestamp
          name: Age
          type: date
        name: v1alpha1
        schema:
          openAPIV3Schema:
            description: By default, a ForeignService describes a service of another mesh.
              The agent creates a Kubernetes Service with the ForeignService's name, and
              proxies forward calls for that Service to the other mesh over mTLS. A ForeignService
              of the type External describes a host outside any mesh instead. If you export
              it with a ServiceExport, this cluster's gateways act as egress gateways
              for that host. Sealane calls this an exit.
            properties:
              apiVersion:
                type: string
              kind:
                type: string
              metadata:
                properties:
                  name:
                    maxLength: 63
                    pattern: ^[a-z]([-a-z0-9]*[a-z0-9])?$
                    type: string
                type: object
              spec:
                description: The service.
                properties:
                  appProtocol:
                    description: The protocol of all ports, such as http or grpc.
                    maxLength: 316
                    type: string
                  host:
                    description: The service's DNS name or IP address in the other mesh.
                      For the type External, the outside host's DNS name or a wildcard.
                    maxLength: 253
                    type: string
                  identities:
                    description: The SPIFFE IDs that the service's servers may present.
                    items:
                      maxLength: 2048
                      type: string
                    maxItems: 64
                    minItems: 1
                    type: array
                  mesh:
                    description: The name of the ForeignMesh.
                    maxLength: 63
                    type: string
                  ports:
                    description: The service's TCP ports.
                    items:
                      maximum: 65535
                      minimum: 1
                      type: integer
                    maxItems: 64
                    minItems: 1
                    type: array
                  tls:
                    description: Only for the type External. The gateway originates TLS
                      for plaintext callers, and verifies the host's name.
                    nullable: true
                    properties:
                      clientCertificate:
                        description: Whether the gateway presents a client certificate
                          to the host. The chart value gateway.exitCertificates names
                          the certificate.
                        type: boolean
                      port:
                        description: The host's TLS port. The default is the port that
                          the caller dialled.
                        maximum: 65535
                        minimum: 1
                        type: integer
                      roots:
                        description: The trusted root certificates as PEM. The default
                          is the public roots.
                        maxLength: 65536
                        type: string
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  type:
                    description: Mesh (the default) for a service of a foreign mesh, or
                      External for an exit.
                    enum:
                    - Mesh
                    - External
                    type: string
                required:
                - host
                - ports
                type: object
                x-kubernetes-preserve-unknown-fields: true
                x-kubernetes-validations:
                - message: the type Mesh needs mesh and identities, and the type External
                    has neither
                  rule: 'has(self.type) && self.type == ''External'' ? !has(self.mesh)
                    && !has(self.identities) : has(self.mesh) && has(self.identities)'
              status:
                description: The object's status. The agent writes it.
                properties:
                  conditions:
                    description: The current conditions, one per type.
                    items:
                      properties:
                        lastTransitionTime:
                          description: When the status last changed.
                          format: date-time
                          type: string
                        message:
                          description: A human-readable message.
                          maxLength: 32768
                          type: string
                        observedGeneration:
                          description: The object's generation that the condition refers
                            to.
                          format: int64
                          minimum: 0
                          type: integer
                        reason:
                          description: A machine-readable reason, or several separated
                            by commas.
                          maxLength: 1024
                          minLength: 1
                          type: string
                        status:
                          description: The condition's status.
                          enum:
                          - "True"
                          - "False"
                          - Unknown
                          type: string
                        type:
                          description: The condition type, such as Accepted.
                          maxLength: 316
                          type: string
                      required:
                      - lastTransitionTime
                      - message
                      - reason
                      - status
                      - type
                      type: object
                    type: array
                    x-kubernetes-list-map-keys:
                    - type
                    x-kubernetes-list-type: map
                type: object
            required:
            - spec
            type: object
        served: true
        storage: true
        subresources:
          status: {}
  serviceexports.yaml: |-
    apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata:
      annotations:
        argocd.argoproj.io/sync-options: Prune=false,Delete=false
        helm.sh/resource-policy: keep
        kustomize.toolkit.fluxcd.io/prune: disabled
      labels:
        app.kubernetes.io/instance: sealane
        app.kubernetes.io/managed-by: Helm
        app.kubernetes.io/name: sealane-crds
        app.kubernetes.io/part-of: sealane
        app.kubernetes.io/version: 0.5.0
        helm.sh/chart: sealane-crds-0.5.0
        multicluster.x-k8s.io/crd-schema-revision: "0"
        multicluster.x-k8s.io/release-version: v0.5.2
      name: serviceexports.multicluster.x-k8s.io
    spec:
      group: multicluster.x-k8s.io
      names:
        kind: ServiceExport
        listKind: ServiceExportList
        plural: serviceexports
        shortNames:
        - svcex
        - svcexport
        singular: serviceexport
      scope: Namespaced
      versions:
      - additionalPrinterColumns:
        - description: Whether there is a Service that can be exported.
          jsonPath: .status.conditions[?(@.type=="Valid")].status
          name: Valid
          type: string
        - description: Whether the export is published to the other clusters.
          jsonPath: .status.conditions[?(@.type=="Ready")].status
          name: Ready
          type: string
        - description: Whether it differs from what other clusters export under this name.
          jsonPath: .status.conditions[?(@.type=="Conflict")].status
          name: Conflict
          type: string
        - jsonPath: .metadata.creationTimestamp
          name: Age
          type: date
        name: v1beta1
        schema:
          openAPIV3Schema:
            description: Exports the Service of the same name and namespace to the other
              clusters of the ClusterSet.
            properties:
              apiVersion:
                type: string
              kind:
                type: string
              metadata:
                type: object
              spec:
                description: Metadata that is exported with the Service.
                properties:
                  exportedAnnotations:
                    additionalProperties:
                      type: string
                    description: The annotations that the ServiceImport has in every cluster.
                    type: object
                  exportedLabels:
                    additionalProperties:
                      type: string
                    description: The labels that the ServiceImport has in every cluster.
                    type: object
                type: object
              status:
                description: The export's status. The controller writes it.
                properties:
                  conditions:
                    description: The current conditions, one per type.
                    items:
                      properties:
                        lastTransitionTime:
                          description: When the status last changed.
                          format: date-time
                          type: string
                        message:
                          description: A human-readable message.
                          maxLength: 32768
                          type: string
                        observedGeneration:
                          description: The object's generation that the condition refers
                            to.
                          format: int64
                          minimum: 0
                          type: integer
                        reason:
                          description: A machine-readable reason.
                          maxLength: 1024
                          minLength: 1
                          pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                          type: string
                        status:
                          description: The condition's status.
                          enum:
                          - "True"
                          - "False"
                          - Unknown
                          type: string
                        type:
                          description: The condition type (Valid, Ready, Conflict).
                          maxLength: 316
                          pattern: ^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])$
                          type: string
                      required:
                      - lastTransitionTime
                      - message
                      - reason
                      - status
                      - type
                      type: object
                    type: array
                    x-kubernetes-list-map-keys:
                    - type
                    x-kubernetes-list-type: map
                type: object
            type: object
        served: true
        storage: true
        subresources:
          status: {}
      - additionalPrinterColumns:
        - description: Whether there is a Service that can be exported.
          jsonPath: .status.conditions[?(@.type=="Valid")].status
          name: Valid
          type: string
        - description: Whether the export is published to the other clusters.
          jsonPath: .status.conditions[?(@.type=="Ready")].status
          name: Ready
          type: string
        - description: Whether it differs from what other clusters export under this name.
          jsonPath: .status.conditions[?(@.type=="Conflict")].status
          name: Conflict
          type: string
        - jsonPath: .metadata.creationTimestamp
          name: Age
          type: date
        name: v1alpha1
        schema:
          openAPIV3Schema:
            description: Exports the Service of the same name and namespace to the other
              clusters of the ClusterSet.
            properties:
              apiVersion:
                type: string
              kind:
                type: string
              metadata:
                type: object
              spec:
                description: Metadata that is exported with the Service.
                properties:
                  exportedAnnotations:
                    additionalProperties:
                      type: string
                    description: The annotations that the ServiceImport has in every cluster.
                    type: object
                  exportedLabels:
                    additionalProperties:
                      type: string
                    description: The labels that the ServiceImport has in every cluster.
                    type: object
                type: object
              status:
                description: The export's status. The controller writes it.
                properties:
                  conditions:
                    description: The current conditions, one per type.
                    items:
                      properties:
                        lastTransitionTime:
                          description: When the status last changed.
                          format: date-time
                          type: string
                        message:
                          description: A human-readable message.
                          maxLength: 32768
                          type: string
                        observedGeneration:
                          description: The object's generation that the condition refers
                            to.
                          format: int64
                          minimum: 0
                          type: integer
                        reason:
                          description: A machine-readable reason.
                          maxLength: 1024
                          minLength: 1
                          pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                          type: string
                        status:
                          description: The condition's status.
                          enum:
                          - "True"
                          - "False"
                          - Unknown
                          type: string
                        type:
                          description: The condition type (Valid, Ready, Conflict).
                          maxLength: 316
                          pattern: ^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])$
                          type: string
                      required:
                      - lastTransitionTime
                      - message
                      - reason
                      - status
                      - type
                      type: object
                    type: array
                    x-kubernetes-list-map-keys:
                    - type
                    x-kubernetes-list-type: map
                type: object
            type: object
        served: true
        storage: false
        subresources:
          status: {}
  serviceimports.yaml: |-
    apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata:
      annotations:
        argocd.argoproj.io/sync-options: Prune=false,Delete=false
        helm.sh/resource-policy: keep
        kustomize.toolkit.fluxcd.io/prune: disabled
      labels:
        app.kubernetes.io/instance: sealane
        app.kubernetes.io/managed-by: Helm
        app.kubernetes.io/name: sealane-crds
        app.kubernetes.io/part-of: sealane
        app.kubernetes.io/version: 0.5.0
        helm.sh/chart: sealane-crds-0.5.0
        multicluster.x-k8s.io/crd-schema-revision: "0"
        multicluster.x-k8s.io/release-version: v0.5.2
      name: serviceimports.multicluster.x-k8s.io
    spec:
      group: multicluster.x-k8s.io
      names:
        kind: ServiceImport
        listKind: ServiceImportList
        plural: serviceimports
        shortNames:
        - svcim
        - svcimport
        singular: serviceimport
      scope: Namespaced
      versions:
      - additionalPrinterColumns:
        - description: ClusterSetIP or Headless.
          jsonPath: .spec.type
          name: Type
          type: string
        - description: The service's virtual IPs.
          jsonPath: .spec.ips
          name: IP
          type: string
        - description: Whether it can be used.
          jsonPath: .status.conditions[?(@.type=="Ready")].status
          name: Ready
          type: string
        - jsonPath: .metadata.creationTimestamp
          name: Age
          type: date
        name: v1beta1
        schema:
          openAPIV3Schema:
            description: A service that clusters of the ClusterSet export under this name
              and namespace. The controller creates and updates it, and deletes it with
              the last export.
            properties:
              apiVersion:
                type: string
              kind:
                type: string
              metadata:
                type: object
              spec:
                description: The service's type, addresses and ports. The controller writes
                  it.
                properties:
                  internalTrafficPolicy:
                    description: Cluster, or Local for endpoints on the client's own node
                      only.
                    type: string
                  ipFamilies:
                    description: The address families, IPv4 or IPv6.
                    items:
                      type: string
                    maxItems: 2
                    type: array
                  ips:
                    description: The addresses of a ClusterSetIP import, one per IP family,
                      in the order of ipFamilies.
                    items:
                      type: string
                    maxItems: 2
                    type: array
                  ports:
                    description: The merged ports of all exports.
                    items:
                      properties:
                        appProtocol:
                          description: The application protocol, as in a Service.
                          type: string
                        name:
                          description: The port's name, a DNS label. Optional if there
                            is only one port.
                          type: string
                        port:
                          description: The port's number.
                          format: int32
                          type: integer
                        protocol:
                          description: TCP (the default), UDP or SCTP.
                          type: string
                      required:
                      - port
                      type: object
                    type: array
                    x-kubernetes-list-type: atomic
                  sessionAffinity:
                    description: None, or ClientIP to send a client to the same endpoint.
                      Not used for Headless.
                    type: string
                  sessionAffinityConfig:
                    description: The session affinity settings.
                    properties:
                      clientIP:
                        properties:
                          timeoutSeconds:
                            description: The session affinity timeout in seconds, 1 to
                              86400. The default is 10800.
                            format: int32
                            type: integer
                        type: object
                    type: object
                  trafficDistribution:
                    description: A hint for which endpoints to prefer, as in a Service
                      (PreferClose and others).
                    type: string
                  type:
                    description: ClusterSetIP has one virtual IP for all endpoints. Headless
                      has only the endpoints' addresses.
                    enum:
                    - ClusterSetIP
                    - Headless
                    type: string
                required:
                - ports
                - type
                type: object
              status:
                description: The exporting clusters and the import's conditions. The controller
                  writes it.
                properties:
                  clusters:
                    description: The clusters that export it.
                    items:
                      properties:
                        cluster:
                          description: The cluster's id, a DNS label.
                          type: string
                      required:
                      - cluster
                      type: object
                    type: array
                    x-kubernetes-list-map-keys:
                    - cluster
                    x-kubernetes-list-type: map
                  conditions:
                    description: The current conditions, one per type.
                    items:
                      properties:
                        lastTransitionTime:
                          description: When the status last changed.
                          format: date-time
                          type: string
                        message:
                          description: A human-readable message.
                          maxLength: 32768
                          type: string
                        observedGeneration:
                          description: The object's generation that the condition refers
                            to.
                          format: int64
                          minimum: 0
                          type: integer
                        reason:
                          description: A machine-readable reason.
                          maxLength: 1024
                          minLength: 1
                          pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                          type: string
                        status:
                          description: The condition's status.
                          enum:
                          - "True"
                          - "False"
                          - Unknown
                          type: string
                        type:
                          description: The condition type (Ready).
                          maxLength: 316
                          pattern: ^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])$
                          type: string
                      required:
                      - lastTransitionTime
                      - message
                      - reason
                      - status
                      - type
                      type: object
                    type: array
                    x-kubernetes-list-map-keys:
                    - type
                    x-kubernetes-list-type: map
                  endpointSliceObjects:
                    description: Whether EndpointSlices of this import are in this cluster.
                    enum:
                    - Present
                    - Absent
                    type: string
                type: object
            type: object
        served: true
        storage: true
        subresources:
          status: {}
      - additionalPrinterColumns:
        - description: ClusterSetIP or Headless.
          jsonPath: .spec.type
          name: Type
          type: string
        - description: The service's virtual IPs.
          jsonPath: .spec.ips
          name: IP
          type: string
        - description: Whether it can be used.
          jsonPath: .status.conditions[?(@.type=="Ready")].status
          name: Ready
          type: string
        - jsonPath: .metadata.creationTimestamp
          name: Age
          type: date
        name: v1alpha1
        schema:
          openAPIV3Schema:
            description: A service that clusters of the ClusterSet export under this name
              and namespace. The controller creates and updates it, and deletes it with
              the last export.
            properties:
              apiVersion:
                type: string
              kind:
                type: string
              metadata:
                type: object
              spec:
                description: The service's type, addresses and ports. The controller writes
                  it.
                properties:
                  internalTrafficPolicy:
                    description: Cluster, or Local for endpoints on the client's own node
                      only.
                    type: string
                  ipFamilies:
                    description: The address families, IPv4 or IPv6.
                    items:
                      type: string
                    maxItems: 2
                    type: array
                  ips:
                    description: The addresses of a ClusterSetIP import, one per IP family,
                      in the order of ipFamilies.
                    items:
                      type: string
                    maxItems: 2
                    type: array
                  ports:
                    description: The merged ports of all exports.
                    items:
                      properties:
                        appProtocol:
                          description: The application protocol, as in a Service.
                          type: string
                        name:
                          description: The port's name, a DNS label. Optional if there
                            is only one port.
                          type: string
                        port:
                          description: The port's number.
                          format: int32
                          type: integer
                        protocol:
                          description: TCP (the default), UDP or SCTP.
                          type: string
                      required:
                      - port
                      type: object
                    type: array
                    x-kubernetes-list-type: atomic
                  sessionAffinity:
                    description: None, or ClientIP to send a client to the same endpoint.
                      Not used for Headless.
                    type: string
                  sessionAffinityConfig:
                    description: The session affinity settings.
                    properties:
                      clientIP:
                        properties:
                          timeoutSeconds:
                            description: The session affinity timeout in seconds, 1 to
                              86400. The default is 10800.
                            format: int32
                            type: integer
                        type: object
                    type: object
                  trafficDistribution:
                    description: A hint for which endpoints to prefer, as in a Service
                      (PreferClose and others).
                    type: string
                  type:
                    description: ClusterSetIP has one virtual IP for all endpoints. Headless
                      has only the endpoints' addresses.
                    enum:
                    - ClusterSetIP
                    - Headless
                    type: string
                required:
                - ports
                - type
                type: object
              status:
                description: The exporting clusters and the import's conditions. The controller
                  writes it.
                properties:
                  clusters:
                    description: The clusters that export it.
                    items:
                      properties:
                        cluster:
                          description: The cluster's id, a DNS label.
                          type: string
                      required:
                      - cluster
                      type: object
                    type: array
                    x-kubernetes-list-map-keys:
                    - cluster
                    x-kubernetes-list-type: map
                  conditions:
                    description: The current conditions, one per type.
                    items:
                      properties:
                        lastTransitionTime:
                          description: When the status last changed.
                          format: date-time
                          type: string
                        message:
                          description: A human-readable message.
                          maxLength: 32768
                          type: string
                        observedGeneration:
                          description: The object's generation that the condition refers
                            to.
                          format: int64
                          minimum: 0
                          type: integer
                        reason:
                          description: A machine-readable reason.
                          maxLength: 1024
                          minLength: 1
                          pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                          type: string
                        status:
                          description: The condition's status.
                          enum:
                          - "True"
                          - "False"
                          - Unknown
                          type: string
                        type:
                          description: The condition type (Ready).
                          maxLength: 316
                          pattern: ^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])$
                          type: string
                      required:
                      - lastTransitionTime
                      - message
                      - reason
                      - status
                      - type
                      type: object
                    type: array
                    x-kubernetes-list-map-keys:
                    - type
                    x-kubernetes-list-type: map
                  endpointSliceObjects:
                    description: Whether EndpointSlices of this import are in this cluster.
                    enum:
                    - Present
                    - Absent
                    type: string
                type: object
            type: object
        served: true
        storage: false
        subresources:
          status: {}
  trafficpolicies.yaml: |-
    apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata:
      annotations:
        argocd.argoproj.io/sync-options: Prune=false,Delete=false
        helm.sh/resource-policy: keep
        kustomize.toolkit.fluxcd.io/prune: disabled
      labels:
        app.kubernetes.io/instance: sealane
        app.kubernetes.io/managed-by: Helm
        app.kubernetes.io/name: sealane-crds
        app.kubernetes.io/part-of: sealane
        app.kubernetes.io/version: 0.5.0
        helm.sh/chart: sealane-crds-0.5.0
      name: trafficpolicies.sealane.dev
    spec:
      group: sealane.dev
      names:
        kind: TrafficPolicy
        listKind: TrafficPolicyList
        plural: trafficpolicies
        singular: trafficpolicy
      scope: Namespaced
      versions:
      - additionalPrinterColumns:
        - description: The kind of the target.
          jsonPath: .spec.targetRef.kind
          name: Kind
          type: string
        - description: The name of the target.
          jsonPath: .spec.targetRef.name
          name: Target
          type: string
        - description: Whether the policy is valid and applies to its target.
          jsonPath: .status.conditions[?(@.type=="Accepted")].status
          name: Accepted
          type: string
        - jsonPath: .metadata.creationTimestamp
          name: Age
          type: date
        name: v1alpha1
        schema:
          openAPIV3Schema:
            description: A TrafficPolicy defines how calls to one Service or ServiceImport
              are balanced, retried and limited. An invalid policy has no effect.
            properties:
              apiVersion:
                type: string
              kind:
                type: string
              metadata:
                type: object
              spec:
                description: The policy.
                properties:
                  affinity:
                    description: Session affinity, which sends a client to the same endpoint
                      each time. Set exactly one field.
                    properties:
                      clientAddress:
                        description: Whether the client's address chooses the endpoint.
                        type: boolean
                      cookie:
                        description: The name of a cookie that the application sets.
                        pattern: ^[-A-Za-z0-9!#$%&'*+.^_`|~]+$
                        type: string
                      header:
                        description: The name of a header.
                        pattern: ^[-A-Za-z0-9!#$%&'*+.^_`|~]+$
                        type: string
                      sessionCookie:
                        description: A cookie that the proxy sets. It identifies the pod
                          that answered, and reveals no address.
                        properties:
                          domain:
                            description: The attribute Domain.
                            maxLength: 253
                            pattern: ^[-A-Za-z0-9.]+$
                            type: string
                          maxAgeSeconds:
                            description: The attribute Max-Age. Without it, the cookie
                              ends with the browser's session.
                            maximum: 4294967295
                            minimum: 1
                            type: integer
                          name:
                            description: The name of the cookie.
                            pattern: ^[-A-Za-z0-9!#$%&'*+.^_`|~]+$
                            type: string
                          path:
                            description: The attribute Path. The default is /.
                            maxLength: 1024
                            pattern: ^/[!-:<-~]*$
                            type: string
                          sameSite:
                            description: The attribute SameSite. None needs secure.
                            enum:
                            - Strict
                            - Lax
                            - None
                            type: string
                          secure:
                            description: Whether the cookie has the attribute Secure.
                              The default is false.
                            type: boolean
                        required:
                        - name
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                        x-kubernetes-validations:
                        - message: has an unknown field; its fields are name, maxAgeSeconds,
                            secure, path, domain, sameSite
                          rule: 'size(dyn(self)) == (has(self.name) ? 1 : 0) + (has(self.maxAgeSeconds)
                            ? 1 : 0) + (has(self.secure) ? 1 : 0) + (has(self.path) ?
                            1 : 0) + (has(self.domain) ? 1 : 0) + (has(self.sameSite)
                            ? 1 : 0)'
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    x-kubernetes-validations:
                    - message: has an unknown field; its fields are cookie, sessionCookie,
                        header, clientAddress
                      rule: 'size(dyn(self)) == (has(self.cookie) ? 1 : 0) + (has(self.header)
                        ? 1 : 0) + (has(self.clientAddress) ? 1 : 0) + (has(self.sessionCookie)
                        ? 1 : 0)'
                    - message: must have exactly one of cookie, sessionCookie, header
                        and clientAddress
                      rule: '(has(self.cookie) ? 1 : 0) + (has(self.sessionCookie) ? 1
                        : 0) + (has(self.header) ? 1 : 0) + (has(self.clientAddress) &&
                        self.clientAddress ? 1 : 0) == 1'
                  bufferBodyBytes:
                    description: For a route, the size up to which a body without a declared
                      length is buffered and gets one. A larger one is refused.
                    maximum: 8388608
                    minimum: 1
                    type: integer
                  circuitBreaker:
                    description: The limits of each calling proxy.
                    properties:
                      consecutiveErrors:
                        description: An endpoint is ejected after this many failed requests
                          in a row.
                        maximum: 4294967295
                        minimum: 1
                        type: integer
                      maxPending:
                        description: The maximum number of requests that wait because
                          maxRequests is reached. The default is 0.
                        maximum: 65535
                        minimum: 0
                        type: integer
                      maxRequests:
                        description: The most requests in flight.
                        maximum: 65535
                        minimum: 1
                        type: integer
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    x-kubernetes-validations:
                    - message: has an unknown field; its fields are maxRequests, maxPending,
                        consecutiveErrors
                      rule: 'size(dyn(self)) == (has(self.maxRequests) ? 1 : 0) + (has(self.maxPending)
                        ? 1 : 0) + (has(self.consecutiveErrors) ? 1 : 0)'
                    - message: maxPending needs maxRequests
                      rule: has(self.maxRequests) || !has(self.maxPending) || self.maxPending
                        == 0
                  clusters:
                    description: The order and the weights of clusters. Clusters that
                      no entry names come last.
                    items:
                      properties:
                        name:
                          description: A cluster's name, or local for the caller's cluster.
                          maxLength: 63
                          minLength: 1
                          type: string
                        priority:
                          description: The priority. The default is 0, which is used first.
                          maximum: 255
                          minimum: 0
                          type: integer
                        region:
                          description: A region. The entry stands for all its clusters.
                          type: string
                        weight:
                          description: The weight within the priority. Set a weight on
                            all entries of a priority, or on none of them. Without weights,
                            each endpoint gets the same share.
                          maximum: 4294967295
                          minimum: 0
                          type: integer
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                      x-kubernetes-validations:
                      - message: has an unknown field; its fields are name, region, priority,
                          weight
                        rule: 'size(dyn(self)) == (has(self.name) ? 1 : 0) + (has(self.region)
                          ? 1 : 0) + (has(self.priority) ? 1 : 0) + (has(self.weight)
                          ? 1 : 0)'
                      - message: must have either name or region
                        rule: has(self.name) != has(self.region)
                    maxItems: 32
                    type: array
                    x-kubernetes-list-type: atomic
                  compression:
                    description: For a route, the compression of responses.
                    properties:
                      algorithms:
                        description: The codings, the preferred one first. The default
                          is zstd and gzip. An empty list turns compression off.
                        items:
                          enum:
                          - zstd
                          - gzip
                          type: string
                        maxItems: 2
                        type: array
                        x-kubernetes-list-type: atomic
                      contentTypes:
                        description: The media types. The default is the usual text formats.
                        items:
                          maxLength: 255
                          type: string
                        maxItems: 64
                        type: array
                        x-kubernetes-list-type: atomic
                      minBytes:
                        description: A response that declares a smaller length is not
                          compressed. The default is 1024.
                        maximum: 4294967295
                        minimum: 0
                        type: integer
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    x-kubernetes-validations:
                    - message: has an unknown field; its fields are algorithms, minBytes,
                        contentTypes
                      rule: 'size(dyn(self)) == (has(self.algorithms) ? 1 : 0) + (has(self.minBytes)
                        ? 1 : 0) + (has(self.contentTypes) ? 1 : 0)'
                  failoverOnErrors:
                    description: Whether failed requests may move traffic and retries
                      to a cluster of a lower priority. The default is true.
                    type: boolean
                  faults:
                    description: Injected delays and errors.
                    properties:
                      abort:
                        description: An error that the proxy returns instead of forwarding
                          the request.
                        properties:
                          grpcCode:
                            description: The status for gRPC calls. The default is UNAVAILABLE.
                            enum:
                            - CANCELLED
                            - UNKNOWN
                            - INVALID_ARGUMENT
                            - DEADLINE_EXCEEDED
                            - NOT_FOUND
                            - ALREADY_EXISTS
                            - PERMISSION_DENIED
                            - RESOURCE_EXHAUSTED
                            - FAILED_PRECONDITION
                            - ABORTED
                            - OUT_OF_RANGE
                            - UNIMPLEMENTED
                            - INTERNAL
                            - UNAVAILABLE
                            - DATA_LOSS
                            - UNAUTHENTICATED
                            type: string
                          percent:
                            description: The share of the requests.
                            maximum: 100
                            minimum: 0
                            type: integer
                          status:
                            description: The HTTP status.
                            maximum: 599
                            minimum: 400
                            type: integer
                        required:
                        - percent
                        - status
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                        x-kubernetes-validations:
                        - message: has an unknown field; its fields are percent, status,
                            grpcCode
                          rule: 'size(dyn(self)) == (has(self.percent) ? 1 : 0) + (has(self.status)
                            ? 1 : 0) + (has(self.grpcCode) ? 1 : 0)'
                      delay:
                        description: A delay before the request is sent.
                        properties:
                          duration:
                            description: The delay, such as 500ms or 1m30s.
                            pattern: ^([0-9]{1,5}(h|m|s|ms)){1,4}$
                            type: string
                          percent:
                            description: The share of the requests.
                            maximum: 100
                            minimum: 0
                            type: integer
                        required:
                        - percent
                        - duration
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                        x-kubernetes-validations:
                        - message: has an unknown field; its fields are percent, duration
                          rule: 'size(dyn(self)) == (has(self.percent) ? 1 : 0) + (has(self.duration)
                            ? 1 : 0)'
                      rules:
                        description: The names of the route rules whose requests get the
                          faults. The default is all requests.
                        items:
                          maxLength: 253
                          type: string
                        maxItems: 64
                        type: array
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    x-kubernetes-validations:
                    - message: has an unknown field; its fields are delay, abort, rules
                      rule: 'size(dyn(self)) == (has(self.delay) ? 1 : 0) + (has(self.abort)
                        ? 1 : 0) + (has(self.rules) ? 1 : 0)'
                  maxBodyBytes:
                    description: For a route, the size limit of a request's body.
                    format: int64
                    minimum: 0
                    type: integer
                  rateLimit:
                    description: The limits of each called pod, in requests a second.
                    properties:
                      perCaller:
                        description: The limit for each caller's identity. For a Gateway,
                          the limit applies to each client address instead.
                        maximum: 4294967295
                        minimum: 1
                        type: integer
                      requestsPerSecond:
                        description: The limit for all callers together.
                        maximum: 4294967295
                        minimum: 1
                        type: integer
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    x-kubernetes-validations:
                    - message: has an unknown field; its fields are requestsPerSecond,
                        perCaller
                      rule: 'size(dyn(self)) == (has(self.requestsPerSecond) ? 1 : 0)
                        + (has(self.perCaller) ? 1 : 0)'
                    - message: needs requestsPerSecond or perCaller
                      rule: has(self.requestsPerSecond) || has(self.perCaller)
                  retries:
                    description: The retry budget, and retries of gRPC calls.
                    properties:
                      budgetPercent:
                        description: The maximum number of retries per 100 requests, measured
                          over ten seconds. The default is 20.
                        maximum: 100
                        minimum: 0
                        type: integer
                      grpcAttempts:
                        description: How many further attempts a gRPC call may get. The
                          default is 1.
                        maximum: 10
                        minimum: 0
                        type: integer
                      grpcCodes:
                        description: The gRPC statuses that are retried.
                        items:
                          enum:
                          - CANCELLED
                          - UNKNOWN
                          - INVALID_ARGUMENT
                          - DEADLINE_EXCEEDED
                          - NOT_FOUND
                          - ALREADY_EXISTS
                          - PERMISSION_DENIED
                          - RESOURCE_EXHAUSTED
                          - FAILED_PRECONDITION
                          - ABORTED
                          - OUT_OF_RANGE
                          - UNIMPLEMENTED
                          - INTERNAL
                          - UNAVAILABLE
                          - DATA_LOSS
                          - UNAUTHENTICATED
                          type: string
                        type: array
                        x-kubernetes-list-type: atomic
                      minPerSecond:
                        description: The retries per second that are allowed in addition
                          to budgetPercent. The default is 10.
                        maximum: 4294967295
                        minimum: 0
                        type: integer
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    x-kubernetes-validations:
                    - message: has an unknown field; its fields are budgetPercent, minPerSecond,
                        grpcCodes, grpcAttempts
                      rule: 'size(dyn(self)) == (has(self.budgetPercent) ? 1 : 0) + (has(self.minPerSecond)
                        ? 1 : 0) + (has(self.grpcCodes) ? 1 : 0) + (has(self.grpcAttempts)
                        ? 1 : 0)'
                  spillBelowHealthyPercent:
                    description: If the percentage of healthy endpoints in a priority
                      falls below this value, some traffic moves to the next priority.
                      The fewer endpoints are healthy, the more traffic moves.
                    maximum: 100
                    minimum: 0
                    type: integer
                  targetRef:
                    description: The called Service, ServiceImport or Gateway, or a route
                      of a Gateway, in the policy's namespace.
                    properties:
                      group:
                        description: The API group. It is empty for a Service, multicluster.x-k8s.io
                          for a ServiceImport, and gateway.networking.k8s.io for a Gateway
                          or a route.
                        maxLength: 32
                        pattern: ^(core|multicluster\.x-k8s\.io|gateway\.networking\.k8s\.io)?$
                        type: string
                      kind:
                        description: The kind of the target.
                        enum:
                        - Service
                        - ServiceImport
                        - Gateway
                        - HTTPRoute
                        - GRPCRoute
                        type: string
                      name:
                        description: The name of the target.
                        maxLength: 253
                        minLength: 1
                        type: string
                      namespace:
                        description: The target's namespace. If set, it must be the policy's
                          own namespace.
                        maxLength: 63
                        minLength: 1
                        type: string
                      port:
                        description: The number of one port of the target.
                        maximum: 65535
                        minimum: 1
                        type: integer
                      sectionName:
                        description: The name of one port of the target, or of one rule
                          of a route.
                        maxLength: 253
                        minLength: 1
                        type: string
                    required:
                    - kind
                    - name
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    x-kubernetes-validations:
                    - message: has an unknown field; its fields are group, kind, name,
                        namespace, port, sectionName
                      rule: 'size(dyn(self)) == (has(self.group) ? 1 : 0) + (has(self.kind)
                        ? 1 : 0) + (has(self.name) ? 1 : 0) + (has(self.__namespace__)
                        ? 1 : 0) + (has(self.port) ? 1 : 0) + (has(self.sectionName) ?
                        1 : 0)'
                    - message: a ServiceImport needs the group multicluster.x-k8s.io,
                        and a Service an empty group
                      rule: (self.kind == 'ServiceImport') == (has(self.group) && self.group
                        == 'multicluster.x-k8s.io')
                    - message: a Gateway or a route, and only these, has the group gateway.networking.k8s.io
                      rule: '!has(self.group) || (self.kind in [''Gateway'', ''HTTPRoute'',
                        ''GRPCRoute'']) == (self.group == ''gateway.networking.k8s.io'')'
                required:
                - targetRef
                type: object
                x-kubernetes-preserve-unknown-fields: true
                x-kubernetes-validations:
                - message: has an unknown field; its fields are targetRef, clusters, spillBelowHealthyPercent,
                    failoverOnErrors, affinity, retries, circuitBreaker, rateLimit, faults,
                    maxBodyBytes, bufferBodyBytes, compression
                  rule: 'size(dyn(self)) == (has(self.targetRef) ? 1 : 0) + (has(self.clusters)
                    ? 1 : 0) + (has(self.spillBelowHealthyPercent) ? 1 : 0) + (has(self.affinity)
                    ? 1 : 0) + (has(self.retries) ? 1 : 0) + (has(self.circuitBreaker)
                    ? 1 : 0) + (has(self.rateLimit) ? 1 : 0) + (has(self.faults) ? 1 :
                    0) + (has(self.failoverOnErrors) ? 1 : 0) + (has(self.maxBodyBytes)
                    ? 1 : 0) + (has(self.bufferBodyBytes) ? 1 : 0) + (has(self.compression)
                    ? 1 : 0)'
                - message: clusters and spillBelowHealthyPercent need a ServiceImport
                  rule: self.targetRef.kind == 'ServiceImport' || !(has(self.spillBelowHealthyPercent)
                    || has(self.clusters) && size(self.clusters) > 0)
                - message: 'clusters and spillBelowHealthyPercent apply to all ports:
                    remove port and sectionName'
                  rule: '!(has(self.targetRef.port) || has(self.targetRef.sectionName))
                    || !(has(self.spillBelowHealthyPercent) || has(self.clusters) && size(self.clusters)
                    > 0)'
                - message: a policy for a Gateway takes only rateLimit, and applies to
                    all its listeners
                  rule: self.targetRef.kind != 'Gateway' || has(self.rateLimit) && size(dyn(self))
                    == 2 && !has(self.targetRef.port) && !has(self.targetRef.sectionName)
                - message: maxBodyBytes, bufferBodyBytes and compression need a route
                    of a Gateway as the target
                  rule: self.targetRef.kind.endsWith('Route') || !(has(self.maxBodyBytes)
                    || has(self.bufferBodyBytes) || has(self.compression))
                - message: a policy for a route takes rateLimit, maxBodyBytes, bufferBodyBytes
                    and compression, and no port
                  rule: '!self.targetRef.kind.endsWith(''Route'') || !(has(self.targetRef.port)
                    || has(self.affinity) || has(self.retries) || has(self.circuitBreaker)
                    || has(self.faults) || has(self.failoverOnErrors))'
              status:
                description: The policy's status. The agent writes it.
                properties:
                  conditions:
                    description: The current conditions, one per type.
                    items:
                      properties:
                        lastTransitionTime:
                          description: When the status last changed.
                          format: date-time
                          type: string
                        message:
                          description: A human-readable message.
                          maxLength: 32768
                          type: string
                        observedGeneration:
                          description: The object's generation that the condition refers
                            to.
                          format: int64
                          minimum: 0
                          type: integer
                        reason:
                          description: A machine-readable reason, or several separated
                            by commas.
                          maxLength: 1024
                          minLength: 1
                          type: string
                        status:
                          description: The condition's status.
                          enum:
                          - "True"
                          - "False"
                          - Unknown
                          type: string
                        type:
                          description: The condition type, such as Accepted.
                          maxLength: 316
                          type: string
                      required:
                      - lastTransitionTime
                      - message
                      - reason
                      - status
                      - type
                      type: object
                    type: array
                    x-kubernetes-list-map-keys:
                    - type
                    x-kubernetes-list-type: map
                type: object
            required:
            - spec
            type: object
        served: true
        storage: true
        subresources:
          status: {}
---
# Source: sealane-crds/templates/job.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: sealane-crds
  labels:
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane-crds
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-crds-0.5.0
  annotations:
    argocd.argoproj.io/hook: PreSync
    argocd.argoproj.io/hook-delete-policy: BeforeHookCreation
    argocd.argoproj.io/sync-wave: "-2"
rules:
  # resourceNames cannot restrict create.
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    verbs: [create]
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    resourceNames:
      - accesspolicies.sealane.dev
      - admissions.sealane.dev
      - clusterproperties.about.k8s.io
      - egresspolicies.sealane.dev
      - foreignmeshes.sealane.dev
      - foreignservices.sealane.dev
      - serviceexports.multicluster.x-k8s.io
      - serviceimports.multicluster.x-k8s.io
      - trafficpolicies.sealane.dev
    verbs: [get, patch]
---
# Source: sealane-crds/templates/job.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: sealane-crds
  labels:
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane-crds
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-crds-0.5.0
  annotations:
    argocd.argoproj.io/hook: PreSync
    argocd.argoproj.io/hook-delete-policy: BeforeHookCreation
    argocd.argoproj.io/sync-wave: "-2"
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: sealane-crds}
subjects:
  - {kind: ServiceAccount, name: sealane-crds, namespace: sealane-system}
---
# Source: sealane-crds/templates/job.yaml
apiVersion: batch/v1
kind: Job
metadata:
  # Jobs are immutable, so the name has a hash of the content.
  name: sealane-crds-2c372bf0d5
  namespace: sealane-system
  labels:
    app.kubernetes.io/instance: sealane
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: sealane-crds
    app.kubernetes.io/part-of: sealane
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: sealane-crds-0.5.0
  annotations:
    argocd.argoproj.io/hook: PreSync
    argocd.argoproj.io/hook-delete-policy: BeforeHookCreation
    argocd.argoproj.io/sync-wave: "-1"
spec:
  backoffLimit: 6
  # The next apply then recreates the Job, which changes nothing if the CRDs are current.
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels:
        app.kubernetes.io/instance: sealane
        app.kubernetes.io/managed-by: Helm
        app.kubernetes.io/name: sealane-crds
        app.kubernetes.io/part-of: sealane
        app.kubernetes.io/version: 0.5.0
        helm.sh/chart: sealane-crds-0.5.0
    spec:
      restartPolicy: Never
      serviceAccountName: sealane-crds
      automountServiceAccountToken: true
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        # Files on a volume stay their owner's alone: Sealane refuses keys that a group may read.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: crds
          image: sealane:0.5.0
          imagePullPolicy: IfNotPresent
          args:
            - kubernetes
            - crds
            - --auto=/etc/sealane/crds/accesspolicies.yaml
            - --auto=/etc/sealane/crds/admissions.yaml
            - --auto=/etc/sealane/crds/clusterproperties.yaml
            - --auto=/etc/sealane/crds/egresspolicies.yaml
            - --auto=/etc/sealane/crds/foreignmeshes.yaml
            - --auto=/etc/sealane/crds/foreignservices.yaml
            - --auto=/etc/sealane/crds/serviceexports.yaml
            - --auto=/etc/sealane/crds/serviceimports.yaml
            - --auto=/etc/sealane/crds/trafficpolicies.yaml
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: crds, mountPath: /etc/sealane/crds, readOnly: true}
      volumes:
        - name: crds
          configMap: {name: sealane-crds}
      nodeSelector:
        kubernetes.io/os: linux
