"""A farm from before the compiler ``native``, and without its pool, is upgraded part by part."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.integration.cli.runner import Cli
from tests.integration.farm.versions.released import released
from tests.integration.workers.compilers.test_true_names import BOARD, FLOAT, INT8, sine
from tests.support.farm import farm, stop
from tests.unit.project.project import ROOT
from tinymlaas.signing.provenance import builder_name

BEFORE_NATIVE = "6a0176d"
POOLS = ("cmsis-nn", "tvm")


@pytest.mark.slow
def test_it_compiles_everything_at_every_step(cli: Cli, tmp_path: Path) -> None:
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
        assert made("b", sine(tmp_path), "tvm") == ("tvm/generated", "tvm")
        upgrade("cmsis-nn")
        assert made("c", INT8, "cmsis-nn/portable") == ("native/portable", "cmsis-nn")
        assert made("d", sine(tmp_path), "auto") == ("tvm/generated", "tvm")
        upgrade("tvm")
        assert made("e", INT8, "auto") == ("native/portable", "cmsis-nn")
        assert made("f", FLOAT, "native") == ("native/portable", "tvm")
        assert made("g", sine(tmp_path), "native") == ("native/tvm", "tvm")
        lines = cli("affected", "--compiler", "native", **user).out.splitlines()
    former = [line for line in lines if "recorded as" in line]
    assert "but none of its code is in it" in next(each for each in former if " a for " in each)
    assert " with tvm 0.27" in next(each for each in former if " b for " in each)
