"""Three Consul servers answer blocking queries, stream their log, and save and restore a snapshot."""

import http.client

from harness import Lab, Results, count, eventually, request, wait_until

SERVER = ["consul", "agent", "-server", "-bootstrap-expect=3", "-data-dir=.", "-dns-port=-1", "-hcl=disable_update_check=true"]


def run(lab: Lab) -> Results:
    server = [*SERVER, f"-retry-join={lab.pod_ips[0]}", "-retry-interval=1s"]
    service = lab.deploy(
        lambda pod: [*server, f"-node={pod.name}", f"-bind={pod.ip}", f"-client={pod.ip}", f"-http-port={pod.port}"]
    )
    wait_until("all know the leader", lambda: all(request(pod.address, path="/v1/kv/key").status == 404 for pod in service.pods))
    env = {"CONSUL_HTTP_ADDR": service.address()}
    monitor = lab.start(["consul", "monitor", "-log-level=debug"], env)
    lab.run(["consul", "kv", "put", "key", "old"], env)
    lab.run(["consul", "snapshot", "save", "snapshot"], env)

    index = request(service.address(), path="/v1/kv/key").headers["x-consul-index"]
    watches = [http.client.HTTPConnection(service.address()) for _ in range(30)]
    for watch in watches:
        watch.request("GET", f"/v1/kv/key?raw&index={index}")
    lab.run(["consul", "kv", "put", "key", "new"], env)
    watched = count(watch.getresponse().read().decode() for watch in watches)

    lab.run(["consul", "snapshot", "restore", "snapshot"], env)
    return {
        "watched": watched,
        "after_restore": lab.run(["consul", "kv", "get", "key"], env).stdout.strip(),
        "is_log_streamed": eventually(lambda: "[DEBUG]" in monitor.output()),
    }
