apiVersion: v1
kind: Service
metadata:
  name: echo
  namespace: shop
spec:
  type: ClusterIP
  ports:
  - name: http
    protocol: TCP
    port: 80
