"""PHP-FPM behind nginx answers the probe requests. nginx ends each connection after a few of them."""

import os
from pathlib import Path

import probe
from harness import Lab, Results, Service, wait_until


def deploy_nginx(lab: Lab, name: str, listen_options: str) -> Service:
    def config(address: str) -> Path:
        return lab.render("nginx.conf", listen=f"{address} {listen_options}", script=lab.source / "index.php")

    protocol = lab.h2c if listen_options == "http2" else "http"
    return lab.deploy(lambda pod: ["nginx", "-e", "stderr", "-p", pod.directory, "-c", config(pod.address)], name, protocol=protocol)


def run(lab: Lab) -> Results:
    # The program's name ends with the version of PHP.
    fpm = next(program for folder in os.get_exec_path() for program in Path(folder).glob("php-fpm*"))
    lab.start([fpm, "-n", "--allow-to-run-as-root", "--prefix", lab.directory, "--fpm-config", lab.source / "fpm.conf"])
    wait_until("PHP-FPM listens", (lab.directory / "fpm.sock").exists)
    client = [probe.build_go(lab), "client"]
    return {
        "http1": probe.check(lab, deploy_nginx(lab, "app", ""), client, "1.1"),
        "http2": probe.check(lab, deploy_nginx(lab, "other", "http2"), client, "2"),
    }
