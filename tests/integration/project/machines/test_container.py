"""Where namespaces are forbidden, nothing runs until the user chooses one of the ways on."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path

from tests.support.cli.runner import Cli
from tests.support.project.project import DIGITS, ROOT

# What Docker's default profile does to a container without CAP_SYS_ADMIN
# (https://docs.docker.com/engine/security/seccomp/): no unshare, and no clone into a namespace.
_IN_A_CONTAINER = """
import errno, os, sys
import pyseccomp as seccomp
rules = seccomp.SyscallFilter(seccomp.ALLOW)
rules.add_rule(seccomp.ERRNO(errno.EPERM), "unshare")
rules.add_rule(seccomp.ERRNO(errno.ENOSYS), "clone3")
for flag in (0x10000000, 0x00020000):  # CLONE_NEWUSER, CLONE_NEWNS
    has_flag = seccomp.Arg(0, seccomp.MASKED_EQ, flag, flag)
    rules.add_rule(seccomp.ERRNO(errno.EPERM), "clone", has_flag)
rules.load()
os.execv(sys.executable, [sys.executable, "-m", "tinymlaas", *sys.argv[1:]])
"""


def run_in_container(cli: Cli, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", _IN_A_CONTAINER, *arguments]
    options = {"cwd": cli.home, "env": cli.environment, "text": True}
    return subprocess.run(command, capture_output=True, check=False, **options)


def test_compile_and_doctor_list_workarounds_for_forbidden_namespaces(cli: Cli) -> None:
    compile_ = ("compile", DIGITS / "digits_int8.tflite", "--board", "nucleo-l4r5zi", "-o", "out")
    refused, doctor = run_in_container(cli, *compile_), run_in_container(cli, "doctor")
    assert (refused.returncode, doctor.returncode) == (1, 1)
    assert not list(cli.home.glob("out/*"))
    for text in (refused.stderr, doctor.stdout):
        for way in ("--farm URL", "--no-sandbox", "TINYMLAAS_NO_SANDBOX=1", "malicious model"):
            assert text.count(way) == 1, text
        (profile,) = re.findall(r"copy (.+?) to the host, .* --security-opt seccomp=", text)
        tested = ROOT / "deploy/node/seccomp/tinymlaas-worker.json"
        assert json.loads(Path(profile).read_text()) == json.loads(tested.read_text())

    farm = run_in_container(cli, "farm", "up", "--private", "--no-sandbox")
    assert "add --unsafe-no-sandbox" in farm.stderr

    chosen = run_in_container(cli, *compile_, "--compiler", "native", "--unsafe-no-sandbox")
    assert chosen.returncode == 0, chosen.stderr
    assert "no sandbox: parsers and compilers run with all your rights" in chosen.stderr
