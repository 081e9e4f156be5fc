"""A client with one idle stream and sporadic calls never gets `too_many_pings` if it pings at a legal rate.

A response makes grpcio send a BDP ping, and resets the ping strikes of the server that sent it. In the mesh, the calls also go
to other pods than the idle stream, so that stream's server must not get those pings.
"""

import queue
import time

import grpc
from grpc_app import CALL, COMMAND, WATCH, status_of
from harness import WAIT_TIMEOUT, Lab, Results, parallel

# The pauses before the calls, in seconds.
BURSTS = ([0.2] * 12 + [4.5]) * 2
RARE = [2.3] * 6
NEVER = 2**31 - 1


def client(address: str, keepalive_ms: int, pauses: list[float]) -> Results:
    options = [
        ("grpc.keepalive_time_ms", keepalive_ms),
        ("grpc.http2.max_pings_without_data", 0),
        ("grpc.use_local_subchannel_pool", 1),
    ]
    messages: queue.SimpleQueue[bytes | None] = queue.SimpleQueue()
    with grpc.insecure_channel(address, options) as channel:
        stream = channel.stream_stream(WATCH)(iter(messages.get, None))
        messages.put(b"first")
        next(stream)
        statuses = set()
        for pause in pauses:
            time.sleep(pause)
            statuses.add(status_of(lambda: channel.unary_unary(CALL)(b"order", WAIT_TIMEOUT)))
        messages.put(b"last")
        messages.put(None)
        return {"calls": sorted(statuses), "stream": "open" if status_of(lambda: next(stream)) == "OK" else stream.details()}


def run(lab: Lab) -> Results:
    tolerant = lab.deploy(lambda pod: [*COMMAND, "grpc.http2.min_ping_interval_without_data_ms=1500"], protocol="grpc")
    # By default, a server allows one ping in five minutes.
    strict = lab.deploy(lambda pod: COMMAND, "other", protocol="grpc")
    clients = {
        "keepalive": (tolerant.address(), 2000, BURSTS),
        "keepalive_with_rare_calls": (tolerant.address(), 2000, RARE),
        "default_settings": (strict.address(), NEVER, BURSTS),
        # This client bypasses the mesh and pings too often, which shows that the servers enforce their limit.
        "control": (strict.pods[0].address, 1000, [sum(BURSTS)]),
    }
    results: Results = dict(zip(clients, parallel(lambda arguments: client(*arguments), clients.values()), strict=True))
    error = results["control"]["stream"]
    return results | {"control": "too_many_pings" if "too_many_pings" in error.lower().replace(" ", "_") else error}
