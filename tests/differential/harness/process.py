"""Child processes. Each has its own process group, so that its workers end with it."""

import os
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from signal import SIGKILL

from .wait import WAIT_TIMEOUT

Command = Sequence[object]
Environment = Mapping[str, object]


def environment(additions: Environment | None) -> dict[str, str]:
    return os.environ | {name: str(value) for name, value in (additions or {}).items()}


class Process:
    """A background process that writes both outputs to one log."""

    def __init__(self, command: Command, env: Environment | None, directory: Path, log: Path) -> None:
        self.log = log
        self._is_killed = False
        with log.open("wb") as output:
            self._child = subprocess.Popen(
                [str(word) for word in command],
                cwd=directory,
                env=environment(env),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                process_group=0,
            )

    def output(self) -> str:
        return self.log.read_text(errors="replace")

    def is_running(self) -> bool:
        return self._child.poll() is None

    def signal(self, number: int) -> None:
        """Signals only the main process, as the kubelet does."""
        self._child.send_signal(number)

    def wait(self, timeout: float = WAIT_TIMEOUT) -> int:
        """Waits for the main process, kills its remaining workers, and returns its exit code."""
        code = self._child.wait(timeout)
        self.kill()
        return code

    def kill(self) -> None:
        # Signal the group only once, because its id can be reused afterwards.
        if not self._is_killed:
            self._is_killed = True
            with suppress(ProcessLookupError):
                os.killpg(self._child.pid, SIGKILL)
            self._child.wait()
