"""Runs one scenario directly, through the mesh and through an ingress, and compares the results.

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
from typing import Any, NoReturn

from harness import APPS, Lab, Results, packages
from harness.ingress import Ingress
from harness.mesh import Mesh, Topology

SKIPPED_EXIT_CODE = 77
DEFAULT_TIMEOUT = 300
KNOWN_KEYS = {"packages", "requires", "expected", "expected-in-mesh", "expected-at-ingress", "no-ingress-run", "timeout"}
RUNS = ["direct", "mesh", "ingress"]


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


def expected_results(config: dict[str, Any]) -> dict[str, Results]:
    """The results of each run that the scenario has, and that `SEALANE_RUNS` selects."""
    direct = config.get("expected", {})
    mesh = direct | config.get("expected-in-mesh", {})
    ingress = {} if config.get("no-ingress-run") else mesh | config.get("expected-at-ingress", {})
    selected = os.environ.get("SEALANE_RUNS", "").split() or RUNS
    if not set(selected) <= set(RUNS):
        raise ValueError(f"SEALANE_RUNS may only have {RUNS}")
    return {run: results for run, results in zip(RUNS, [direct, mesh, ingress], strict=True) if results and run in selected}


def main(source: Path, cache: Path, topology: Topology) -> int:
    # The standard output is reserved for requests to the parent process.
    parent = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    config = tomllib.loads((source / "scenario.toml").read_text())
    if config.keys() - KNOWN_KEYS or not config.get("expected", config.get("expected-in-mesh")):
        raise ValueError(f"{source}/scenario.toml needs expected results, and may only have {sorted(KNOWN_KEYS)}")
    runs = expected_results(config)
    if reason := config.get("no-ingress-run"):
        print(f"       {source.name} has no ingress run: {reason}")
    if not runs:
        return 0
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
    mesh = Mesh(topology, parent)
    paths = {"direct": None, "mesh": mesh, "ingress": Ingress(topology, parent)}
    for run, expected in runs.items():
        lab = Lab(source, directory / run, roots, topology, paths[run])
        try:
            mesh.reset()
            results = run_once(lab, config.get("timeout", DEFAULT_TIMEOUT))
        except (Exception, RunInterrupted):
            failures.append(f"{run}: {traceback.format_exc()}")
            break
        failures.extend(differences(run, results, expected))
        if lab.has_bypassed_proxy():
            failures.append(f"{run}: the first proxy counted no request")
    print(f"{'FAILED' if failures else 'ok':6} {source.name} ({', '.join(runs)}: {time.monotonic() - started:.0f} s)")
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
