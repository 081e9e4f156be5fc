# Who may call the pods of a namespace, or of the whole cluster.
#
# The API server would drop a null or an unknown field, and a dropped field widens access. So the schema keeps both (nullable,
# x-kubernetes-preserve-unknown-fields), and a rule refuses them: size() counts every field, has() only known ones with a value.
# A merge patch turns a null into a deletion, so transition rules (oldSelf) refuse an update that loses a restriction.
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
            Defines who may call the selected pods, or all pods of its namespace. In the namespace of Sealane's agent it applies to
            the pods of every namespace. If several policies apply to a pod, one matching policy allows the caller.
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
                  message: "has an unknown field, or a field without a value; its fields are podSelector, mode, mtls, rules"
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
                    How callers that match no rule are handled: Enforce denies them, Audit allows and reports them.
                  type: string
                  enum: [Enforce, Audit]
                  default: Enforce
                mtls:
                  nullable: true
                  description: >-
                    How plaintext callers are handled, from a pod's next start: Permissive allows them, Audit allows and
                    reports them, Strict rejects them.
                  type: string
                  enum: [Permissive, Audit, Strict]
                rules:
                  nullable: true
                  description: The allowed callers. A call is allowed if it matches any rule. An empty list denies all calls.
                  type: array
                  maxItems: 64
                  x-kubernetes-list-type: atomic
                  items:
                    description: A rule matches if each of its lists has a matching item.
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
                      clusters:
                        nullable: true
                        description: The callers' clusters.
                        type: array
                        minItems: 1
                        maxItems: 64
                        x-kubernetes-list-type: atomic
                        items: {type: string, maxLength: 63, pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'}
                      namespaces:
                        nullable: true
                        description: The callers' namespaces.
                        type: array
                        minItems: 1
                        maxItems: 64
                        x-kubernetes-list-type: atomic
                        items: {type: string, maxLength: 63, pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'}
                      ports:
                        nullable: true
                        description: Ports of the called pod.
                        type: array
                        minItems: 1
                        maxItems: 64
                        x-kubernetes-list-type: atomic
                        items: {type: integer, format: int32, minimum: 1, maximum: 65535}
                      # An older CRD prunes this field and leaves an empty rule, which admits nobody. So it has no siblings.
                      http:
                        nullable: true
                        description: A rule for HTTP and gRPC requests. It matches if each of its lists has a matching item.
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
                          clusters:
                            nullable: true
                            description: The callers' clusters.
                            type: array
                            minItems: 1
                            maxItems: 64
                            x-kubernetes-list-type: atomic
                            items: {type: string, maxLength: 63, pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'}
                          namespaces:
                            nullable: true
                            description: The callers' namespaces.
                            type: array
                            minItems: 1
                            maxItems: 64
                            x-kubernetes-list-type: atomic
                            items: {type: string, maxLength: 63, pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?$'}
                          ports:
                            nullable: true
                            description: Ports of the called pod. They accept only HTTP.
                            type: array
                            minItems: 1
                            maxItems: 64
                            x-kubernetes-list-type: atomic
                            items: {type: integer, format: int32, minimum: 1, maximum: 65535}
                          methods:
                            nullable: true
                            description: The request's method, such as GET.
                            type: array
                            minItems: 1
                            maxItems: 64
                            x-kubernetes-list-type: atomic
                            items: {type: string, maxLength: 32, pattern: '^[A-Z][A-Z_-]*$'}
                          paths:
                            nullable: true
                            description: >-
                              The request's path: exact, or a prefix such as /public/*. For gRPC, /package.Service/Method or
                              /package.Service/*.
                            type: array
                            minItems: 1
                            maxItems: 64
                            x-kubernetes-list-type: atomic
                            items:
                              type: string
                              minLength: 1
                              maxLength: 1024
                              pattern: ^(/\.*[A-Za-z0-9_~!$&'()+,=:@-][A-Za-z0-9._~!$&'()+,=:@-]*)*(/\*?)?$
                        x-kubernetes-preserve-unknown-fields: true
                        x-kubernetes-validations:
                          - rule: >-
                              size(dyn(self)) ==
                              (has(self.identities) ? 1 : 0)
                              + (has(self.clusters) ? 1 : 0)
                              + (has(self.namespaces) ? 1 : 0)
                              + (has(self.ports) ? 1 : 0)
                              + (has(self.methods) ? 1 : 0)
                              + (has(self.paths) ? 1 : 0)
                            message: >-
                              has an unknown field, or a field without a value; its fields are identities, clusters, namespaces, ports, methods, paths
                          - rule: has(self.ports)
                            message: needs ports
                          - rule: has(self.methods) || has(self.paths)
                            message: needs methods or paths
                    x-kubernetes-preserve-unknown-fields: true
                    x-kubernetes-validations:
                      - rule: >-
                          size(dyn(self)) ==
                          (has(self.identities) ? 1 : 0)
                          + (has(self.clusters) ? 1 : 0)
                          + (has(self.namespaces) ? 1 : 0)
                          + (has(self.ports) ? 1 : 0)
                          + (has(self.http) ? 1 : 0)
                        message: "has an unknown field, or a field without a value; its fields are identities, clusters, namespaces, ports, http"
                      - rule: "!has(self.http) || size(dyn(self)) == 1"
                        message: http must be the only field of its rule; move the other fields into it
                      - rule: has(self.identities) || has(self.clusters) || has(self.namespaces) || has(self.ports) || has(self.http)
                        message: 'a rule must say whom it admits; a rule for every caller is identities: ["*"]'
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
                        description: The condition type (Accepted, Enforced, CallersRefused, Shadowed).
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
