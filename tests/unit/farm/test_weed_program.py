"""A folder is opened only by a SeaweedFS that can read it.

The stand-ins print what `weed version` does in PyPI's 4.48 and conda-forge's 4.18.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tinymlaas.contract.errors import Failure
from tinymlaas.farm.services.seaweedfs import SeaweedFS
from tinymlaas.farm.services.weed_program import PROGRAM_VARIABLE, claim_folder, find_program


def write_weed(folder: Path, version: str) -> str:
    program = folder / "weed"
    program.write_text(f"#!/bin/sh\necho version {version} linux amd64\n")
    program.chmod(0o755)
    return str(program)


@pytest.mark.parametrize("other", ["30GB 4.18", "30GB 4.99", "8000GB 5.01"])
def test_an_upgraded_folder_refuses_older_releases_and_the_other_build(
    tmp_path: Path, other: str
) -> None:
    claim_folder(write_weed(tmp_path, "30GB 4.18"), tmp_path, has_data=False)
    claim_folder(write_weed(tmp_path, "30GB 5.01"), tmp_path, has_data=True)
    with pytest.raises(Failure, match=f"written by SeaweedFS 30GB 5.01, .* is {other}"):
        claim_folder(write_weed(tmp_path, other), tmp_path, has_data=True)
    claim_folder(write_weed(tmp_path, "30GB 5.01"), tmp_path, has_data=True)


@pytest.mark.parametrize("other", ["8000GB 4.18", "30GB 4.48"])
def test_a_folder_without_a_record_was_written_by_the_wheel(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, other: str
) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "1.dat").touch()
    monkeypatch.setenv(PROGRAM_VARIABLE, write_weed(tmp_path, other))
    with pytest.raises(Failure, match=r"written by SeaweedFS 8000GB 4\.48"):
        SeaweedFS(tmp_path).start()
    claim_folder(write_weed(tmp_path, "8000GB 4.48 pypi"), tmp_path, has_data=True)


@pytest.mark.parametrize("version", ["30GB 4.09", "of something else"])
def test_an_untested_old_release_is_refused(tmp_path: Path, version: str) -> None:
    with pytest.raises(Failure, match=r"is not SeaweedFS 4\.18 or newer"):
        claim_folder(write_weed(tmp_path, version), tmp_path, has_data=False)


def test_a_missing_named_program_is_not_replaced_by_the_wheels(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(PROGRAM_VARIABLE, str(tmp_path / "missing"))
    with pytest.raises(Failure, match=f"{PROGRAM_VARIABLE} .* is not a program"):
        find_program()
