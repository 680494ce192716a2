"""Farms without the pool ``native`` are upgraded part by part."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.cli.runner import Cli
from tests.support.farm import RunningFarm, farm, stop
from tests.support.farms.versions.released import released
from tests.support.project.project import ROOT
from tests.support.workers.compilers.mixed_models import BOARD, FLOAT, INT8, mixed_model
from tinymlaas.signing.own_keyring import add_folder_keys
from tinymlaas.signing.provenance import builder_name

BEFORE_NATIVE = "6a0176d"
WITH_STAND_INS = "43a7133e"
POOLS = ("cmsis-nn", "tvm")


def _add_native(running: RunningFarm) -> None:
    running.worker("native", PYTHONPATH=str(ROOT)).await_page("/readyz")
    add_folder_keys(Path(running.environment["TINYMLAAS_KEYS"]))


@pytest.mark.slow
def test_farm_compiles_everything_at_every_upgrade_step(cli: Cli, tmp_path: Path) -> None:
    def made(job: str, model: Path, choice: str) -> tuple[str, str | None]:
        """Return the chosen candidate, and the pool that signed its module."""
        asked = ("--board", BOARD, "--compiler", choice, "--job-id", job, "--name", job)
        assert (sent := cli("submit", model, *asked, **user)).status == 0, sent.err
        assert (ended := cli("watch", job, **user)).status == 0, ended.err
        fetched = cli("fetch", job, "-o", job, "--json", **user)
        assert fetched.status == 0, fetched.err
        status = cli("status", job, "--json", **user).json
        chosen = status["candidates"][status["chosen"]]
        verified = cli("verify", fetched.json["module"], "--json", **user)
        assert verified.status == 0, verified.err
        return f"{chosen['compiler']}/{chosen['kernels']}", builder_name(verified.json["builder"])

    def upgrade(pool: str) -> None:
        before = running.workers[pool].pop()
        stop([before])
        running.worker(pool, PYTHONPATH=str(ROOT)).await_page("/readyz")

    with (
        released(BEFORE_NATIVE) as old,
        farm(tmp_path / "farm", POOLS, PYTHONPATH=str(old)) as running,
    ):
        user = {**running.environment, "PYTHONPATH": str(ROOT)}
        first = running.schedulers.pop()
        running.scheduler(PYTHONPATH=str(ROOT))
        stop([first])
        running.await_ready()
        assert made("a", INT8, "cmsis-nn/portable") == ("cmsis-nn/portable", "cmsis-nn")
        assert made("b", mixed_model(tmp_path), "tvm") == ("tvm/generated", "tvm")
        _add_native(running)
        upgrade("cmsis-nn")
        assert made("c", INT8, "cmsis-nn/portable") == ("native/portable", "native")
        upgrade("tvm")
        assert made("e", INT8, "auto") == ("native/portable", "native")
        assert made("f", FLOAT, "native") == ("native/portable", "native")
        assert made("g", mixed_model(tmp_path), "native") == ("native/tvm", "native")
        lines = cli("affected", "--compiler", "native", **user).out.splitlines()
    former = [line for line in lines if "recorded as" in line]
    assert "but the module has none of that compiler's code" in next(
        each for each in former if " a for " in each
    )
    assert " with tvm 0.27" in next(each for each in former if " b for " in each)


@pytest.mark.slow
def test_first_release_clients_fetch_a_module_built_by_a_fallback_compiler(
    cli: Cli, tmp_path: Path
) -> None:
    with (
        released(BEFORE_NATIVE) as first_release,
        released(WITH_STAND_INS) as old,
        farm(tmp_path / "farm", ["cmsis-nn"], PYTHONPATH=str(old)) as running,
    ):

        def first_client(*words: object) -> subprocess.CompletedProcess[str]:
            command = [sys.executable, "-m", "tinymlaas", *map(str, words)]
            variables = {**running.environment, "PYTHONPATH": str(first_release)}
            return subprocess.run(
                command, cwd=tmp_path, env=variables, capture_output=True, text=True, check=False
            )

        def submitted_and_fetched(job: str) -> subprocess.CompletedProcess[str]:
            sent = first_client("submit", INT8, "--board", BOARD, "--first", "--job-id", job)
            assert sent.returncode == 0, sent.stderr
            assert first_client("watch", job).returncode == 0
            return first_client("fetch", job, "-o", job)

        assert "built by the pool cmsis-nn" in submitted_and_fetched("before").stderr
        stop([running.schedulers.pop()])
        running.scheduler(PYTHONPATH=str(ROOT))
        running.await_ready()
        _add_native(running)
        fetched = submitted_and_fetched("after")
        assert fetched.returncode == 0, fetched.stderr
        kept = cli("fetch", "before", **{**running.environment, "PYTHONPATH": str(ROOT)})
        assert kept.status == 0, kept.err
