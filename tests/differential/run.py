"""Runs one scenario directly and through the mesh, and compares the results.

`tests/tests/programs/differential.rs` starts the mesh and calls: run.py SCENARIO_FOLDER CACHE_FOLDER TOPOLOGY_JSON
"""

import importlib
import json
import os
import shutil
import signal
import sys
import tempfile
import time
import tomllib
import traceback
from collections.abc import Iterator
from pathlib import Path
from typing import NoReturn

from harness import APPS, Lab, Results, packages
from harness.mesh import Mesh, Topology

SKIPPED_EXIT_CODE = 77
DEFAULT_TIMEOUT = 300
KNOWN_KEYS = {"packages", "requires", "expected", "expected-in-mesh", "timeout"}


class RunInterrupted(BaseException):
    """A signal ended the run. It is no `Exception`, so that a scenario cannot catch it by accident."""


def interrupt(number: int, _frame: object) -> NoReturn:
    raise RunInterrupted("the run timed out" if number == signal.SIGALRM else "the run was terminated")


def run_once(lab: Lab, timeout: int) -> Results:
    signal.alarm(timeout)
    try:
        # The round trip turns tuples into lists and keys into strings, as they are in TOML.
        results: Results = json.loads(json.dumps(importlib.import_module("scenario").run(lab)))
        return results
    except BaseException:
        lab.print_logs()
        raise
    finally:
        signal.alarm(0)
        lab.close()


def differences(run: str, results: Results, expected: Results) -> Iterator[str]:
    for key in sorted(results.keys() | expected.keys()):
        if results.get(key) != expected.get(key):
            yield f"{run}: {key} is {json.dumps(results.get(key))}, expected {json.dumps(expected.get(key))}"


def main(source: Path, cache: Path, topology: Topology) -> int:
    # The standard output is reserved for requests to the parent process.
    mesh = Mesh(topology, os.fdopen(os.dup(1), "w"))
    os.dup2(2, 1)
    config = tomllib.loads((source / "scenario.toml").read_text())
    if config.keys() - KNOWN_KEYS or not config.get("expected", config.get("expected-in-mesh")):
        raise ValueError(f"{source}/scenario.toml needs expected results, and may only have {sorted(KNOWN_KEYS)}")
    wanted = config.get("packages", {})
    tools = [*config.get("requires", []), *packages.required_tools(wanted)]
    if missing := [tool for tool in tools if not shutil.which(tool)]:
        print(f"!!!! SKIPPED {source.name}: install {', '.join(missing)}")
        return SKIPPED_EXIT_CODE
    roots = packages.install(wanted, cache)
    packages.activate(roots)
    sys.path[:0] = [str(source), str(APPS)]

    directory = Path(tempfile.mkdtemp(prefix=f"differential-{source.name}-"))
    directory.chmod(0o755)  # for servers that change their user
    started = time.monotonic()
    failures: list[str] = []
    runs: dict[str, Mesh | None] = {"direct": None, "mesh": mesh} if "expected" in config else {"mesh": mesh}
    for run, through in runs.items():
        overrides = config.get("expected-in-mesh", {}) if through else {}
        lab = Lab(source, directory / run, roots, topology, through)
        try:
            results = run_once(lab, config.get("timeout", DEFAULT_TIMEOUT))
        except (Exception, RunInterrupted):
            failures.append(f"{run}: {traceback.format_exc()}")
            break
        failures.extend(differences(run, results, config.get("expected", {}) | overrides))
        if lab.has_bypassed_sidecar():
            failures.append(f"{run}: the caller's sidecar counted no request")
    print(f"{'FAILED' if failures else 'ok':6} {source.name} ({time.monotonic() - started:.0f} s)")
    if failures:
        shutil.copytree(topology["logs"], directory / "sealane")
        print(*(f"       {line}" for line in [*failures, f"logs: {directory}"]), sep="\n")
        return 1
    shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    signal.signal(signal.SIGALRM, interrupt)
    signal.signal(signal.SIGTERM, interrupt)
    sys.exit(main(Path(sys.argv[1]).resolve(), Path(sys.argv[2]), json.loads(sys.argv[3])))
