"""Long polls spread over all pods. They neither keep short requests away from a pod, nor get it ejected."""

import time
from concurrent.futures import ThreadPoolExecutor

from harness import APPS, Lab, Results, count, eventually, parallel, request, wait_until

POLLS = 45
# Long enough for load balancing and outlier detection to see the polls as slow requests.
POLL_DURATION = 5


def run(lab: Lab) -> Results:
    service = lab.deploy(lambda pod: ["uvicorn", "--host", pod.ip, "--port", pod.port, "--app-dir", APPS, "asgi_app:app"])
    statuses: set[int | str] = set()

    def pods_used() -> int:
        pods: set[str] = set()

        def send_more() -> bool:
            responses = parallel(lambda _: request(service.address()), range(6))
            statuses.update(response.status for response in responses)
            pods.update(response.headers["x-pod"] for response in responses if response.status == 200)
            return len(pods) == len(service.pods)

        eventually(send_more, 30)
        return len(pods)

    polls = ThreadPoolExecutor(POLLS).map(lambda _: request(service.address(), path="/poll").status, range(POLLS))
    wait_until("all polls have arrived", lambda: sum(service.count_in_logs("poll started")) == POLLS)
    time.sleep(POLL_DURATION)
    used_during_polls = pods_used()
    (lab.directory / "release").touch()
    results = {
        "pods_with_polls": sum(started > 0 for started in service.count_in_logs("poll started")),
        "pods_used_during_polls": used_during_polls,
        "poll_statuses": count(polls),
        "pods_used_after_polls": pods_used(),
        "short_statuses": sorted(statuses, key=str),
    }
    if lab.mesh:
        results["ejections"] = lab.mesh.metric("sealane_proxy_request_ejections_total")
    return results
