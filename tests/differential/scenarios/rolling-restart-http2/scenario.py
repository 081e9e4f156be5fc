"""No HTTP/2 POST of httpx fails during a rolling restart of Node."""

import httpx
import node_http2
from harness import WAIT_TIMEOUT, Lab, Results
from rollout import restart_under_load


def run(lab: Lab) -> Results:
    return restart_under_load(
        lab.deploy(lambda pod: node_http2.SERVER, protocol=lab.h2c),
        lambda address: httpx.Client(base_url=f"http://{address}", http1=False, http2=True, timeout=WAIT_TIMEOUT),
        lambda client: client.post("/", content=b"order").raise_for_status().headers["x-pod"],
    )
