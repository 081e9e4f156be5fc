apiVersion: v1
kind: Pod
metadata:
  name: echo-1
  namespace: shop
  uid: fc58d38d-b312-35fc-cf8f-bd182bf9130f
  annotations:
    sealane.dev/inbound-port: "15008"
spec:
  serviceAccountName: echo
  containers:
  - name: app
status:
  phase: Running
  podIP: 127.255.9.10
  podIPs:
  - ip: 127.255.9.10
