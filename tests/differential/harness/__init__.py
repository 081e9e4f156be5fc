"""What a scenario can use. docs/contributing/differential-tests.md describes it."""

from pathlib import Path
from typing import Any

from .client import Response, count, is_listening, parallel, request
from .lab import Lab
from .process import Command, Process
from .service import Pod, Service
from .wait import WAIT_TIMEOUT, eventually, wait_until

APPS = Path(__file__).resolve().parent.parent / "apps"
Results = dict[str, Any]

__all__ = [
    "APPS", "WAIT_TIMEOUT", "Command", "Lab", "Pod", "Process", "Response", "Results", "Service",
    "count", "eventually", "is_listening", "parallel", "request", "wait_until",
]  # fmt: skip
