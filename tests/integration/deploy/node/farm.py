"""A farm on the node, installed and operated by the commands of docs/farm/kubernetes-install.md."""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import re
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from tests.integration.deploy.node.node import Node, wait_for

# Today's pages, and that of the releases up to 0.8.0.
_MANUAL_PAGES = (
    "docs/farm/kubernetes-install.md",
    "docs/farm/tenants.md",
    Path("docs", "kubernetes.md"),
)
_PUBLISHED_CHART = "oci://ghcr.io/OWNER/REPOSITORY/charts/tinymlaas"
_VENDORS_POOLS = ("tflm", "cmsis-nn")  # they have images only if the user names source trees
# All else that differs from the manual: the default requests add up to more processors than a small
# machine has.
_VALUES = """
scheduler: &small {resources: {requests: {cpu: 50m, memory: 256Mi}}}
workers: *small
rabbitmq: *small
seaweedfs: *small
"""


@dataclass(frozen=True)
class Version:
    """A checkout, and the references of the images that were built from it."""

    checkout: Path
    images: Mapping[str, str]


@dataclass
class Farm:
    """An administrator's view of a farm. `folder` is their working directory."""

    node: Node
    folder: Path
    version: Version
    began: float = field(default_factory=time.monotonic)

    def say(self, text: str) -> None:
        """Print a line of the test's record."""
        print(f"[{time.monotonic() - self.began:4.0f} s] {text}", flush=True)

    def shell(self, script: str) -> str:
        """Run commands as if in the version's checkout."""
        return self.node.shell(script, self.folder, PYTHONPATH=str(self.version.checkout))

    def use(self, version: Version) -> None:
        """Change to another checkout, and make its chart as docs/farm/container-images.md says."""
        self.version = version
        for name in ("deploy", "pyproject.toml"):
            (self.folder / name).unlink(missing_ok=True)
            (self.folder / name).symlink_to(version.checkout / name)
        ours = {name: image for name, image in version.images.items() if name != "pause"}
        images = " ".join(f"--image {name}={image}" for name, image in ours.items())
        self.shell(f"rm -rf out/chart; python -m deploy.chart {images}")

    def follow(self, heading: str, options: str = "") -> str:
        """Run the first block of commands under a heading of the version's manual.

        `options` are appended to the last command.
        """
        paths = (self.version.checkout / name for name in _MANUAL_PAGES)
        page = "\n".join(path.read_text() for path in paths if path.exists())
        found = re.search(rf"^#+ {re.escape(heading)}\n.*?^```\n(.*?)\n```", page, re.M | re.S)
        assert found, f"the manual has no commands under {heading}"
        script = f"{found[1].replace(_PUBLISHED_CHART, 'out/chart')} {options}"
        for line in script.splitlines():
            self.say(f"$ {line}")
        return self.shell(script)

    def await_rollouts(self) -> None:
        """Wait until every pod is of the current revision and ready, and the former are gone."""
        self.shell("kubectl -n tinymlaas rollout status statefulset,deployment --timeout 15m")
        wait_for("former pods to end", lambda: not any(map(_is_ending, self._pods())), pause=3)

    def _pods(self) -> list[dict]:
        return self.node.get("pods -n tinymlaas")["items"]

    def restarts(self) -> dict[str, int]:
        """Return how often containers were restarted, for the pods in which any was."""
        counts = {
            pod["metadata"]["name"]: sum(
                each["restartCount"]
                for kind in ("initContainerStatuses", "containerStatuses")
                for each in pod["status"].get(kind, ())
            )
            for pod in self._pods()
        }
        return {name: count for name, count in counts.items() if count}

    def pod_that_is(self, state: str, owner: str) -> str:
        """Wait for a pod of the Deployment `owner` whose /readyz says `state`; return its name."""
        addresses = {
            pod["metadata"]["name"]: pod["status"].get("podIP")
            for pod in self._pods()
            if pod["metadata"]["name"].startswith(f"{owner}-") and not _is_ending(pod)
        }

        def matching() -> list[str]:
            pages = {name: page(at, "/readyz") for name, at in addresses.items() if at}
            return [name for name, text in pages.items() if text and text.startswith(state)]

        return wait_for(f"a pod of {owner} to be {state}", matching, pause=0.1)[0]

    @property
    def address(self) -> str:
        """The address of the Service `scheduler`."""
        return self.node.get("service/scheduler -n tinymlaas")["spec"]["clusterIP"]

    def secret(self, tenant: str) -> dict[str, str]:
        """Return a tenant's credentials."""
        data = self.node.get(f"secret/tenant-{tenant} -n tinymlaas")["data"]
        return {name: base64.b64decode(value).decode() for name, value in data.items()}

    def token(self, tenant: str) -> str:
        """Return a tenant's token for the HTTP API."""
        return self.secret(tenant)["api-token"]

    def pod_address(self, name: str) -> str:
        """Return the address of a pod; the test cannot resolve the cluster's names."""
        return self.node.get(f"pod/{name} -n tinymlaas")["status"]["podIP"]


def page(address: str, path: str) -> str | None:
    """Return the text of a page of a scheduler or worker; None if the request fails."""
    status, text = get(address, path)
    return text if status else None


def get(address: str, path: str, token: str = "") -> tuple[int, str]:
    """Return status and text of the answer to one request; 0 and the error if there is none."""
    with contextlib.closing(http.client.HTTPConnection(address, 9100, timeout=30)) as connection:
        try:
            connection.request("GET", path, headers={"Authorization": f"Bearer {token}"})
            answer = connection.getresponse()
            return answer.status, answer.read().decode(errors="replace").strip()
        except (OSError, http.client.HTTPException) as error:
            return 0, repr(error)


def _is_ending(pod: dict) -> bool:
    return "deletionTimestamp" in pod["metadata"]


def install(farm: Farm, values: str = "") -> None:
    """Install the farm as its manual says, and wait until all pods are ready."""
    for server in ("broker", "store"):
        farm.node.add_volume(f"{server}-{time.monotonic_ns()}")
    farm.use(farm.version)
    absent = (
        each for each in _VENDORS_POOLS if f"tinymlaas/worker-{each}" not in farm.version.images
    )
    pools = json.dumps({each: {"enabled": False} for each in absent})
    (farm.folder / "small.yaml").write_text(f"pools: {pools}{_VALUES}{values}")
    farm.follow("Create the secrets")
    farm.follow("Deploy", "-f small.yaml")
    # `rollout status` gives up after ten minutes without a new pod (progressDeadlineSeconds), and
    # a busy machine can take longer to unpack the images, which the kubelet does one at a time.
    available = "'jsonpath={.status.availableReplicas}'"
    farm.shell(f"kubectl -n tinymlaas wait deployment --all --for {available} --timeout 30m")
    farm.await_rollouts()
    farm.say("all pods are ready")


@contextlib.contextmanager
def installed(node: Node, folder: Path, version: Version, values: str = "") -> Iterator[Farm]:
    """Install a farm, and remove it afterwards."""
    farm = Farm(node, folder, version)
    try:
        install(farm, values)
        yield farm
    except BaseException:
        print(node.report())
        raise
    finally:
        farm.shell("helm uninstall tinymlaas -n tinymlaas --ignore-not-found")
        farm.shell("kubectl delete pods --all -n tinymlaas --now")
        farm.shell("kubectl delete namespace tinymlaas --ignore-not-found --timeout 5m")
