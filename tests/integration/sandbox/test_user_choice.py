"""A user can go without the sandbox, which needs nothing of Linux's own; a farm cannot."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.cli.runner import Cli
from tests.support.project.project import DIGITS
from tinymlaas.farm import scheduler, worker
from tinymlaas.sandbox import configuration as sandbox_settings

# A float model: TFLM, which judges integer ones and exists only on Linux, is tried in a fork.
MODEL, BOARD = DIGITS / "digits.onnx", "nucleo-l4r5zi"
# A filter is inherited by all descendants (seccomp(2)). Threads and vfork share memory, a fork does
# not. Reading a limit passes no new one to prlimit64.
_WITHOUT_LINUX = """
import errno, socket, sys
import pyseccomp as seccomp
rules, refuse = seccomp.SyscallFilter(seccomp.ALLOW), seccomp.ERRNO(errno.ENOSYS)
for name in ("fork", "clone3", "unshare", "prctl", "pidfd_open", "setrlimit"):
    rules.add_rule(refuse, name)
rules.add_rule(refuse, "clone", seccomp.Arg(0, seccomp.MASKED_EQ, 0x100, 0))  # CLONE_VM
rules.add_rule(refuse, "prlimit64", seccomp.Arg(2, seccomp.NE, 0))
for name in ("socket", "socketpair"):
    rules.add_rule(refuse, name, seccomp.Arg(0, seccomp.EQ, socket.AF_UNIX))
rules.load()

import json, tinymlaas
made = tinymlaas.compile(*sys.argv[1:], "plain", compiler="native", sandbox=False)
try:
    tinymlaas.sandbox.check()  # the choice was for one call, and the filter does stop the sandbox
except OSError:
    print(json.dumps([str(made.path), made.report.sandbox, made.remarks]))
"""


def test_compile_without_sandbox_needs_no_linux_call_and_gives_the_same_module(
    tmp_path: Path, caches: Path
) -> None:
    cli = Cli(tmp_path, caches)
    command = [sys.executable, "-c", _WITHOUT_LINUX, MODEL, BOARD]
    ran = subprocess.run(
        command, cwd=tmp_path, env=cli.environment, capture_output=True, text=True, check=False
    )
    assert ran.returncode == 0, ran.stderr
    module, kind, remarks = json.loads(ran.stdout)
    assert kind == "none"
    assert "with all your rights, as asked (sandbox=False)" in remarks[0]

    result = cli("compile", MODEL, "--board", BOARD, "--compiler", "native", "--json").json
    chosen = result["candidates"][result["chosen"]]
    assert (chosen["sandbox"], chosen["cached"]) == ("bubblewrap", False)
    assert (tmp_path / result["module"]).read_bytes() == (tmp_path / module).read_bytes()


@pytest.mark.parametrize(("program", "words"), [(scheduler, []), (worker, ["--pool", "native"])])
def test_process_of_a_farm_ignores_the_users_choice_of_no_sandbox(
    program, words: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def stop_when_settings_are_read() -> None:
        raise SystemExit(
            sandbox_settings.is_disabled() or sandbox_settings.from_environment().unsafe
        )

    monkeypatch.setenv("TINYMLAAS_NO_SANDBOX", "1")
    assert sandbox_settings.is_disabled()
    monkeypatch.setattr(program, "from_environment", stop_when_settings_are_read)
    with pytest.raises(SystemExit) as stopped:
        program.main(words)
    assert stopped.value.code is False


def test_farm_up_refuses_no_sandbox(tmp_path: Path, caches: Path) -> None:
    ran = Cli(tmp_path, caches)("farm", "up", "--no-sandbox")
    assert ran.status == 2
    assert "not for a farm" in ran.err
