"""HAProxy translates HTTP/1 into HTTP/2 requests that have `host` and no `:authority`."""

import node_http2
from harness import Lab, Results, count, is_listening, request, wait_until


def run(lab: Lab) -> Results:
    service = lab.deploy(lambda pod: node_http2.SERVER, protocol=lab.h2c)
    listen = f"{lab.client_ip}:18080"
    servers = "\n    ".join(f"server s{index} {address} proto h2" for index, address in enumerate(service.addresses()))
    lab.start(["haproxy", "-db", "-f", lab.render("haproxy.cfg", listen=listen, servers=servers)])
    wait_until("HAProxy listens", lambda: is_listening(listen))
    responses = [request(listen, "POST", "/", b"order", {"Host": "shop.test"}) for _ in range(30)]
    return {"responses": count(f"{response.status} {response.body.decode()}" for response in responses)}
