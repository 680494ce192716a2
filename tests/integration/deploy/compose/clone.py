"""A user's clone on a machine with an engine, and the farm that `make compose` starts from it."""

from __future__ import annotations

import compileall
import importlib.resources
import json
import py_compile
import re
import shlex
import shutil
import subprocess
import sys
import urllib.parse
import urllib.request
import zipfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from deploy.build_images import FARM_IMAGES, LOCAL_REGISTRY, LOCAL_TAG
from tests.integration.deploy.compose.engine import EngineHost
from tests.support.optional import optional
from tests.support.project.project import ROOT
from tinymlaas import HttpClient
from tinymlaas.client.inference import modules
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.module.signing.provenance import pool_builder

COMPOSE = {"podman": "podman-compose", "docker": "docker compose"}
JOB_SECONDS = 900.0
# The version and commit from which each engine upgrades. The volumes of 0.6.0 have no marks.
RELEASES = {"podman": ("0.6.0", "58d50336e"), "docker": ("0.8.0", "04c33a1b1")}
RELEASE_TAG = "released"
_MANUAL_PAGES = (
    ROOT / "docs/farm/compose.md",
    ROOT / "docs/farm/tenants.md",
    ROOT / "docs/reference/upgrades.md",
)
_WITHOUT_GRAFANA = "services: {grafana: {profiles: [unused]}}\n"
_RELEASE_DOCKERFILE = """\
ARG IMAGE
FROM ${IMAGE}
USER 0:0
RUN rm -r /opt/tinymlaas/lib/python3.11/site-packages/tinymlaas*
COPY package/ /opt/tinymlaas/lib/python3.11/site-packages/
USER 10001:10001
"""


