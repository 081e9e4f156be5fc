# An AnalysisTemplate of Argo Rollouts for a canary, as a step or in the background.
#
#   success-rate      successes among successes and failures, in percent
#   latency-p99       in milliseconds
#   completion-rate   requests that were neither refused nor cancelled, in percent
#
# Each query takes the worse of two views: that of the callers' proxies, and that of the canary's. It has no result if there is no
# request to judge. Older proxies have no label `outcome` and no `response_latency_seconds`, so their statuses and durations count.
#
# A measurement that meets neither condition is inconclusive. Three of those pause the rollout, and three failed ones abort it.
apiVersion: argoproj.io/v1alpha1
kind: AnalysisTemplate
metadata: {name: sealane}
spec:
  args:
    - {name: backend}    # the canary's Service, as NAMESPACE/NAME
    - {name: prometheus, value: "http://prometheus-operated.monitoring:9090"}
    # The number of measurements. With fewer than 5, a canary could pass without a successful one.
    # In a background analysis, pass "0" to measure until the rollout ends.
    - {name: count, value: "5"}
    - {name: min-success-rate, value: "99"}
    - {name: max-latency-p99, value: "500"}
    - {name: min-completion-rate, value: "50"}
  metrics:
    - name: success-rate
      initialDelay: 1m
      interval: 1m
      count: "{{args.count}}"
      successCondition: len(result) > 0 && result[0] >= {{args.min-success-rate}}
      failureCondition: len(result) > 0 && result[0] < {{args.min-success-rate}}
      failureLimit: 2
      inconclusiveLimit: 2
      provider:
        prometheus:
          address: "{{args.prometheus}}"
          query: |
            100 * min(sum by (direction) (
              rate(sealane_proxy_requests_total{backend="{{args.backend}}",outcome="success"}[1m])
              or rate(sealane_proxy_requests_total{backend="{{args.backend}}",outcome="",status!~"0|5..",grpc_status!~"2|12|13|14|15"}[1m])
              or 0 * rate(sealane_proxy_requests_total{backend="{{args.backend}}"}[1m])
            ) / (sum by (direction) (rate(sealane_proxy_requests_total{backend="{{args.backend}}",outcome!~"refused|cancelled"}[1m])) > 0))
    - name: latency-p99
      initialDelay: 1m
      interval: 1m
      count: "{{args.count}}"
      successCondition: len(result) > 0 && result[0] <= {{args.max-latency-p99}}
      failureCondition: len(result) > 0 && result[0] > {{args.max-latency-p99}}
      failureLimit: 2
      inconclusiveLimit: 2
      provider:
        prometheus:
          address: "{{args.prometheus}}"
          query: |
            1000 * max(histogram_quantile(0.99, sum by (le, direction) (
              rate(sealane_proxy_response_latency_seconds_bucket{backend="{{args.backend}}"}[1m])
              or rate(sealane_proxy_request_duration_seconds_bucket{backend="{{args.backend}}"}[1m])
            )) >= 0)
    - name: completion-rate
      initialDelay: 1m
      interval: 1m
      count: "{{args.count}}"
      successCondition: len(result) > 0 && result[0] >= {{args.min-completion-rate}}
      failureCondition: "false"    # refused and cancelled requests never abort a rollout
      failureLimit: 2
      inconclusiveLimit: 2
      provider:
        prometheus:
          address: "{{args.prometheus}}"
          query: |
            100 * min(sum by (direction) (
              rate(sealane_proxy_requests_total{backend="{{args.backend}}",outcome!~"refused|cancelled"}[1m])
              or 0 * rate(sealane_proxy_requests_total{backend="{{args.backend}}"}[1m])
            ) / (sum by (direction) (rate(sealane_proxy_requests_total{backend="{{args.backend}}"}[1m])) > 0))
