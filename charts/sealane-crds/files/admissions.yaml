# Which clusters may join a federation with tokens of their own issuer.
#
# Nulls, unknown fields and lost restrictions are refused as in accesspolicies.yaml.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: admissions.sealane.dev
  annotations:
    # Deleting a CRD deletes every object of its kind, whoever made it: neither an uninstall nor a tool that prunes may do it.
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  group: sealane.dev
  scope: Namespaced
  names:
    plural: admissions
    singular: admission
    kind: Admission
    listKind: AdmissionList
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - {name: Accepted, type: string, jsonPath: '.status.conditions[?(@.type=="Accepted")].status', description: Whether the cluster may join.}
        - {name: Issuer, type: string, jsonPath: .spec.issuer, description: The issuer of the cluster's tokens.}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          description: >-
            An Admission allows one cluster to join the federation. Name the Admission after that cluster, and create it in the
            namespace of the federation servers. To join, the cluster's agent authenticates with its Kubernetes ServiceAccount token.
            Deleting the Admission prevents further joins, but does not remove a cluster that has joined.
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
              message: "has an unknown field, or a field without a value; the top-level fields are apiVersion, kind, metadata, spec, status"
            - rule: self.metadata.name.size() <= 63 && !self.metadata.name.contains('.')
              message: the name is that of the cluster, with at most 63 characters and no dots
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              description: The tokens with which the cluster may join, its grants, and whether it is drained.
              type: object
              x-kubernetes-preserve-unknown-fields: true
              x-kubernetes-validations:
                - rule: >-
                    size(dyn(self)) ==
                    (has(self.issuer) ? 1 : 0)
                    + (has(self.jwks) ? 1 : 0)
                    + (has(self.subject) ? 1 : 0)
                    + (has(self.exports) ? 1 : 0)
                    + (has(self.imports) ? 1 : 0)
                    + (has(self.identities) ? 1 : 0)
                    + (has(self.drained) ? 1 : 0)
                    + (has(self.removed) ? 1 : 0)
                  message: "has an unknown field, or a field without a value; its fields are issuer, jwks, subject, exports, imports, identities, drained, removed"
                - rule: >-
                    !has(oldSelf.exports) || size(oldSelf.exports) == 0 || has(self.exports) && size(self.exports) > 0
                    || has(self.removed) && self.removed
                  message: >-
                    an update cannot empty spec.exports; list the namespaces, or delete the object and create it again
                - rule: >-
                    !has(oldSelf.imports) || size(oldSelf.imports) == 0 || has(self.imports) && size(self.imports) > 0
                    || has(self.removed) && self.removed
                  message: >-
                    an update cannot empty spec.imports; list the namespaces, or delete the object and create it again
                - rule: >-
                    !has(oldSelf.identities) || size(oldSelf.identities) == 0 || has(self.identities) && size(self.identities) > 0
                    || has(self.removed) && self.removed
                  message: >-
                    an update cannot empty spec.identities; list the namespaces, or delete the object and create it again
                - rule: has(self.issuer) || has(self.jwks) || (has(self.removed) && self.removed)
                  message: "give an issuer, or its keys as jwks"
              properties:
                issuer:
                  nullable: true
                  description: >-
                    The OIDC issuer of the tokens. Without jwks it must be an https URL where the servers can fetch the
                    issuer's keys.
                  type: string
                  minLength: 1
                  maxLength: 2048
                jwks:
                  nullable: true
                  description: The issuer's public keys, as the cluster's API server shows them at /openid/v1/jwks.
                  type: string
                  minLength: 1
                  maxLength: 65536
                subject:
                  nullable: true
                  description: The subject that the tokens must have, which is the ServiceAccount of the cluster's agent.
                  type: string
                  minLength: 1
                  maxLength: 512
                  default: system:serviceaccount:sealane-system:sealane-agent
                exports:
                  nullable: true
                  description: >-
                    Patterns for the namespaces from which the cluster may export services. The default is all but kube-* and
                    sealane-system. A cluster keeps the patterns that were set when it joined.
                  type: array
                  maxItems: 64
                  x-kubernetes-list-type: atomic
                  items: {type: string, minLength: 1, maxLength: 64}
                imports:
                  nullable: true
                  description: >-
                    Patterns for the namespaces into which the cluster may import services. The default is all. A cluster keeps the
                    patterns that were set when it joined.
                  type: array
                  maxItems: 64
                  x-kubernetes-list-type: atomic
                  items: {type: string, minLength: 1, maxLength: 64}
                identities:
                  nullable: true
                  description: >-
                    Patterns for the namespaces whose identities other clusters accept from this cluster. The default is all. A
                    cluster keeps the patterns that were set when it joined.
                  type: array
                  maxItems: 64
                  x-kubernetes-list-type: atomic
                  items: {type: string, minLength: 1, maxLength: 64}
                drained:
                  nullable: true
                  description: >-
                    Whether the cluster is drained, so that calls go to other exporters. The cluster joins in this state. A member is
                    drained or undrained when the value changes, so the field does not undo a later `sealane cluster undrain`.
                  type: boolean
                removed:
                  nullable: true
                  description: >-
                    Removes the cluster from the federation, as `sealane cluster remove` does: the other clusters lose its services, and
                    the removed cluster cannot join again.
                  type: boolean
            status:
              description: Whether the cluster may join, and the values that its agent needs to join. The servers write it.
              type: object
              properties:
                federation:
                  description: The federation's id, which is also the audience of the tokens.
                  type: string
                root:
                  description: The SHA-256 of the federation's root certificate.
                  type: string
                servers:
                  description: The server addresses for agents.
                  type: array
                  x-kubernetes-list-type: atomic
                  items: {type: string}
                epoch:
                  description: >-
                    An identifier that changes when the federation servers are restored from a backup. The servers use it to detect that
                    their restored state may lack this Admission.
                  type: string
                trustDomain:
                  description: The trust domain that the cluster has, or will have.
                  type: string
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
                        description: The condition type (Accepted).
                        type: string
                        maxLength: 316
                      status:
                        description: The condition's status.
                        type: string
                        enum: ["True", "False", Unknown]
                      reason:
                        description: A machine-readable reason.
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
