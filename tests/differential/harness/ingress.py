"""The mesh as outside clients see it: through the Gateway `shop/public` in `east`, which has a listener for each service."""

import json
from pathlib import Path
from typing import TextIO

from .client import is_listening
from .mesh import HTTP_PORT_NAMES, SEALANE_API, Mesh, Topology, apply_manifests, manifest
from .wait import wait_until

GATEWAY_API = "gateway.networking.k8s.io/v1"
ROUTE_KINDS = {"http": "HTTPRoute", "http2": "HTTPRoute", "grpc": "GRPCRoute", "tcp": "TCPRoute"}


class Ingress(Mesh):
    def __init__(self, topology: Topology, parent: TextIO) -> None:
        super().__init__(topology, parent)
        self._caller_admin = topology["ingress_admin"]
        self.entry_ip = self._caller_admin.split(":")[0]

    def publish(self, service: str, protocol: str, pods: list[int]) -> None:
        if service not in self._protocols:
            self._apply_gateway(self._protocols | {service: protocol})
        super().publish(service, protocol, pods)

    def apply_policy(self, *rules: object) -> None:
        """Replaces the AccessPolicy of the Gateway. The scenario must wait for its effect."""
        spec = {"targetRef": {"kind": "Gateway", "name": "public"}, "rules": rules}
        apply_manifests(self._topology["east"], "policy", manifest(SEALANE_API, "AccessPolicy", "public", spec))

    def serve_https(self, port: int, hosts: list[str], files: tuple[Path, Path], services: dict[str, str], settings: object) -> None:
        """Replaces the listeners by one for each host. `files` are the certificate and its key, and `services` are keyed by path."""
        data = {name: file.read_text() for name, file in zip(["tls.crt", "tls.key"], files, strict=True)}
        metadata = {"name": "site", "namespace": "shop"}
        objects = [
            {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": data},
            {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"parameters.yaml": json.dumps({"proxy": settings})}},
        ]
        tls = {"certificateRefs": [{"name": "site"}]}
        gateway = {
            "gatewayClassName": "sealane",
            "infrastructure": {"parametersRef": {"group": "", "kind": "ConfigMap", "name": "site"}},
            "listeners": [{"name": host, "hostname": host, "port": port, "protocol": "HTTPS", "tls": tls} for host in hosts],
        }
        rules = [{"matches": [{"path": {"value": path}}], "backendRefs": [_backend(service)]} for path, service in services.items()]
        manifests = [json.dumps(item) + "\n" for item in objects] + [
            manifest(GATEWAY_API, "Gateway", "public", gateway),
            manifest(GATEWAY_API, "HTTPRoute", "site", {"parentRefs": [{"name": "public"}], "rules": rules}),
        ]
        apply_manifests(self._topology["east"], "shop.public.gateway", "---\n".join(manifests))

    def restart_agent(self, *options: str) -> None:
        """Restarts the agent of `east`, which has the Gateway's policy."""
        self._command("restart-ingress-agent", *options)

    def _apply_gateway(self, protocols: dict[str, str]) -> None:
        listeners, routes = [], []
        for service, protocol in protocols.items():
            port = self._topology["services"][service]["port"]
            listeners.append({"name": service, "port": port, "protocol": "HTTP" if protocol in HTTP_PORT_NAMES else "TCP"})
            spec = {"parentRefs": [{"name": "public", "sectionName": service}], "rules": [{"backendRefs": [_backend(service)]}]}
            routes.append(manifest(GATEWAY_API, ROUTE_KINDS[protocol], f"public-{service}", spec))
        gateway = manifest(GATEWAY_API, "Gateway", "public", {"gatewayClassName": "sealane", "listeners": listeners})
        apply_manifests(self._topology["east"], "shop.public.gateway", "---\n".join([gateway, *routes]))
        addresses = [f"{self.entry_ip}:{listener['port']}" for listener in listeners]
        wait_until("the ingress has opened its ports", lambda: all(map(is_listening, addresses)))


def _backend(service: str) -> dict[str, object]:
    return {"group": "multicluster.x-k8s.io", "kind": "ServiceImport", "name": service, "port": 80}
