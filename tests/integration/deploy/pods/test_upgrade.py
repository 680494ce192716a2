"""The pods of the last release are replaced by today's, with jobs under way."""

import os
import time
from dataclasses import replace

import pytest

from tests.integration.deploy.pods.farm import opened, secrets
from tests.integration.deploy.pods.manifests import Cluster, overlay, rendered
from tests.support.farms.versions.released import released
from tests.support.optional import optional
from tests.support.project.project import ROOT
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.system import guardian

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(os.geteuid() != 0, reason=optional("needs root")),
]

MODEL = ROOT / "examples" / "digits" / "digits_int8.tflite"
SERVERS, OURS = ("rabbitmq", "seaweedfs"), ("scheduler", "worker-prepare", "worker-native")


def test_upgrading_pods_from_the_last_release_loses_no_job(tmp_path):
    with released() as old, guardian.scratch_folder("test-pods") as folder:

        def in_old_image(_, container):
            variables = {**container.variables, "PYTHONPATH": str(old)}
            return replace(container, variables=variables, extra=list(old.iterdir()))

        manifests, pods = old / "deploy/k8s/overlays/dev", frozenset((*SERVERS, *OURS))
        with (
            opened(folder, manifests, pods, in_old_image, checkout=old) as farm,
            farm.client(tmp_path) as client,
        ):
            jobs = []

            def submit():
                name = f"model_{len(jobs)}"
                jobs.append(client.submit(MODEL, "nucleo-l4r5zi", name=name, compiler="native"))

            def keep_busy():
                submit()
                submit()
                workers = [each for each in farm.pods.values() if each.pod.name == OURS[-1]]
                deadline = time.monotonic() + 300
                while not any(each.page(9100, "/readyz")[1].strip() == "busy" for each in workers):
                    assert time.monotonic() < deadline, [job.status() for job in jobs[-2:]]
                    time.sleep(0.05)

            submit()
            assert jobs[0].result(300).status is JobState.DONE
            farm.cluster = Cluster([*rendered(overlay("dev")), *secrets(folder / "secrets", ROOT)])
            farm.node.in_image = None
            for pod in (each for each in farm.cluster.pods() if each.name in SERVERS):
                keep_busy()
                farm.pods[pod.name].become(pod)
            for name in OURS:
                farm.pods[name].update_volumes(farm.cluster)
            farm.hand_out_keyring(tmp_path)
            for name in OURS:  # as with maxUnavailable: 0
                new = farm.one_more(name)
                new.await_probe(new.main, "readinessProbe")
                keep_busy()
                assert set(farm.pods[name].terminate().values()) == {0}
            submit()
            for number, job in enumerate(jobs):
                done = job.result(600)
                assert done.status is JobState.DONE, (number, done.reasons)
                job.fetch(tmp_path / str(number))  # which verifies its signature
