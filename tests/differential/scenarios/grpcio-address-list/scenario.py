"""With the target `ipv4:A:P,B:P`, grpcio sends the list as `:authority`, which is no valid URI authority."""

import grpc
from grpc_app import CALL, COMMAND, status_of
from harness import WAIT_TIMEOUT, Lab, Results, count


def run(lab: Lab) -> Results:
    service = lab.deploy(lambda pod: COMMAND, protocol="grpc")
    with grpc.insecure_channel(f"ipv4:{service.address()},{service.address()}") as channel:
        call = channel.unary_unary(CALL)
        return {
            "statuses": count(status_of(lambda: call(b"order", WAIT_TIMEOUT)) for _ in range(30)),
            "application_error": status_of(lambda: call(b"missing", WAIT_TIMEOUT)),
        }
