"""A grpcio server with raw bytes as messages. Each argument is a channel option: NAME=INTEGER."""

import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import grpc

COMMAND = [sys.executable, __file__]
CALL = "/test.Pods/Call"
WATCH = "/test.Pods/Watch"


def status_of(call: Callable[[], object]) -> str:
    """For clients: the name of a call's status code."""
    try:
        call()
    except grpc.RpcError as error:
        return str(error.code().name)
    return "OK"


def _call(request: bytes, context: grpc.ServicerContext) -> bytes:
    """Responds with the pod's name."""
    if request == b"missing":
        context.abort(grpc.StatusCode.NOT_FOUND, "no such order")
    return os.environb[b"POD_NAME"]


def _watch(requests: Iterator[bytes], context: grpc.ServicerContext) -> Iterator[bytes]:
    """Echoes each message, and stays open until the client cancels."""
    cancelled = threading.Event()
    context.add_callback(cancelled.set)
    yield from requests
    cancelled.wait()


def _serve() -> None:
    options = [(name, int(value)) for name, value in (argument.split("=") for argument in sys.argv[1:])]
    methods = {"Call": grpc.unary_unary_rpc_method_handler(_call), "Watch": grpc.stream_stream_rpc_method_handler(_watch)}
    server = grpc.server(ThreadPoolExecutor(32), [grpc.method_handlers_generic_handler("test.Pods", methods)], options=options)
    server.add_insecure_port(f"{os.environ['POD_IP']}:{os.environ['POD_PORT']}")
    signal.signal(signal.SIGTERM, lambda *_: server.stop(grace=30))
    server.start()
    server.wait_for_termination()


if __name__ == "__main__":
    _serve()
