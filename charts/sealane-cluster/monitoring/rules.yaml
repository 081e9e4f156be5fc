# Alerts about clusters, from the metrics of agents, gateways and sidecars. Prometheus reads this file as it is (`rule_files`),
# and the chart makes a PrometheusRule of it. The label `code` is the name that the problem has in `sealane status`.
groups:
  - name: sealane-cluster
    rules:
      - alert: SealaneAgentDisconnected
        expr: >-
          max by (cluster) (sealane_agent_session_open * on (job, instance) group_left (cluster) sealane_agent_cluster) == 0
        for: 3m
        labels: {severity: critical, code: agent-silent}
        annotations:
          summary: >-
            No agent of {{ $labels.cluster }} is connected to a federation server
          description: >-
            Other clusters no longer hear what the cluster exports, and it hears nothing of them. Calls go on as before for now.
            The agent's log says which servers it tries.
          runbook_url: docs/troubleshoot/problems.md#agent-silent
      - alert: SealaneViewOutdated
        expr: >-
          max by (cluster) (sealane_agent_view_connected * on (job, instance) group_left (cluster) sealane_agent_cluster) == 0
        for: 5m
        labels: {severity: warning, code: view-outdated}
        annotations:
          summary: >-
            The agents of {{ $labels.cluster }} get no news of other clusters
          description: >-
            The proxies go on with the last state that the agents received, and call what was there then.
          runbook_url: docs/troubleshoot/problems.md#view-outdated
      - alert: SealaneGatewayUnreachable
        expr: >-
          min by (from, cluster) (sealane_agent_lane_up * on (job, instance) group_left (from)
          label_replace(sealane_agent_cluster, "from", "$1", "cluster", "(.+)")) == 0
        for: 2m
        labels: {severity: critical, code: gateway-unreachable}
        annotations:
          summary: >-
            {{ $labels.from }} does not reach {{ $labels.cluster }}
          description: >-
            Probes fail at every address of the other cluster's gateways. Check whether these gateways run, and whether a
            firewall is on the way.
          runbook_url: docs/troubleshoot/problems.md#gateway-unreachable
      - alert: SealaneApplicationRefuses
        expr: >-
          (sum by (from, service)
          (rate(sealane_agent_service_failures_total{direction="inbound",reason="application_refused"}[5m]) * on (job,
          instance) group_left (from) label_replace(sealane_agent_cluster, "from", "$1", "cluster", "(.+)")) > 0) unless
          (sum by (from, service)
          (rate(sealane_agent_service_failures_total{direction="inbound",reason="application_refused"}[5m]) * on (job,
          instance) group_left (from) label_replace(sealane_agent_cluster, "from", "$1", "cluster", "(.+)")) < 0.01 *
          sum by (from, service) (rate(sealane_agent_service_connections_total{direction="inbound"}[5m]) * on (job,
          instance) group_left (from) label_replace(sealane_agent_cluster, "from", "$1", "cluster", "(.+)")))
        for: 5m
        labels: {severity: critical, code: application-refuses}
        annotations:
          summary: >-
            In {{ $labels.from }}, nothing listens where {{ $labels.service }} should answer
          description: >-
            Check whether the application runs, and whether the Service names the port that it listens on.
          runbook_url: docs/troubleshoot/problems.md#application-refuses
      - alert: SealaneApplicationHangs
        expr: >-
          (sum by (from, service)
          (rate(sealane_agent_service_failures_total{direction="inbound",reason="application_hangs"}[5m]) * on (job,
          instance) group_left (from) label_replace(sealane_agent_cluster, "from", "$1", "cluster", "(.+)")) > 0) unless
          (sum by (from, service)
          (rate(sealane_agent_service_failures_total{direction="inbound",reason="application_hangs"}[5m]) * on (job,
          instance) group_left (from) label_replace(sealane_agent_cluster, "from", "$1", "cluster", "(.+)")) < 0.01 *
          sum by (from, service) (rate(sealane_agent_service_connections_total{direction="inbound"}[5m]) * on (job,
          instance) group_left (from) label_replace(sealane_agent_cluster, "from", "$1", "cluster", "(.+)")))
        for: 5m
        labels: {severity: critical, code: application-hangs}
        annotations:
          summary: >-
            In {{ $labels.from }}, {{ $labels.service }} does not answer
          description: >-
            The application is there, but takes no connection in time, or does not answer. It may hang, or have too few threads.
          runbook_url: docs/troubleshoot/problems.md#application-hangs
      - alert: SealaneCallerNotAllowed
        expr: >-
          sum by (from, service) (rate(sealane_agent_service_failures_total{direction="inbound",reason="not_allowed"}[10m]) * on
          (job, instance) group_left (from) label_replace(sealane_agent_cluster, "from", "$1", "cluster", "(.+)")) > 0
        for: 10m
        labels: {severity: warning, code: caller-not-allowed}
        annotations:
          summary: >-
            In {{ $labels.from }}, callers of {{ $labels.service }} are refused again and again
          description: >-
            An AccessPolicy does not let them in. `sealane explain` names them.
          runbook_url: docs/troubleshoot/problems.md#caller-not-allowed
      - alert: SealaneProxyDisconnected
        expr: >-
          sealane_proxy_agent_connected == 0
        for: 5m
        labels: {severity: warning, code: proxy-outdated}
        annotations:
          summary: >-
            The proxy {{ $labels.instance }} is not connected to its agent
          description: >-
            It goes on by its last configuration until its certificate ends. Check whether an agent runs, and whether the proxy
            reaches it.
          runbook_url: docs/troubleshoot/problems.md#proxy-outdated
      - alert: SealaneProxyCertificateExpired
        expr: >-
          sealane_proxy_certificate_expired == 1
        for: 1m
        labels: {severity: critical, code: proxy-certificate-expired}
        annotations:
          summary: >-
            The certificate of the proxy {{ $labels.instance }} has expired
          description: >-
            Nobody accepts its connections. It gets a new certificate as soon as it reaches an agent.
          runbook_url: docs/troubleshoot/problems.md#proxy-certificate-expired
      - alert: SealaneManifestInvalid
        expr: >-
          max by (cluster) (sealane_agent_manifest_problems * on (job, instance) group_left (cluster) sealane_agent_cluster) > 0
        for: 5m
        labels: {severity: warning, code: manifest-invalid}
        annotations:
          summary: >-
            The agents of {{ $labels.cluster }} cannot use {{ $value }} of the objects that describe it
          description: >-
            `sealane status` names them, and says what is wrong with them.
          runbook_url: docs/troubleshoot/problems.md#manifest-invalid
      - alert: SealaneKindUnreadable
        expr: >-
          max by (cluster, kind) (sealane_agent_unreadable_kinds * on (job, instance) group_left (cluster)
          sealane_agent_cluster) == 1
        for: 5m
        labels: {severity: warning, code: manifest-invalid}
        annotations:
          summary: >-
            The agents of {{ $labels.cluster }} cannot read any {{ $labels.kind }}
          description: >-
            A right or a CRD is missing, or the API server does not answer.
          runbook_url: docs/troubleshoot/problems.md#manifest-invalid
      - alert: SealaneExportRefused
        expr: >-
          max by (cluster, reason) (sealane_agent_conditions{kind="ServiceExport",type="Valid",status="False"} * on (job,
          instance) group_left (cluster) sealane_agent_cluster) > 0
        for: 5m
        labels: {severity: warning, code: export-refused}
        annotations:
          summary: >-
            {{ $value }} ServiceExports of {{ $labels.cluster }} export nothing ({{ $labels.reason }})
          description: >-
            Their condition `Valid` says why.
          runbook_url: docs/troubleshoot/problems.md#export-refused
      - alert: SealaneAgentCertificateExpiring
        expr: >-
          min by (cluster) ((sealane_agent_certificate_not_after_seconds - time()) * on (job, instance) group_left (cluster)
          sealane_agent_cluster) < 0.2 * max by (cluster) (max_over_time((sealane_agent_certificate_not_after_seconds -
          time())[8d:1h]) * on (job, instance) group_left (cluster) sealane_agent_cluster)
        for: 15m
        labels: {severity: warning, code: certificate-expiring}
        annotations:
          summary: >-
            The certificate of an agent of {{ $labels.cluster }} was not renewed, and ends in {{ $value | humanizeDuration }}
          description: >-
            An agent renews its certificate at half of its life, if it reaches a federation server. Its log says why it cannot.
          runbook_url: docs/troubleshoot/problems.md#certificate-expiring
      - alert: SealaneClusterRootExpiring
        expr: >-
          min by (cluster) ((sealane_agent_root_not_after_seconds - time()) * on (job, instance) group_left (cluster)
          sealane_agent_cluster) < 30 * 86400
        for: 1h
        labels: {severity: warning, code: certificate-expiring}
        annotations:
          summary: >-
            The root certificate of {{ $labels.cluster }} ends in {{ $value | humanizeDuration }}
          description: >-
            When it has ended, no proxy of the cluster is believed any more. docs/operate/certificates.md says how to rotate it.
          runbook_url: docs/troubleshoot/problems.md#certificate-expiring
      # These two take the worse of the callers' view and the called proxies'. Older proxies have no label `outcome`.
      - alert: SealaneServiceErrorRate
        expr: |-
          1 - min by (backend) (sum by (backend, direction) (
            rate(sealane_proxy_requests_total{outcome="success"}[5m])
            or rate(sealane_proxy_requests_total{outcome="",status!~"0|5..",grpc_status!~"2|12|13|14|15"}[5m])
            or 0 * rate(sealane_proxy_requests_total[5m])
          ) / (sum by (backend, direction) (rate(sealane_proxy_requests_total{outcome!~"refused|cancelled"}[5m])) > 0)) > 0.05
        for: 5m
        labels: {severity: warning, code: high-error-rate}
        annotations:
          summary: >-
            {{ $value | humanizePercentage }} of the requests to {{ $labels.backend }} fail
          description: >-
            `sealane status` names the pods, and `sealane tap` shows the requests.
          runbook_url: docs/troubleshoot/problems.md#high-error-rate
      - alert: SealaneServiceRefusalRate
        expr: |-
          max by (backend) (sum by (backend, direction) (
            rate(sealane_proxy_requests_total{outcome="refused"}[5m])
            or 0 * rate(sealane_proxy_requests_total[5m])
          ) / (sum by (backend, direction) (rate(sealane_proxy_requests_total[5m])) > 0)) > 0.05
        for: 10m
        labels: {severity: warning, code: calls-fail}
        annotations:
          summary: >-
            The mesh refuses {{ $value | humanizePercentage }} of the requests to {{ $labels.backend }}
          description: >-
            An AccessPolicy or a rate limit refuses them, or no rule of a route matches. `sealane status` names the cause.
          runbook_url: docs/troubleshoot/problems.md#calls-fail
