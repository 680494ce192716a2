"""zig builds where gcc is missing or the user asks for it, and jobs and digests follow."""

from __future__ import annotations

import os

import pytest

from tests.support.project.project import DIGITS
from tinymlaas import Client
from tinymlaas.contract.device import Core
from tinymlaas.contract.errors import ToolNotInstalled, UsageError
from tinymlaas.module.source_digest import service_digest
from tinymlaas.module.toolchain.cross_compilers import (
    ZigToolchain,
    host_compiler,
    toolchain_for,
    why_toolchain_declines,
)
from tinymlaas.system import tool_paths, zig

pytestmark = pytest.mark.full_setup
VARIABLE, M4 = tool_paths.VARIABLE, Core.CORTEX_M4


def uses_zig(core: Core = M4) -> bool:
    return isinstance(toolchain_for(core), ZigToolchain)


def test_gcc_is_the_default_and_zig_replaces_it_only_for_cortex_m_and_rv32(monkeypatch) -> None:
    assert not uses_zig()
    monkeypatch.setenv("PATH", "")
    assert uses_zig()
    assert uses_zig(Core.RV32IMC)
    assert not any(map(uses_zig, (Core.AVR, Core.HOST, Core.ARMV7)))


def test_a_job_chooses_as_its_caller_although_its_path_has_gcc(monkeypatch) -> None:
    with monkeypatch.context() as caller:
        caller.setenv("PATH", "")
        passed = tool_paths.variable_for_jobs()
    monkeypatch.setenv(VARIABLE, passed)
    assert uses_zig()


def test_the_service_digest_changes_only_where_zig_is_used(monkeypatch) -> None:
    usual = service_digest()
    monkeypatch.setenv(VARIABLE, "gcc")
    assert service_digest() == usual
    monkeypatch.setenv(VARIABLE, "zig")
    with_zig = service_digest()
    monkeypatch.setattr(zig, "package_version", lambda: "99")
    with_other_zig = service_digest()
    monkeypatch.setattr(zig, "find_program", lambda: None)
    assert len({usual, with_zig, with_other_zig, service_digest()}) == 4


@pytest.mark.parametrize(
    ("value", "reason"),
    [(f"gcc{os.pathsep}zig", "names both"), ("clang", "give gcc, zig or a toolchain's folder")],
)
def test_a_wrong_choice_of_toolchain_is_refused(monkeypatch, value: str, reason: str) -> None:
    monkeypatch.setenv(VARIABLE, value)
    with pytest.raises(UsageError, match=reason):
        toolchain_for(M4)


@pytest.mark.parametrize("chosen", ["", "zig"])
def test_a_missing_toolchain_offers_the_pip_extra(monkeypatch, chosen: str) -> None:
    monkeypatch.setenv("PATH", "")
    monkeypatch.setenv(VARIABLE, chosen)
    monkeypatch.setattr(zig, "find_program", lambda: None)
    with pytest.raises(ToolNotInstalled) as refusal:
        toolchain_for(M4).version()
    assert "[standalone]" in " ".join(refusal.value.reasons)


def test_the_host_compiler_is_the_systems_and_else_zig(monkeypatch) -> None:
    assert host_compiler() == [tool_paths.find_tool("gcc")]
    monkeypatch.setenv("PATH", "")
    assert host_compiler() == [str(zig.find_program()), "cc"]


def test_zig_declines_other_compilers_and_names_the_way_on(monkeypatch) -> None:
    assert why_toolchain_declines("tvm", M4) is None
    monkeypatch.setenv("PATH", "")
    assert why_toolchain_declines("native", M4) is None
    assert "apt-get install gcc-arm-none-eabi" in why_toolchain_declines("tvm", M4)


def test_a_local_client_refuses_to_build_once_the_toolchain_has_changed(monkeypatch, tmp_path):
    """It would store zig's modules under the digest of gcc's."""
    monkeypatch.setenv("TINYMLAAS_STORE", str(tmp_path))
    with Client.local() as client:
        monkeypatch.setenv(VARIABLE, "zig")
        with pytest.raises(UsageError, match="has changed: create a new client"):
            client.submit(DIGITS / "digits_int8.tflite", board="nucleo-f446re")
