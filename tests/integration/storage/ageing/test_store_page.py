"""The commands of docs/farm/store.md, run as it shows them."""

from __future__ import annotations

import shutil

import pytest

from tests.support.docs.pages import blocks, environment_of, newcomer, run
from tests.support.project.project import ROOT
from tinymlaas.system import guardian

SECONDS = 900.0
PINNING, BACKUP, RESTORE, AFTER_RESTART = (
    f"```console\n{block}```\n"
    for block in blocks((ROOT / "docs/farm/store.md").read_text(encoding="utf-8"), "console")
)
pytestmark = pytest.mark.slow


def test_module_is_pinned_in_a_local_store_as_documented() -> None:
    with guardian.scratch_folder("test-pages") as folder:
        assert run(PINNING, newcomer(folder), environment_of(folder), SECONDS) == []


def test_a_farm_that_was_lost_is_restored_from_its_backup() -> None:
    with guardian.scratch_folder("test-pages") as folder:
        environment = environment_of(newcomer(folder))
        assert run(BACKUP, folder, environment, SECONDS) == []
        shutil.rmtree(folder / "farm")
        assert run(RESTORE, folder, environment, SECONDS) == []
        assert run(AFTER_RESTART, folder, environment, SECONDS) == []
