"""Real tools that get a signal from outside are told from tools that fail on their input."""

from __future__ import annotations

from pathlib import Path

import pytest

from tinymlaas.contract.errors import MachineFault
from tinymlaas.system import tools


def compile_with_dying_helper(folder: Path, helper: str, signal_name: str) -> tools.CompletedTool:
    (folder / helper).write_text(f"#!/bin/sh\nkill -{signal_name} $$\n")
    (folder / helper).chmod(0o755)
    (folder / "a.c").write_text("int main(void) { return 0; }")
    return tools.run(["gcc", f"-B{folder}", "a.c"], folder, 60)


@pytest.mark.parametrize(("helper", "name"), [("cc1", "KILL"), ("as", "TERM"), ("ld", "KILL")])
def test_a_killed_helper_of_gcc_is_the_machines_fault(tmp_path, helper, name):
    with pytest.raises(MachineFault, match=helper):
        compile_with_dying_helper(tmp_path, helper, name)


def test_a_crash_of_gcc_is_not_the_machines_fault(tmp_path):
    assert compile_with_dying_helper(tmp_path, "cc1", "SEGV").returncode > 0


def test_a_killed_tool_is_the_machines_fault(tmp_path):
    with pytest.raises(MachineFault, match="sh was killed by SIGTERM"):
        tools.run(["sh", "-c", "kill $$"], tmp_path, 60)


def test_a_source_that_quotes_such_a_message_is_only_rejected(tmp_path):
    (tmp_path / "a.c").write_text("gcc: fatal error: Killed signal terminated program cc1")
    assert "Killed signal" in tools.run(["gcc", "a.c"], tmp_path, 60).stderr


def test_a_terminated_qemu_is_the_machines_fault_although_it_exits_with_zero(tmp_path):
    qemu = "qemu-system-arm -M none -nodefaults -display none -monitor stdio"
    # QEMU prints its greeting before it handles signals, and answers commands only after that.
    script = f"""
        echo info status | {qemu} >monitor &
        until grep -qs 'VM status' monitor; do sleep 0.02; done
        kill $!
        wait $!
    """
    with pytest.raises(MachineFault, match="terminating on signal 15"):
        tools.run(["sh", "-c", script], tmp_path, 60)
