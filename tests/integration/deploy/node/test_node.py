"""The chart and the real images under a real kubelet, as docs/farm/kubernetes-install.md says.

Run it with `-s` to see each step. The first run builds the images; later ones reuse their layers.

It needs root and `scripts/cluster-tools.sh`: ``.venv/bin/pytest -s tests/integration/deploy/node``.
Buildah builds our Dockerfile; RabbitMQ and SeaweedFS are the real servers, in the test's own
images. The Helm values lower the resource requests and turn on `service-accounts`. The pools
`cmsis-nn` and `tflm` run only if TINYMLAAS_TEST_CMSIS_NN and TINYMLAAS_TEST_TFLM name their source
trees.
"""

from __future__ import annotations

import contextlib
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.integration.deploy.node import registry, tenants
from tests.integration.deploy.node.farm import Farm, Version, get, installed
from tests.integration.deploy.node.node import SECONDS, Node, opened
from tests.support.farms.lanes import is_training, queue_trainings, time_new_model
from tests.support.farms.versions.released import LAST_RELEASE
from tests.support.optional import optional
from tests.support.project.project import DIGITS, ROOT
from tinymlaas import HttpClient
from tinymlaas.client.inference import modules
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.module.signing import key_folder
from tinymlaas.module.signing.provenance import pool_builder
from tinymlaas.system import guardian

pytestmark = pytest.mark.slow

ONE_CANDIDATE = {
    "native": {"compiler": "native", "options": {"objective": "latency"}},
    "tvm": {"compiler": "tvm/alone"},
}
SIGN_IN = """
components: {service-accounts: true}
apiAccess: |
  [[oidc]]
  issuer = "kubernetes"
  audience = "tinymlaas"
  tenant = "lab"
  scopes = ["jobs:write"]
  claims = { sub = "system:serviceaccount:default:builder" }
"""


@pytest.fixture(scope="module")
def current(others: dict[str, str]) -> Version:
    return Version(ROOT, others | registry.our_images(ROOT))


@pytest.fixture(scope="module")
def released(others: dict[str, str]) -> Iterator[Version | None]:
    """The last release, or None in a checkout without history."""
    # With the modes of a checkout, since Buildah reuses no layer after a file with another mode.
    command = ["git", "-c", "tar.umask=user", "archive", LAST_RELEASE]
    archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        yield None
        return
    with guardian.scratch_folder("released") as checkout:
        subprocess.run(["tar", "-x"], input=archive.stdout, cwd=checkout, check=True)
        yield Version(checkout, others | registry.our_images(checkout))


@pytest.fixture(scope="module")
def node(current: Version, released: Version | None) -> Iterator[Node]:
    """It asks for both versions, because no image can be built from within the node's network."""
    with (
        guardian.scratch_folder("node") as folder,
        opened(folder, current.images["pause"]) as started,
    ):
        yield started


