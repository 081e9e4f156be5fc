"""Compiles `admin_server.go`."""

from collections.abc import Callable

from harness import APPS, Command, Lab, Pod


def build(lab: Lab) -> Callable[[Pod], Command]:
    program = lab.directory.parent / "admin_server"
    if not program.exists():
        lab.run(["go", "build", "-o", program, APPS / "admin_server.go"], {"CGO_ENABLED": 0})
    return lambda pod: [program, pod.address]
