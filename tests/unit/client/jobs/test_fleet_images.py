"""A rollout makes images that fit its devices."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import Mock

import pytest

from tests.support.devices.weights import NET
from tinymlaas.client.jobs.fleet_images import ImageMaker
from tinymlaas.contract.device import Core
from tinymlaas.contract.fleets.devices import DeviceFacts
from tinymlaas.contract.requests.options import Options
from tinymlaas.module.image import decode, encode
from tinymlaas.module.image_sequence import with_sequence


# A call takes 5 bytes, and the rest of the sequence 12.
@pytest.mark.parametrize(("spare_bytes", "kept"), [(27, 3), (26, 2), (17, 1), (16, 0), (0, 0)])
def test_a_test_sequence_is_shortened_to_fit_the_slot(
    spare_bytes: int, kept: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    bare = NET.image(9, step=1)
    calls = [bytes([2, 0, 0, 1, answer]) for answer in (18, 19, 20)]
    device = DeviceFacts.model_construct(
        core=Core.HOST, arena_bytes=bare.arena_bytes, slot_bytes=len(encode(bare)) + spare_bytes
    )
    maker = ImageMaker(Mock(), Mock(), Mock(), [])
    monkeypatch.setattr(maker, "_submit_job", Mock())
    monkeypatch.setattr(maker, "_best_image", lambda *_: with_sequence(bare, [2], calls))

    (made,) = maker.make(b"", [device], {}, print)

    assert made == (with_sequence(bare, [2], calls[:kept]) if kept else bare)


@pytest.mark.parametrize("short_hop", [False, True])
def test_ready_images_with_a_short_hop_get_one_warning(short_hop: bool) -> None:
    made = decode(encode(replace(NET.image(9, step=1), short_hop=short_hop)))
    remarks: list[str] = []
    ImageMaker(Mock(), Mock(), Mock(), remarks).check_weights([made, made], (), Options())
    assert ["runs two modules" in each for each in remarks] == [True] * short_hop
