"""Java's HttpClient offers `Upgrade: h2c`, which Tomcat accepts. Every later request is still routed, balanced and counted.

Without the mesh, the client gets the address that the route would select.
"""

import tomcat
from harness import Lab, Results, count, eventually, request, wait_until

FAILURES = 20


def run(lab: Lab) -> Results:
    app, other, mesh = tomcat.deploy(lab), tomcat.deploy(lab, "other"), lab.mesh
    if mesh:
        mesh.apply_route((lab.source / "route.yaml").read_text())
        wait_until("the route applies", lambda: request(app.address(), path="/orders").body == b"other 0")
    paths = ["/", "/orders"] * 100 + ["/fail"] * FAILURES
    urls = [f"http://{(other if path == '/orders' and not mesh else app).address()}{path}" for path in paths]
    output = lab.run(["java", *tomcat.JVM_OPTIONS, lab.source / "Client.java", *urls]).stdout
    lines = [line.split(" ", 1) for line in output.splitlines()]
    results: Results = {
        "responses": count(response for _, response in lines),
        "uses_several_pods": len({pod for pod, response in lines if response.startswith("/ 200")}) > 1,
    }
    if mesh:
        eventually(lambda: mesh.metric("sealane_proxy_requests_total", status="500") == FAILURES, 10)
        results["counted_failures"] = mesh.metric("sealane_proxy_requests_total", status="500")
    return results
