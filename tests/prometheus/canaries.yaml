# Sample canaries for the templates of Flagger and Argo Rollouts. `series` has each metric's increase between two scrapes.
# `success`, `latency` and `completion` are the rounded results of the queries. A query without a key must have no result.
- name: no request so far
- name: no request any more
  series:
    'requests_total{direction="inbound",status="200",outcome="success"}': 0
    'response_latency_seconds_bucket{direction="inbound",instance="a",le="0.1"}': 0
    'response_latency_seconds_bucket{direction="inbound",instance="a",le="1.0"}': 0
    'response_latency_seconds_bucket{direction="inbound",instance="a",le="+Inf"}': 0
- name: drops a third of its requests, and hangs on a third
  series:
    'requests_total{direction="inbound",status="200",outcome="success"}': 10
    'requests_total{direction="inbound",status="0",outcome="failure"}': 10
    'requests_total{direction="inbound",status="0",outcome="cancelled"}': 10
  success: 50
  completion: 67
- name: answers UNIMPLEMENTED
  series:
    'requests_total{direction="inbound",status="200",grpc_status="12",outcome="failure"}': 10
  success: 0
  completion: 100
- name: hangs until every client cancels
  series:
    'requests_total{direction="inbound",status="200",outcome="success"}': 0
    'requests_total{direction="inbound",status="0",outcome="cancelled"}': 10
  completion: 0
- name: hangs until the route's timeout, which only the caller sees
  series:
    'requests_total{direction="inbound",status="0",outcome="cancelled"}': 10
    'requests_total{direction="outbound",status="504",outcome="failure"}': 10
  success: 0
  completion: 0
- name: retries hide its failures from the caller
  series:
    'requests_total{direction="inbound",status="200",outcome="success"}': 10
    'requests_total{direction="inbound",status="503",outcome="failure"}': 10
    'requests_total{direction="outbound",status="200",outcome="success"}': 10
  success: 50
  completion: 100
- name: healthy, with 404s, a rate limit and long polls
  series:
    'requests_total{direction="inbound",status="200",outcome="success"}': 5
    'requests_total{direction="inbound",status="404",outcome="success"}': 1
    'requests_total{direction="inbound",status="429",outcome="refused"}': 1
    'requests_total{direction="inbound",status="0",outcome="cancelled"}': 3
  success: 100
  completion: 60
- name: the mesh refuses every request
  series:
    'requests_total{direction="inbound",status="403",outcome="refused"}': 10
  completion: 0
- name: older proxies beside a current one
  series:
    'requests_total{direction="inbound",status="200",outcome="success"}': 10
    'requests_total{direction="inbound",status="200"}': 10
    'requests_total{direction="inbound",status="0"}': 10
    'requests_total{direction="inbound",status="500"}': 10
    'requests_total{direction="inbound",status="200",grpc_status="12"}': 10
  success: 40
  completion: 100
- name: long streams with fast responses
  series:
    'response_latency_seconds_bucket{direction="inbound",instance="a",le="0.1"}': 10
    'response_latency_seconds_bucket{direction="inbound",instance="a",le="1.0"}': 10
    'response_latency_seconds_bucket{direction="inbound",instance="a",le="+Inf"}': 10
    'request_duration_seconds_bucket{direction="inbound",instance="a",le="0.1"}': 0
    'request_duration_seconds_bucket{direction="inbound",instance="a",le="1.0"}': 10
    'request_duration_seconds_bucket{direction="inbound",instance="a",le="+Inf"}': 10
  latency: 99
- name: a slow pod with an older proxy
  series:
    'response_latency_seconds_bucket{direction="inbound",instance="a",le="0.1"}': 10
    'response_latency_seconds_bucket{direction="inbound",instance="a",le="1.0"}': 10
    'response_latency_seconds_bucket{direction="inbound",instance="a",le="+Inf"}': 10
    'request_duration_seconds_bucket{direction="inbound",instance="a",le="0.1"}': 10
    'request_duration_seconds_bucket{direction="inbound",instance="a",le="1.0"}': 10
    'request_duration_seconds_bucket{direction="inbound",instance="a",le="+Inf"}': 10
    'request_duration_seconds_bucket{direction="inbound",instance="b",le="0.1"}': 0
    'request_duration_seconds_bucket{direction="inbound",instance="b",le="1.0"}': 10
    'request_duration_seconds_bucket{direction="inbound",instance="b",le="+Inf"}': 10
  latency: 982