class Jobs:
    """A tenant's jobs, sent to the Service `scheduler` over HTTP."""

    def __init__(self, farm: Farm, tenant: str = "acme") -> None:
        self._farm = farm
        self.client = HttpClient(f"http://{farm.address}:9100", farm.token(tenant), patience=300)
        self.compilers: dict[str, str] = {}
        self.signers: dict[str, str] = {}

    def submit(self, *compilers: str) -> None:
        """Send a job for each compiler. Each has its own name, so none comes from the cache."""
        for compiler in compilers:
            number = len(self.compilers)
            name, board = f"job_{number}", "host" if number % 3 else "nucleo-l4r5zi"
            model, more = DIGITS / "digits_int8.tflite", ONE_CANDIDATE[compiler]
            if number == 0:  # for `prepare` to quantise
                model = DIGITS / "digits.onnx"
                samples = DIGITS / "calibration_digits.npz"
                more = {**more, "calibration": samples, "quantised_only": True}
            self.client.submit(model, board, job_id=name, name=name, **more)
            self.compilers[name] = compiler

    def unfinished(self) -> list[str]:
        waiting = [name for name in self.compilers if name not in self.signers]
        return [name for name in waiting if not self.client.status(name).final]

    def say_unfinished(self, event: str) -> None:
        """Record an event, which proves nothing unless jobs are under way."""
        unfinished = self.unfinished()
        assert unfinished, f"all jobs had finished before this: {event}"
        self._farm.say(f"{event}, with {len(unfinished)} jobs unfinished")

    def verify(self) -> None:
        """Wait for all jobs, and check their modules against the administrator's own keyring."""
        keyring = self._farm.folder / "farm-secrets" / "keys" / "keyring.json"
        policy = modules.SignaturePolicy(keyring=keyring, require_sandbox=True)
        for name, compiler in self.compilers.items():
            if name in self.signers:
                continue
            done = self.client.result(name, SECONDS)
            assert done.status is JobState.DONE, (name, done.reasons)
            fetched = self.client.fetch(name, self._farm.folder / self.client.tenant)
            checked = modules.verify(Path(fetched.module), demands=policy)
            assert checked.builder == pool_builder(compiler), name
            level = checked.archive.manifest.verification.level
            assert level in ("measured", "simulated")
            self.signers[name] = checked.signer
            self._farm.say(f"{name}: done by {compiler}, {level}, signed by {checked.signer[:8]}")


@contextlib.contextmanager
def no_request_fails(farm: Farm, *paths: str, store_restarts: bool = False) -> Iterator[None]:
    """Call the API for each of `paths` in turn, without ever repeating a failed request.

    If the `store_restarts`, the API may answer that it is unavailable.
    """
    address, token, stop = farm.address, farm.token("acme"), threading.Event()
    answers: list[tuple[str, int, str]] = []

    def ask() -> None:
        while not stop.wait(0.2):
            answers.extend((path, *get(address, path, token)) for path in paths)

    with ThreadPoolExecutor(1) as pool:
        asking = pool.submit(ask)
        try:
            yield
        finally:
            stop.set()
    asking.result()  # an error there would have ended the calls early
    failed = Counter(answer for answer in answers if answer[1] != 200)
    farm.say(f"{failed.total()} of {len(answers)} calls of the API failed meanwhile")
    assert failed.total() < len(answers)
    assert not [answer for answer in failed if not (store_restarts and answer[1] == 503)]


def tvms_key(farm: Farm) -> str:
    keys = key_folder.public_keys(farm.folder / "farm-secrets" / "keys")
    return keys[pool_builder("tvm")].fingerprint


def check_every_pool(farm: Farm) -> None:
    printed = farm.follow("Check it")
    print(printed)
    logs = printed.partition("POD LOGS")[2]
    assert all(pool in logs for pool in ("native", "tvm", "prepare"))


def pass_a_training(farm: Farm, jobs: Jobs) -> None:
    (training,) = queue_trainings(jobs.client, farm.folder, 1)
    seconds = time_new_model(jobs.client, farm.folder)
    assert is_training(training)
    training.cancel()
    farm.say(f"a new model was built in {seconds:.0f} s, while a training went on")


def delete_a_busy_worker(farm: Farm, jobs: Jobs) -> None:
    jobs.submit("native", "tvm", "native", "native", "native")
    worker = farm.pod_that_is("busy", "worker-native")
    farm.shell(f"kubectl -n tinymlaas delete pod {worker} --now --wait=false")
    jobs.say_unfinished(f"deleted the busy {worker} without a grace period")
    jobs.verify()


def delete_the_active_scheduler(farm: Farm, jobs: Jobs) -> None:
    scheduler = farm.pod_that_is("active", "scheduler")
    with no_request_fails(farm, "/v1/jobs", "/v1/jobs/job_0", "/v1/jobs/job_0/module"):
        jobs.submit("tvm")
        jobs.say_unfinished(f"deleting the active {scheduler}")
        farm.shell(f"kubectl -n tinymlaas delete pod {scheduler} --wait=false")
        for compiler in ("native", "tvm", "native", "tvm"):
            time.sleep(3)  # so that jobs arrive before, while and after its preStop of 10 s ends
            jobs.submit(compiler)
        farm.await_rollouts()
    jobs.verify()


