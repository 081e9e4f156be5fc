# What the cluster west has beside its pod, when `released write` has a version write its directories: of each kind of export one.
apiVersion: v1
kind: Namespace
metadata: {name: bank}
---
apiVersion: v1
kind: Node
metadata:
  name: node-1
  labels: {topology.kubernetes.io/region: r1, topology.kubernetes.io/zone: r1-a}
---
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: shop}
spec:
  type: ClusterIP
  sessionAffinity: ClientIP
  sessionAffinityConfig: {clientIP: {timeoutSeconds: 600}}
  trafficDistribution: PreferClose
  ports:
    - {name: http, protocol: TCP, port: 80, appProtocol: http}
    - {name: events, protocol: UDP, port: 90}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: cart-a, namespace: shop, labels: {kubernetes.io/service-name: cart}}
addressType: IPv4
ports:
  - {name: http, protocol: TCP, port: 8080}
  - {name: events, protocol: UDP, port: 9090}
endpoints:
  - {addresses: [192.0.2.1], conditions: {ready: true}, nodeName: node-1}
  - {addresses: [192.0.2.2], conditions: {ready: false}, zone: r1-b}
---
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {name: cart, namespace: shop, annotations: {sealane.dev/importers: "east,idle"}}
spec: {exportedLabels: {team: a}, exportedAnnotations: {example.org/owner: somebody}}
---
apiVersion: v1
kind: Service
metadata: {name: db, namespace: shop}
spec:
  type: ClusterIP
  clusterIP: None
  ipFamilies: [IPv4, IPv6]
  ports: [{name: sql, protocol: TCP, port: 5432}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: db-4, namespace: shop, labels: {kubernetes.io/service-name: db}}
addressType: IPv4
ports: [{name: sql, protocol: TCP, port: 5432}]
endpoints:
  - {addresses: [192.0.2.10], conditions: {ready: true}, hostname: db-0}
  - {addresses: [192.0.2.11], conditions: {ready: true}, hostname: db-1}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: db-6, namespace: shop, labels: {kubernetes.io/service-name: db}}
addressType: IPv6
ports: [{name: sql, protocol: TCP, port: 5432}]
endpoints:
  - {addresses: ["2001:db8::10"], conditions: {ready: true}, hostname: db-0}
---
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {name: db, namespace: shop}
---
apiVersion: v1
kind: Service
metadata: {name: mail, namespace: shop}
spec: {type: ExternalName, externalName: mail.example.org}
---
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {name: mail, namespace: shop}
---
apiVersion: v1
kind: Service
metadata: {name: vault, namespace: bank}
spec: {type: ClusterIP, ports: [{name: http, protocol: TCP, port: 80}]}
---
apiVersion: multicluster.x-k8s.io/v1beta1
kind: ServiceExport
metadata: {name: vault, namespace: bank}
---
# With a deny and a token, the proxies save version 3 of their configuration. The key is the generator point of P-256.
apiVersion: sealane.dev/v1alpha1
kind: AccessPolicy
metadata: {name: callers, namespace: shop}
spec:
  rules:
    - deny: {clusters: [late]}
    - clusters: [east, west, idle]
    - http:
        ports: [8080]
        token:
          issuer: login
          audiences: [echo]
          jwks: >-
            {"keys": [{"kty": "EC", "use": "sig", "alg": "ES256", "crv": "P-256", "kid": "nobody",
            "x": "axfR8uEsQkf4vOblY6RA8ncDfYEt6zOg9KE5RdiYwpY", "y": "T-NC4v4af5uO5-tKfA-eFivOM1drMV7Oy7ZAaDe_UfU"}]}
