"""Node's `http2` omits `:authority` if a request has `host`. All three forms share a connection and its HPACK table."""

import node_http2
from harness import Lab, Results, count

FORMS = {"host": ["host"], "authority": [":authority"], "both": [":authority", "host"]}


def run(lab: Lab) -> Results:
    service = lab.deploy(lambda pod: node_http2.SERVER, protocol=lab.h2c)
    requests = [
        {"headers": {":method": "POST"} | dict.fromkeys(names, "shop.test"), "body": form} for form, names in FORMS.items()
    ]
    return {"responses": count(node_http2.send(lab, [service.address() for _ in service.pods], requests * 3))}
