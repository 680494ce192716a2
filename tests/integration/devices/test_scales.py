"""A retrained model has other scales, which the simulated devices' firmware does not follow."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.integration.devices.fleets import Site
from tests.support.devices import images
from tests.support.devices.bench import SIGNER
from tests.support.devices.scaled_images import OTHER_INPUT, scaled
from tinymlaas.contract.errors import UsageError
from tinymlaas.module import image


def test_changed_quantisation_scales_need_explicit_approval(site: Site, simulator: Path) -> None:
    net = images.make(site.folder / "module")
    with site.devices(simulator, 1, key=SIGNER.public_key, trial_inferences=1):
        assert site.end(site.start(scaled(net, 1))).devices.done == 1
        assert site.fleet.device("sim-1").facts.module_scales == "0.1@3->0.25@0"
        with pytest.raises(UsageError, match=r"input 0 has scale 0\.025.*--change-scales"):
            site.start(scaled(net, 2, OTHER_INPUT))
        assert site.end(site.start(scaled(net, 2, OTHER_INPUT), change_scales=True)).devices.done


@pytest.mark.slow
def test_scale_check_also_protects_released_agents_and_orders(
    site: Site, earlier_simulators: dict[str, Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Neither names any scale, so the server reads them from the stored image."""
    net = images.make(site.folder / "module")
    with site.devices(earlier_simulators["43a7133e"], 1, key=SIGNER.public_key, trial_inferences=1):
        with monkeypatch.context() as earlier:
            earlier.setattr(image, "scales", lambda _: "")
            first = site.start(scaled(net, 1))
        assert (site.end(first).devices.done, site.fleet.order(first).images[0].scales) == (1, "")
        with pytest.raises(UsageError, match=r"input 0 has scale 0\.025"):
            site.start(scaled(net, 2, OTHER_INPUT))
        assert site.end(site.start(scaled(net, 2))).devices.done == 1
