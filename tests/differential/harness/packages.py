"""Installs a scenario's packages into the cache. Scenarios with the same list for a registry share one folder.

Each package manager checks its downloads against the checksums of its registry.
"""

import fcntl
import hashlib
import os
import platform
import shutil
import site
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

INSTALL_TIMEOUT = 900
MAVEN_COPY_GOAL = "org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies"
MULTIARCH = f"{platform.machine()}-linux-gnu"


def _run(directory: Path, *command: str | Path) -> str:
    result = subprocess.run(
        command, cwd=directory, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=INSTALL_TIMEOUT, check=False
    )
    if result.returncode != 0:
        raise ChildProcessError(f"{command} failed:\n{result.stdout[-3000:]}{result.stderr[-3000:]}")
    return result.stdout


def _conda(root: Path, specs: list[str]) -> None:
    root.rmdir()  # micromamba refuses an existing folder
    _run(
        root.parent, "micromamba", "create", "--yes", "--prefix", root, "--override-channels", "--channel", "conda-forge", *specs
    )


def _pypi(root: Path, specs: list[str]) -> None:
    _run(root, sys.executable, "-m", "pip", "install", "--target", root, *specs)


def _pypi_python2(root: Path, specs: list[str]) -> None:
    _conda(root, ["python=2.7.15", "pip"])
    _run(root, root / "bin/python2", "-m", "pip", "install", "--prefer-binary", *specs)


def _npm(root: Path, specs: list[str]) -> None:
    _run(root, "npm", "install", "--prefix", root, "--ignore-scripts", "--no-audit", "--no-fund", *specs)


def _maven(root: Path, specs: list[str]) -> None:
    coordinates = "<groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version>"
    dependencies = "".join(f"<dependency>{coordinates.format(*spec.split(':'))}</dependency>" for spec in specs)
    project = coordinates.format("dev.sealane", "scenario", "0")
    pom = f"<project><modelVersion>4.0.0</modelVersion>{project}<dependencies>{dependencies}</dependencies></project>"
    (root / "pom.xml").write_text(pom)
    _run(root, "mvn", "--batch-mode", "--quiet", "--strict-checksums", MAVEN_COPY_GOAL, f"-DoutputDirectory={root}")


def _debian(root: Path, specs: list[str]) -> None:
    plan = _run(root, "apt-get", "--simulate", "--no-install-recommends", "install", *specs)
    missing = [line.split()[1] for line in plan.splitlines() if line.startswith("Inst ")]
    _run(root, "apt-get", "download", *{*specs, *missing})
    for archive in list(root.glob("*.deb")):
        _run(root, "dpkg-deb", "--extract", archive, root)
        archive.unlink()


@dataclass(frozen=True)
class Registry:
    tool: str
    install: Callable[[Path, list[str]], None]
    search_paths: dict[str, list[str]]
    """The folders below the root to prepend to each environment variable."""


REGISTRIES = {
    "conda": Registry("micromamba", _conda, {"PATH": ["bin", "sbin"]}),
    "pypi": Registry(sys.executable, _pypi, {"PATH": ["bin"], "PYTHONPATH": ["."]}),
    "pypi-python2": Registry("micromamba", _pypi_python2, {"PATH": ["bin"]}),
    "npm": Registry("npm", _npm, {"PATH": ["node_modules/.bin"], "NODE_PATH": ["node_modules"]}),
    "maven": Registry("mvn", _maven, {"CLASSPATH": ["*"]}),
    "debian": Registry(
        "apt-get",
        _debian,
        {
            "PATH": ["usr/bin", "usr/sbin"],
            "LD_LIBRARY_PATH": ["usr/lib", f"usr/lib/{MULTIARCH}", f"usr/lib/{MULTIARCH}/pulseaudio", f"lib/{MULTIARCH}"],
        },
    ),
}


def required_tools(packages: dict[str, list[str]]) -> list[str]:
    return [REGISTRIES[registry].tool for registry in packages]


def install(packages: dict[str, list[str]], cache: Path) -> dict[str, Path]:
    """Installs what the cache lacks, and returns the root folder for each registry."""
    cache.mkdir(parents=True, exist_ok=True)
    roots = {}
    for registry, specs in packages.items():
        # Wheels and their scripts belong to one interpreter.
        key = [*sorted(specs), sys.version if registry == "pypi" else ""]
        root = roots[registry] = cache / f"{registry}-{hashlib.sha256(repr(key).encode()).hexdigest()[:12]}"
        with root.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not (root / ".complete").exists():
                print(f"installing from {registry}: {' '.join(specs)}", flush=True)
                shutil.rmtree(root, ignore_errors=True)
                root.mkdir()
                REGISTRIES[registry].install(root, specs)
                (root / ".complete").touch()
    return roots


def activate(roots: dict[str, Path]) -> None:
    """Makes the packages available to this process and its children."""
    for registry, root in roots.items():
        for variable, folders in REGISTRIES[registry].search_paths.items():
            paths = [*(str(root / folder) for folder in folders), os.environ.get(variable)]
            os.environ[variable] = os.pathsep.join(filter(None, paths))
    if "pypi" in roots:
        sys.path.insert(0, str(roots["pypi"]))
        site.addsitedir(str(roots["pypi"]))
    os.environ["PYTHONDONTWRITEBYTECODE"] = "1"
    # All further traffic is local, and must not go to a forward proxy.
    for variable in [name for name in os.environ if name.lower() in ("http_proxy", "https_proxy", "all_proxy")]:
        del os.environ[variable]
