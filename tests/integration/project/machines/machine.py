"""Makes this machine look like another one to a command, without needing root."""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from tests.support import compiler_defects
from tests.support.project.project import ROOT

SMALL_TMP_BYTES = 500_000_000
ADDRESS_SPACE_BYTES = 4 << 30
ODD_NAME = "mes modèles (été)"


class Machine:
    """Runs Python in a clone, as a user whose home and working folder are in `folder`."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.home, self.clone = folder, folder / "home", ROOT
        self.home.mkdir()
        self.environment = {"HOME": str(self.home), "PATH": os.environ["PATH"], "LANG": "C.UTF-8"}
        self.environment |= compiler_defects.VARIABLES
        self.umask = 0o022
        self._python = Path(sys.executable)
        self._mounts: list[str | Path] = []
        self._wrappers: list[str] = []

    def python(self, *arguments: str | Path, **variables: str) -> subprocess.CompletedProcess[str]:
        outer = [shutil.which("bwrap"), "--dev-bind", "/", "/", *self._mounts]
        return subprocess.run(
            [*outer, "--chdir", self.clone, *self._wrappers, self._python, *arguments],
            env=self.environment | {"PYTHONPATH": str(self.clone)} | variables,
            umask=self.umask,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            encoding="utf-8",
            check=False,
        )

    def shrink_tmp(self) -> None:
        self._mounts += ["--size", str(SMALL_TMP_BYTES), "--tmpfs", "/tmp"]
        for kept in (ROOT, sys.prefix, sys.base_prefix, self.folder):  # may be below /tmp
            self._mounts += ["--bind", kept, kept]

    def limit_memory(self) -> None:
        """Linux refuses an allocation above RAM plus swap; this limit refuses it too, and more."""
        self._wrappers += ["prlimit", f"--as={ADDRESS_SPACE_BYTES}"]

    def use_one_core(self) -> None:
        self._wrappers += ["taskset", "--cpu-list", str(max(os.sched_getaffinity(0)))]

    def report_32_cores(self) -> None:
        tools = self.folder / "tools"
        tools.mkdir()
        library, source = tools / "many_cores.so", Path(__file__).with_name("many_cores.c")
        subprocess.run(["gcc", "-shared", "-fPIC", "-o", library, source], check=True)
        # The sandbox clears the environment, so its processes get the library by a file.
        (tools / "preload").write_text("/many_cores.so\n")
        binds = ["--ro-bind", str(library), "/many_cores.so"]
        binds += ["--ro-bind", str(tools / "preload"), "/etc/ld.so.preload"]
        bwrap = shlex.join([str(shutil.which("bwrap")), *binds])
        (tools / "bwrap").write_text(f'#!/bin/sh\nexec {bwrap} "$@"\n')
        (tools / "bwrap").chmod(0o755)
        self.environment["PATH"] = f"{tools}{os.pathsep}{self.environment['PATH']}"
        self.environment["LD_PRELOAD"] = str(library)

    def drop_root(self) -> None:
        self._mounts += ["--unshare-user", "--uid", "4321", "--gid", "4321", "--cap-drop", "ALL"]

    def move_clone(self) -> None:
        self.clone = self.folder / ODD_NAME
        self.clone.mkdir()
        self._mounts += ["--bind", ROOT, self.clone]
        if self._python.is_relative_to(ROOT):
            self._python = self.clone / self._python.relative_to(ROOT)

    def use_c_locale(self) -> None:
        self.environment |= {"LANG": "C", "LC_ALL": "C"}

    def restrict_umask(self) -> None:
        self.umask = 0o077

    def protect_home(self) -> None:
        self._mounts += ["--ro-bind", self.home, self.home]


# Each change, with a Python expression that is true only on such a machine. /tmp comes first,
# because it hides what was mounted below it.
CHANGES: dict[str, tuple[Callable[[Machine], None], str]] = {
    "small-tmp": (Machine.shrink_tmp, "shutil.disk_usage('/tmp').total < 501e6"),
    "4-gib": (Machine.limit_memory, "0 < resource.getrlimit(resource.RLIMIT_AS)[0] <= 4 << 30"),
    "one-core": (
        Machine.use_one_core,
        r"re.search(r'Cpus_allowed_list:\s*\d+\n', open('/proc/self/status').read())",
    ),
    "32-cores": (Machine.report_32_cores, "os.cpu_count() == len(os.sched_getaffinity(0)) == 32"),
    "ordinary-user": (Machine.drop_root, "os.geteuid() == 4321"),
    "odd-path": (Machine.move_clone, "not importlib.util.find_spec('tinymlaas').origin.isascii()"),
    "c-locale": (Machine.use_c_locale, "locale.setlocale(locale.LC_CTYPE) == 'C'"),
    "umask-077": (Machine.restrict_umask, "os.umask(0) == 0o077"),
    "read-only-home": (Machine.protect_home, "not os.access(os.environ['HOME'], os.W_OK)"),
}
