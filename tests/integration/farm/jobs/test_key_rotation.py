"""A pool's key is rotated while a job is running."""

from __future__ import annotations

import contextlib
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.integration.farm.jobs.desk import Desk
from tests.support.cli.runner import Cli
from tests.support.farm import farm
from tests.support.stub_compiler import install
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.module.signing.own_keyring import rotate
from tinymlaas.module.signing.provenance import pool_builder


@pytest.mark.slow
def test_modules_from_before_and_during_a_rotation_can_be_fetched(cli: Cli, tmp_path: Path) -> None:
    quick, late = (install(tmp_path / name, name) for name in ("quick", "late"))
    quick.mend()  # so that only `late` refuses the job
    keys = tmp_path / "farm" / "keys"
    with (
        farm(
            tmp_path / "farm",
            ["quick", "late"],
            compilers=[quick.folder, late.folder],
            TINYMLAAS_KEYRING=str(keys / "keyring.json"),
        ) as running,
        contextlib.closing(Desk(running)) as desk,
    ):
        busy = desk.submit(late.order("a", "busy", milliseconds="600000"))
        desk.until(lambda: "busy" in late.begun())
        order = quick.order("a", "raced", does="refuse", board="host")
        job = desk.submit(order.model_copy(update={"compiler": "auto"}))
        desk.until(lambda: "raced" in quick.begun())
        # The pool has one worker, so the scheduler has the first module once the next job ends.
        earlier = desk.submit(quick.order("b", "next"))
        desk.end(earlier)
        rotated = rotate(keys, pool_builder("quick"), timedelta(days=1), None, datetime.now(UTC))
        assert job not in desk.ends
        desk.cancel("a", busy)
        # A module is signed when it has won, so the job waits for step 3 of
        # docs/concepts/security-model.md.
        (worker,) = running.workers["quick"]
        worker.terminate()
        worker.await_end(60)
        worker.start()
        assert desk.end(job).state is JobState.DONE
        before = cli("fetch", earlier, "--tenant", "b", "--json", **running.environment)
        during = cli("fetch", job, "--tenant", "a", "--json", "-o", "new", **running.environment)
    assert (before.status, during.status) == (0, 0), before.err + during.err
    former, new = (each for each in rotated.keyring.keys if pool_builder("quick") in each.builders)
    assert (before.json["signer"], during.json["signer"]) == (former.fingerprint, new.fingerprint)
