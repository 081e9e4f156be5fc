"""With `grpc_set_header Host`, nginx sends gRPC calls that have `host` and no `:authority`."""

import grpc
from grpc_app import CALL, COMMAND, status_of
from harness import WAIT_TIMEOUT, Lab, Results, count, is_listening, wait_until


def run(lab: Lab) -> Results:
    service = lab.deploy(lambda pod: COMMAND, protocol="grpc")
    listen = f"{lab.client_ip}:18080"
    config = lab.render("nginx.conf", listen=listen, servers=" ".join(f"server {address};" for address in service.addresses()))
    lab.start(["nginx", "-e", "stderr", "-p", lab.directory, "-c", config])
    wait_until("nginx listens", lambda: is_listening(listen))
    with grpc.insecure_channel(listen) as channel:
        call = channel.unary_unary(CALL)
        return {
            "statuses": count(status_of(lambda: call(b"order", WAIT_TIMEOUT)) for _ in range(30)),
            "application_error": status_of(lambda: call(b"missing", WAIT_TIMEOUT)),
        }
