"""All pods of an overlay on one node, with the secrets that an operator makes for them."""

from __future__ import annotations

import contextlib
import re
import subprocess
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.integration.deploy.pods.manifests import (
    Cluster,
    Object,
    Pod,
    chosen,
    flows,
    loaded,
    rendered,
)
from tests.integration.deploy.pods.network import Network, in_url
from tests.integration.deploy.pods.pods import InImage, Node, RunningPod
from tests.support.project.project import ROOT
from tinymlaas import Client

TENANT = "acme"
# What the image of RabbitMQ runs; all else our manifests say. Its idle threads would spin before
# they sleep, on a machine with few cores for all these pods.
_CALM = {"RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "+sbwt none +sbwtdcpu none +sbwtdio none"}
COMMANDS = {
    "rabbitmq": (
        ["/usr/lib/rabbitmq/bin/rabbitmq-server"],
        {"HOME": "/var/lib/rabbitmq", "ERL_CRASH_DUMP_BYTES": "0", **_CALM},
    )
}


@dataclass
class Farm:
    """Pods that run, by the name of their owner."""

    cluster: Cluster
    node: Node
    pods: dict[str, RunningPod]

    def one_more(self, name: str) -> RunningPod:
        """Start one more pod of an owner, as a rollout or an autoscaler does."""
        pod = next(each for each in self.cluster.pods() if each.name == name)
        number = sum(each.pod.name == name for each in self.pods.values()) + 1
        more = RunningPod(pod, self.node, f"{name}-{number}")
        self.pods[more.name] = more
        self._link(more)
        more.start()
        return more

    def _link(self, more: RunningPod) -> None:
        kinds: list[Pod] = list({each.pod.name: each.pod for each in self.pods.values()}.values())
        for source, target in flows(kinds, self.cluster):
            if more.pod.name == source:
                self.node.network.link(more.name, target)

    def hand_out_keyring(self, folder: Path) -> Path:
        """Write the farm's present keyring into a client's folder, and return the file."""
        keyring = folder / "keyring.json"
        keyring.write_text(self.cluster.data("ConfigMap", "keyring")["keyring.json"])
        return keyring

    @contextlib.contextmanager
    def client(self, folder: Path, **more: str) -> Iterator[Client]:
        """Return the tenant's client on the node, which trusts the farm's keyring."""
        keyring = self.hand_out_keyring(folder)
        with pytest.MonkeyPatch.context() as patch:
            for name, value in (self.variables(f"tenant-{TENANT}") | more).items():
                patch.setenv(name, value)
            patch.setenv("TINYMLAAS_KEYRING", str(keyring))
            patch.setenv("TINYMLAAS_KEYS", str(folder / "keys"))
            patch.setenv("TINYMLAAS_TENANT", TENANT)
            with Client() as made:
                yield made

    def variables(self, role: str) -> dict[str, str]:
        """Return what a client of that role needs, to reach the farm from the node."""
        secret, settings = self.cluster.data("Secret", role), self.settings
        return {
            "TINYMLAAS_AMQP_URL": self._resolved(secret["amqp-url"]),
            "TINYMLAAS_S3_ENDPOINT": self._resolved(settings["TINYMLAAS_S3_ENDPOINT"]),
            "TINYMLAAS_S3_BUCKET": settings["TINYMLAAS_S3_BUCKET"],
            "TINYMLAAS_QUEUE_PREFIX": settings["TINYMLAAS_QUEUE_PREFIX"],
            "AWS_DEFAULT_REGION": settings["AWS_DEFAULT_REGION"],
            "AWS_ACCESS_KEY_ID": secret["s3-access-key-id"],
            "AWS_SECRET_ACCESS_KEY": secret["s3-secret-access-key"],
        }

    def _resolved(self, url: str) -> str:
        """Return `url` with an address for the name of a service, as the node has no such names."""
        host = urlsplit(url).hostname or ""
        return re.sub(rf"(//|@){re.escape(host)}\b", rf"\g<1>{in_url(self.node.hosts[host])}", url)

    @property
    def settings(self) -> dict[str, str]:
        """What all processes of the farm are told."""
        maps = self.cluster.of("ConfigMap")
        return next(
            dict(m["data"]) for m in maps if m["metadata"]["name"].partition("-")[0] == "farm"
        )


@contextlib.contextmanager
def opened(
    folder: Path,
    overlay: Path,
    only: frozenset[str] | None = None,
    in_image: InImage | None = None,
    *,
    checkout: Path = ROOT,
    network: Network | None = None,
    more: Sequence[Object] = (),
    added_pools: Sequence[str] = (),
) -> Iterator[Farm]:
    """Start all pods of `overlay`, or `only` some, and wait until all are ready.

    The Secrets are those that `checkout` makes, and `more`.
    """
    made = secrets(folder / "secrets", checkout, added_pools)
    cluster = Cluster([*rendered(overlay), *made, *more])
    network = network or Network()
    node = Node(folder, network, commands=COMMANDS, in_image=in_image)
    farm = Farm(cluster, node, {})
    pods = [pod for pod in cluster.pods() if only is None or pod.name in only]
    with network.enter_node():
        farm.pods |= {pod.name: RunningPod(pod, node) for pod in pods}
        for source, target in flows(pods, cluster):
            network.link(source, target)
        node.hosts |= _services(farm)
        stateful = [each for each in farm.pods.values() if each.pod.owner["kind"] == "StatefulSet"]
        try:
            _start(stateful)
            _start([each for each in farm.pods.values() if each not in stateful])
            yield farm
        finally:
            for running in farm.pods.values():
                running.kill()


def _start(pods: Sequence[RunningPod]) -> None:
    """Start pods beside one another, and wait until all are ready."""

    def start(running: RunningPod) -> None:
        running.start()
        running.await_probe(running.main, "startupProbe")
        running.await_probe(running.main, "readinessProbe")

    with ThreadPoolExecutor(len(pods)) as kubelets:
        list(kubelets.map(start, pods))


def secrets(
    folder: Path, checkout: Path, added_pools: Sequence[str] = ()
) -> list[dict[str, object]]:
    """Make what the farm keeps secret, as docs/farm/kubernetes-install.md tells an operator to."""
    command = [sys.executable, "-m", "deploy.secrets", "--out", str(folder), "--tenant", TENANT]
    command += [f"--add-pool={name}" for name in added_pools]
    subprocess.run(command, cwd=checkout, check=True, capture_output=True)
    return loaded(folder / "secrets.yaml")


def _services(farm: Farm) -> dict[str, str]:
    """Return the address of each Service that has a pod here, by all of its names."""
    found = {}
    for service in farm.cluster.of("Service"):
        name, space = service["metadata"]["name"], service["metadata"]["namespace"]
        selector = {"matchLabels": service["spec"]["selector"]}
        for running in farm.pods.values():
            if chosen(selector, running.pod.labels):
                for domain in ("", f".{space}", f".{space}.svc", f".{space}.svc.cluster.local"):
                    found[f"{name}{domain}"] = running.address
    return found
