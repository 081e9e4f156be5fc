apiVersion: v1
kind: Pod
metadata:
  name: client
  namespace: shop
  uid: d72b35cb-b2e7-0522-98e8-c118e72b4df2
  annotations:
    sealane.dev/inbound-port: "15008"
spec:
  serviceAccountName: client
  containers:
  - name: app
status:
  phase: Running
  podIP: 127.255.8.10
  podIPs:
  - ip: 127.255.8.10
