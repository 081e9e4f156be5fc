"""An application for scenarios with access rules. Each check uses HTTP/1 and HTTP/2, to a pod with a sidecar and to one without."""

import ssl
from collections.abc import Callable
from typing import Any

import admin_server
import httpx
from harness import WAIT_TIMEOUT, Lab, eventually


class ProtectedApp:
    def __init__(self, lab: Lab) -> None:
        server = admin_server.build(lab)
        self.services = {"sidecar": lab.deploy(server, "app", pods=1), "gateway": lab.deploy(server, "unmeshed", pods=1)}
        self.ports = [service.port for service in self.services.values()]
        self.ssl_context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        """For redirects to HTTPS."""

    def rule(self, **fields: object) -> dict[str, object]:
        return {"http": {"ports": self.ports, **fields}}

    def check(self, function: Callable[[httpx.Client], object]) -> object:
        """Calls the function with four new clients. Returns their common result, or all four if they differ."""
        results = {}
        for enforcer, service in self.services.items():
            for version in (1, 2):
                mounts = {"http://": httpx.HTTPTransport(verify=self.ssl_context, http1=version == 1, http2=version == 2)}
                url = f"http://{service.address()}"
                with httpx.Client(base_url=url, mounts=mounts, verify=self.ssl_context, timeout=WAIT_TIMEOUT) as client:
                    try:
                        result = function(client)
                    except httpx.TransportError as error:
                        result = repr(error)
                results[f"{enforcer}, HTTP/{version}"] = result
        return result if all(other == result for other in results.values()) else results

    def send(self, read: Callable[[httpx.Response], object], path: str = "/", method: str = "GET", **options: Any) -> object:
        return self.check(lambda client: read(client.request(method, path, **options)))

    def status(self, path: str = "/", token: str | None = None, method: str = "GET") -> object:
        return self.send(lambda response: response.status_code, path, method, headers=bearer(token) if token else {})

    def settled_status(self, expected: int, path: str = "/", token: str | None = None) -> object:
        """Polls until the status is the expected one, and returns the status of one more request."""
        eventually(lambda: self.status(path, token) == expected)
        return self.status(path, token)

    def wait_for(self, expected: int, path: str = "/", token: str | None = None) -> None:
        if (status := self.settled_status(expected, path, token)) != expected:
            raise TimeoutError(f"{path} has the status {status}, not {expected}")


def bearer(token: str) -> dict[str, str]:
    return {"authorization": f"Bearer {token}"}


def received(name: str) -> Callable[[httpx.Response], object]:
    """Reads from a response which values of a request header the application received."""
    return lambda response: response.json()["headers"].get(name.title(), []) if response.status_code == 200 else response.status_code
