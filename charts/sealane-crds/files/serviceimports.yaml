# A service of other clusters, as this one sees it (Multi-Cluster Services API).
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: serviceimports.multicluster.x-k8s.io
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
    plural: serviceimports
    singular: serviceimport
    kind: ServiceImport
    listKind: ServiceImportList
    shortNames: [svcim, svcimport]
  versions:
    # What is stored. v1alpha1 below has the same schema, so that nothing is ever converted.
    - name: v1beta1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns: &columns
        - {name: Type, type: string, jsonPath: '.spec.type', description: ClusterSetIP or Headless.}
        - {name: IP, type: string, jsonPath: '.spec.ips', description: The service's virtual IPs.}
        - {name: Ready, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].status', description: Whether it can be used.}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema: &schema
        openAPIV3Schema:
          description: >-
            A service that clusters of the ClusterSet export under this name and namespace. The controller creates
            and updates it, and deletes it with the last export.
          type: object
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              description: The service's type, addresses and ports. The controller writes it.
              type: object
              required: [ports, type]
              properties:
                type:
                  description: >-
                    ClusterSetIP has one virtual IP for all endpoints. Headless has only the endpoints' addresses.
                  type: string
                  enum: [ClusterSetIP, Headless]
                ips:
                  description: The addresses of a ClusterSetIP import, one per IP family, in the order of ipFamilies.
                  type: array
                  maxItems: 2
                  items: {type: string}
                ipFamilies:
                  description: The address families, IPv4 or IPv6.
                  type: array
                  maxItems: 2
                  items: {type: string}
                ports:
                  description: The merged ports of all exports.
                  type: array
                  x-kubernetes-list-type: atomic
                  items:
                    type: object
                    required: [port]
                    properties:
                      name:
                        description: The port's name, a DNS label. Optional if there is only one port.
                        type: string
                      protocol:
                        description: TCP (the default), UDP or SCTP.
                        type: string
                      appProtocol:
                        description: The application protocol, as in a Service.
                        type: string
                      port:
                        description: The port's number.
                        type: integer
                        format: int32
                sessionAffinity:
                  description: None, or ClientIP to send a client to the same endpoint. Not used for Headless.
                  type: string
                sessionAffinityConfig:
                  description: The session affinity settings.
                  type: object
                  properties:
                    clientIP:
                      type: object
                      properties:
                        timeoutSeconds:
                          description: The session affinity timeout in seconds, 1 to 86400. The default is 10800.
                          type: integer
                          format: int32
                internalTrafficPolicy:
                  description: Cluster, or Local for endpoints on the client's own node only.
                  type: string
                trafficDistribution:
                  description: A hint for which endpoints to prefer, as in a Service (PreferClose and others).
                  type: string
            status:
              description: The exporting clusters and the import's conditions. The controller writes it.
              type: object
              properties:
                clusters:
                  description: The clusters that export it.
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [cluster]
                  items:
                    type: object
                    required: [cluster]
                    properties:
                      cluster:
                        description: The cluster's id, a DNS label.
                        type: string
                endpointSliceObjects:
                  description: Whether EndpointSlices of this import are in this cluster.
                  type: string
                  enum: [Present, Absent]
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
                        description: The condition type (Ready).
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
