"""One run of a scenario. It owns the run's files and processes."""

import itertools
import json
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

from .client import is_listening
from .ingress import Ingress
from .mesh import HTTP_PORT_NAMES, Mesh, Topology
from .process import Command, Environment, Process, environment
from .service import Pod, Service
from .wait import eventually, wait_until

CLIENT_TIMEOUT = 600
LOG_TAIL_LINES = 8


class Lab:
    def __init__(self, source: Path, directory: Path, packages: dict[str, Path], topology: Topology, mesh: Mesh | None) -> None:
        directory.mkdir()
        self.source = source
        self.directory = directory
        self.packages = packages
        self.mesh = mesh
        self.is_ingress_run = isinstance(mesh, Ingress)
        self.h2c = "http2" if self.is_ingress_run else "http"
        """The port name for a server that must get HTTP/2. A sidecar keeps the client's version, but an ingress does not."""
        self.client_ip = topology["client_ip"]
        self.pod_ips = topology["pod_ips"]
        self._topology = topology
        self._services: list[Service] = []
        self._processes: list[Process] = []
        self._file_numbers = itertools.count(1)

    def deploy(
        self,
        command: Callable[[Pod], Command],
        name: str = "app",
        pods: int = 3,
        protocol: str = "http",
        env: Callable[[Pod], Environment] | None = None,
        ready: Callable[[Pod], object] | None = None,
    ) -> Service:
        def launch(pod: Pod) -> Process:
            pod.directory.mkdir(exist_ok=True)
            variables = {"SERVICE_NAME": name, "POD_NAME": pod.name, "POD_IP": pod.ip, "POD_PORT": pod.port}
            return self._spawn(pod.directory.name, command(pod), {**variables, **(env(pod) if env else {})}, pod.directory)

        spec = self._topology["services"][name]
        port = spec["port"]
        members = [Pod(pod["name"], i, pod["ip"], port, self.directory / f"{name}-{i + 1}") for i, pod in enumerate(spec["pods"][:pods])]
        service = Service(name, protocol, members, launch, ready, self.mesh)
        self._services.append(service)
        service.start(*members)
        return service

    def start(self, command: Command, env: Environment | None = None) -> Process:
        return self._spawn(Path(str(command[0])).name, command, env, self.directory)

    def run(
        self, command: Command, env: Environment | None = None, stdin: str = "", check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        result = subprocess.run(
            [str(word) for word in command],
            cwd=self.directory,
            env=environment(env),
            input=stdin,
            capture_output=True,
            errors="replace",
            timeout=CLIENT_TIMEOUT,
            check=False,
        )
        if check and result.returncode != 0:
            raise ChildProcessError(
                f"{command[0]} exited with {result.returncode}:\n{result.stdout[-2000:]}{result.stderr[-2000:]}"
            )
        return result

    def run_json(self, command: Command, env: Environment | None = None, stdin: str = "") -> Any:
        return json.loads(self.run(command, env, stdin).stdout)

    def render(self, template: str | Path, /, **values: object) -> Path:
        text = (self.source / template).read_text()
        for key, value in values.items():
            text = text.replace(f"@{key}@", str(value)).replace(f"@{key.upper()}@", str(value))
        copy = self.directory / f"{next(self._file_numbers)}-{Path(template).name}"
        copy.write_text(text)
        return copy

    def has_bypassed_proxy(self) -> bool:
        """Whether this run has an HTTP service, and the caller's sidecar or the ingress has counted no request."""
        mesh = self.mesh
        if not mesh or not any(service.protocol in HTTP_PORT_NAMES for service in self._services):
            return False
        return not eventually(lambda: mesh.metric("sealane_proxy_requests_total"), 10)

    def print_logs(self) -> None:
        for process in self._processes:
            if lines := process.output().splitlines()[-LOG_TAIL_LINES:]:
                print(f"{process.log}:", *lines, sep="\n    ")

    def close(self) -> None:
        for process in self._processes:
            process.kill()
        addresses = [pod.address for service in self._services for pod in service.pods]
        wait_until("the servers' ports are free", lambda: not any(map(is_listening, addresses)))

    def _spawn(self, name: str, command: Command, env: Environment | None, directory: Path) -> Process:
        process = Process(command, env, directory, self.directory / f"{next(self._file_numbers)}-{name}.log")
        self._processes.append(process)
        return process
