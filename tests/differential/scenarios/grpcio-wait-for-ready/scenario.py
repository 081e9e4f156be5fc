"""While the only pod restarts, calls with `wait_for_ready` wait for it, and other calls fail with UNAVAILABLE.

A stopped pod is withdrawn first. A crashed pod stays an endpoint, and refuses connections.
"""

import time

import grpc
from grpc_app import CALL, COMMAND, status_of
from harness import WAIT_TIMEOUT, Lab, Results, count

# A call that is sent before the client has seen the end of its connection fails without the mesh too.
DISCONNECT_DELAY = 1


def run(lab: Lab) -> Results:
    service = lab.deploy(lambda pod: COMMAND, pods=1, protocol="grpc")
    (pod,) = service.pods
    with grpc.insecure_channel(service.address(), [("grpc.max_reconnect_backoff_ms", 1000)]) as channel:
        # grpcio reads an idle connection only while something watches the channel's state.
        channel.subscribe(lambda state: None)
        call = channel.unary_unary(CALL)

        def call_during_outage() -> Results:
            time.sleep(DISCONNECT_DELAY)
            waiting = [call.future(b"order", WAIT_TIMEOUT, wait_for_ready=True) for _ in range(10)]
            results: Results = {
                "short_deadline": status_of(lambda: call(b"order", 1, wait_for_ready=True)),
                "fail_fast": status_of(lambda: call(b"order", 20)),
            }
            service.start(pod)
            return results | {"waiting": count(future.details() or status_of(future.result) for future in waiting)}

        before = status_of(lambda: call(b"order", WAIT_TIMEOUT))
        service.stop(pod)
        stopped = call_during_outage()
        call(b"order", WAIT_TIMEOUT, wait_for_ready=True)
        pod.process.kill()
        return {"before": before, "stopped": stopped, "crashed": call_during_outage()}
