"""A folder of samples is run on a board in pieces."""

from __future__ import annotations

from tests.unit.module.verify.probe.run_pieces import piece
from tinymlaas.module.verify.replay.archive_run import merge_runs


def test_the_range_of_cycles_covers_every_piece() -> None:
    found = merge_runs(
        [piece(100, 110), piece(90, 105), piece(None, None), piece(95, 130)]
    ).measurement
    assert (found.min_cycles, found.max_cycles, found.first_run_cycles) == (90, 130, 110)
