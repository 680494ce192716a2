"""From the server to a Cortex-M4, where one task infers while another runs the agent.

TINYMLAAS_TEST_FREERTOS and TINYMLAAS_TEST_THREADX each name a folder with that kernel's headers and
its static library for a Cortex-M4 with the hard float ABI.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.integration.devices.boards import Board, firmware
from tests.integration.devices.fleets import Site
from tests.support.devices.images import signed
from tests.support.module.image.compiled_digits import module
from tests.support.optional import optional
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.workers.build.delivery.device_image import make_image


@pytest.fixture(params=["switcher", "freertos", "threadx"])
def system(request: pytest.FixtureRequest) -> tuple[str, Path | None]:
    variable = f"TINYMLAAS_TEST_{request.param.upper()}"
    if request.param == "switcher":
        return request.param, None
    if variable not in os.environ:
        pytest.skip(optional(f"{variable} is not set"))
    return request.param, Path(os.environ[variable])


def test_module_is_installed_over_the_air_on_cortex_m4(
    system: tuple[str, Path | None], site: Site, cache: Path
) -> None:
    net = make_image(module("nucleo-l4r5zi", cache), cache).image
    site.patience = 600
    board = Board(site.port, site.folder)

    def runs() -> int:
        """Return the version of an inference that begins from now on, with right outputs."""
        before = len(board.versions)
        site.until(lambda: len(board.versions) > before + 2)
        return board.versions[-1]

    with board.running(firmware(site.signer.public_key, site.folder, *system)):
        facts = site.device("an386").facts
        assert (facts.core, facts.fpu, facts.float_abi) == ("cortex-m4", "single", "hard")
        assert facts.system.lower().startswith(system[0])
        for version in (1, 2):
            assert site.end(site.start(signed(net, site.signer, version))).state == "done"
            assert runs() == version

        forged = site.end(site.start(signed(net, LocalSigner.generate(), 3)))
        assert "not signed by a key that it trusts" in forged.progress["an386"].reason
        assert (runs(), board.starts) == (2, 1)

        board.reset_at_block = 1
        longer = signed(net, site.signer, 4, content=net.content + bytes(range(256)) * 5)
        assert site.end(site.start(longer)).state == "done"
        assert (runs(), board.starts) == (4, 2)
    assert set(board.versions) == {1, 2, 4}
    assert list(board.versions) == sorted(board.versions)
