"""Deploys an etcd cluster with one member in each pod."""

from harness import Command, Lab, Pod, Service, request


def deploy(lab: Lab, pods: int) -> Service:
    peers = [f"http://{ip}:12380" for ip in lab.pod_ips[:pods]]
    cluster = ",".join(f"member-{index}={peer}" for index, peer in enumerate(peers))

    def command(pod: Pod) -> Command:
        return [
            "etcd",
            f"--name=member-{pod.index}",
            f"--listen-client-urls=http://{pod.address}",
            f"--advertise-client-urls=http://{pod.address}",
            f"--listen-peer-urls={peers[pod.index]}",
            f"--initial-advertise-peer-urls={peers[pod.index]}",
            f"--initial-cluster={cluster}",
        ]

    return lab.deploy(command, pods=pods, protocol="grpc", ready=lambda pod: request(pod.address, path="/health").status == 200)


def etcdctl(service: Service, *arguments: object) -> Command:
    return ["etcdctl", f"--endpoints={service.address()}", "--dial-timeout=60s", "--command-timeout=60s", *arguments]


def gauge(pod: Pod, name: str) -> int:
    lines = request(pod.address, path="/metrics").body.decode().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(f"{name} "))


def watchers(pod: Pod) -> int:
    return gauge(pod, "etcd_debugging_mvcc_watcher_total")
