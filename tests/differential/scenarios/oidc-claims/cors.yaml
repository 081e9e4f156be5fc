apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: "@SERVICE@", namespace: shop}
spec:
  parentRefs: [{group: multicluster.x-k8s.io, kind: ServiceImport, name: "@SERVICE@"}]
  rules:
    - filters:
        - type: CORS
          cors: {allowOrigins: ["https://shop.test"], allowHeaders: [authorization]}
      backendRefs: [{group: multicluster.x-k8s.io, kind: ServiceImport, name: "@SERVICE@", port: 80}]
