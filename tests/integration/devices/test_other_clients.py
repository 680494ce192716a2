"""Rollouts to other makers' clients. `others.py` names the sources."""

from __future__ import annotations

import random
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path

import pytest
from aiocoap import Code

from tests.integration.devices.fleets import Site
from tests.integration.devices.others import Other
from tests.support.devices import images
from tests.support.devices.coap_requests import ask
from tests.support.devices.lines import Line
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.fleets.rollout_order import RolloutPlan
from tinymlaas.contract.fleets.rollout_status import Command, RolloutState

OWN = {0: "host", 1: "host", 5: 1 << 18, 6: 1 << 19, 9: 0, 11: 0}


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with Site(tmp_path_factory.mktemp("site")) as made:
        yield made


@pytest.fixture(scope="module")
def files(site: Site) -> list[bytes]:
    made = images.make(site.folder / "module")
    return [images.signed(made, site.signer, version) for version in (1, 2, 3, 4)]


def labelled(site: Site, other: Other, **labels: str) -> None:
    site.device(other.name)
    site.fleet.label([other.name], {"board": "HOST", **labels})
    site.until(lambda: site.fleet.device(other.name).facts.core == "host")


def roll(site: Site, other: Other, file: bytes) -> str:
    rollout = site.start(file, to=[f"name={other.name}"])
    status = site.end(rollout)
    assert (status.state, status.devices.done) == (RolloutState.DONE, 1), status.reasons
    assert other.ran[-1] == file
    return rollout


def test_third_party_client_gets_modules_once_labelled_with_its_board(
    site: Site, files: list[bytes]
) -> None:
    with Other("strict", root="/lw/m2m").running(site.port) as other:
        site.device("strict")
        with pytest.raises(UsageError, match="board="):
            site.start(files[0], to=["name=strict"])
        labelled(site, other)
        roll(site, other, files[0])
        roll(site, other, files[1])
        assert (other.ran, other.refused) == (files[:2], [])
        assert site.fleet.device("strict").facts.version == 2


@pytest.mark.parametrize("offers", [False, True])
def test_delta_is_sent_only_to_clients_that_support_it(
    site: Site, files: list[bytes], offers: bool
) -> None:
    own = OWN | ({10: "digest"} if offers else {})
    with Other(f"offers-{offers}", own=own).running(site.port) as other:
        site.device(other.name)
        roll(site, other, files[0])
        roll(site, other, files[1])
        # The delta is tried in its own format, and then as opaque in resource 26241/0/40.
        refusals = [Code.UNSUPPORTED_CONTENT_FORMAT, Code.NOT_FOUND]
        assert other.refused == (refusals if offers else [])


@pytest.mark.parametrize(
    ("too_large", "refusals"),
    [
        ("hint", 1),
        pytest.param("bare", 2, marks=pytest.mark.slow),
        pytest.param("silence", 0, marks=pytest.mark.slow),
    ],
)
def test_server_reduces_block_size_when_the_client_rejects_it(
    site: Site, files: list[bytes], too_large: str, refusals: int
) -> None:
    """RFC 7959, 2.9.3."""
    with Other(too_large, block=256, too_large=too_large).running(site.port) as other:
        labelled(site, other)
        roll(site, other, files[0])
        assert other.refused == [Code.REQUEST_ENTITY_TOO_LARGE] * refusals


@pytest.mark.parametrize("why", [pytest.param("label", marks=pytest.mark.slow), "refusal"])
def test_a_module_is_fetched_by_its_uri(site: Site, files: list[bytes], why: str) -> None:
    with Other(why, pushes=why == "label").running(site.port) as other:
        labelled(site, other, delivery="pull" * (why == "label"))
        roll(site, other, files[0])
    assert other.uri.startswith(f"coap://127.0.0.1:{site.port}/p/")
    path = other.uri.split("/", 3)[3]
    assert ask(Line(site.port), path, code=Code.GET).code == Code.NOT_FOUND


@pytest.mark.parametrize("pushes", [False, True])
def test_firmware_delivery_follows_the_method_in_lwm2m_object_5(site: Site, pushes: bool) -> None:
    file, name = random.Random(1).randbytes(5000), f"firmware-{pushes}"
    with Other(name, pushes=pushes).running(site.port) as other:
        site.device(name)
        order = site.fleet.start_firmware(file, RolloutPlan(to=(f"name={name}",)))
        assert site.end(order.rollout_id).devices.done == 1
        assert (other.ran, other.refused, not other.uri) == ([file], [], pushes)


@pytest.mark.slow
def test_an_installation_that_fails_later_excludes_the_device(
    site: Site, files: list[bytes]
) -> None:
    with Other("failing", installs=False).running(site.port) as other:
        labelled(site, other)
        status = site.end(site.start(files[2], to=["name=failing"]))
        assert (status.detail.excluded, other.ran, other.refused) == (1, [], [])


@pytest.mark.slow
def test_client_version_survives_server_restart_and_first_module_rolls_back(
    site: Site, files: list[bytes]
) -> None:
    with Other("kept").running(site.port) as other:
        labelled(site, other)
        rollout = roll(site, other, files[3])
        site.restart()
        site.fleet.steer(rollout, Command.BACK)
        site.until(lambda: site.fleet.status(rollout).state is RolloutState.BACK)
        assert other.ran == [files[3], b""]


@pytest.mark.slow
def test_the_agent_fetches_modules_and_a_firmware(
    site: Site, files: list[bytes], simulator: Path
) -> None:
    site.fleet.label(["sim-1"], {"delivery": "pull"})
    with site.devices(simulator, 1, loss=0.05):
        for file in files[:2]:
            assert site.end(site.start(file, to=["name=sim-1"])).devices.done == 1
        order = site.fleet.start_firmware(b"firmware" * 999, RolloutPlan(to=("name=sim-1",)))
        assert site.end(order.rollout_id).devices.done == 1
        found = site.fleet.device("sim-1").facts
        assert (found.version, found.firmware) == (2, sha256(b"firmware" * 999).hexdigest()[:8])
