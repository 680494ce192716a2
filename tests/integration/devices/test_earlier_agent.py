"""A released agent takes modules from this server: devices in the field cannot be reflashed."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from tests.integration.devices.fleets import Site
from tests.integration.devices.test_trust import with_longer_input
from tests.support.optional import optional
from tests.unit.devices import images
from tests.unit.project.project import ROOT
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.fleet import DeviceCounts

RELEASE = "6a0176d7"


@pytest.fixture
def earlier_simulator(tmp_path: Path) -> Path:
    command = ["git", "archive", f"{RELEASE}:devices/agent"]
    files = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    if files.returncode:
        pytest.skip(optional("this checkout has no history"))
    (folder := tmp_path / "agent").mkdir()
    subprocess.run(["tar", "-x"], cwd=folder, input=files.stdout, check=True)
    sources = [*folder.glob("*.c"), folder / "posix" / "simulator.c"]
    subprocess.run(["gcc", "-O1", "-I.", *sources, "-o", "simulator"], cwd=folder, check=True)
    return folder / "simulator"


def test_it_takes_images_and_deltas_and_rolls_back(
    earlier_simulator: Path, site: Site, tmp_path: Path
) -> None:
    net = images.make(tmp_path / "net")

    def start(version: int, made: object = net, **plan: object) -> str:
        return site.start(images.signed(made, site.signer, version), groups=("100%",), **plan)

    def sent(kind: str) -> float:
        return site.metric(f'tinymlaas_device_package_bytes_total{{kind="{kind}"}}')

    with site.devices(earlier_simulator, 2):
        assert site.end(start(1)).devices == DeviceCounts(done=2)
        whole = sent("image")
        assert site.end(start(2)).devices == DeviceCounts(done=2)
        assert (sent("image"), site.versions()) == (whole, {2})
        assert 0 < sent("delta") < 0.1 * whole

        # It does not report its inputs and outputs; the server knows them from the rollout.
        with pytest.raises(UsageError, match="give --change-interface"):
            start(3, with_longer_input(net))
        changed = start(3, with_longer_input(net), change_interface=True)
        assert site.end(changed).devices == DeviceCounts(done=2)
        site.fleet.steer(changed, "back", site.patience)
        assert (site.end(changed).devices, site.versions()) == (DeviceCounts(back=2), {2})
