"""Pods with IPv6 only and a user that OpenShift might give them, for clients with TLS or HTTP."""

import json
import os
import re
import subprocess
import urllib.request

import pytest

from tests.integration.deploy.pods.farm import TENANT, opened
from tests.integration.deploy.pods.network import Network
from tests.integration.deploy.pods.scrapes import list_endpoints, scrape
from tests.support.optional import optional
from tests.support.project.project import ROOT
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.system import guardian

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(os.geteuid() != 0, reason=optional("needs root")),
]

MODEL = ROOT / "examples" / "digits" / "digits_int8.tflite"
PODS = frozenset({"rabbitmq", "seaweedfs", "scheduler", "worker-prepare", "worker-native"})


def certificate(folder, addresses):
    names = ",".join(f"IP:{each}" for each in addresses)
    command = (
        "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=farm -keyout tls.key -out tls.crt"
    )
    subprocess.run([*command.split(), "-addext", f"subjectAltName={names}"], cwd=folder, check=True)
    data = {name: (folder / name).read_text() for name in ("tls.crt", "tls.key")}
    return {"kind": "Secret", "metadata": {"name": "farm-tls"}, "stringData": data}


def test_job_completes_on_ipv6_only_pods_with_an_arbitrary_user(tmp_path):
    network = Network.with_ipv6()
    secret = certificate(tmp_path, (f"{network.subnet}{n + 1}" for n in range(len(PODS))))
    variant = ROOT / "deploy" / "check" / "variants" / "outside"
    with (
        guardian.scratch_folder("test-pods") as folder,
        opened(folder, variant, PODS, network=network, more=[secret]) as farm,
    ):
        plain = farm.variables(f"tenant-{TENANT}")
        secure = dict.fromkeys(("SSL_CERT_FILE", "AWS_CA_BUNDLE"), str(tmp_path / "tls.crt"))
        for name, server in (("AMQP_URL", "rabbitmq"), ("S3_ENDPOINT", "seaweedfs")):
            (port,) = farm.cluster.one("Service", f"{server}-tls")["spec"]["ports"]
            url = plain[f"TINYMLAAS_{name}"].replace("://", "s://")
            secure[f"TINYMLAAS_{name}"] = re.sub(r"]:\d+", f"]:{port['port']}", url)
        with farm.client(tmp_path, **secure) as client:
            job = client.submit(MODEL, "nucleo-l4r5zi", compiler="native", job_id="outside")
            done = job.result(300)
            assert done.status is JobState.DONE, done.reasons
            job.fetch(tmp_path / "out")
        token = farm.cluster.data("Secret", f"tenant-{TENANT}")["api-token"]
        url = f"http://{farm.pods['scheduler'].host}:9100/v1/jobs/outside"
        request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as answer:
            assert json.load(answer)["status"] == "done"
        scraped = set()
        for name, running in farm.pods.items():
            for endpoint in list_endpoints(running):
                assert scrape(running, endpoint), (name, endpoint["path"])
                scraped.add(name)
        assert scraped == PODS
