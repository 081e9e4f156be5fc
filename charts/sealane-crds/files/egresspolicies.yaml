# The destinations outside the cluster that meshed pods may connect to.
#
# Nulls, unknown fields and lost restrictions are refused as in accesspolicies.yaml. The agent checks the totals of a policy.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: egresspolicies.sealane.dev
  annotations:
    # Deleting a CRD deletes every object of its kind, whoever made it: neither an uninstall nor a tool that prunes may do it.
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  group: sealane.dev
  scope: Namespaced
  names:
    plural: egresspolicies
    singular: egresspolicy
    kind: EgressPolicy
    listKind: EgressPolicyList
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - {name: Mode, type: string, jsonPath: .spec.mode, description: Whether destinations that match no rule are refused or only reported.}
        - {name: Accepted, type: string, jsonPath: '.status.conditions[?(@.type=="Accepted")].status', description: Whether the policy is valid.}
        - {name: Enforced, type: string, jsonPath: '.status.conditions[?(@.type=="Enforced")].status', description: Whether the policy is enforced for all of its pods.}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          description: >-
            An EgressPolicy defines the destinations outside the cluster that the selected meshed pods may connect to. If several
            policies of a namespace select a pod, a destination needs to match a rule in only one of them. A policy in the namespace of
            Sealane's agent limits the pods of every namespace. A policy in a pod's own namespace can tighten that cluster-wide limit,
            but cannot loosen it.
          type: object
          required: [spec]
          x-kubernetes-preserve-unknown-fields: true
          x-kubernetes-validations:
            - rule: >-
                size(dyn(self)) ==
                (has(self.apiVersion) ? 1 : 0)
                + (has(self.kind) ? 1 : 0)
                + (has(self.metadata) ? 1 : 0)
                + (has(self.spec) ? 1 : 0)
                + (has(self.status) ? 1 : 0)
              message: "has an unknown field, or a field without a value; its fields are apiVersion, kind, metadata, spec, status"
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              description: The policy.
              type: object
              required: [rules]
              x-kubernetes-preserve-unknown-fields: true
              x-kubernetes-validations:
                - rule: >-
                    size(dyn(self)) ==
                    (has(self.podSelector) ? 1 : 0)
                    + (has(self.mode) ? 1 : 0)
                    + (has(self.strict) ? 1 : 0)
                    + (has(self.rules) ? 1 : 0)
                  message: "has an unknown field, or a field without a value; its fields are podSelector, mode, strict, rules"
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
                    How destinations that match no rule are handled: Enforce refuses them, Audit allows and reports them.
                  type: string
                  enum: [Enforce, Audit]
                  default: Enforce
                strict:
                  nullable: true
                  description: >-
                    The traffic that an enforced policy also refuses unless the addresses of a rule allow it. Otherwise that traffic
                    passes and is reported. ServiceEndpoints covers the endpoints of Services that are no pods of the cluster.
                    PrivateUDP covers UDP to private addresses outside the cluster.
                  type: array
                  minItems: 1
                  maxItems: 2
                  x-kubernetes-list-type: atomic
                  items: {type: string, maxLength: 16, enum: [ServiceEndpoints, PrivateUDP]}
                rules:
                  description: The allowed destinations, with at most 10,000 hosts and 10,000 address ranges in all. An empty list allows none.
                  type: array
                  maxItems: 1000
                  x-kubernetes-list-type: atomic
                  items:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    x-kubernetes-validations:
                      - rule: >-
                          size(dyn(self)) ==
                          (has(self.hosts) ? 1 : 0)
                          + (has(self.addresses) ? 1 : 0)
                          + (has(self.ports) ? 1 : 0)
                          + (has(self.protocol) ? 1 : 0)
                          + (has(self.via) ? 1 : 0)
                        message: "has an unknown field, or a field without a value; its fields are hosts, addresses, ports, protocol, via"
                      - rule: has(self.hosts) || has(self.addresses)
                        message: a rule needs hosts or addresses
                      - rule: "!has(self.hosts) || has(self.ports)"
                        message: a rule with hosts needs ports
                      - rule: "!has(self.protocol) || self.protocol != 'UDP' || !has(self.hosts)"
                        message: a rule for UDP takes only addresses, because a datagram names no host
                      - rule: "!has(self.via) || !has(self.addresses)"
                        message: addresses cannot be used with via, because an exit connects only to hosts
                      - rule: "!has(self.via) || !has(self.ports) || self.ports.all(port, type(port) == int)"
                        message: a port range cannot be used with via, because an exit has single ports
                    properties:
                      hosts:
                        nullable: true
                        description: DNS names. A leading wildcard stands for one or more labels.
                        type: array
                        minItems: 1
                        maxItems: 10000
                        x-kubernetes-list-type: atomic
                        items: {type: string, maxLength: 254, pattern: '^(\*\.)?[A-Za-z0-9-]+(\.[A-Za-z0-9-]+)*\.?$'}
                      addresses:
                        nullable: true
                        description: IPv4 or IPv6 ranges in CIDR notation.
                        type: array
                        minItems: 1
                        maxItems: 10000
                        x-kubernetes-list-type: atomic
                        items: {type: string, maxLength: 49, pattern: '^[0-9A-Fa-f:.]+/[0-9]{1,3}$'}
                      ports:
                        nullable: true
                        description: >-
                          The ports, as numbers or as ranges such as 11000-11999. A rule without hosts may omit them, and then allows
                          all ports.
                        type: array
                        minItems: 1
                        maxItems: 64
                        x-kubernetes-list-type: atomic
                        items: {x-kubernetes-int-or-string: true, minimum: 1, maximum: 65535, maxLength: 11, pattern: '^[0-9]{1,5}-[0-9]{1,5}$'}
                      protocol:
                        nullable: true
                        description: >-
                          With TCP, DNS must have resolved a name that matches one of the hosts to the dialled address. If protocol is
                          not set, the hosts are compared with the TLS server name or the HTTP Host header. A rule with UDP allows
                          datagrams to its addresses, and no connections.
                        type: string
                        maxLength: 3
                        enum: [TCP, UDP]
                      via:
                        nullable: true
                        description: >-
                          The exit (egress gateway) for the connections that match this rule. These connections never go directly from
                          the pod to the destination.
                        type: object
                        required: [service, clusters]
                        x-kubernetes-preserve-unknown-fields: true
                        x-kubernetes-validations:
                          - rule: >-
                              size(dyn(self)) ==
                              (has(self.service) ? 1 : 0)
                              + (has(self.clusters) ? 1 : 0)
                            message: "has an unknown field, or a field without a value; its fields are service, clusters"
                        properties:
                          service:
                            description: An exported ForeignService of the type External, as NAME or NAMESPACE/NAME.
                            type: string
                            maxLength: 127
                            pattern: '^([a-z0-9-]+/)?[a-z0-9-]+$'
                          clusters:
                            description: The only clusters whose exits are used, in the order of failover.
                            type: array
                            minItems: 1
                            maxItems: 64
                            x-kubernetes-list-type: atomic
                            items: {type: string, minLength: 1, maxLength: 253}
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
                        description: The condition type (Accepted, Enforced, ResolvedRefs).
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
