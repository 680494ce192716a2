"""A program is asked for its version once, until its file is replaced."""

from __future__ import annotations

import pickle
from pathlib import Path

import pytest

from tinymlaas.system import tool_versions


@pytest.fixture
def program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(tool_versions, "_known", {})
    (path := tmp_path / "gcc").write_text("12")
    return path


def test_a_program_is_asked_once_for_each_question(program: Path) -> None:
    assert tool_versions.read_once(str(program), lambda: "first") == "first"
    assert tool_versions.read_once(str(program), lambda: "second") == "first"
    assert tool_versions.read_once(str(program), lambda: "usage", "--help") == "usage"


def test_a_replaced_program_is_asked_again(program: Path) -> None:
    assert tool_versions.read_once(str(program), program.read_text) == "12"
    (newer := program.with_name("newer")).write_text("13")
    newer.replace(program)
    assert tool_versions.read_once(str(program), program.read_text) == "13"


def test_a_failure_is_not_remembered(program: Path) -> None:
    with pytest.raises(FileNotFoundError):
        tool_versions.read_once(str(program), program.with_name("libc.a").read_text)
    assert tool_versions.read_once(str(program), program.read_text) == "12"


def test_another_process_takes_over_what_is_known(
    program: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tool_versions.read_once(str(program), program.read_text)
    sent = pickle.dumps(tool_versions.export_known())
    monkeypatch.setattr(tool_versions, "_known", {})
    tool_versions.add_known(pickle.loads(sent))
    assert tool_versions.read_once(str(program), lambda: "asked again") == "12"
