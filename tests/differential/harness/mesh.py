"""Configures and inspects the running mesh, through its manifest folders and admin listeners."""

import json
import sys
from pathlib import Path
from typing import Any, TextIO, TypedDict

from .client import request
from .wait import wait_until

HTTP_PORT_NAMES = ("http", "http2", "grpc")
SEALANE_API = "sealane.dev/v1alpha1"


class PodTopology(TypedDict):
    name: str
    ip: str
    slice: str


class ServiceTopology(TypedDict):
    port: int
    cluster: str
    gateway_admin: str
    manifests: list[str]
    has_sidecars: bool
    pods: list[PodTopology]


class Topology(TypedDict):
    client_ip: str
    pod_ips: list[str]
    services: dict[str, ServiceTopology]
    caller_admin: str
    ingress_admin: str
    workload_api: str
    east: str
    west: str
    logs: str


class Mesh:
    """Clients enter at the sidecar of a pod in `east`."""

    def __init__(self, topology: Topology, parent: TextIO) -> None:
        self._topology = topology
        self._parent = parent
        self._protocols: dict[str, str] = {}
        self.workload_api = Path(topology["workload_api"])
        self._caller_admin = topology["caller_admin"]
        self.entry_ip = topology["client_ip"]

    def publish(self, service: str, protocol: str, pods: list[int]) -> None:
        """Exports a service with these pods as its endpoints, and waits until the proxies have them."""
        self._protocols[service] = protocol
        spec = self._topology["services"][service]
        manifests = "---\n".join(spec["manifests"] + [spec["pods"][pod]["slice"] for pod in pods])
        apply_manifests(spec["cluster"], service, manifests.replace("- name: http\n", f"- name: {protocol}\n"))

        def is_at_gateway() -> bool:
            backends = _port_entries(spec["gateway_admin"], "inbound", service, "places")
            has_sidecar = [bool(backend["inbound_proxy"]) for backend in backends if backend["ready"]]
            return has_sidecar.count(spec["has_sidecars"]) == len(pods)

        def is_at_caller() -> bool:
            candidates = _port_entries(self._caller_admin, "outbound", service, "candidates")
            return bool(candidates) == bool(pods)

        wait_until(f"the gateway has {len(pods)} endpoints of {service}", is_at_gateway)
        wait_until(f"the caller has the endpoints of {service}", is_at_caller)

    def reset(self) -> None:
        """Removes the policies, routes and endpoints of an earlier run."""
        Path(self._topology["west"], "manifests/policy.yaml").unlink(missing_ok=True)
        Path(self._topology["east"], "manifests/routes.yaml").unlink(missing_ok=True)
        for service, protocol in list(self._protocols.items()):
            self.publish(service, protocol, [])

    def apply_route(self, manifests: str) -> None:
        """Replaces the routes and policies of the caller's cluster. The scenario must wait for their effect."""
        apply_manifests(self._topology["east"], "routes", manifests)

    def apply_policy(self, *rules: object) -> None:
        """Replaces the AccessPolicy of all pods in `west`. The scenario must wait for its effect."""
        apply_manifests(self._topology["west"], "policy", manifest(SEALANE_API, "AccessPolicy", "cart", {"rules": rules}))

    def mesh_servers(self) -> None:
        """Labels the namespace in `west`, so that calls inside that cluster use mTLS."""
        namespace = "apiVersion: v1\nkind: Namespace\nmetadata: {name: shop, labels: {sealane.dev/mesh: sidecar}}\n"
        apply_manifests(self._topology["west"], "shop.namespace", namespace)

    def metric(self, name: str, **labels: str) -> int:
        """The sum of the samples with these labels at the proxy where clients enter."""
        lines = _get(self._caller_admin, "/metrics").splitlines()
        samples = [line for line in lines if line.startswith((f"{name}{{", f"{name} "))]
        for key, value in labels.items():
            samples = [line for line in samples if f',{key}="{value}"' in line.replace("{", ",", 1)]
        return sum(int(line.split()[-1]) for line in samples)

    def restart_sidecar(self, pod: str) -> None:
        self._command("restart-sidecar", pod)

    def restart_proxies(self) -> None:
        """Kills the gateway and the sidecars of `west`, and starts them with their saved state."""
        self._command("restart-proxies")

    def restart_agent(self, *options: str) -> None:
        """Kills the agent of `west` if it runs, and starts it. The options stay for later restarts."""
        self._command("restart-agent", *options)

    def kill_agent(self) -> None:
        self._command("kill-agent")

    def _command(self, *words: str) -> None:
        print(*words, file=self._parent, flush=True)
        if not sys.stdin.readline():
            raise ChildProcessError(f"{' '.join(words)} failed")


def manifest(api_version: str, kind: str, name: str, spec: object) -> str:
    return json.dumps({"apiVersion": api_version, "kind": kind, "metadata": {"name": name, "namespace": "shop"}, "spec": spec}) + "\n"


def apply_manifests(cluster: str, name: str, manifests: str) -> None:
    draft = Path(cluster, f"{name}.draft")
    draft.write_text(manifests)
    draft.rename(Path(cluster, "manifests", f"{name}.yaml"))


def _get(admin: str, path: str) -> str:
    response = request(admin, "GET", path)
    if response.status != 200:
        raise ConnectionError(f"GET {admin}{path}: {response.status}")
    return response.body.decode()


def _port_entries(admin: str, direction: str, service: str, field: str) -> list[dict[str, Any]]:
    services = json.loads(_get(admin, "/config"))[direction]
    ports = [port for entry in services if entry["service"] == f"shop/{service}" for port in entry["ports"]]
    return [entry for port in ports for entry in port[field]]
