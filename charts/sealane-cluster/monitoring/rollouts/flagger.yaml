# Flagger's MetricTemplates for a canary, from the metrics of its sidecars: the success rate in percent, and the p99 in
# milliseconds. Set the address of your Prometheus, and apply this file to the canary's namespace.
apiVersion: flagger.app/v1beta1
kind: MetricTemplate
metadata: {name: sealane-success-rate}
spec:
  provider: {type: prometheus, address: "http://prometheus-operated.monitoring:9090"}
  query: |
    100 * (1 - sum(
      rate(sealane_proxy_requests_total{direction="inbound",backend="{{ namespace }}/{{ target }}-canary",status=~"5.."}[{{ interval }}])
      or rate(sealane_proxy_requests_total{direction="inbound",backend="{{ namespace }}/{{ target }}-canary",grpc_status=~"2|13|14|15"}[{{ interval }}])
      or 0 * rate(sealane_proxy_requests_total{direction="inbound",backend="{{ namespace }}/{{ target }}-canary"}[{{ interval }}])
    ) / sum(rate(sealane_proxy_requests_total{direction="inbound",backend="{{ namespace }}/{{ target }}-canary"}[{{ interval }}])))
---
apiVersion: flagger.app/v1beta1
kind: MetricTemplate
metadata: {name: sealane-latency-p99}
spec:
  provider: {type: prometheus, address: "http://prometheus-operated.monitoring:9090"}
  query: |
    1000 * histogram_quantile(0.99, sum by (le) (
      rate(sealane_proxy_request_duration_seconds_bucket{direction="inbound",backend="{{ namespace }}/{{ target }}-canary"}[{{ interval }}])
    ))
