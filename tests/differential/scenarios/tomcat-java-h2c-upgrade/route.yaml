apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: app, namespace: shop}
spec:
  parentRefs: [{group: multicluster.x-k8s.io, kind: ServiceImport, name: app}, {name: public, sectionName: app}]
  rules:
    - matches: [{path: {type: PathPrefix, value: /orders}}]
      backendRefs: [{group: multicluster.x-k8s.io, kind: ServiceImport, name: other, port: 80}]
    - backendRefs: [{group: multicluster.x-k8s.io, kind: ServiceImport, name: app, port: 80}]
