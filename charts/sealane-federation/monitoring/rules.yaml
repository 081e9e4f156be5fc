# Alerts about the whole federation, from the metrics of its servers: one for each kind of problem that `sealane status` knows. The
# label `code` is the name that the problem has there. Prometheus reads this file as it is (`rule_files`), and the chart makes a
# PrometheusRule of it.
groups:
  - name: sealane-federation
    rules:
      - alert: SealaneNoServer
        expr: >-
          absent(sealane_federation_raft_leader)
        for: 5m
        labels: {severity: critical, code: no-majority}
        annotations:
          summary: >-
            No federation server tells its metrics
          description: >-
            Either no server runs, or Prometheus no longer reaches them. Calls between clusters go on; changes wait.
          runbook_url: docs/troubleshoot/problems.md#no-majority
      - alert: SealaneNoMajority
        expr: >-
          min(sealane_federation_problems{code="no-majority",severity="error"}) > 0
        for: 1m
        labels: {severity: critical, code: no-majority}
        annotations:
          summary: >-
            The federation servers have no leader
          description: >-
            Nothing can be written: no cluster joins, and no change of a service reaches the others. Calls go on. Start servers
            until a majority of them runs and reaches each other.
          runbook_url: docs/troubleshoot/problems.md#no-majority
      - alert: SealaneServerUnreachable
        expr: >-
          avg by (server) (sealane_federation_server_reachable) < 0.5
        for: 2m
        labels: {severity: warning, code: server-unreachable}
        annotations:
          summary: >-
            Federation server {{ $labels.server }} does not answer the others
          description: >-
            The federation works while a majority of its servers does. Check whether the server runs, and whether the others
            reach it.
          runbook_url: docs/troubleshoot/problems.md#server-unreachable
      - alert: SealaneServerDiskFull
        expr: >-
          sealane_federation_disk_full == 1
        for: 1m
        labels: {severity: critical, code: server-disk-full}
        annotations:
          summary: >-
            The disk of the federation server at {{ $labels.instance }} is full
          description: >-
            The server takes no part until there is room. It then goes on by itself.
          runbook_url: docs/troubleshoot/problems.md#server-disk-full
      - alert: SealaneServerDiskLow
        expr: >-
          sealane_federation_disk_free_bytes / sealane_federation_disk_size_bytes < 0.1
          and sealane_federation_disk_free_bytes < 10 * 1024 ^ 3
        for: 10m
        labels: {severity: warning, code: server-disk-low}
        annotations:
          summary: >-
            The federation server at {{ $labels.instance }} has {{ $value | humanizePercentage }} of its disk left
          description: >-
            Make room before the disk is full: without room for its log, the server takes no part.
          runbook_url: docs/troubleshoot/problems.md#server-disk-low
      - alert: SealaneServerClockWrong
        expr: >-
          abs(sealane_federation_clock_offset_seconds) > 10
        for: 2m
        labels: {severity: warning, code: server-clock-wrong}
        annotations:
          summary: >-
            The clock of the federation server at {{ $labels.instance }} is {{ $value | humanizeDuration }} off
          description: >-
            Others may refuse its certificates, or it theirs. Check how the machine keeps its time.
          runbook_url: docs/troubleshoot/problems.md#server-clock-wrong
      - alert: SealaneServersOverloaded
        expr: >-
          max(sealane_federation_problems{code="servers-overloaded"}) > 0
        for: 5m
        labels: {severity: warning, code: servers-overloaded}
        annotations:
          summary: >-
            The federation servers are overloaded or still catching up
          description: >-
            Clusters send and receive updates late. If the numbers in `sealane status` do not fall, give the servers more CPU.
          runbook_url: docs/troubleshoot/problems.md#servers-overloaded
      - alert: SealanePagesUnavailable
        expr: >-
          max(sealane_federation_problems{code="pages-unavailable"}) > 0
        for: 10m
        labels: {severity: warning, code: pages-unavailable}
        annotations:
          summary: >-
            A federation server does not serve its pages for people who sign in
          description: >-
            It cannot use the certificate that you gave it for browsers. Clusters and calls do not need the pages.
          runbook_url: docs/troubleshoot/problems.md#pages-unavailable
      - alert: SealaneClientRefused
        expr: >-
          max(sealane_federation_problems{code="client-refused", severity="warning"}) > 0
        for: 10m
        labels: {severity: warning, code: client-refused}
        annotations:
          summary: >-
            The federation servers keep refusing an agent or a server
          description: >-
            It cannot join, or gets no updates. `sealane status` names it and the reason.
          runbook_url: docs/troubleshoot/problems.md#client-refused
      - alert: SealaneMostClustersSilent
        expr: >-
          max(sealane_federation_suspected) == 1
        for: 1m
        labels: {severity: critical, code: most-clusters-silent}
        annotations:
          summary: >-
            Most clusters fell silent at once
          description: >-
            The cause may be overloaded servers or their network, so no cluster is withdrawn for now. If the clusters are really gone,
            run `sealane cluster expire-leases`.
          runbook_url: docs/troubleshoot/problems.md#most-clusters-silent
      - alert: SealaneClusterGone
        expr: >-
          max(sealane_federation_problems{code="cluster-gone"}) > 0
        for: 1m
        labels: {severity: critical, code: cluster-gone}
        annotations:
          summary: >-
            {{ $value }} clusters are gone
          description: >-
            Neither the servers nor other clusters reach them, so callers use other clusters. `sealane status` names them, and
            the next step.
          runbook_url: docs/troubleshoot/problems.md#cluster-gone
      - alert: SealaneAgentSilent
        expr: >-
          max(sealane_federation_problems{code="agent-silent"}) > 0
        for: 3m
        labels: {severity: warning, code: agent-silent}
        annotations:
          summary: >-
            The agents of {{ $value }} clusters are silent
          description: >-
            Calls go on, but changes there no longer reach the others. `sealane status` names the clusters, and the next step.
          runbook_url: docs/troubleshoot/problems.md#agent-silent
      - alert: SealaneAgentClockWrong
        expr: >-
          max(sealane_federation_problems{code="agent-clock-wrong"}) > 0
        for: 5m
        labels: {severity: warning, code: agent-clock-wrong}
        annotations:
          summary: >-
            The agents of {{ $value }} clusters have a wrong clock
          description: >-
            Certificates may be refused there. `sealane status` names the clusters, and the next step.
          runbook_url: docs/troubleshoot/problems.md#agent-clock-wrong
      - alert: SealaneAgentDiskFull
        expr: >-
          max(sealane_federation_problems{code="agent-disk-full"}) > 0
        for: 5m
        labels: {severity: warning, code: agent-disk-full}
        annotations:
          summary: >-
            The agents of {{ $value }} clusters cannot write to their disks
          description: >-
            Calls go on, but these agents save no changes. `sealane status` names the clusters, and the next step.
          runbook_url: docs/troubleshoot/problems.md#agent-disk-full
      - alert: SealaneAgentDiskLow
        expr: >-
          max(sealane_federation_problems{code="agent-disk-low"}) > 0
        for: 5m
        labels: {severity: warning, code: agent-disk-low}
        annotations:
          summary: >-
            The agents of {{ $value }} clusters have little disk space left
          description: >-
            Once a disk is full, its agent saves no changes. `sealane status` names the clusters, and the next step.
          runbook_url: docs/troubleshoot/problems.md#agent-disk-low
      - alert: SealaneDnsZoneMissing
        expr: >-
          max(sealane_federation_problems{code="dns-zone-missing"}) > 0
        for: 5m
        labels: {severity: warning, code: dns-zone-missing}
        annotations:
          summary: >-
            The DNS servers of {{ $value }} clusters do not serve clusterset.local
          description: >-
            Calls to the names of imports fail there. `sealane status` names the clusters, and the next step.
          runbook_url: docs/troubleshoot/problems.md#dns-zone-missing
      - alert: SealaneViewsOutdated
        expr: >-
          max(sealane_federation_problems{code="view-outdated"}) > 0
        for: 5m
        labels: {severity: warning, code: view-outdated}
        annotations:
          summary: >-
            {{ $value }} clusters work by an old state of the federation
          description: >-
            Their proxies may call what is no longer there. `sealane status` names the clusters, and the next step.
          runbook_url: docs/troubleshoot/problems.md#view-outdated
      - alert: SealanePodAddressesOverlap
        expr: >-
          max(sealane_federation_problems{code="pod-addresses-overlap",severity="error"}) > 0
        for: 5m
        labels: {severity: critical, code: pod-addresses-overlap}
        annotations:
          summary: >-
            {{ $value }} clusters have the same pod addresses as others of their network
          description: >-
            Calls between them end nowhere, or at wrong pods. `sealane status` names the clusters, and the next step.
          runbook_url: docs/troubleshoot/problems.md#pod-addresses-overlap
      - alert: SealaneGatewaysUnreachable
        expr: >-
          max(sealane_federation_problems{code="gateway-unreachable"}) > 0
        for: 2m
        labels: {severity: critical, code: gateway-unreachable}
        annotations:
          summary: >-
            The gateways of {{ $value }} clusters are not reached from everywhere
          description: >-
            Calls to these clusters fail, or go to other clusters. `sealane status` names who does not reach whom, and the next
            step.
          runbook_url: docs/troubleshoot/problems.md#gateway-unreachable
      - alert: SealaneLinkDegraded
        expr: >-
          max(sealane_federation_problems{code="link-degraded",severity!="notice"}) > 0
        for: 10m
        labels: {severity: warning, code: link-degraded}
        annotations:
          summary: >-
            A link between two clusters loses packets or connections, or has become slow
          description: >-
            `sealane status` names the clusters, and the next step.
          runbook_url: docs/troubleshoot/problems.md#link-degraded
      - alert: SealanePeerRefused
        expr: >-
          max(sealane_federation_problems{code="peer-refused",severity!="notice"}) > 0
        for: 5m
        labels: {severity: warning, code: peer-refused}
        annotations:
          summary: >-
            A listener refuses a peer that it should trust
          description: >-
            Their settings disagree. `sealane status` names the listener, the peer and the next step.
          runbook_url: docs/troubleshoot/problems.md#peer-refused
      - alert: SealaneGatewayDown
        expr: >-
          max(sealane_federation_problems{code="gateway-down",severity!="notice"}) > 0
        for: 5m
        labels: {severity: warning, code: gateway-down}
        annotations:
          summary: >-
            {{ $value }} gateways are down
          description: >-
            Others serve for now. `sealane status` names them, and the next step.
          runbook_url: docs/troubleshoot/problems.md#gateway-down
      - alert: SealaneProxyCertificatesExpired
        expr: >-
          max(sealane_federation_problems{code="proxy-certificate-expired"}) > 0
        for: 2m
        labels: {severity: critical, code: proxy-certificate-expired}
        annotations:
          summary: >-
            The certificates of {{ $value }} proxies have expired
          description: >-
            Nobody accepts their connections. `sealane status` names their pods, and the next step.
          runbook_url: docs/troubleshoot/problems.md#proxy-certificate-expired
      - alert: SealaneProxiesOutdated
        expr: >-
          max(sealane_federation_problems{code="proxy-outdated"}) > 0
        for: 5m
        labels: {severity: warning, code: proxy-outdated}
        annotations:
          summary: >-
            {{ $value }} proxies do not follow their agents
          description: >-
            They go on by an older configuration. `sealane status` names their pods, and the next step.
          runbook_url: docs/troubleshoot/problems.md#proxy-outdated
      - alert: SealaneSidecarsMissing
        expr: >-
          max(sealane_federation_problems{code="sidecar-missing"}) > 0
        for: 5m
        labels: {severity: warning, code: sidecar-missing}
        annotations:
          summary: >-
            {{ $value }} pods ask for a sidecar and have none
          description: >-
            No sidecar encrypts their connections or checks their callers. `sealane status` names the pods, and the next step.
          runbook_url: docs/troubleshoot/problems.md#sidecar-missing
      - alert: SealaneSidecarsBypassed
        expr: >-
          max(sealane_federation_problems{code="sidecar-bypassed"}) > 0
        for: 5m
        labels: {severity: warning, code: sidecar-bypassed}
        annotations:
          summary: >-
            {{ $value }} pods have connections that bypass their sidecars
          description: >-
            These connections are neither encrypted nor checked. `sealane status` names the pods, and the next step.
          runbook_url: docs/troubleshoot/problems.md#sidecar-bypassed
      - alert: SealaneSidecarsDisconnected
        expr: >-
          max(sealane_federation_problems{code="sidecar-disconnected"}) > 0
        for: 5m
        labels: {severity: warning, code: sidecar-disconnected}
        annotations:
          summary: >-
            {{ $value }} sidecars are not connected to any agent
          description: >-
            They get no configuration or certificate. `sealane status` names the pods, and the next step.
          runbook_url: docs/troubleshoot/problems.md#sidecar-disconnected
      - alert: SealaneWorkersMissing
        expr: >-
          max(sealane_federation_problems{code="worker-missing"}) > 0
        for: 5m
        labels: {severity: warning, code: worker-missing}
        annotations:
          summary: >-
            {{ $value }} pods in node mode have no working worker
          description: >-
            Their connections are not captured, or fail. `sealane status` names the pods, and the next step.
          runbook_url: docs/troubleshoot/problems.md#worker-missing
      - alert: SealaneWorkersDegraded
        expr: >-
          max(sealane_federation_problems{code="worker-degraded"}) > 0
        for: 5m
        labels: {severity: warning, code: worker-degraded}
        annotations:
          summary: >-
            Pods in node mode run on nodes that lack a kernel feature
          description: >-
            `sealane status` names the pods, and says what they lose.
          runbook_url: docs/troubleshoot/problems.md#worker-degraded
      - alert: SealanePodsStartUncaptured
        expr: >-
          max(sealane_federation_problems{code="starts-uncaptured"}) > 0
        for: 5m
        labels: {severity: warning, code: starts-uncaptured}
        annotations:
          summary: >-
            {{ $value }} namespaces have pods in node mode without its init container
          description: >-
            After a reboot they call in plaintext until their workers run. `sealane status` names the pods.
          runbook_url: docs/troubleshoot/problems.md#starts-uncaptured
      - alert: SealaneAnnotationsInvalid
        expr: >-
          max(sealane_federation_problems{code="annotation-invalid"}) > 0
        for: 5m
        labels: {severity: warning, code: annotation-invalid}
        annotations:
          summary: >-
            {{ $value }} pods in node mode have an invalid annotation
          description: >-
            It has no effect on their workers. `sealane status` names the pods and the annotation.
          runbook_url: docs/troubleshoot/problems.md#annotation-invalid
      - alert: SealaneSidecarsUnreachable
        expr: >-
          max(sealane_federation_problems{code="sidecar-unreachable"}) > 0
        for: 3m
        labels: {severity: critical, code: sidecar-unreachable}
        annotations:
          summary: >-
            The sidecars before {{ $value }} services do not answer
          description: >-
            Their pods are ready endpoints, and calls to them fail. `sealane status` names the pods, and the next step.
          runbook_url: docs/troubleshoot/problems.md#sidecar-unreachable
      - alert: SealaneApplicationsRefuse
        expr: >-
          max(sealane_federation_problems{code="application-refuses"}) > 0
        for: 3m
        labels: {severity: critical, code: application-refuses}
        annotations:
          summary: >-
            Nothing listens where {{ $value }} services should answer
          description: >-
            Calls reach the pod, and its application refuses them. `sealane status` names the services, and the next step.
          runbook_url: docs/troubleshoot/problems.md#application-refuses
      - alert: SealaneApplicationsHang
        expr: >-
          max(sealane_federation_problems{code="application-hangs"}) > 0
        for: 3m
        labels: {severity: critical, code: application-hangs}
        annotations:
          summary: >-
            {{ $value }} services do not take connections
          description: >-
            Their applications are there, but do not answer in time. `sealane status` names the services, and the next step.
          runbook_url: docs/troubleshoot/problems.md#application-hangs
      - alert: SealaneHighErrorRate
        expr: >-
          max(sealane_federation_problems{code="high-error-rate"}) > 0
        for: 5m
        labels: {severity: warning, code: high-error-rate}
        annotations:
          summary: >-
            Many requests to {{ $value }} services fail
          description: >-
            `sealane status` names the services and their pods.
          runbook_url: docs/troubleshoot/problems.md#high-error-rate
      - alert: SealaneHighLatency
        expr: >-
          max(sealane_federation_problems{code="high-latency",severity!="notice"}) > 0
        for: 5m
        labels: {severity: warning, code: high-latency}
        annotations:
          summary: >-
            {{ $value }} services are much slower than in the last hour
          description: >-
            `sealane status` names the services and their pods.
          runbook_url: docs/troubleshoot/problems.md#high-latency
      - alert: SealaneRequestsTimeOut
        expr: >-
          max(sealane_federation_problems{code="request-timeout",severity!="notice"}) > 0
        for: 5m
        labels: {severity: warning, code: request-timeout}
        annotations:
          summary: >-
            Requests to {{ $value }} services time out
          description: >-
            `sealane status` names the services and their routes.
          runbook_url: docs/troubleshoot/problems.md#request-timeout
      - alert: SealaneRateLimited
        expr: >-
          max(sealane_federation_problems{code="rate-limited",severity!="notice"}) > 0
        for: 5m
        labels: {severity: warning, code: rate-limited}
        annotations:
          summary: >-
            Rate limits refuse many requests to {{ $value }} services
          description: >-
            `sealane status` names the services and their policies.
          runbook_url: docs/troubleshoot/problems.md#rate-limited
      - alert: SealaneCircuitBreakerOpen
        expr: >-
          max(sealane_federation_problems{code="circuit-breaker-open",severity!="notice"}) > 0
        for: 5m
        labels: {severity: warning, code: circuit-breaker-open}
        annotations:
          summary: >-
            Circuit breakers reject requests to {{ $value }} services
          description: >-
            `sealane status` names the services and their policies.
          runbook_url: docs/troubleshoot/problems.md#circuit-breaker-open
      - alert: SealaneNoRouteMatches
        expr: >-
          max(sealane_federation_problems{code="no-route-matches",severity!="notice"}) > 0
        for: 5m
        labels: {severity: warning, code: no-route-matches}
        annotations:
          summary: >-
            Requests to {{ $value }} services match no route
          description: >-
            `sealane status` names the services and the requests.
          runbook_url: docs/troubleshoot/problems.md#no-route-matches
      - alert: SealaneClientErrors
        expr: >-
          max(sealane_federation_problems{code="client-errors",severity!="notice"}) > 0
        for: 5m
        labels: {severity: warning, code: client-errors}
        annotations:
          summary: >-
            Unusually many requests to {{ $value }} services get a client error
          description: >-
            `sealane status` names the services and the errors.
          runbook_url: docs/troubleshoot/problems.md#client-errors
      - alert: SealaneProxyAtLimit
        expr: >-
          max(sealane_federation_problems{code="proxy-at-limit"}) > 0
        for: 3m
        labels: {severity: warning, code: proxy-at-limit}
        annotations:
          summary: >-
            {{ $value }} proxies refuse connections at a limit, or lack CPU
          description: >-
            `sealane status` names the proxies and the limits.
          runbook_url: docs/troubleshoot/problems.md#proxy-at-limit
      - alert: SealaneProxyRestarting
        expr: >-
          max(sealane_federation_problems{code="proxy-restarting"}) > 0
        for: 1m
        labels: {severity: critical, code: proxy-restarting}
        annotations:
          summary: >-
            {{ $value }} proxies keep restarting, and calls fail
          description: >-
            `sealane status` names them. Read the log of their previous run.
          runbook_url: docs/troubleshoot/problems.md#proxy-restarting
      - alert: SealaneAgentDuplicate
        expr: >-
          max(sealane_federation_problems{code="agent-duplicate"}) > 0
        for: 3m
        labels: {severity: critical, code: agent-duplicate}
        annotations:
          summary: >-
            Two agents run with the identity of one cluster
          description: >-
            `sealane status` names the cluster. Stop one of the agents.
          runbook_url: docs/troubleshoot/problems.md#agent-duplicate
      - alert: SealaneNoEndpoints
        expr: >-
          max by (service) (sealane_federation_service_without_endpoints) > 0
        for: 5m
        labels: {severity: warning, code: no-endpoints}
        annotations:
          summary: >-
            No pod of {{ $labels.service }} is ready in any cluster
          description: >-
            Whoever calls it fails. Check why the pods are not ready, and whether the Service selects them.
          runbook_url: docs/troubleshoot/problems.md#no-endpoints
      - alert: SealaneCallsWithoutEndpoints
        expr: >-
          max(sealane_federation_problems{code="no-endpoints",severity="error"}) > 0
        for: 2m
        labels: {severity: critical, code: no-endpoints}
        annotations:
          summary: >-
            Programs call {{ $value }} services of which no pod is ready
          description: >-
            Every call fails. `sealane status` names the services, and the next step.
          runbook_url: docs/troubleshoot/problems.md#no-endpoints
      - alert: SealaneTrafficFailedOver
        expr: >-
          max by (service, callers_cluster, from) (sealane_federation_displaced_traffic_ratio{reason!="drain",reason!="slow_start"}) > 0.1
        for: 5m
        labels: {severity: warning, code: failed-over}
        annotations:
          summary: >-
            {{ $value | humanizePercentage }} of the calls of {{ $labels.callers_cluster }} to {{ $labels.service }} have moved away from {{ $labels.from }}
          description: >-
            Other clusters serve these calls. `sealane status` says which, and why.
          runbook_url: docs/troubleshoot/problems.md#failed-over
      - alert: SealaneExportConflict
        expr: >-
          max by (service) (sealane_federation_service_conflicts) > 0
        for: 15m
        labels: {severity: warning, code: export-conflict}
        annotations:
          summary: >-
            Clusters export {{ $labels.service }} differently
          description: >-
            The oldest export wins. `sealane explain` says in what the others differ.
          runbook_url: docs/troubleshoot/problems.md#export-conflict
      - alert: SealaneExportsRefused
        expr: >-
          max(sealane_federation_problems{code="export-refused"}) > 0
        for: 5m
        labels: {severity: warning, code: export-refused}
        annotations:
          summary: >-
            {{ $value }} exports have no effect
          description: >-
            They name no Service, or the servers refused them. `sealane status` names them, and the next step.
          runbook_url: docs/troubleshoot/problems.md#export-refused
      - alert: SealaneManifestsInvalid
        expr: >-
          max(sealane_federation_problems{code="manifest-invalid"}) > 0
        for: 5m
        labels: {severity: warning, code: manifest-invalid}
        annotations:
          summary: >-
            Agents cannot use {{ $value }} objects or manifests
          description: >-
            What they describe is missing, or stays as it was. `sealane status` names them, and the next step.
          runbook_url: docs/troubleshoot/problems.md#manifest-invalid
      - alert: SealaneRouteFailsRequests
        expr: >-
          max(sealane_federation_problems{code="route-fails-requests"}) > 0
        for: 5m
        labels: {severity: warning, code: route-fails-requests}
        annotations:
          summary: >-
            {{ $value }} backends or filters of routes cannot be used
          description: >-
            Their share of the requests gets 500. `sealane status` names them, and the next step.
          runbook_url: docs/troubleshoot/problems.md#route-fails-requests
      - alert: SealaneFaultInjected
        expr: >-
          max(sealane_federation_problems{code="fault-injected"}) > 0
        for: 1h
        labels: {severity: warning, code: fault-injected}
        annotations:
          summary: >-
            {{ $value }} injected faults are still active
          description: >-
            TrafficPolicies fail or delay requests on purpose. `sealane status` names them, and the next step.
          runbook_url: docs/troubleshoot/problems.md#fault-injected
      - alert: SealaneFailoverRefused
        expr: >-
          max(sealane_federation_problems{code="failover-refused"}) > 0
        for: 1h
        labels: {severity: warning, code: failover-refused}
        annotations:
          summary: >-
            {{ $value }} exports would refuse a failover
          description: >-
            Their AccessPolicies refuse callers that another exporter admits. `sealane status` names them, and the next step.
          runbook_url: docs/troubleshoot/problems.md#failover-refused
      - alert: SealaneAccessDiffers
        expr: >-
          max(sealane_federation_problems{code="access-differs",severity="warning"}) > 0
        for: 15m
        labels: {severity: warning, code: access-differs}
        annotations:
          summary: >-
            The exporters of {{ $value }} services enforce different access rules
          description: >-
            A caller that one exporter refuses may be served by another. `sealane status` names them, and the next step.
          runbook_url: docs/troubleshoot/problems.md#access-differs
      - alert: SealanePolicyMissing
        expr: >-
          max(sealane_federation_problems{code="policy-missing",severity="warning"}) > 0
        for: 15m
        labels: {severity: warning, code: policy-missing}
        annotations:
          summary: >-
            Exporters of {{ $value }} services lack a required AccessPolicy
          description: >-
            They get no calls, also in a failover. `sealane status` names them, and the next step.
          runbook_url: docs/troubleshoot/problems.md#policy-missing
      - alert: SealaneNoExporterHasPolicy
        expr: >-
          max(sealane_federation_problems{code="policy-missing",severity="error"}) > 0
        for: 2m
        labels: {severity: critical, code: policy-missing}
        annotations:
          summary: >-
            {{ $value }} services have no exporter with their required AccessPolicy
          description: >-
            Every call to these services fails. `sealane status` names them, and the next step.
          runbook_url: docs/troubleshoot/problems.md#policy-missing
      - alert: SealaneCopiesDiffer
        expr: >-
          max(sealane_federation_problems{code="copies-differ"}) > 0
        for: 5m
        labels: {severity: warning, code: copies-differ}
        annotations:
          summary: >-
            The exporters of {{ $value }} services have different federation-wide routes or policies
          description: >-
            A change has not reached every cluster, or waits for a silent owner. `sealane status` names them, and the next step.
          runbook_url: docs/troubleshoot/problems.md#copies-differ
      - alert: SealaneRoutesSuspended
        expr: >-
          max(sealane_federation_problems{code="routes-suspended"}) > 0
        for: 2m
        labels: {severity: warning, code: routes-suspended}
        annotations:
          summary: >-
            Agents before 0.5 suspend the routes of {{ $value }} lost clusters
          description: >-
            Their callers fail over without these routes. `sealane status` names them, and the next step.
          runbook_url: docs/troubleshoot/problems.md#routes-suspended
      - alert: SealaneDrainIncomplete
        expr: >-
          max(sealane_federation_problems{code="drain-incomplete"}) > 0
        for: 5m
        labels: {severity: warning, code: drain-incomplete}
        annotations:
          summary: >-
            Some callers cannot follow the drain of a cluster
          description: >-
            Their agents or proxies are too old, or silent. `sealane status` names them, and the next step.
          runbook_url: docs/troubleshoot/problems.md#drain-incomplete
      - alert: SealaneGrantUnenforced
        expr: >-
          max(sealane_federation_problems{code="grant-unenforced"}) > 0
        for: 1h
        labels: {severity: warning, code: grant-unenforced}
        annotations:
          summary: >-
            The identity grants of {{ $value }} clusters are not enforced everywhere
          description: >-
            Agents or proxies of their partners are too old. `sealane status` names them, and the next step.
          runbook_url: docs/troubleshoot/problems.md#grant-unenforced
      - alert: SealaneAccessCheckUnavailable
        expr: >-
          max(sealane_federation_problems{code="access-check-unavailable"}) > 0
        for: 5m
        labels: {severity: warning, code: access-check-unavailable}
        annotations:
          summary: >-
            {{ $value }} token issuers or authorizers are unavailable
          description: >-
            Requests that need them are refused, or will be. `sealane status` names them, and the next step.
          runbook_url: docs/troubleshoot/problems.md#access-check-unavailable
      - alert: SealaneConfigIneffective
        expr: >-
          max(sealane_federation_problems{code="config-ineffective", severity!="notice"}) > 0
        for: 5m
        labels: {severity: warning, code: config-ineffective}
        annotations:
          summary: >-
            {{ $value }} routes, policies or settings have no effect
          description: >-
            They are shadowed, conflict, or refer to nothing. `sealane status` names them, and the next step.
          runbook_url: docs/troubleshoot/problems.md#config-ineffective
      - alert: SealaneIngressDown
        expr: >-
          max(sealane_federation_problems{code="ingress-down"}) > 0
        for: 2m
        labels: {severity: critical, code: ingress-down}
        annotations:
          summary: >-
            {{ $value }} Gateways have no proxy
          description: >-
            Outside clients cannot connect. `sealane status` names them, and the next step.
          runbook_url: docs/troubleshoot/problems.md#ingress-down
      - alert: SealaneIngressInvalid
        expr: >-
          max(sealane_federation_problems{code="ingress-invalid"}) > 0
        for: 5m
        labels: {severity: warning, code: ingress-invalid}
        annotations:
          summary: >-
            {{ $value }} Gateways, listeners or BackendTLSPolicies are invalid
          description: >-
            They are refused, or lack a certificate. `sealane status` names them, and the next step.
          runbook_url: docs/troubleshoot/problems.md#ingress-invalid
      - alert: SealaneIngressCertificateExpiring
        expr: >-
          max(sealane_federation_problems{code="ingress-certificate-expiring"}) > 0
        for: 5m
        labels: {severity: warning, code: ingress-certificate-expiring}
        annotations:
          summary: >-
            {{ $value }} certificates of Gateways expire soon, or have expired
          description: >-
            Clients refuse an expired certificate. `sealane status` names them, and the next step.
          runbook_url: docs/troubleshoot/problems.md#ingress-certificate-expiring
      - alert: SealaneNamespaceMissing
        expr: >-
          max(sealane_federation_problems{code="namespace-missing"}) > 0
        for: 10m
        labels: {severity: info, code: namespace-missing}
        annotations:
          summary: >-
            Programs ask for {{ $value }} services whose namespace their cluster does not have
          description: >-
            A cluster imports a service only into a namespace of the same name. `sealane status` names the namespaces, and the
            next step.
          runbook_url: docs/troubleshoot/problems.md#namespace-missing
      - alert: SealaneImporterNotAllowed
        expr: >-
          max(sealane_federation_problems{code="importer-not-allowed"}) > 0
        for: 10m
        labels: {severity: info, code: importer-not-allowed}
        annotations:
          summary: >-
            Programs ask for {{ $value }} services that their cluster may not import
          description: >-
            The export or the permission of the cluster does not allow it. `sealane status` names the services, and the next
            step.
          runbook_url: docs/troubleshoot/problems.md#importer-not-allowed
      - alert: SealaneCallersNotAllowed
        expr: >-
          max(sealane_federation_problems{code="caller-not-allowed",severity!="notice"}) > 0
        for: 10m
        labels: {severity: warning, code: caller-not-allowed}
        annotations:
          summary: >-
            AccessPolicies refuse callers of {{ $value }} services
          description: >-
            This goes on for minutes, so somebody probably needs these calls. `sealane status` names the services, and the next
            step.
          runbook_url: docs/troubleshoot/problems.md#caller-not-allowed
      - alert: SealaneCallsFail
        expr: >-
          max(sealane_federation_problems{code="calls-fail"}) > 0
        for: 5m
        labels: {severity: critical, code: calls-fail}
        annotations:
          summary: >-
            Calls to {{ $value }} services fail
          description: >-
            No other problem explains it. `sealane status` names the services, with the reasons that the proxies give.
          runbook_url: docs/troubleshoot/problems.md#calls-fail
      - alert: SealaneUndeclaredHttp
        expr: >-
          max(sealane_federation_problems{code="undeclared-http"}) > 0
        for: 1h
        labels: {severity: info, code: undeclared-http}
        annotations:
          summary: >-
            {{ $value }} services receive HTTP on ports that declare no protocol
          description: >-
            These calls are balanced by connection, not by request. `sealane check` prints the patch that declares the ports.
          runbook_url: docs/troubleshoot/problems.md#undeclared-http
      - alert: SealaneEgressRefused
        expr: >-
          max(sealane_federation_problems{code="egress-refused"}) > 0
        for: 5m
        labels: {severity: warning, code: egress-refused}
        annotations:
          summary: >-
            EgressPolicies refuse connections to outside hosts
          description: >-
            `sealane status` names the policies, the workloads and the hosts.
          runbook_url: docs/troubleshoot/problems.md#egress-refused
      - alert: SealaneEgressAudited
        expr: >-
          max(sealane_federation_problems{code="egress-audited"}) > 0
        for: 1h
        labels: {severity: info, code: egress-audited}
        annotations:
          summary: >-
            EgressPolicies in Audit mode would refuse connections
          description: >-
            Nothing fails yet. Before you enforce them, see the hosts with `sealane stat --by host`.
          runbook_url: docs/troubleshoot/problems.md#egress-audited
      - alert: SealaneEgressIgnored
        expr: >-
          max(sealane_federation_problems{code="egress-ignored"}) > 0
        for: 5m
        labels: {severity: warning, code: egress-ignored}
        annotations:
          summary: >-
            The agents of {{ $value }} clusters ignore their EgressPolicies
          description: >-
            They went back to an older version, so new pods can connect to any outside host. Upgrade them again.
          runbook_url: docs/troubleshoot/problems.md#egress-ignored
      - alert: SealaneForeignMeshFailing
        expr: >-
          max(sealane_federation_problems{code="foreign-mesh-failing"}) > 0
        for: 15m
        labels: {severity: warning, code: foreign-mesh-failing}
        annotations:
          summary: >-
            {{ $value }} ForeignMeshes are not accepted or not updated
          description: >-
            Calls with such a mesh fail now, or after its next change of roots. `sealane status` names the cause.
          runbook_url: docs/troubleshoot/problems.md#foreign-mesh-failing
      - alert: SealaneForeignServiceFailing
        expr: >-
          max(sealane_federation_problems{code="foreign-service-failing"}) > 0
        for: 15m
        labels: {severity: warning, code: foreign-service-failing}
        annotations:
          summary: >-
            {{ $value }} services cannot call a foreign mesh or be called from it
          description: >-
            A ForeignService is not accepted, or an export names a trust domain that no ForeignMesh has. `sealane status` names the cause.
          runbook_url: docs/troubleshoot/problems.md#foreign-service-failing
      - alert: SealaneJoinTokenExpired
        expr: >-
          max(sealane_federation_problems{code="join-token-expired"}) > 0
        for: 5m
        labels: {severity: info, code: join-token-expired}
        annotations:
          summary: >-
            {{ $value }} join tokens expired before anybody used them
          description: >-
            The clusters that should have joined by them have not. `sealane status` names them, and the next step.
          runbook_url: docs/troubleshoot/problems.md#join-token-expired
      - alert: SealaneCertificateExpiring
        expr: >-
          max(sealane_federation_problems{code="certificate-expiring"}) > 0
        for: 15m
        labels: {severity: warning, code: certificate-expiring}
        annotations:
          summary: >-
            {{ $value }} certificates end soon and were not renewed
          description: >-
            They belong to servers, agents, or the federation itself. `sealane status` names them, and the next step.
          runbook_url: docs/troubleshoot/problems.md#certificate-expiring
      - alert: SealaneAdministratorExpiring
        expr: >-
          min(sealane_federation_administrator_certificate_not_after_timestamp > 0) - time() < 21 * 86400
        for: 1h
        labels: {severity: warning, code: administrator-expiring}
        annotations:
          summary: >-
            An administrator's certificate ends in {{ $value | humanizeDuration }}
          description: >-
            After that, this administrator can no longer ask or change anything. docs/operate/certificates.md says how to get a new one.
          runbook_url: docs/troubleshoot/problems.md#administrator-expiring
