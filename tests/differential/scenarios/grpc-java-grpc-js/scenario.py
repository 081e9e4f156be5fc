"""grpc-js calls grpc-java servers that allow few concurrent calls, and send GOAWAY after one second."""

import jvm
from harness import Lab, Results, count


def run(lab: Lab) -> Results:
    java = jvm.build(lab)
    service = lab.deploy(lambda pod: [*java, "EchoServer", pod.ip, pod.port], protocol="grpc")
    outcomes = lab.run_json(["node", lab.source / "client.js", service.address()])
    return {name: count(calls) for name, calls in outcomes.items()}
