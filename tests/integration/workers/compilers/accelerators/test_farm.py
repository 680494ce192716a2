"""The pools for accelerators on a real farm."""

from __future__ import annotations

import pytest

from tests.integration.farm.processes.running_up import farm_up
from tests.support.cli.runner import Cli
from tests.support.optional import needs
from tests.support.workers.compilers.ethos_u.running import network
from tinymlaas.system import guardian

needs("ethosu", "ethos-u")


@pytest.mark.slow
def test_each_board_reaches_its_own_pool() -> None:
    pools = ("--pool", "ethos-u", "--pool", "gpu")
    with (
        guardian.scratch_folder("test-npu") as folder,
        farm_up(folder / "state", "--private", *pools, variables={}) as up,
    ):
        cli = Cli(folder, folder / "cache")
        cli.environment |= up.env
        (folder / "net.tflite").write_bytes(network(mixed=True, middle="TANH").to_bytes())
        for board, winner, racing in (
            ("corstone-300-u55-128", "ethos-u", {"ethos-u", "native"}),
            ("gpu", "gpu", {"gpu"}),
            ("mps3-an547", "native", {"native"}),
        ):
            assert cli("submit", "net.tflite", "--board", board, "--job-id", board).status == 0
            assert cli("watch", board).status == 0
            result = cli("status", board, "--json").json
            assert {each["compiler"] for each in result["candidates"]} == racing
            chosen = result["candidates"][result["chosen"]]
            assert (chosen["compiler"], chosen["bit_exact"]) == (winner, True)
            assert ("cycles" in chosen) == (winner != "gpu")  # a GPU has no timing model
            assert cli("fetch", board).status == 0
