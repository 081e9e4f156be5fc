"""Chromium reaches Kestrel through a Gateway as it does through nginx, which takes the Gateway's place in the other runs."""

import json

import probe
from harness import Lab, Results, is_listening, wait_until
from harness.ingress import Ingress

HOSTS = ["app.test", "live.test"]
PORT = 18443
BROWSER_TIMEOUT = 120


def run(lab: Lab) -> Results:
    program, page = probe.build_dotnet(lab, lab.source / "Site.cs"), lab.source / "page.html"
    site = lab.deploy(lambda pod: [*program, pod.address, "1.1", page], pods=1)
    http2 = lab.deploy(lambda pod: [*program, pod.address, "2", page], "other", pods=1, protocol=lab.h2c)
    certificate, key = lab.directory / "site.crt", lab.directory / "site.key"
    names = ",".join(f"DNS:{host}" for host in HOSTS)
    request = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=site", "-addext", f"subjectAltName={names}"]
    lab.run([*request, "-keyout", key, "-out", certificate])

    ip = lab.mesh.entry_ip if lab.mesh else lab.client_ip
    if isinstance(lab.mesh, Ingress):
        lab.mesh.serve_https(PORT, HOSTS, (certificate, key), {"/": "app", "/http2": "other"}, {"compression": {"algorithms": ["gzip"]}})
    else:
        backends = {"http1": site.address(), "http2": http2.address()}
        config = lab.render("nginx.conf", listen=f"{ip}:{PORT}", certificate=certificate, key=key, **backends)
        lab.start(["nginx", "-e", "stderr", "-p", lab.directory, "-c", config])
    wait_until("the HTTPS port is open", lambda: is_listening(f"{ip}:{PORT}"))

    options = ["--headless", "--no-sandbox", "--no-proxy-server", "--disable-gpu", "--disable-background-networking"]
    options += ["--disable-dev-shm-usage", "--ignore-certificate-errors", "--remote-debugging-port=0"]
    options += [f"--user-data-dir={lab.directory / 'profile'}", f"--host-resolver-rules=MAP *.test {ip} , MAP * ~NOTFOUND"]
    lab.start([lab.packages["debian"] / "usr/lib/chromium/chromium", *options, f"https://{HOSTS[0]}:{PORT}/"])
    server = site.pods[0].process
    wait_until("the page has sent its report", lambda: "}" in server.output(), BROWSER_TIMEOUT)
    report: Results = json.loads(server.output().splitlines()[-1])
    return report
