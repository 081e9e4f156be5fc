# Input for `sealane convert`: objects of Istio that convert without errors. All results are in the namespace shop.
---
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: shop}
spec: {selector: {app: cart}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: till, namespace: shop}
spec: {selector: {app: till}, ports: [{name: http, port: 80, targetPort: 8080}, {name: grpc, port: 90, appProtocol: grpc}]}
---
apiVersion: v1
kind: Service
metadata: {name: login, namespace: shop}
spec: {selector: {app: login}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: search, namespace: shop}
spec: {selector: {app: search}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: db, namespace: shop}
spec: {selector: {app: db}, ports: [{name: tcp, port: 5432}, {name: tls, port: 443}]}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: cart, namespace: shop}
spec:
  host: cart
  subsets: [{name: v1, labels: {version: v1}}, {name: v2, labels: {version: v2}}]
  trafficPolicy:
    loadBalancer: {consistentHash: {httpCookie: {name: pod, ttl: 1h, attributes: [{name: Secure}]}}}
    connectionPool: {tcp: {maxConnections: 10}, http: {http1MaxPendingRequests: 5}}
    outlierDetection: {consecutive5xxErrors: 0}
    retryBudget: {percent: 30}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: till, namespace: shop}
spec:
  host: till
  trafficPolicy:
    portLevelSettings: [{port: {number: 90}, loadBalancer: {consistentHash: {httpHeaderName: x-user}}}]
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: login, namespace: shop}
spec:
  {host: login, trafficPolicy: {loadBalancer: {consistentHash: {useSourceIp: true}}}}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: search, namespace: shop}
spec:
  {host: search, trafficPolicy: {loadBalancer: {consistentHash: {httpCookie: {name: id}}}}}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: cart, namespace: shop}
spec:
  hosts: [cart]
  http:
  - match: [{uri: {exact: /old}}]
    redirect: {uri: /new, authority: "Shop.example:8443", scheme: https, redirectCode: 308}
  - match: [{uri: {prefix: /api/}}]
    retries: {attempts: 0}
    delegate: {name: cart-api}
  - timeout: 90s
    retries: {attempts: 2, perTryTimeout: 1.5s, backoff: 50ms, retryOn: "5xx,429,internal"}
    fault:
      delay: {fixedDelay: 2s, percentage: {value: 10}}
      abort: {httpStatus: 500, percentage: {value: 1}}
    headers:
      request: {set: {x-set: a}, add: {x-add: b}, remove: [x-old, x-old]}
      response: {set: {x-set: a}}
    corsPolicy:
      allowOrigins: [{exact: "https://shop.example"}, {regex: ".*"}]
      allowMethods: [GET, POST, GET]
      allowHeaders: [x-user]
      exposeHeaders: [x-set]
      allowCredentials: true
      maxAge: 24h
    mirrors:
    - {destination: {host: search}, percentage: {value: 0.5}}
    - {destination: {host: login}, percentage: {value: 50}}
    route:
    - {destination: {host: cart, subset: v1}, weight: 9000000, headers: {request: {set: {x-version: v1}}}}
    - {destination: {host: cart, subset: v2}, weight: 1000000}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: cart-api, namespace: shop}
spec:
  http:
  - match: [{uri: {prefix: /api/v1/}}, {uri: {exact: /api/status}}]
    rewrite: {uri: /, authority: cart.internal}
    route: [{destination: {host: cart, subset: v1}}]
  - match:
    - method: {exact: GET}
      headers: {x-user: {regex: "*"}, x-plan: {exact: gold}}
      queryParams: {page: {regex: '[\w-.]+'}, all: {exact: "true"}}
    route: [{destination: {host: cart, subset: v2}}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: search, namespace: shop}
spec:
  hosts: [search.shop.svc.clusterset.local]
  http: [{route: [{destination: {host: search.shop.svc.clusterset.local}}]}]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: db, namespace: shop}
spec:
  hosts: [db]
  tcp: [{route: [{destination: {host: db}}]}]
  tls: [{match: [{sniHosts: [db.shop.svc.cluster.local, "*.db.example"]}], route: [{destination: {host: db}}]}]
---
apiVersion: security.istio.io/v1
kind: PeerAuthentication
metadata: {name: db, namespace: shop}
spec:
  {selector: {matchLabels: {app: db}}, mtls: {mode: STRICT}}
---
apiVersion: security.istio.io/v1
kind: RequestAuthentication
metadata: {name: cart, namespace: shop}
spec:
  selector: {matchLabels: {app: cart}}
  jwtRules: [{issuer: "https://login.example", jwksUri: "https://login.example/keys", audiences: [cart], forwardOriginalToken: true}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: cart, namespace: shop}
spec:
  selector: {matchLabels: {app: cart}}
  rules:
  - from: [{source: {principals: [cluster.local/ns/shop/sa/web]}}]
    to: [{operation: {methods: [GET], paths: ["/api/*"]}}]
  - from: [{source: {requestPrincipals: ["*"]}}]
    when: [{key: "request.auth.claims[group]", values: [staff]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: db-deny, namespace: shop}
spec:
  selector: {matchLabels: {app: db}}
  action: DENY
  rules:
  - from: [{source: {notNamespaces: [shop]}}]
  - {from: [{source: {notNamespaces: [ops]}}], to: [{operation: {notPorts: ["5432"]}}]}
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: search, namespace: shop, annotations: {istio.io/dry-run: "true"}}
spec:
  selector: {matchLabels: {app: search}}
  rules: [{from: [{source: {namespaces: [web]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: till, namespace: shop}
spec:
  selector: {matchLabels: {app: till}}
  rules: [{from: [{source: {namespaces: [web]}}]}]
---
apiVersion: security.istio.io/v1
kind: AuthorizationPolicy
metadata: {name: till-login, namespace: shop}
spec:
  selector: {matchLabels: {app: till, version: v2}}
  action: CUSTOM
  provider: {name: login}
  rules: [{to: [{operation: {notPaths: [/health]}}]}]
---
apiVersion: install.istio.io/v1alpha1
kind: IstioOperator
metadata: {name: mesh, namespace: shop}
spec:
  meshConfig:
    extensionProviders:
    - name: login
      envoyExtAuthzHttp:
        service: login.shop.svc.cluster.local
        port: 80
        timeout: 2s
        pathPrefix: /check
        includeRequestHeadersInCheck: [cookie]
        headersToUpstreamOnAllow: [x-user]
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: public, namespace: shop}
spec:
  selector: {istio: ingressgateway}
  servers:
    - port: {number: 80, name: http, protocol: HTTP}
      hosts: ["*"]
      tls: {httpsRedirect: true}
    - port: {number: 443, name: https, protocol: HTTPS}
      hosts: ["*.example.com", "blog/example.org"]
      tls: {mode: SIMPLE, credentialName: shop-tls}
    - port: {number: 8443, name: partners, protocol: HTTPS}
      hosts: [partners.example.com]
      tls: {mode: MUTUAL, credentialName: partners-tls}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: storefront, namespace: shop}
spec:
  hosts: [shop.example.com]
  gateways: [public]
  http:
    - route: [{destination: {host: cart, port: {number: 80}}}]
---
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: pay, namespace: shop}
spec:
  hosts: [api.pay.example]
  resolution: DNS
  ports: [{name: https, number: 443, protocol: TLS}, {name: sftp, number: 22, protocol: TCP}]
