"""etcd is killed in the middle of `etcdctl snapshot save`. The client reports Unavailable, even after half a message."""

import os
import re

import etcd
from harness import Lab, Results, count

# More than all buffers and flow control windows on the path hold.
DATABASE_MEGABYTES = 32


def run(lab: Lab) -> Results:
    service = etcd.deploy(lab, pods=1)
    (pod,) = service.pods
    for key in range(DATABASE_MEGABYTES):
        lab.run(["etcdctl", f"--endpoints={pod.address}", "--command-timeout=60s", "put", key], stdin="x" * 1_000_000)

    def interrupt_snapshot(number: int) -> str:
        if not pod.process.is_running():
            service.start(pod)
        # etcdctl writes into this named pipe, so the download cannot end before the kill.
        partial = lab.directory / f"{number}.db.part"
        os.mkfifo(partial)
        client = lab.start(etcd.etcdctl(service, "snapshot", "save", f"{number}.db"))
        with partial.open("rb") as pipe:
            pipe.read(1_000_000)
            pod.process.kill()
            pipe.read()
        client.wait()
        error = client.output().splitlines()[-1]
        return code[1] if (code := re.search(r"code = (\w+)", error)) else error

    return {"codes": count(interrupt_snapshot(number) for number in range(3))}
