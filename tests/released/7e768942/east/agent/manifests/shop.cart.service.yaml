apiVersion: v1
kind: Service
metadata:
  name: cart
  namespace: shop
spec:
  type: ClusterIP
  ports:
  - name: http
    protocol: TCP
    port: 81
