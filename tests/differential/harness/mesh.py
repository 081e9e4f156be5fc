"""Configures and inspects the running mesh, through its manifest folders and admin listeners."""

import json
import sys
from pathlib import Path
from typing import Any, TextIO, TypedDict

from .client import request
from .wait import wait_until


class ServiceTopology(TypedDict):
    port: int
    manifests: list[str]
    slices: list[str]


class Topology(TypedDict):
    client_ip: str
    pod_ips: list[str]
    services: dict[str, ServiceTopology]
    caller_admin: str
    gateway_admin: str
    workload_api: str
    east: str
    west: str
    logs: str


class Mesh:
    def __init__(self, topology: Topology, parent: TextIO) -> None:
        self._topology = topology
        self._parent = parent
        self.workload_api = Path(topology["workload_api"])

    def publish(self, service: str, protocol: str, pods: list[int]) -> None:
        """Exports a service with these pods as its endpoints, and waits until the proxies have them."""
        spec = self._topology["services"][service]
        manifests = "---\n".join(spec["manifests"] + [spec["slices"][pod] for pod in pods])
        _apply(self._topology["west"], service, manifests.replace("- name: http\n", f"- name: {protocol}\n"))

        def is_at_gateway() -> bool:
            backends = _port_entries(self._topology["gateway_admin"], "inbound", service, "places")
            return sum(1 for backend in backends if backend["ready"] and backend["inbound_proxy"]) == len(pods)

        def is_at_caller() -> bool:
            candidates = _port_entries(self._topology["caller_admin"], "outbound", service, "candidates")
            return bool(candidates) == bool(pods)

        wait_until(f"the gateway has {len(pods)} endpoints of {service}", is_at_gateway)
        wait_until(f"the caller has the endpoints of {service}", is_at_caller)

    def apply_route(self, manifests: str) -> None:
        """Replaces the routes and policies of the caller's cluster. The scenario must wait for their effect."""
        _apply(self._topology["east"], "routes", manifests)

    def metric(self, name: str, **labels: str) -> int:
        """The sum of the samples with these labels at the caller's sidecar."""
        lines = _get(self._topology["caller_admin"], "/metrics").splitlines()
        samples = [line for line in lines if line.startswith((f"{name}{{", f"{name} "))]
        for key, value in labels.items():
            samples = [line for line in samples if f',{key}="{value}"' in line.replace("{", ",", 1)]
        return sum(int(line.split()[-1]) for line in samples)

    def restart_sidecar(self, pod: str) -> None:
        print(pod, file=self._parent, flush=True)
        if not sys.stdin.readline():
            raise ChildProcessError(f"the sidecar of {pod} did not restart")


def _apply(cluster: str, name: str, manifests: str) -> None:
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
