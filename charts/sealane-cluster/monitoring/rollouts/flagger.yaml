# Flagger's MetricTemplates for a canary. Set the address of your Prometheus, and apply this file to the canary's namespace.
#
#   success-rate      successes among successes and failures, in percent
#   latency-p99       in milliseconds
#   completion-rate   requests that were neither refused nor cancelled, in percent
#
# Each query takes the worse of two views: that of the callers' proxies, and that of the canary's. It has no result if there is no
# request to judge. Older proxies have no label `outcome` and no `response_latency_seconds`, so their statuses and durations count.
apiVersion: flagger.app/v1beta1
kind: MetricTemplate
metadata: {name: sealane-success-rate}
spec:
  provider: {type: prometheus, address: "http://prometheus-operated.monitoring:9090"}
  query: |
    100 * min(sum by (direction) (
      rate(sealane_proxy_requests_total{backend="{{ namespace }}/{{ service }}-canary",outcome="success"}[{{ interval }}])
      or rate(sealane_proxy_requests_total{backend="{{ namespace }}/{{ service }}-canary",outcome="",status!~"0|5..",grpc_status!~"2|12|13|14|15"}[{{ interval }}])
      or 0 * rate(sealane_proxy_requests_total{backend="{{ namespace }}/{{ service }}-canary"}[{{ interval }}])
    ) / (sum by (direction) (rate(sealane_proxy_requests_total{backend="{{ namespace }}/{{ service }}-canary",outcome!~"refused|cancelled"}[{{ interval }}])) > 0))
---
apiVersion: flagger.app/v1beta1
kind: MetricTemplate
metadata: {name: sealane-latency-p99}
spec:
  provider: {type: prometheus, address: "http://prometheus-operated.monitoring:9090"}
  query: |
    1000 * max(histogram_quantile(0.99, sum by (le, direction) (
      rate(sealane_proxy_response_latency_seconds_bucket{backend="{{ namespace }}/{{ service }}-canary"}[{{ interval }}])
      or rate(sealane_proxy_request_duration_seconds_bucket{backend="{{ namespace }}/{{ service }}-canary"}[{{ interval }}])
    )) >= 0)
---
apiVersion: flagger.app/v1beta1
kind: MetricTemplate
metadata: {name: sealane-completion-rate}
spec:
  provider: {type: prometheus, address: "http://prometheus-operated.monitoring:9090"}
  query: |
    100 * min(sum by (direction) (
      rate(sealane_proxy_requests_total{backend="{{ namespace }}/{{ service }}-canary",outcome!~"refused|cancelled"}[{{ interval }}])
      or 0 * rate(sealane_proxy_requests_total{backend="{{ namespace }}/{{ service }}-canary"}[{{ interval }}])
    ) / (sum by (direction) (rate(sealane_proxy_requests_total{backend="{{ namespace }}/{{ service }}-canary"}[{{ interval }}])) > 0))
