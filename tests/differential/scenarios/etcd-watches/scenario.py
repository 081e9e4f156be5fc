"""Watches spread over the three members of an etcd cluster. Each gets every event once, also after a member is killed."""

import re

import etcd
from harness import Lab, Results, count, eventually, wait_until

WATCHES = 30


def run(lab: Lab) -> Results:
    service = etcd.deploy(lab, pods=3)
    watches = [lab.start(etcd.etcdctl(service, "watch", "order")) for _ in range(WATCHES)]

    def put_and_wait(*values: str) -> None:
        wait_until("all watches are open", lambda: sum(map(etcd.watchers, service.pods)) == WATCHES)
        for value in values:
            lab.run(etcd.etcdctl(service, "put", "order", value))
        eventually(lambda: all(f"\n{values[-1]}\n" in watch.output() for watch in watches))

    put_and_wait("v0", "v1", "v2")
    results: Results = {"members_with_watches": sum(etcd.watchers(pod) > 0 for pod in service.pods)}
    if lab.mesh:
        results["ejections_before_kill"] = lab.mesh.metric("sealane_proxy_request_ejections_total")
    # A member without a leader cancels its watches, so the leader stays.
    follower = next(pod for pod in service.pods if not etcd.gauge(pod, "etcd_server_is_leader"))
    follower.process.kill()
    service.start(follower)
    put_and_wait("v3", "v4", "v5")
    return results | {"events": count(" ".join(re.findall(r"^v\d$", watch.output(), re.MULTILINE)) for watch in watches)}
