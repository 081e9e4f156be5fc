# A Service that other clusters may use (Multi-Cluster Services API).
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: serviceexports.multicluster.x-k8s.io
  labels:
    # Which release of the API's schema this is, and the count of changes to it since. Installers compare both, and none
    # puts an older schema over a newer one.
    multicluster.x-k8s.io/release-version: v0.5.2
    multicluster.x-k8s.io/crd-schema-revision: "0"
  annotations:
    # Deleting a CRD deletes every object of its kind, whoever made it: neither an uninstall nor a tool that prunes may do it.
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  group: multicluster.x-k8s.io
  scope: Namespaced
  names:
    plural: serviceexports
    singular: serviceexport
    kind: ServiceExport
    listKind: ServiceExportList
    shortNames: [svcex, svcexport]
  versions:
    # What is stored. v1alpha1 below has the same schema, so that nothing is ever converted.
    - name: v1beta1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns: &columns
        - {name: Valid, type: string, jsonPath: '.status.conditions[?(@.type=="Valid")].status', description: Whether there is a Service that can be exported.}
        - {name: Ready, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].status', description: Whether the export is published to the other clusters.}
        - {name: Conflict, type: string, jsonPath: '.status.conditions[?(@.type=="Conflict")].status', description: Whether it differs from what other clusters export under this name.}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema: &schema
        openAPIV3Schema:
          description: >-
            Exports the Service of the same name and namespace to the other clusters of the ClusterSet.
          type: object
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              description: Metadata that is exported with the Service.
              type: object
              properties:
                exportedLabels:
                  description: The labels that the ServiceImport has in every cluster.
                  type: object
                  additionalProperties: {type: string}
                exportedAnnotations:
                  description: The annotations that the ServiceImport has in every cluster.
                  type: object
                  additionalProperties: {type: string}
            status:
              description: The export's status. The controller writes it.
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
                        description: The condition type (Valid, Ready, Conflict).
                        type: string
                        maxLength: 316
                        pattern: ^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])$
                      status:
                        description: The condition's status.
                        type: string
                        enum: ["True", "False", Unknown]
                      reason:
                        description: A machine-readable reason.
                        type: string
                        minLength: 1
                        maxLength: 1024
                        pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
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
    - name: v1alpha1
      served: true
      storage: false
      subresources:
        status: {}
      additionalPrinterColumns: *columns
      schema: *schema
