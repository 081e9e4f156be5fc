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
        - {name: Mode, type: string, jsonPath: .spec.mode, description: What becomes of callers that no rule names.}
        - {name: mTLS, type: string, jsonPath: .spec.mtls, description: What becomes of callers that do not encrypt.}
        - {name: Accepted, type: string, jsonPath: '.status.conditions[?(@.type=="Accepted")].status', description: Whether the policy is understood.}
        - {name: Enforced, type: string, jsonPath: '.status.conditions[?(@.type=="Enforced")].status', description: Whether it holds for every caller of its pods.}
        - {name: Refused, type: string, jsonPath: '.status.conditions[?(@.type=="CallersRefused")].status', description: Whether it keeps callers out.}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          description: >-
            Says who may call the selected pods, or all pods of its namespace. In the namespace of Sealane's agent it applies to
            the pods of every namespace. Where several policies apply to a pod, it is enough that one names the caller.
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
              description: The policy. Without rules it keeps nobody out.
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
                  description: The pods that the policy applies to; without it, all.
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
                      description: What else a pod's labels must be.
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
                            description: The label.
                            type: string
                            minLength: 1
                            maxLength: 317
                          operator:
                            description: How it is compared.
                            type: string
                            maxLength: 12
                            enum: [In, NotIn, Exists, DoesNotExist]
                          values:
                            description: What it is compared with.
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
                    What becomes of callers that no rule names: Enforce refuses them; Audit lets them through and reports them.
                  type: string
                  enum: [Enforce, Audit]
                  default: Enforce
                mtls:
                  nullable: true
                  description: >-
                    What becomes of callers that do not encrypt, from a pod's next start on: Permissive lets them through, Audit
                    reports them as well, Strict refuses them.
                  type: string
                  enum: [Permissive, Audit, Strict]
                rules:
                  nullable: true
                  description: Who may call. A caller is admitted if one rule fits. An empty list admits nobody.
                  type: array
                  maxItems: 64
                  x-kubernetes-list-type: atomic
                  items:
                    description: Of each list that is given, one item has to fit.
                    type: object
                    properties:
                      identities:
                        nullable: true
                        description: SPIFFE IDs of callers, in which * stands for any run of characters.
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
                    x-kubernetes-preserve-unknown-fields: true
                    x-kubernetes-validations:
                      - rule: >-
                          size(dyn(self)) ==
                          (has(self.identities) ? 1 : 0)
                          + (has(self.clusters) ? 1 : 0)
                          + (has(self.namespaces) ? 1 : 0)
                          + (has(self.ports) ? 1 : 0)
                        message: "has an unknown field, or a field without a value; its fields are identities, clusters, namespaces, ports"
                      - rule: has(self.identities) || has(self.clusters) || has(self.namespaces) || has(self.ports)
                        message: 'a rule must say whom it admits; a rule for every caller is identities: ["*"]'
            status:
              description: How the policy stands; written by the agent.
              type: object
              properties:
                conditions:
                  description: What holds of the policy now, one entry a type.
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [lastTransitionTime, message, reason, status, type]
                    properties:
                      type:
                        description: Which question this answers (Accepted, Enforced, CallersRefused).
                        type: string
                        maxLength: 316
                      status:
                        description: The answer.
                        type: string
                        enum: ["True", "False", Unknown]
                      reason:
                        description: Why, as a word that programs can compare, or several joined by commas.
                        type: string
                        minLength: 1
                        maxLength: 1024
                      message:
                        description: Why, as a sentence for people.
                        type: string
                        maxLength: 32768
                      lastTransitionTime:
                        description: When the answer last changed.
                        type: string
                        format: date-time
                      observedGeneration:
                        description: The generation of this object that the answer is about.
                        type: integer
                        format: int64
                        minimum: 0
