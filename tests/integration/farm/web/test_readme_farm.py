"""The pools of the README's farm compile and train."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.farm.web.conftest import API_TOKENS
from tests.support.cli.runner import Cli
from tests.support.cli.tones import MODULE, QUICK, write_tones
from tests.support.farm import farm
from tests.support.project.project import DIGITS
from tinymlaas.system import guardian


@pytest.fixture(scope="module")
def variables() -> Iterator[dict[str, str]]:
    """What a user sets to work with the farm over HTTP."""
    token = API_TOKENS["acme"]
    with guardian.scratch_folder("test-readme-farm") as folder:
        keyring = {"TINYMLAAS_KEYRING": str(folder / "keys" / "keyring.json")}
        with farm(folder, ["native", "tvm"], TINYMLAAS_API_TOKENS=f"acme={token}", **keyring) as up:
            yield {
                "TINYMLAAS_API_URL": up.schedulers[0].url,
                "TINYMLAAS_API_TOKEN": token,
                **keyring,
            }


def assert_signed_by_farm(cli: Cli, module: str | Path) -> None:
    """With `TINYMLAAS_KEYRING` set, a module that was built locally is refused."""
    checked = cli("verify", module, "--json")
    assert checked.status == 0, checked.err


def test_the_pool_of_tvm_builds_a_verified_module(cli: Cli, variables: dict[str, str]) -> None:
    cli.environment |= variables
    options = ("--board", "nucleo-l4r5zi", "--compiler", "tvm", "--first", "--json")
    ran = cli("compile", DIGITS / "digits.onnx", *options)
    assert ran.status == 0, ran.err
    assert ran.json["candidates"][ran.json["chosen"]]["status"] == "verified"
    assert_signed_by_farm(cli, ran.json["module"])


def test_the_farm_trains_a_module(cli: Cli, variables: dict[str, str]) -> None:
    cli.environment |= variables
    write_tones(cli.home)
    ran = cli("train", "tones.npz", *QUICK, "--min-accuracy", "50%", "-o", "out")
    assert ran.status == 0, ran.err
    assert_signed_by_farm(cli, Path("out", MODULE))