@dataclass
class Clone:
    """A copy of the project in `folder`. `summary` is what `make compose` has last printed."""

    host: EngineHost
    folder: Path
    summary: str = ""

    def check_out_release(self) -> None:
        """Fill the clone with its engine's release."""
        _, commit = RELEASES[self.host.name]
        command = ["git", "archive", commit, "--", ".", ":!tests"]
        archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=False)
        if archive.returncode:
            pytest.skip(optional("needs the repository's history"))
        self._replace_files(archive.stdout)

    def check_out_this_version(self) -> None:
        """Fill the clone with the files of this tree. As with `git pull`, ignored files stay."""
        names = "git ls-files -z --cached --others --exclude-standard -- . ':!tests'"
        command = ["sh", "-c", f"{names} | tar --create --null --ignore-failed-read -T -"]
        self._replace_files(subprocess.check_output(command, cwd=ROOT))

    def _replace_files(self, archive: bytes) -> None:
        self.folder.mkdir(exist_ok=True)
        for package in ("broker", "scheduler", "storage", "tinymlaas", "workers"):
            shutil.rmtree(self.folder / package, ignore_errors=True)
        subprocess.run(["tar", "--extract"], input=archive, cwd=self.folder, check=True)
        # The machine has no route to a package index, so the clone borrows the tests' packages.
        (self.folder / "scripts" / "setup.sh").write_text("#!/bin/sh\n")
        if not (self.folder / ".venv").exists():
            (self.folder / ".venv").symlink_to(sys.prefix)

    def leave_out_grafana(self) -> None:
        (self.home / "compose.override.yaml").write_text(_WITHOUT_GRAFANA)

    def build_release_images(self) -> None:
        """Put the clone's package into today's images, in place of ours, with `RELEASE_TAG`.

        Building the release's images whole would double the test's time.
        """
        context = self.host.folder / "release-images"
        self.shell(f"python -m hatchling build -t wheel -d {shlex.quote(str(context))}")
        with zipfile.ZipFile(next(context.glob("*.whl"))) as wheel:
            wheel.extractall(context / "package")
        # These releases need the package tflite, which most of today's images lack.
        shutil.copytree(str(importlib.resources.files("tflite")), context / "package" / "tflite")
        mode = py_compile.PycInvalidationMode.UNCHECKED_HASH
        compileall.compile_dir(context / "package", quiet=2, invalidation_mode=mode)
        (context / "Dockerfile").write_text(_RELEASE_DOCKERFILE)
        for name in (f"{LOCAL_REGISTRY}/{image}" for image in FARM_IMAGES):
            options = f"--build-arg=IMAGE={name}:{LOCAL_TAG} --tag={name}:{RELEASE_TAG}"
            self.host.shell(f"{self.host.name} build --network=none {options} .", context)

    def shell(self, script: str) -> str:
        """Run commands in the clone, and return what they print. All must succeed."""
        return self.host.shell(script, self.folder)

    def follow_manual(self, command: str) -> str:
        """Run a command that the manual gives, and return what it prints."""
        manual = "\n".join(page.read_text() for page in _MANUAL_PAGES)
        assert re.search(f"(^|`){re.escape(command)}($|`)", manual, re.MULTILINE)
        output = self.shell(command.replace("docker compose", COMPOSE[self.host.name]))
        if "The farm is ready" in output:
            self.summary = output[output.index("The farm is ready") :]
        return output

    def containers(self) -> dict[str, dict[str, Any]]:
        """Return what the engine says of one container of each service."""
        name = self.host.name
        items = json.loads(self.host.shell(f"{name} inspect $({name} ps --all --quiet)"))
        return {item["Config"]["Labels"]["com.docker.compose.service"]: item for item in items}

    def start_times(self) -> dict[str, str]:
        """Return when each running service was started."""
        states = {name: item["State"] for name, item in self.containers().items()}
        return {name: state["StartedAt"] for name, state in states.items() if state["Running"]}

    def services_started_since(self, start_times: dict[str, str]) -> set[str]:
        """Return the services that were started, restarted or stopped since `start_times`."""
        return {name for name, _ in self.start_times().items() ^ start_times.items()}

    def published_ports(self) -> set[tuple[str, str, str]]:
        """Return the service, address and port of all that is published."""
        return {
            (service, binding["HostIp"], binding["HostPort"])
            for service, container in self.containers().items()
            for bindings in (container["HostConfig"]["PortBindings"] or {}).values()
            for binding in bindings or ()
        }

    def run_in(self, service: str, command: str) -> str:
        return self.shell(f"{self.host.name} exec {self.containers()[service]['Id']} {command}")

    def read_log(self, service: str) -> str:
        return self.shell(f"{self.host.name} logs {self.containers()[service]['Id']} 2>&1")

    def address_of(self, service: str) -> str:
        (network,) = self.containers()[service]["NetworkSettings"]["Networks"].values()
        return str(network["IPAddress"])

    def read_variables(self, tenant: str = "default") -> dict[str, str]:
        """Return the variables that `make compose` has written for `tenant`."""
        words = shlex.split((self.state / f"tenant-{tenant}.env").read_text())
        return dict(word.split("=", 1) for word in words if word != "export")

    def client(self, tenant: str = "default") -> HttpClient:
        variables = self.read_variables(tenant)
        url, token = variables["TINYMLAAS_API_URL"], variables["TINYMLAAS_API_TOKEN"]
        return HttpClient(url, token, patience=300)

    def verify(self, job: str, pool: str, tenant: str = "default") -> str:
        """Wait for a job, check that `pool` has signed its module, and return its verdict."""
        client = self.client(tenant)
        result = client.result(job, JOB_SECONDS)
        assert result.status is JobState.DONE, (job, result.reasons)
        keyring = self.state / "secrets" / "keys" / "keyring.json"
        policy = modules.SignaturePolicy(keyring=keyring, require_sandbox=True)
        path = Path(client.fetch(job, self.folder / "fetched" / job).module)
        assert modules.verify(path, demands=policy).builder == pool_builder(pool)
        return str(result.verdict)

    def ask_prometheus(self, path: str) -> Any:
        (url,) = re.findall(r"Prometheus +(\S+)", self.summary)
        return json.loads(get(f"{url}api/v1/{path}"))["data"]

    def query(self, expression: str, label: str) -> dict[str, float]:
        series = self.ask_prometheus(f"query?query={urllib.parse.quote(expression)}")["result"]
        return {item["metric"][label]: float(item["value"][1]) for item in series}

    @property
    def home(self) -> Path:
        return self.folder / "deploy" / "compose"

    @property
    def state(self) -> Path:
        return self.home / "state"


def get(url: str, token: str = "") -> str:
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"})
    with urllib.request.urlopen(request) as response:
        return str(response.read().decode())
