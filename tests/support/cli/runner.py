"""Run the command line as a user does: a process, its output, its exit status."""

import json
import os
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.support import compiler_defects, forking, unsandboxed


@dataclass(frozen=True)
class Ran:
    status: int
    out: str
    err: str

    @property
    def json(self) -> Any:
        return json.loads(self.out)

    @property
    def lines(self) -> list[str]:
        """The lines on stderr that are not progress."""
        kinds = ("error:", "rejected:", "failed:", "internal error:")
        return [line for line in self.err.splitlines() if line.startswith(kinds)]


class Cli:
    """`tinymlaas` with a home, a store and keys of its own below `home`."""

    def __init__(self, home: Path, cache: Path) -> None:
        self.home = home
        self.environment = {
            "HOME": str(home),
            "PATH": os.environ["PATH"],
            "LANG": "C.UTF-8",
            "XDG_CACHE_HOME": str(cache),  # toolchain objects may be shared: they are only a cache
            "TINYMLAAS_STORE": str(home / "store"),
            **compiler_defects.VARIABLES,
            **unsandboxed.VARIABLES,
        }
        if "PYTHONPATH" in os.environ:  # another tree than the installed one is under test
            self.environment["PYTHONPATH"] = os.environ["PYTHONPATH"]

    def __call__(self, *arguments: str | Path, cwd: Path | None = None, **more: str) -> Ran:
        environment = self.environment | more
        run = _run_forked if forking.can_fork("tinymlaas", environment) else _run_anew
        ran = run([*map(str, arguments)], environment, cwd or self.home)
        assert "Traceback" not in ran.err, ran.err
        return ran

    def run_unforked(self, *arguments: str | Path, cwd: Path | None = None, **more: str) -> Ran:
        """Run a command with a hash seed and a sandbox of its own, to compare it with another."""
        ran = _run_anew([*map(str, arguments)], self.environment | more, cwd or self.home)
        assert "Traceback" not in ran.err, ran.err
        return ran


def _run_anew(arguments: list[str], environment: dict[str, str], folder: Path) -> Ran:
    done = subprocess.run(
        [sys.executable, "-m", "tinymlaas", *arguments],
        cwd=folder,
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    return Ran(done.returncode, done.stdout, done.stderr)


def _run_forked(arguments: list[str], environment: dict[str, str], folder: Path) -> Ran:
    with tempfile.TemporaryFile("a+") as out, tempfile.TemporaryFile("a+") as err:
        process = forking.ForkedProcess("tinymlaas", arguments, environment, folder, (out, err))
        try:
            status = process.wait()
        finally:
            process.kill()
        out.seek(0)
        err.seek(0)
        return Ran(status, out.read(), err.read())
