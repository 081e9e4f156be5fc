"""OpenSearch takes a compressed and chunked bulk upload and a GET with a body, and refuses oversized requests.

There is one pod, because a node needs much time and memory to start.
"""

import gzip
import json
import os
import shutil

from harness import Lab, Results, request

JSON = {"Content-Type": "application/json"}
SETTINGS = ["discovery.type=single-node", "http.max_content_length=1mb", "cluster.routing.allocation.disk.threshold_enabled=false"]


def run(lab: Lab) -> Results:
    # OpenSearch writes into its installation folder.
    home = shutil.copytree(lab.packages["conda"] / "libexec/opensearch", lab.directory / "opensearch")
    (home / "plugins").mkdir(exist_ok=True)
    server = [home / "bin/opensearch", *(f"-E{setting}" for setting in SETTINGS)]
    if os.geteuid() == 0:  # OpenSearch needs a user other than root.
        server = ["unshare", "--map-user=1000", "--map-group=1000", *server]
    env = {"OPENSEARCH_JAVA_HOME": lab.packages["conda"] / "lib/jvm", "OPENSEARCH_JAVA_OPTS": "-XX:TieredStopAtLevel=1"}
    address = lab.deploy(
        lambda pod: [*server, f"-Enetwork.host={pod.ip}", f"-Ehttp.port={pod.port}"],
        pods=1,
        env=lambda pod: env,
        ready=lambda pod: request(pod.address, path="/_cluster/health?wait_for_status=green").status == 200,
    ).address()
    documents = gzip.compress(b"".join(b'{"index":{}}\n{"number":%d}\n' % number for number in range(1000)))
    chunks = [documents[:100], documents[100:]]
    query = b'{"query":{"range":{"number":{"lt":100}}}}'
    return {
        "bulk": request(address, "POST", "/logs/_bulk?refresh=true", chunks, JSON | {"Content-Encoding": "gzip"}).status,
        "found": json.loads(request(address, "GET", "/log*,-other*/_count", query, JSON).body)["count"],
        "exists": [request(address, "HEAD", index).status for index in ("/logs", "/missing")],
        "too_large": request(address, "POST", "/logs/_bulk", b"x" * 5_000_000, JSON).status,
        "long_target": request(address, path="/" + "x" * 5000).status,
    }
