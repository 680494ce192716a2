"""The example with a microphone: from synthesised speech to firmware, and over the air."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.integration.devices.boards import Board, firmware
from tests.integration.devices.fleets import Site
from tests.support.cli.runner import Cli
from tests.support.devices.images import signed
from tests.support.project.project import ROOT
from tinymlaas.module.archive import read_archive
from tinymlaas.workers.build.delivery.device_image import make_image


@pytest.mark.slow
def test_firmware_hears_the_words_and_a_rollout_installs_the_module(
    cli: Cli, site: Site, cache: Path, tmp_path: Path
) -> None:
    folder, command = tmp_path / "words", [sys.executable, "-m", "examples.words"]
    alone = cli.environment | {"OPENBLAS_NUM_THREADS": "1"}  # its threads spin on a busy machine
    said = subprocess.check_output([*command, folder], cwd=ROOT, env=alone, text=True)
    assert "int8, quantised from the float model" in said
    assert "checked     verified bit for bit" in said
    assert "12.5 hops a second take" in said
    score = re.search(r"heard (\d+) of 15 synthesised words, with (\d+) false hits", said)
    assert score, said
    assert int(score[1]) >= 13 and int(score[2]) <= 4  # noqa: PT018 - one verdict
    by_run = re.findall(r"hop \d+, ([\d.]+ s: \w+)", said)
    assert re.findall(r"^[\d.]+ s: \w+$", said, re.MULTILINE) == by_run
    page = (ROOT / "docs/models/streams.md").read_text()
    assert [each in page for each in re.findall(r"^\$ (tinymlaas .*)", said, re.M)] == [True] * 2

    image = make_image(read_archive((folder / "words-mps2-an386.zip").read_bytes()), cache).image
    site.patience = 600
    board = Board(site.port, site.folder)
    with board.running(firmware(site.signer.public_key, site.folder, "switcher", None)):
        site.device("an386")
        assert site.end(site.start(signed(image, site.signer, 1))).state == "done"
        site.until(lambda: len(board.versions) > 3)
    assert set(board.versions) == {1}, "each inference passed the module's self-test"
