"""One list of requests for the clients and servers of many languages.

A probe client reads lines of `METHOD TARGET BODY_BYTES FRAMING PADDING_BYTES`, and sends them in order with one connection
pool. The framing is `length`, `chunked` or `expect` (100-continue), and the padding is the value of the header `x-padding`.
For each it prints `STATUS BODY_BYTES` and the first 60 bytes of the body, or `failed`.

A probe server answers `METHOD TARGET BODY_BYTES PADDING_BYTES`, except for these targets:

    /status?N    the status N
    /download?N  N bytes without Content-Length
    /refuse?N    413 with N bytes, without reading the request's body
    /late?N      the usual answer, but it reads the request's body after N milliseconds
    /abort?N     N bytes, and then the handler fails (only in Go)
"""

import shutil
from pathlib import Path

from harness import APPS, Lab, Results, Service, is_listening, parallel, wait_until
from harness.process import Command

CLIENTS = 3
DOTNET_ENVIRONMENT = {
    "DOTNET_CLI_TELEMETRY_OPTOUT": "true",
    "DOTNET_CLI_WORKLOAD_UPDATE_NOTIFY_DISABLE": "true",
    "DOTNET_GENERATE_ASPNET_CERTIFICATE": "false",
    "DOTNET_SYSTEM_GLOBALIZATION_INVARIANT": "true",
}


def echo(method: str, target: str, size: int = 0, framing: str = "length", padding: int = 1) -> tuple[str, str]:
    body = f"{method} {target} {size} {padding}"
    return f"{method} {target} {size} {framing} {padding}", f"200 {len(body)} {body}"


EXCHANGES = [
    echo("GET", "/?large-header", padding=4000),
    ("HEAD /status?200 0 length 1", "200 0"),
    ("GET /status?204 0 length 1", "204 0"),
    ("GET /status?304 0 length 1", "304 0"),
    ("GET /download?1000000 0 length 1", f"200 1000000 {'x' * 60}"),
    echo("POST", "/?chunked", 100_000, "chunked"),
    echo("PUT", "/?expect", 100_000, "expect"),
    echo("POST", "/late?200", 1_000_000),
    echo("PATCH", "/a%20b;c=d/@e:f?g=%2F+h&&i", 10),
    echo("DELETE", "/?with-body", 10),
    ("POST /refuse?5 1000 expect 1", "413 5 xxxxx"),
    echo("GET", "/?after-refusal"),
]


def send(lab: Lab, service: Service, client: Command, version: str, requests: list[str]) -> list[str]:
    output = lab.run([*client, f"http://{service.address()}", version], stdin="\n".join(requests) + "\n").stdout
    return [line.strip() for line in output.splitlines()]


def check(lab: Lab, service: Service, client: Command, version: str) -> Results:
    """Sends the requests from several clients at once. Counts the right responses, and lists the others by request."""
    requests = [request for request, _ in EXCHANGES]
    results: Results = {"correct": 0}
    for responses in parallel(lambda _: send(lab, service, client, version, requests), range(CLIENTS)):
        for (request, expected), response in zip(EXCHANGES, responses, strict=True):
            if response == expected:
                results["correct"] += 1
            else:
                results[request] = response
    return results


def check_both_versions(lab: Lab, service: Service, client: Command) -> Results:
    return {"http1": check(lab, service, client, "1.1"), "http2": check(lab, service, client, "2")}


def build_dotnet(lab: Lab, source: Path = APPS / "dotnet_probe/Probe.cs") -> list[Path]:
    dotnet, project = lab.packages["conda"] / "lib/dotnet/dotnet", lab.directory.parent / "project"
    if not project.exists():
        shutil.copytree(APPS / "dotnet_probe", project)
        shutil.copy(source, project / "Probe.cs")
        lab.run([dotnet, "build", project, "--disable-build-servers", "--output", project / "out"], DOTNET_ENVIRONMENT)
    return [dotnet, project / "out/Probe.dll"]


def build_go(lab: Lab) -> Path:
    program = lab.directory.parent / "probe"
    if not program.exists():
        lab.run(["go", "build", "-o", program, APPS / "probe.go"], {"CGO_ENABLED": 0})
    return program


def start_go_backend(lab: Lab) -> str:
    """Starts a server outside the mesh for a reverse proxy, and returns its address."""
    address = f"{lab.pod_ips[0]}:18080"
    lab.start([build_go(lab), "server", address])
    wait_until("the backend listens", lambda: is_listening(address))
    return address
