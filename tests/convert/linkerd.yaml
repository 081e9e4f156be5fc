# Input for `sealane convert`: objects of Linkerd that convert without errors. All results are in the namespace shop.
---
apiVersion: v1
kind: Service
metadata: {name: books, namespace: shop}
spec: {selector: {app: books}, ports: [{name: http, port: 80, targetPort: 8080}, {name: tcp, port: 5432}]}
---
apiVersion: v1
kind: Service
metadata: {name: books-next, namespace: shop}
spec: {selector: {app: books-next}, ports: [{name: http, port: 80, targetPort: 8080}, {name: tcp, port: 5432}]}
---
apiVersion: v1
kind: Service
metadata: {name: ratings, namespace: shop}
spec: {selector: {app: ratings}, ports: [{name: grpc, port: 90}]}
---
apiVersion: v1
kind: Service
metadata: {name: authors, namespace: shop, annotations: {
  retry.linkerd.io/http: 5xx, retry.linkerd.io/limit: "2", retry.linkerd.io/timeout: 1s,
  timeout.linkerd.io/request: 5s, balancer.linkerd.io/failure-accrual: consecutive}}
spec:
  {selector: {app: authors}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: linkerd.io/v1alpha2
kind: ServiceProfile
metadata: {name: books.shop.svc.cluster.local, namespace: shop}
spec:
  retryBudget: {retryRatio: 0.1, minRetriesPerSecond: 5, ttl: 10s}
  routes: [{name: get, condition: {method: GET, pathRegex: "/books/[^/]*"}, isRetryable: true, timeout: 300ms}]
  dstOverrides:
  - {authority: books.shop.svc.cluster.local, weight: 900m}
  - {authority: books-next.shop.svc.cluster.local, weight: 100m}
---
apiVersion: policy.linkerd.io/v1beta3
kind: HTTPRoute
metadata: {name: authors, namespace: shop}
spec:
  parentRefs: [{group: core, kind: Service, name: authors, port: 80}]
  rules: [{matches: [{path: {value: /books}}], backendRefs: [{name: books, port: 80}]}, {}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: ratings, namespace: shop, annotations: {retry.linkerd.io/grpc: internal}}
spec:
  parentRefs: [{group: core, kind: Service, name: ratings, port: 90}]
  rules: [{matches: [{method: {service: shop.Ratings, method: Get}}]}]
---
apiVersion: v1
kind: Service
metadata: {name: front, namespace: web}
spec: {selector: {app: front}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: front, namespace: web}
spec:
  # This route needs no change, but its backend needs a ReferenceGrant.
  parentRefs: [{group: "", kind: Service, name: front, port: 80}]
  rules: [{backendRefs: [{name: books, namespace: shop, port: 80}]}]
---
apiVersion: policy.linkerd.io/v1beta3
kind: Server
metadata: {name: authors, namespace: shop}
spec:
  {podSelector: {matchLabels: {app: authors}}, port: 8080}
---
apiVersion: policy.linkerd.io/v1alpha1
kind: AuthorizationPolicy
metadata: {name: authors, namespace: shop}
spec:
  targetRef: {group: policy.linkerd.io, kind: Server, name: authors}
  requiredAuthenticationRefs: [{kind: ServiceAccount, name: books}]
---
apiVersion: policy.linkerd.io/v1alpha1
kind: EgressNetwork
metadata: {name: internet, namespace: shop}
spec: {trafficPolicy: Deny, networks: [{cidr: 0.0.0.0/0, except: [192.0.2.0/24]}]}
---
apiVersion: gateway.networking.k8s.io/v1alpha2
kind: TLSRoute
metadata: {name: files, namespace: shop}
spec:
  parentRefs: [{group: policy.linkerd.io, kind: EgressNetwork, name: internet, port: 443}]
  hostnames: ["*.files.example"]
  rules: [{backendRefs: [{group: policy.linkerd.io, kind: EgressNetwork, name: internet}]}]
