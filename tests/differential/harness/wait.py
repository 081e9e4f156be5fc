"""Polling with a timeout. All durations are in seconds."""

import time
from collections.abc import Callable

WAIT_TIMEOUT = 60.0
POLL_INTERVAL = 0.05


def eventually(condition: Callable[[], object], timeout: float = WAIT_TIMEOUT) -> bool:
    """Whether the condition becomes true before the timeout."""
    deadline = time.monotonic() + timeout
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(POLL_INTERVAL)
    return True


def wait_until(what: str, condition: Callable[[], object], timeout: float = WAIT_TIMEOUT) -> None:
    if not eventually(condition, timeout):
        raise TimeoutError(f"waited {timeout:.0f} s until {what}")
