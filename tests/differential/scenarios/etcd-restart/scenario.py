"""While the only member restarts, `etcdctl put` waits for it, and `etcdctl watch` backs off and resumes."""

import time

import etcd
from harness import Lab, Results, eventually, wait_until

OUTAGE_DURATION = 4
# Without backoff, the watch is retried dozens of times a second.
MAX_REQUESTS = 20


def run(lab: Lab) -> Results:
    service = etcd.deploy(lab, pods=1)
    (pod,) = service.pods
    watch = lab.start(etcd.etcdctl(service, "watch", "--rev=1", "order"))
    wait_until("the watch is open", lambda: etcd.watchers(pod) == 1)
    service.stop(pod)
    put = lab.start(etcd.etcdctl(service, "put", "order", "during-outage"))
    time.sleep(OUTAGE_DURATION)
    service.start(pod)
    put.wait()
    lab.run(etcd.etcdctl(service, "put", "order", "after-outage"))
    results = {"put": put.output().splitlines()[-1], "watch_resumed": eventually(lambda: "after-outage" in watch.output())}
    if lab.mesh:
        results["watch_backs_off"] = lab.mesh.metric("sealane_proxy_requests_total") <= MAX_REQUESTS
    return results
