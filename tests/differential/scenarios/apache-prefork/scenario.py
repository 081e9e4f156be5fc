"""Apache prefork has four workers in each pod, and eight clients per pod send `Connection: close`. No client starves.

An open connection occupies a worker, so pooled connections would keep new ones waiting in the listen queue.
"""

import threading
import time

from harness import Lab, Results, parallel, request

CLIENTS = 24
# A client starves if it has fewer than MIN_RESPONSES when another has MAX_RESPONSES.
MIN_RESPONSES = 10
MAX_RESPONSES = 100
REQUEST_INTERVAL = 0.01


def run(lab: Lab) -> Results:
    (lab.directory / "index.txt").write_text("hello")
    config = lab.render("httpd.conf", modules=lab.packages["debian"] / "usr/lib/apache2/modules", documents=lab.directory)
    service = lab.deploy(lambda pod: ["apache2", "-DFOREGROUND", "-d", pod.directory, "-f", config])
    start, finished = threading.Barrier(CLIENTS), threading.Event()

    def client(_number: int) -> list[int | str]:
        statuses: list[int | str] = []
        start.wait()
        while len(statuses) < MAX_RESPONSES and not finished.is_set():
            statuses.append(request(service.address(), path="/index.txt", headers={"Connection": "close"}).status)
            time.sleep(REQUEST_INTERVAL)
        finished.set()
        return statuses

    clients = parallel(client, range(CLIENTS))
    return {
        "statuses": sorted({status for statuses in clients for status in statuses}, key=str),
        "starved_clients": sum(len(statuses) < MIN_RESPONSES for statuses in clients),
    }
