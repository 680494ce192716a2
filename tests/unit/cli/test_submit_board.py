"""Which board a message names, and which profile it carries."""

from __future__ import annotations

from pathlib import Path

import pytest

from tinymlaas.cli.jobs import _board
from tinymlaas.contract.errors import UnknownBoard
from tinymlaas.targets import profile_files


def test_a_shipped_board_goes_by_its_name() -> None:
    assert _board("nucleo-l4r5zi") == ("nucleo-l4r5zi", None, ())
    name, device, remarks = _board("RP2350")
    assert (name, device) == ("rpi-pico2", None)
    assert "rpi-pico2" in remarks[0]


def test_a_profile_of_one_s_own_goes_whole(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    text = (profile_files.PROFILES / "rpi-pico.toml").read_text()
    mine = tmp_path / "mine.toml"
    mine.write_text(text.replace('"rpi-pico"', '"mine"'))
    name, device, _ = _board(str(mine))
    assert name is None
    assert device is not None
    assert device.name == "mine"
    monkeypatch.setenv(profile_files.VARIABLE, str(tmp_path))
    assert _board("mine") == (None, device, ())
    shipped = _board(
        str(profile_files.PROFILES / "rpi-pico.toml")
    )  # named as a file it is sent as one
    assert shipped[0] is None


def test_the_farm_may_know_a_board_that_is_not_here() -> None:
    name, device, remarks = _board("board-of-the-farm")
    assert (name, device) == ("board-of-the-farm", None)
    assert remarks[0].endswith("asking the farm")
    for no_name in ("no such board", "none.toml"):
        with pytest.raises(UnknownBoard):
            _board(no_name)
