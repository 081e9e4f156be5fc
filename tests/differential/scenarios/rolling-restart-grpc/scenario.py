"""No call of grpcio fails during a rolling restart, although retries and wait-for-ready are off."""

import grpc
from grpc_app import CALL, COMMAND
from harness import WAIT_TIMEOUT, Lab, Results
from rollout import restart_under_load


def run(lab: Lab) -> Results:
    return restart_under_load(
        lab.deploy(lambda pod: COMMAND, protocol="grpc"),
        lambda address: grpc.insecure_channel(address, [("grpc.enable_retries", 0), ("grpc.use_local_subchannel_pool", 1)]),
        lambda channel: channel.unary_unary(CALL)(b"order", WAIT_TIMEOUT).decode(),
    )
