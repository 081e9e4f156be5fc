"""The keepalive pings of grpcio and grpcurl detect a frozen server before the stream's deadline."""

import re
import signal

import grpc
from grpc_app import COMMAND, WATCH, status_of
from harness import Lab, Results, wait_until

DEADLINE = 60
KEEPALIVE = [
    ("grpc.keepalive_time_ms", 2000),
    ("grpc.keepalive_timeout_ms", 5000),
    ("grpc.http2.ping_timeout_ms", 5000),
    ("grpc.http2.max_pings_without_data", 0),
]


def run(lab: Lab) -> Results:
    service = lab.deploy(lambda pod: [*COMMAND, "grpc.http2.min_ping_interval_without_data_ms=1000"], protocol="grpc")
    options = ["-plaintext", "-keepalive-time=5", f"-max-time={DEADLINE}", f"-import-path={lab.source}", "-proto=pods.proto"]
    grpcurl = lab.start(["grpcurl", *options, "-d", '{"text": "watching"}', service.address(), WATCH[1:]])
    wait_until("grpcurl's stream is open", lambda: "watching" in grpcurl.output())
    with grpc.insecure_channel(service.address(), KEEPALIVE) as channel:
        stream = channel.stream_stream(WATCH)(iter([b"watching"]), DEADLINE)
        next(stream)
        for pod in service.pods:
            pod.process.signal(signal.SIGSTOP)
        status = status_of(lambda: next(stream))
    grpcurl.wait()
    code = re.search(r"Code: (\w+)", grpcurl.output())
    return {"grpcio": status, "grpcurl": code[1] if code else grpcurl.output()}
