"""A library that a job does not find: the reason is the true one."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tinymlaas.contract.errors import CompilerCrashed, Failure, RetryableFailure, TinymlaasError
from tinymlaas.module.toolchain.firmware import CannotLink
from tinymlaas.sandbox import error_transfer


def test_import_error_explains_a_library_found_only_on_pythonpath(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "somewhere_else.py").touch()
    monkeypatch.syspath_prepend(tmp_path)
    told = str(
        error_transfer.decode(
            json.loads(error_transfer.encode_missing_library("somewhere_else.part"))
        )
    )
    assert f"somewhere_else is found in {tmp_path}, which the sandbox does not show" in told
    monkeypatch.setenv("PYTHONPATH", f"/none:{tmp_path}")
    assert "is found by PYTHONPATH in" in str(error_transfer.explain_unmounted("somewhere_else"))


@pytest.mark.parametrize("module", ["no_such_library", "", "a b", "../x"])
def test_library_that_is_not_installed_is_reported_missing(module: str) -> None:
    assert error_transfer.explain_unmounted(module) is None


def test_only_opted_in_error_classes_leave_the_sandbox() -> None:
    class Own(CannotLink):
        pass

    def outside(error: TinymlaasError, /, **forged: str) -> type[TinymlaasError]:
        return type(error_transfer.decode(json.loads(error_transfer.encode(error)) | forged))

    assert outside(Own("no")) is CannotLink
    assert outside(RetryableFailure("no")) is Failure
    assert outside(Failure("no"), error="RetryableFailure", common="StoreError") is CompilerCrashed
    assert outside(CannotLink("no"), error="OfAModuleNotImported") is CannotLink.__base__
