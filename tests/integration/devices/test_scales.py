"""A retrained model has other scales, which the simulated devices' firmware does not follow."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.integration.devices.fleets import Site
from tests.unit.devices import images
from tests.unit.devices.bench import SIGNER
from tests.unit.devices.test_scales import OTHER_INPUT, scaled
from tinymlaas.contract.errors import UsageError


def test_other_scales_need_the_owners_word(site: Site, simulator: Path) -> None:
    net = images.make(site.folder / "module")
    with site.devices(simulator, 1, key=SIGNER.public_key, trial_inferences=1):
        assert site.end(site.start(scaled(net, 1))).devices.done == 1
        assert site.fleet.device("sim-1").facts.module_scales == "0.1@3->0.25@0"
        with pytest.raises(UsageError, match=r"input 0 has scale 0\.025.*--change-scales"):
            site.start(scaled(net, 2, OTHER_INPUT))
        assert site.end(site.start(scaled(net, 2, OTHER_INPUT), change_scales=True)).devices.done
