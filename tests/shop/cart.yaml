# A sample application for the quick start and the guides: two versions of an HTTP service.
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: cart, namespace: shop}
data:
  # Responds with the pod's name. The status is 500 while the file /tmp/fail exists in the pod.
  respond: |
    while read -r header && [ ${#header} -gt 1 ]; do :; done
    [ -e /tmp/fail ] && status='500 Internal Server Error' || status='200 OK'
    echo "responded with $status" >&2
    printf 'HTTP/1.1 %s\r\nConnection: close\r\n\r\n%s\n' "$status" "$(uname -n)"
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: cart-primary, namespace: shop}
spec:
  selector: {matchLabels: {app: cart, version: primary}}
  template:
    metadata: {labels: {app: cart, version: primary}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: cart
          image: alpine/socat:1.7.4.4
          imagePullPolicy: IfNotPresent
          args: ["TCP6-LISTEN:8080,ipv6only=0,fork,reuseaddr", "EXEC:/bin/sh /app/respond"]
          volumeMounts: [{name: app, mountPath: /app}]
      volumes: [{name: app, configMap: {name: cart}}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: cart-canary, namespace: shop}
spec:
  selector: {matchLabels: {app: cart, version: canary}}
  template:
    metadata: {labels: {app: cart, version: canary}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: cart
          image: alpine/socat:1.7.4.4
          imagePullPolicy: IfNotPresent
          args: ["TCP6-LISTEN:8080,ipv6only=0,fork,reuseaddr", "EXEC:/bin/sh /app/respond"]
          volumeMounts: [{name: app, mountPath: /app}]
      volumes: [{name: app, configMap: {name: cart}}]
---
apiVersion: v1
kind: Service
metadata: {name: cart, namespace: shop}
spec:
  selector: {app: cart, version: primary}
  ports: [{name: http, port: 80, targetPort: 8080, appProtocol: http}]
---
apiVersion: v1
kind: Service
metadata: {name: cart-primary, namespace: shop}
spec:
  selector: {app: cart, version: primary}
  ports: [{name: http, port: 80, targetPort: 8080, appProtocol: http}]
---
apiVersion: v1
kind: Service
metadata: {name: cart-canary, namespace: shop}
spec:
  selector: {app: cart, version: canary}
  ports: [{name: http, port: 80, targetPort: 8080, appProtocol: http}]
