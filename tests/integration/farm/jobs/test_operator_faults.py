"""Faults that waiting does not cure, on a real farm whose processes have their own roles.

Each is named in the job's status, the job list, `/readyz` and the metrics, and the job goes on by
itself once it is mended.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from tests.integration.farm.jobs.farm_controls import metric, restart
from tests.support import running
from tests.support.cli.runner import Cli
from tests.support.farm import FarmProcess, RunningFarm, farm
from tests.support.messages import shows
from tests.support.stub_compiler import FAST, install, model
from tests.support.waiting import until
from tinymlaas import HttpClient, Job
from tinymlaas.contract.codes import Code
from tinymlaas.module.signing.own_keyring import add_folder_keys
from tinymlaas.storage import rights

pytestmark = pytest.mark.slow
TOKEN, SECRET = "t" * 20, "s" * 20
ROLES = {
    "scheduler": rights.scheduler_rights(),
    "stub": rights.worker_rights("stub"),
    "prepare": rights.for_prepare_pool(),
}


@dataclass
class Rig:
    farm: RunningFarm
    identities: Path
    original: str

    @property
    def scheduler(self) -> FarmProcess:
        return self.farm.schedulers[0]

    @property
    def client(self) -> HttpClient:
        return HttpClient(self.scheduler.url, TOKEN)

    def grant(self, **changed: rights.Rights | None) -> None:
        """Give each role its rights, or the `changed` ones; None removes its credentials."""
        bucket = self.farm.environment["TINYMLAAS_S3_BUCKET"]
        config = json.loads(self.original)
        for name, each in (ROLES | changed).items():
            key = name if each else f"former-{name}"
            config["identities"].append(
                {
                    "name": name,
                    "credentials": [{"accessKey": key, "secretKey": SECRET}],
                    "actions": rights.seaweedfs_actions(each or ROLES[name], bucket),
                }
            )
        self.identities.write_text(json.dumps(config))
        os.kill(running.seaweedfs().pid, signal.SIGHUP)  # it reads the file again

    def submit(self, name: str) -> Job:
        return self.client.submit(model(), FAST, job_id=name, name=name)

    def held_up(self, job: Job, part: str, cause: str, words: str) -> None:
        """Wait until everything names the fault of `part`."""
        where = "the scheduler" if part == "scheduler" else f"pool {part}"
        said = f"the farm's operator: in {where}, "
        until(lambda: re.match(re.escape(said) + words, "".join(job.status().waits_for)), 90)
        (listed,) = self.client.jobs().jobs
        assert (listed.job_id, listed.waits_for) == (job.id, *job.status().waits_for)
        self.scheduler.await_page("/readyz", listed.waits_for)
        self.scheduler.await_page("/metrics", metric(part, cause))

    def goes_on(self, job: Job, folder: Path) -> None:
        """Wait until `job` has a module that verifies, and no fault is left."""
        assert job.result(120).status == "done"
        assert [note for note in job.result().notes if not shows(note, Code.NO_DEVICE_IMAGE)] == []
        job.fetch(folder)
        for process in self.farm.processes():
            until(lambda p=process: not re.search("_fault{.*} 1", p.get("/metrics")[1]), 60)
        assert self.scheduler.get("/readyz")[1].strip() == "active"


def credentials(role: str) -> dict[str, str]:
    return {"AWS_ACCESS_KEY_ID": role, "AWS_SECRET_ACCESS_KEY": SECRET}


def without(role: str, folder: str) -> rights.Rights:
    return replace(ROLES[role], write=tuple(p for p in ROLES[role].write if p != f"{folder}*"))


@pytest.fixture(scope="module")
def rig(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Rig]:
    folder = tmp_path_factory.mktemp("faults")
    stub, identities = install(folder / "stub"), running.seaweedfs()._folder / "s3.json"
    (folder / "policy.toml").write_text("retries = 0\n")
    variables = {
        "TINYMLAAS_POLICY": str(folder / "policy.toml"),
        "TINYMLAAS_API_TOKENS": f"default={TOKEN}",
        "TINYMLAAS_KEYRING": str(folder / "keys" / "keyring.json"),
    }
    with contextlib.ExitStack() as held:
        started = held.enter_context(
            farm(folder, ["stub"], compilers=[stub.folder], workers=0, schedulers=0, **variables)
        )
        made = Rig(started, identities, identities.read_text())
        made.grant()
        started.scheduler(**credentials("scheduler"))
        started.worker("prepare", **credentials("prepare"))
        started.worker("stub", **credentials("stub"))
        started.await_ready()
        made.scheduler.await_page("/metrics", metric("stub", "untrusted-key"))
        add_folder_keys(folder / "keys")
        until(lambda: made.scheduler.get("/readyz")[1].strip() == "active")
        patch = held.enter_context(pytest.MonkeyPatch.context())
        patch.setenv("TINYMLAAS_KEYS", str(folder / "user"))
        patch.setenv("TINYMLAAS_STORE", str(folder / "user-store"))
        yield made


def test_job_waits_while_the_keyring_is_unreadable_then_resumes(rig: Rig, tmp_path: Path) -> None:
    keyring = Path(rig.farm.environment["TINYMLAAS_KEYRING"])
    keyring.rename(tmp_path / "kept")
    keyring.symlink_to(keyring.name)
    rig.scheduler.await_page("/metrics", metric("scheduler", "keyring"))  # before any job
    job = rig.submit("keyring")
    rig.held_up(job, "scheduler", "keyring", "the keyring cannot be read: Too many levels")
    (tmp_path / "kept").replace(keyring)
    rig.goes_on(job, tmp_path)


@pytest.mark.parametrize(
    ("role", "folder"),
    [("scheduler", "tenants/"), ("scheduler", "jobs/"), ("stub", "modules/")],
)
def test_job_waits_while_store_writes_are_denied_then_resumes(
    rig: Rig, role: str, folder: str, tmp_path: Path
) -> None:
    rig.grant(**{role: without(role, folder)})
    process = rig.scheduler if role == "scheduler" else rig.farm.workers[role][0]
    restart(process)
    process.await_page("/metrics", metric(role, "store-denied"))  # found at the start
    words = f"the store denies the right to write {folder}"
    process.await_page("/readyz", words)
    rig.farm.await_ready()
    job = rig.submit(f"denied_{folder[:-1]}")
    rig.held_up(job, role, "store-denied", words + r" \(AccessDenied\)$")
    rig.grant()
    rig.goes_on(job, tmp_path)


@pytest.mark.parametrize("role", ["scheduler", "stub"])
def test_job_waits_while_store_credentials_are_revoked_then_resumes(
    rig: Rig, role: str, tmp_path: Path
) -> None:
    rig.grant(**{role: None})
    job = rig.submit(f"withdrawn_{role}")
    rig.held_up(job, role, "store-credentials", "the store does not accept the credentials")
    rig.grant()
    rig.goes_on(job, tmp_path)


def test_job_waits_while_its_worker_cannot_start_then_resumes(rig: Rig, tmp_path: Path) -> None:
    (worker,) = rig.farm.workers["stub"]
    rig.grant(stub=None)
    restart(worker)
    assert worker.await_end(60) == 2
    job = rig.submit("no_start")
    rig.held_up(job, "stub", "store-credentials", "a worker cannot start: the store does not")
    rig.grant()
    worker.start()
    rig.goes_on(job, tmp_path)


def test_job_waits_while_the_signing_key_is_untrusted_then_resumes(
    rig: Rig, tmp_path: Path
) -> None:
    (own,) = rig.farm.workers["stub"]
    own.terminate()
    own.await_end(60)
    stranger = rig.farm.worker("stub", TINYMLAAS_KEYS=str(tmp_path / "other-keys"))
    rig.scheduler.await_page("/metrics", metric("stub", "untrusted-key"))  # before any job
    job = rig.submit("stranger")
    rig.held_up(job, "stub", "untrusted-key", r"the signing key \w+ is not in the farm's keyring")
    stranger.terminate()
    stranger.await_end(60)
    rig.farm.workers["stub"].remove(stranger)
    own.start()
    rig.goes_on(job, tmp_path)


def test_the_doctor_names_a_fault_without_waiting_for_its_timeout(rig: Rig, cli: Cli) -> None:
    rig.grant(prepare=without("prepare", "models/"))
    variables = {"TINYMLAAS_API_URL": rig.scheduler.url, "TINYMLAAS_API_TOKEN": TOKEN}
    ran = cli("doctor", "--farm-only", "--timeout", "1h", **variables)
    rig.grant()
    assert ran.status == 1
    assert "in pool prepare, the store denies the right to write models/" in ran.out
    until(lambda: not rig.client.jobs().jobs)
