"""With the target `ipv4:A:P,B:P`, grpcio sends the list as `:authority`, which is no valid URI authority."""

import grpc
from grpc_app import CALL, COMMAND, status_of
from harness import WAIT_TIMEOUT, Lab, Results, count


def run(lab: Lab) -> Results:
    service = lab.deploy(lambda pod: COMMAND, protocol="grpc")
    target = f"ipv4:{service.address()},{service.address()}"
    with grpc.insecure_channel(target) as channel, grpc.insecure_channel(target, [("grpc.default_authority", "shop.test")]) as named:
        call = channel.unary_unary(CALL)
        return {
            "statuses": count(status_of(lambda: call(b"order", WAIT_TIMEOUT)) for _ in range(30)),
            "application_error": status_of(lambda: call(b"missing", WAIT_TIMEOUT)),
            "with_authority": status_of(lambda: named.unary_unary(CALL)(b"order", WAIT_TIMEOUT)),
        }
