apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: echo-echo-1
  namespace: shop
  labels:
    kubernetes.io/service-name: echo
addressType: IPv4
ports:
- name: http
  protocol: TCP
  port: 8080
endpoints:
- addresses:
  - 127.255.9.10
  conditions:
    ready: true
  targetRef:
    kind: Pod
    name: echo-1
    namespace: shop
    uid: fc58d38d-b312-35fc-cf8f-bd182bf9130f
