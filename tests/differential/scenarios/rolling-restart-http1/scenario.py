"""No HTTP/1.1 POST fails during a rolling restart of gunicorn, neither on a kept connection nor on a new one."""

import httpx
from harness import APPS, WAIT_TIMEOUT, Lab, Results
from rollout import restart_under_load


def post_twice(client: httpx.Client) -> str:
    """The first POST reuses the previous connection and closes it. The second opens a new one."""
    client.post("/", content=b"order", headers={"Connection": "close"}).raise_for_status()
    return str(client.post("/", content=b"order").raise_for_status().headers["x-pod"])


def run(lab: Lab) -> Results:
    options = ["--threads=4", "--keep-alive=60", "--graceful-timeout=2", "--no-control-socket"]
    service = lab.deploy(lambda pod: ["gunicorn", "--bind", pod.address, *options, "--pythonpath", APPS, "wsgi_app"])
    return restart_under_load(
        service, lambda address: httpx.Client(base_url=f"http://{address}", timeout=WAIT_TIMEOUT), post_twice
    )
