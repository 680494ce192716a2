"""A rollout replaces only linked weights that it knew of, with today's agent and released ones."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pytest

from tests.integration.devices.fleets import Site
from tests.support.devices import images
from tests.support.devices.updater_device import SIGNER
from tests.support.devices.weights import NET, RETRAINED
from tests.support.farms.versions.released import released
from tinymlaas.contract.fleets.devices import LINKED_VERSION
from tinymlaas.contract.fleets.rollout_status import DeviceCounts
from tinymlaas.devices import simulation

RELEASES = {"0.5.0": "3a27a91fb", "0.6.0": "58d50336e", "0.7.0": "ed11fbc95"}
WAY_ON = "run 'tinymlaas rollout start MODEL --for MODULE.zip' again"


@pytest.fixture(scope="module")
def first_training(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return simulation.compile_simulator(tmp_path_factory.mktemp("net"), "-O0", code=NET.sources())


@pytest.fixture(scope="module")
def released_agents(tmp_path_factory: pytest.TempPathFactory) -> list[Path]:
    programs = []
    for name, commit in RELEASES.items():
        with released(commit) as tree, pytest.MonkeyPatch.context() as patch:
            patch.setattr(simulation, "AGENT", tree / "tinymlaas/devices/agent")
            folder = tmp_path_factory.mktemp(name)
            programs.append(simulation.compile_simulator(folder, "-O0", code=NET.sources()))
    return programs


def run_device(site: Site, program: Path, number: int) -> contextlib.AbstractContextManager[object]:
    return site.devices(program, 1, number, key=SIGNER.public_key)


def start(site: Site, version: int, **plan: object) -> str:
    return site.start(images.signed(NET.image(9), SIGNER, version), groups=["100%"], **plan)


def await_reason(site: Site, rollout: str, name: str) -> str:
    """Return why a device waits, once the rollout has listed it."""
    site.until(lambda: name in site.fleet.status(rollout).progress)
    progress = site.fleet.status(rollout).progress[name]
    assert (progress.step, site.device(name).facts.version) == ("waiting", LINKED_VERSION)
    return progress.reason


def await_version(site: Site, version: int, *names: str) -> None:
    site.until(lambda: all(site.device(name).facts.version == version for name in names))


def test_device_that_joins_with_other_linked_weights_waits_for_a_new_rollout(
    site: Site, first_training: Path, tmp_path: Path
) -> None:
    retrained = simulation.compile_simulator(tmp_path, "-O0", code=RETRAINED.sources())
    with run_device(site, first_training, 1):
        rollout = start(site, 2)
        assert site.end(rollout).devices == DeviceCounts(done=1)
    with run_device(site, first_training, 2), run_device(site, retrained, 3):
        await_version(site, 2, "sim-2")
        assert await_reason(site, rollout, "sim-3").endswith(WAY_ON)
        start(site, 2)
        await_version(site, 2, "sim-3")


@pytest.mark.slow
def test_enrolled_device_that_turns_up_with_other_weights_keeps_them(
    site: Site, first_training: Path, tmp_path: Path
) -> None:
    retrained = simulation.compile_simulator(tmp_path, "-O0", code=RETRAINED.sources())
    site.fleet.label(["sim-2"], {"site": "oslo"})
    with run_device(site, first_training, 1):
        rollout = start(site, 2)
    with run_device(site, retrained, 2):
        assert await_reason(site, rollout, "sim-2").endswith(WAY_ON)


@pytest.mark.slow
def test_released_agents_are_updated_if_they_were_enrolled_or_seen_before_the_start(
    site: Site, released_agents: list[Path]
) -> None:
    def run_each_agent(stack: contextlib.ExitStack, first: int) -> list[str]:
        for number, program in enumerate(released_agents, first):
            stack.enter_context(run_device(site, program, number))
        return [f"sim-{first + index}" for index in range(len(released_agents))]

    with contextlib.ExitStack() as stack:
        run_each_agent(stack, 10)  # they then sleep through the start
    site.fleet.label(["sim-20", "sim-21", "sim-22"], {"site": "oslo"})
    rollout = start(site, 2, done_at=0)
    site.fleet.label(["sim-20", "sim-30"], {"site": "bergen"})
    with contextlib.ExitStack() as stack:
        await_version(site, 2, *run_each_agent(stack, 10), *run_each_agent(stack, 20))
        latecomers = run_each_agent(stack, 30)
        for name in latecomers:
            assert await_reason(site, rollout, name).endswith(WAY_ON)
        site.restart()
        site.fleet.steer(rollout, "resume", site.patience)
        for name in latecomers:
            assert await_reason(site, rollout, name).endswith(WAY_ON)
        start(site, 3)
        await_version(site, 3, *latecomers)


@pytest.mark.slow
def test_rollout_of_the_last_release_is_finished_on_the_devices_known_at_the_upgrade(
    released_agents: list[Path], first_training: Path, tmp_path: Path
) -> None:
    site = Site(tmp_path)
    todays_server = site.server
    file = images.signed(NET.image(9), SIGNER, 2)
    with released(RELEASES["0.7.0"]) as tree:
        site.server = site.process("released", site.port, PYTHONPATH=str(tree))
        with site, run_device(site, released_agents[-1], 1):
            rollout = site.start(file, groups=["1", "100%"], approve=True)
            order = site.fleet.order(rollout)
            # The same order, as that release's client writes it.
            (stored,) = tmp_path.glob("store/**/inbox/rollouts/*.json")
            stored.write_text(order.model_dump_json(exclude={"linked_ids"}))
            site.fleet.steer(rollout, "pause", site.patience)
            with run_device(site, released_agents[-1], 2), run_device(site, first_training, 3):
                site.server.kill()
                site.server = todays_server
                site.restart()
                assert site.fleet.order(rollout).linked_ids is None
                with run_device(site, first_training, 4):
                    site.until(lambda: site.fleet.steer(rollout, "resume").state == "done")
                    await_version(site, 2, "sim-1", "sim-2", "sim-3")
                    assert await_reason(site, rollout, "sim-4").endswith(WAY_ON)
