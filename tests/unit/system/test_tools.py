import itertools
import os

import pytest

from tests.support.waiting import alive, eventually
from tinymlaas.contract.device import Core
from tinymlaas.contract.errors import ToolchainError
from tinymlaas.module.toolchain.cross_compilers import toolchain_for, why_cannot_link
from tinymlaas.system import tools


def _gone(pid):
    return eventually(lambda: not alive(pid), 5)


def test_run_returns_exit_status_stdout_and_stderr(tmp_path):
    done = tools.run(["sh", "-c", "echo out; echo err >&2; exit 3"], tmp_path, 10)
    assert done == tools.CompletedTool(3, "out\n", "err\n")


def test_timeout_also_kills_grandchild_processes(tmp_path):
    script = "sleep 1000 & echo $! > pid; wait"
    with pytest.raises(tools.TimedOut, match="sh did not finish within"):
        tools.run(["sh", "-c", script], tmp_path, 0.5)
    assert _gone(int((tmp_path / "pid").read_text()))


def test_endless_command_is_stopped_when_its_condition_is_met(tmp_path):
    out = tmp_path / "out"
    done = tools.run(
        ["sh", "-c", "echo $$; echo hello >&2; sleep 1000"],
        tmp_path,
        10,
        output=out,
        is_finished=lambda: "hello" in out.read_text(),
    )
    assert done.returncode == 0
    assert _gone(int(out.read_text().split()[0]))


def test_child_processes_get_no_secrets_and_an_english_locale(tmp_path, monkeypatch):
    monkeypatch.setenv("TINYMLAAS_SECRET", "x")
    monkeypatch.setenv("LC_ALL", "de_DE.UTF-8")
    said = tools.run(["env"], tmp_path, 10).stdout
    assert "TINYMLAAS_SECRET" not in said
    assert "LC_ALL=C\n" in said


def test_a_missing_compiler_names_its_packages(monkeypatch):
    monkeypatch.setenv("PATH", os.devnull)
    monkeypatch.setenv("TINYMLAAS_TOOLCHAIN", "gcc")
    with pytest.raises(ToolchainError, match="apt-get install gcc-arm-none-eabi libnewlib"):
        toolchain_for(Core.CORTEX_M4).version()
    with pytest.raises(ToolchainError, match="apt-get install gcc-riscv64-unknown-elf picolibc"):
        toolchain_for(Core.RV32IMAC).version()


@pytest.mark.full_setup
def test_every_core_can_be_linked_but_msp430_without_clang(monkeypatch):
    assert not any(map(why_cannot_link, set(Core) - {Core.CUSTOM}))
    monkeypatch.setenv("PATH", "")
    assert [core for core in Core if why_cannot_link(core)] == [Core.MSP430, Core.CUSTOM]
    with pytest.raises(ToolchainError, match="cannot be linked"):
        toolchain_for(Core.MSP430)
    assert "apt-get install clang" in str(why_cannot_link(Core.MSP430))


def test_timeout_begins_anew_while_the_command_makes_progress(tmp_path):
    command = ["sleep", "0.6"]
    assert tools.run(command, tmp_path, 0.1, progress=itertools.count(1).__next__).returncode == 0
    with pytest.raises(tools.TimedOut):
        tools.run(["sleep", "1000"], tmp_path, 0.1, progress=lambda: 1)