def delete_the_broker(farm: Farm, jobs: Jobs) -> None:
    jobs.submit("tvm", "native", "tvm", "native", "native")
    farm.pod_that_is("busy", "worker-tvm")
    jobs.say_unfinished("deleting rabbitmq-0")
    farm.shell("kubectl -n tinymlaas delete pod rabbitmq-0")
    jobs.verify()


def rotate_a_key(farm: Farm, jobs: Jobs) -> None:
    old = tvms_key(farm)
    jobs.submit("tvm", "tvm", "native", "tvm")
    jobs.say_unfinished(f"rotating tvm's key {old[:8]}")
    farm.follow("Rotate a pool's key")
    jobs.verify()
    farm.await_rollouts()
    jobs.submit("tvm")
    jobs.verify()
    assert [*jobs.signers.values()][-1] == tvms_key(farm) != old


def add_a_tenant(farm: Farm, earlier: Jobs) -> None:
    farm.follow("Add a tenant on Kubernetes")
    farm.await_rollouts()
    jobs = Jobs(farm, "sales")
    jobs.submit("native")
    jobs.verify()
    assert earlier.client.fetch("job_0", farm.folder / "again").signer == earlier.signers["job_0"]
    farm.say("the new tenant's job has finished, and an earlier module is still there")


def sign_in_as_a_service_account(farm: Farm) -> None:
    farm.shell("kubectl -n default create serviceaccount builder")
    token = farm.shell("kubectl -n default create token builder --audience tinymlaas").strip()
    assert HttpClient(f"http://{farm.address}:9100", token).tenant == "lab"
    farm.say("the ServiceAccount default/builder has signed in as the tenant lab")


def test_jobs_finish_while_pods_are_deleted_and_a_key_is_rotated(node, current, tmp_path):
    with installed(node, tmp_path, current, SIGN_IN) as farm:
        check_every_pool(farm)
        sign_in_as_a_service_account(farm)
        jobs = Jobs(farm)
        pass_a_training(farm, jobs)
        delete_a_busy_worker(farm, jobs)
        delete_the_active_scheduler(farm, jobs)
        delete_the_broker(farm, jobs)
        rotate_a_key(farm, jobs)
        assert len(jobs.signers) == 20
        farm.say(f"20 jobs have finished and are verified; restarts: {farm.restarts() or 'none'}")
        add_a_tenant(farm, jobs)
        tenants.replace_credentials(farm)
        tenants.remove(farm)
        tenants.erase(farm)
        assert jobs.client.fetch("job_1", farm.folder / "last").signer == jobs.signers["job_1"]
        jobs.submit("native")
        jobs.verify()


def upgrade(farm: Farm, current: Version) -> None:
    jobs = Jobs(farm)
    farm.use(current)
    jobs.submit("native", "tvm", "native")
    jobs.say_unfinished(f"upgrading from {LAST_RELEASE}")
    with no_request_fails(farm, "/v1/jobs", "/v1/jobs/job_0", store_restarts=True):
        farm.follow("Upgrade")
        jobs.submit("tvm", "native")  # while the pods are replaced
        farm.await_rollouts()
    jobs.verify()
    running = {
        container["image"]
        for pod in farm.node.get("pods -n tinymlaas")["items"]
        for container in pod["spec"]["containers"]
    }
    assert running <= set(current.images.values())
    assert farm.node.get("deployment/worker-prepare -n tinymlaas")["status"]["readyReplicas"] == 2
    farm.say(f"all {len(jobs.signers)} jobs have finished and are verified")


def test_an_upgrade_from_the_last_release_loses_no_job(node, current, released, tmp_path):
    if released is None:
        pytest.skip(optional("no history here"))
    with installed(node, tmp_path, released) as farm:
        upgrade(farm, current)
