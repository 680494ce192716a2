"""`tinymlaas doctor` sends real jobs through a real farm's pools."""

from __future__ import annotations

import re
from importlib.metadata import packages_distributions
from pathlib import Path

import pytest

from tests.integration.client.remote.conftest import TOKEN
from tests.support.cli.runner import Cli, Ran
from tests.support.farm import RunningFarm, farm
from tests.support.project.project import ROOT
from tests.support.running import rabbitmq
from tinymlaas import HttpClient
from tinymlaas.broker.server_version import is_safe_for_tenants

pytestmark = pytest.mark.slow
DOCTOR = ("doctor", "--farm-only", "--json")


def findings(ran: Ran) -> dict[str, tuple[bool, str]]:
    return {each["name"]: (each["ok"], each["detail"]) for each in ran.json["findings"]}


def only_the_schedulers_packages(folder: Path) -> str:
    """Return a PYTHONPATH under which no package outside the scheduler's image can be imported."""
    listed = (ROOT / "deploy/images/requirements/scheduler.txt").read_text()
    image = {"tinymlaas", *re.findall(r"^([\w-]+)==", listed, re.MULTILINE)}
    absent = [
        module
        for module, owners in packages_distributions().items()
        if image.isdisjoint(re.sub("[_.]", "-", each).lower() for each in owners)
    ]
    assert {"numpy", "onnx"} <= {*absent}
    script = f"import sys\nsys.modules.update(dict.fromkeys({absent!r}))\n"
    (folder / "sitecustomize.py").write_text(script)
    return f"{folder}:{ROOT}"


def test_each_doctor_run_builds_and_verifies_a_new_module_over_http(user: Cli, url: str) -> None:
    for _ in range(2):
        ran = user(*DOCTOR, TINYMLAAS_API_URL=url)
        assert (ran.status, ran.json["farm"]) == (0, True), ran.out
        assert [*findings(ran)] == ["farm", "pool native", "pool prepare"]
        assert "built and verified a module" in findings(ran)["pool native"][1]
        assert findings(ran)["pool prepare"][1].endswith("and trained one")
    client = HttpClient(url, TOKEN)
    jobs = [client.status(each.job_id) for each in client.jobs(labels="tinymlaas=doctor").ended[:4]]
    assert len({job.module for job in jobs}) == 4
    jobs = [job for job in jobs if job.training is None]
    assert len({job.module for job in jobs}) == 2
    assert not any(each.cached for job in jobs for each in job.candidates)
    assert not any(job.quantisation.cached for job in jobs)
    assert [job.labels for job in jobs] == [{"tinymlaas": "doctor"}] * 2


def test_doctor_runs_with_the_packages_and_settings_of_a_scheduler(
    cli: Cli, running: RunningFarm, tmp_path: Path
) -> None:
    variables = running.environment | {"PYTHONPATH": only_the_schedulers_packages(tmp_path)}
    ran = cli(*DOCTOR, "--tenant", "doctor", **variables)
    assert (ran.status, findings(ran)["pool native"][0]) == (0, True), ran.out
    assert findings(ran)["pool prepare"][1].endswith("and trained one")


@pytest.mark.parametrize(
    ("module", "code", "status", "words"),
    [
        # The library is there but cannot be imported, as in the image worker-prepare of 0.6.0.
        ("sklearn", "import deleted_part", 1, "deleted_part"),
        ("sitecustomize", "import sys; sys.modules['sklearn'] = None", 0, "cannot train: "),
    ],
    ids=["broken", "missing"],
)
def test_doctor_reports_source_only_pools_and_a_pool_that_cannot_train(
    cli: Cli, tmp_path: Path, module: str, code: str, status: int, words: str
) -> None:
    (hiding := tmp_path / "hiding").mkdir()
    (hiding / f"{module}.py").write_text(code)
    (hiding / "hiding-1.dist-info").mkdir()  # the sandbox sees only what a package has installed
    (hiding / "hiding-1.dist-info" / "RECORD").write_text(f"{module}.py,,\n")
    (hiding / "hiding-1.dist-info" / "METADATA").write_text("Name: hiding\nVersion: 1\n")
    with farm(tmp_path / "farm", ["cmsis-nn", "native"], PYTHONPATH=f"{hiding}:{ROOT}") as started:
        ran = cli(*DOCTOR, **started.environment | {"PYTHONPATH": str(ROOT)})
    assert ran.status == status, ran.out
    is_ok, detail = findings(ran)["pool prepare"]
    assert (is_ok, words in detail) == (status == 0, True), detail
    is_ok, detail = findings(ran)["pool cmsis-nn"]
    assert is_ok
    assert "cmsis-nn/source for mps2-an386, which the farm cannot run or verify" in detail


def test_doctor_fails_on_a_module_without_a_trusted_signature(
    cli: Cli, running: RunningFarm
) -> None:
    assert cli("keys", "new", "--builder", "native").status == 0
    stranger = {"TINYMLAAS_KEYS": str(cli.home / ".config/tinymlaas"), "TINYMLAAS_KEYRING": ""}
    ran = cli(*DOCTOR, **running.environment | stranger)
    assert (ran.status, ran.json["farm"]) == (1, False)
    assert "not signed by a trusted key" in findings(ran)["pool native"][1]


def test_a_pool_without_workers_is_named_and_its_job_cancelled(
    user: Cli, url: str, running: RunningFarm
) -> None:
    (worker,) = running.workers["prepare"]
    worker.terminate()
    worker.await_end(60)
    try:
        ran = user(*DOCTOR, "--timeout", "3s", TINYMLAAS_API_URL=url)
    finally:
        worker.start()
        worker.await_page("/readyz")
    assert ran.status == 1
    assert "waits for pool prepare, which has no workers" in findings(ran)["pool native"][1]
    assert HttpClient(url, TOKEN).jobs().ended[0].state == "cancelled"


def test_doctor_rejects_wrong_arguments_in_one_line(user: Cli, url: str) -> None:
    unknown = user("doctor", "--farm-only", "--pool", "tvm", TINYMLAAS_API_URL=url)
    assert unknown.status == 2
    assert "no pool tvm; its pools are native, prepare" in unknown.err
    assert "there is no farm to test" in user("doctor", "--farm-only").err


def test_doctor_warns_of_an_old_broker_and_still_passes(cli: Cli, running: RunningFarm) -> None:
    version = rabbitmq()._rabbitmqctl("version").strip()
    is_old = not is_safe_for_tenants(tuple(map(int, version.split("."))))
    ran = cli(*DOCTOR, "--no-jobs", **running.environment)
    assert (ran.status, ran.json["farm"]) == (0, True)
    assert (f"RabbitMQ {version} is too old for several" in str(ran.json["notes"])) == is_old
