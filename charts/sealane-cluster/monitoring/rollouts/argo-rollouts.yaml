# An AnalysisTemplate of Argo Rollouts for a canary, from the metrics of its sidecars: the success rate in percent, and the p99 in
# milliseconds. `backend` is the canary's Service, as NAMESPACE/NAME.
apiVersion: argoproj.io/v1alpha1
kind: AnalysisTemplate
metadata: {name: sealane}
spec:
  args:
    - {name: backend}
    - {name: prometheus, value: "http://prometheus-operated.monitoring:9090"}
  metrics:
    - name: success-rate
      interval: 1m
      successCondition: result[0] >= 99
      failureLimit: 2
      provider:
        prometheus:
          address: "{{args.prometheus}}"
          query: |
            100 * (1 - sum(
              rate(sealane_proxy_requests_total{direction="inbound",backend="{{args.backend}}",status=~"5.."}[1m])
              or rate(sealane_proxy_requests_total{direction="inbound",backend="{{args.backend}}",grpc_status=~"2|13|14|15"}[1m])
              or 0 * rate(sealane_proxy_requests_total{direction="inbound",backend="{{args.backend}}"}[1m])
            ) / sum(rate(sealane_proxy_requests_total{direction="inbound",backend="{{args.backend}}"}[1m])))
    - name: latency-p99
      interval: 1m
      successCondition: result[0] <= 500
      failureLimit: 2
      provider:
        prometheus:
          address: "{{args.prometheus}}"
          query: |
            1000 * histogram_quantile(0.99, sum by (le) (
              rate(sealane_proxy_request_duration_seconds_bucket{direction="inbound",backend="{{args.backend}}"}[1m])
            ))
