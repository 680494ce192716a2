"""A released agent takes modules from this server: devices in the field cannot be reflashed."""

from __future__ import annotations

import contextlib
from dataclasses import replace
from pathlib import Path

import pytest

from tests.integration.devices.changed_images import with_longer_input
from tests.integration.devices.fleets import Site
from tests.support.devices import images
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.fleets.rollout_status import DeviceCounts


def test_released_agent_takes_images_and_deltas_and_rolls_back(
    earlier_simulators: dict[str, Path], site: Site, tmp_path: Path
) -> None:
    net = images.make(tmp_path / "net")

    def start(version: int, made: object = net, **plan: object) -> str:
        return site.start(images.signed(made, site.signer, version), groups=("100%",), **plan)

    def sent(kind: str) -> float:
        return site.metric(f'tinymlaas_device_package_bytes_total{{kind="{kind}"}}')

    with site.devices(earlier_simulators["6a0176d7"], 2):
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


@pytest.mark.slow
def test_released_agent_counters_suffice_to_halt_on_class_drift(
    earlier_simulators: dict[str, Path], site: Site, tmp_path: Path
) -> None:
    simulator = earlier_simulators["43a7133e"]
    net = images.make(tmp_path / "net")
    zeros = "if (!(arena[0] | arena[1] | arena[2])) { arena[16] = 0; return 0; }"  # their input
    other = images.make(tmp_path / "other", statement=zeros)
    with site.devices(simulator, 12):
        first = site.end(site.start(images.signed(net, site.signer), groups=("100%",)))
        assert first.detail.evidence.verdict == "not-enough-evidence"
        rollout = site.start(images.signed(other, site.signer, 2), groups=("6", "100%"), soak=8)
        status = site.end(rollout)
    assert (status.state, status.devices) == ("stopped", DeviceCounts(done=6, waiting=6))
    assert "have moved to another class" in status.detail.why


@pytest.mark.slow
def test_all_released_agents_take_images_that_state_their_task(
    earlier_simulators: dict[str, Path], last_released_simulator: Path, site: Site, tmp_path: Path
) -> None:
    net = replace(images.make(tmp_path / "net"), meaning=5, task=4, stateless=True)
    with contextlib.ExitStack() as stack:
        for first, program in enumerate((*earlier_simulators.values(), last_released_simulator), 1):
            stack.enter_context(site.devices(program, 1, first))
        for version in (1, 2):
            status = site.end(site.start(images.signed(net, site.signer, version)))
            assert (status.devices, site.versions()) == (DeviceCounts(done=3), {version})
    assert status.detail.evidence.summary.startswith("not enough evidence: ")
