"""Where namespaces are forbidden the message has the command, and it is run only after a yes."""

from __future__ import annotations

import io
import os
import subprocess
import sys
from pathlib import Path

import pytest

from scripts import allow_sandbox
from tinymlaas.contract.errors import NotInstalled
from tinymlaas.sandbox.namespace_rights import diagnose_obstacle

APPARMOR = "proc/sys/kernel/apparmor_restrict_unprivileged_userns"
LOADED = "etc/apparmor.d/bwrap-userns-restrict"


@pytest.mark.parametrize(
    ("files", "has", "has_not"),
    [
        ({APPARMOR: "1"}, "install -y apparmor-profiles", "sysctl"),
        ({APPARMOR: "1", LOADED: ""}, f"apparmor_parser -r /{LOADED}", "apt-get"),
        ({"proc/sys/user/max_user_namespaces": "0"}, "user.max_user_namespaces=15000", "apparmor"),
        ({"proc/sys/kernel/unprivileged_userns_clone": "0"}, "userns_clone=1", "apparmor"),
        ({APPARMOR: "1", ".dockerenv": ""}, "--security-opt seccomp=", "sudo"),
        ({APPARMOR: "0"}, "docs/concepts/security-model.md", "sudo"),
    ],
)
def test_each_namespace_restriction_has_a_fix_command(
    tmp_path: Path, files: dict, has: str, has_not: str
) -> None:
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    found = diagnose_obstacle(tmp_path)
    assert has in str(found)
    assert has_not not in str(found)
    subprocess.run(["sh", "-n", "-c", found.command or ""], check=True)


@pytest.mark.parametrize(
    ("terminal", "typed", "runs"),
    [(True, "y\n", True), (True, "\n", False), (True, "", False), (False, "y\n", False)],
)
def test_demo_runs_the_namespace_fix_only_after_confirmation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, terminal: bool, typed: str, runs: bool
) -> None:
    allowed = tmp_path / "allowed"
    found = NotInstalled("forbidden", remedy=f"touch {allowed}")
    keys = io.StringIO(typed)
    keys.isatty = lambda: terminal
    monkeypatch.setattr("sys.stdin", keys)
    monkeypatch.setattr(allow_sandbox, "lack", lambda: None if allowed.exists() else found)
    monkeypatch.setattr("shutil.which", lambda name: name)
    assert (allow_sandbox.obtain_sandbox() is None, allowed.exists()) == (runs, runs)


@pytest.mark.parametrize("works", [False, pytest.param(True, marks=pytest.mark.sandbox)])
def test_own_files_are_compiled_without_a_sandbox_only_if_there_is_none(
    tmp_path: Path, works: bool
) -> None:
    if not works:
        (tmp_path / "bwrap").write_text("#!/bin/sh\necho 'bwrap: No permissions' >&2; exit 1\n")
        (tmp_path / "bwrap").chmod(0o755)
    program = ("sh", "-c", 'printf "$TINYMLAAS_UNSAFE_NO_SANDBOX"; exit 7')
    ran = subprocess.run(
        [sys.executable, allow_sandbox.__file__, *program],
        env={"PATH": f"{tmp_path}:{os.environ['PATH']}"},
        input="",
        capture_output=True,
        text=True,
        check=False,
    )
    assert (ran.returncode, ran.stdout) == (7, "" if works else "1")
    assert ("without a sandbox" in ran.stderr) != works
