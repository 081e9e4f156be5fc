"""An HTTP deny applies to its port even if the Service declares it as TCP, and leaves Redis in the same pod alone."""

import socket

import admin_server
from harness import WAIT_TIMEOUT, Lab, Results, eventually, request


def connect(address: str) -> socket.socket:
    ip, port = address.split(":")
    return socket.create_connection((ip, int(port)), WAIT_TIMEOUT)


def ping(connection: socket.socket) -> bool:
    try:
        connection.sendall(b"PING\r\n")
        return connection.recv(7, socket.MSG_WAITALL) == b"+PONG\r\n"
    except ConnectionError:
        return False


def run(lab: Lab) -> Results:
    assert lab.mesh
    app = lab.deploy(admin_server.build(lab), pods=1, protocol="tcp")
    server = ["redis-server", "--protected-mode", "no"]
    redis = lab.deploy(lambda pod: [*server, "--bind", pod.ip, "--port", pod.port], "other", pods=1, protocol="tcp")

    def statuses() -> list[int | str]:
        return [request(app.address(), path=path).status for path in ("/", "/admin")]

    with connect(redis.address()) as older:
        results: Results = {"without_policy": [*statuses(), ping(older)]}
        lab.mesh.apply_policy({"deny": {"http": {"ports": [app.port], "paths": ["/admin/*"]}}})
        eventually(lambda: 403 in statuses())
        results["http_deny_applies_to_an_opaque_port"] = statuses()
        with connect(redis.address()) as newer:
            results["http_deny_leaves_other_ports_alone"] = [ping(older), ping(newer)]

        lab.mesh.apply_policy({"identities": ["*"]}, {"deny": {"clusters": ["east"], "ports": [redis.port]}})
        results["deny_resets_an_open_connection"] = eventually(lambda: not ping(older))
        results["after_the_http_deny_is_removed"] = statuses()
    return results
