"""Checks that no spelling of a denied path reaches a server's admin handler, through a sidecar or through a gateway.

The server routes `/admin`, everything below it, and `/api/keys` to a handler that logs "admin handler" and responds with 202.
It responds to other paths with 200. The direct run shows that the server does read many of the spellings as these paths.
"""

import os
from collections.abc import Callable, Sequence

import path_spellings
from harness import Command, Lab, Pod, Results, count, request, wait_until
from raw_client import Http1, Http2, Protocol, statuses

SPELLINGS = 3_000
MANY = 100
ADMIN_STATUS = 202
DENIED_PATHS = ["/admin", "/admin/users", "/api/keys"]
INNOCENT_PATHS = [
    "/", "/public", "/Public/", "/administrator", "/admin-guide", "/admin.css", "/docs/admin", "/docs/admin/users", "/api", "/api/keyset",
    "/api/keys/help", "/api/v2/keys", "/public?next=/admin/users", "/public?x=/../admin", "/public/a%20b", "/public/caf%C3%A9",
    "/public;jsessionid=1", "/public/a..b", "/.well-known/admin",
]  # fmt: skip


def check(lab: Lab, server: Callable[[Pod], Command], protocols: Sequence[Protocol] = (Http1, Http2)) -> Results:
    names = ["app", "unmeshed"] if lab.mesh else ["app"]
    services = [lab.deploy(server, name, pods=1, ready=lambda pod: request(pod.address).status == 200) for name in names]
    if lab.mesh:
        ports = [service.port for service in services]
        lab.mesh.apply_policy({"deny": {"http": {"ports": ports, "paths": ["/admin/*", "/api/keys", "/probe"]}}})
        wait_until("the deny applies", lambda: all(request(service.address(), path="/probe").status == 403 for service in services))

    def send(targets: list[str]) -> list[dict[str, int]]:
        return [statuses(protocol, service.address(), targets) for service in services for protocol in protocols]

    innocent, canonical = send(INNOCENT_PATHS), send(DENIED_PATHS)
    seed = int(os.environ.get("PROPTEST_RNG_SEED", "1"))
    rounds = send(path_spellings.generate(DENIED_PATHS, seed, SPELLINGS))
    reached = [[target for target, status in responses.items() if status == ADMIN_STATUS] for responses in rounds]
    print(f"       PROPTEST_RNG_SEED={seed}, statuses:", *(count(sorted(responses.values())) for responses in rounds))
    results: Results = {
        "canonical_statuses": sorted({status for responses in canonical for status in responses.values()}),
        "refused_innocent_paths": sorted({path for responses in innocent for path, status in responses.items() if status != 200}),
        "many_spellings_reach_the_handler": all(len(targets) >= MANY for targets in reached),
        "handler_ran": any(sum(service.count_in_logs("admin handler")) for service in services),
    }
    if lab.mesh:
        results["shortest_bypasses"] = sorted({target for targets in reached for target in targets}, key=len)[:30]
        # A spelling that gets 503 because its pod is ejected or down has not been tested.
        results["unavailable"] = sum(status == 503 for responses in rounds for status in responses.values())
    return results
