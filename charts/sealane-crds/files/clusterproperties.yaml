# A fact about the cluster, by name: its id, its ClusterSet and others (About API).
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: clusterproperties.about.k8s.io
  annotations:
    # Deleting a CRD deletes every object of its kind, whoever made it: neither an uninstall nor a tool that prunes may do it.
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
    # The API server takes a CRD of a *.k8s.io group only with the review that the group was given by.
    api-approved.kubernetes.io: https://github.com/kubernetes/enhancements/pull/3084
spec:
  group: about.k8s.io
  scope: Cluster
  names:
    plural: clusterproperties
    singular: clusterproperty
    kind: ClusterProperty
    listKind: ClusterPropertyList
  versions:
    # What is stored. v1alpha1 below has the same schema, so that nothing is ever converted.
    - name: v1beta1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns: &columns
        - {name: Value, type: string, jsonPath: .spec.value, description: The property's value.}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema: &schema
        openAPIV3Schema:
          description: A property of this cluster. The object's name identifies the property.
          type: object
          required: [spec]
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              description: The property.
              type: object
              required: [value]
              properties:
                value:
                  description: The property's value.
                  type: string
                  minLength: 1
                  maxLength: 128000
            status:
              description: Unused.
              type: object
    - name: v1alpha1
      served: true
      storage: false
      subresources:
        status: {}
      additionalPrinterColumns: *columns
      schema: *schema
