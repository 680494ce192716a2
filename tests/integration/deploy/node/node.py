"""A real one-node Kubernetes: API server, controllers, kubelet, containerd, kube-proxy and CoreDNS.

It runs in namespaces of its own, as users that have no rights on this machine. It can therefore
write only to its folder, and it has no route out. It has no cgroups, so it enforces no limit on
memory or processor time, and its network plugin does not enforce NetworkPolicies.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

from tests.integration.deploy.node import registry
from tests.support.deploy.namespaces import network_of
from tests.support.project.project import ROOT

TOOLS = ROOT / ".cache" / "node-tools"
SECONDS = 900.0  # for one job on the node
_FIRST_ID = 300_000  # the user and group of this machine that is the node's root
# The tools are mounted into the node's folder first, since its users may not be able to enter the
# checkout. That mount is in a namespace of its own as well.
_START = """
mount --bind -o ro "$1" tools
exec nsenter --user --target "$2" unshare --net --mount --pid --ipc --uts --fork --kill-child \
    --mount-proc bash node.sh "$3"
"""
T = TypeVar("T")


def wait_for(what: str, ask: Callable[[], T], seconds: float = 600.0, pause: float = 1.0) -> T:
    """Return the first true answer of `ask`."""
    deadline = time.monotonic() + seconds
    while not (answer := ask()):
        assert time.monotonic() < deadline, f"waited {seconds:.0f} s for {what}"
        time.sleep(pause)
    return answer


@dataclass(frozen=True)
class Node:
    """A running node, for a thread that is in its network."""

    folder: Path

    def shell(self, script: str, cwd: Path | None = None, **variables: str) -> str:
        """Run an administrator's commands, and return what they print. All must succeed."""
        environment = {
            "PATH": f"{TOOLS}/bin:{Path(sys.executable).parent}:/usr/bin:/bin",
            "HOME": str(self.folder / "administrator"),
            "KUBECONFIG": str(self.folder / "kubeconfig"),
            **variables,
        }
        ran = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", script],
            cwd=cwd or self.folder,
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        assert ran.returncode == 0, f"{script}\n{ran.stdout[-3000:]}\n{ran.stderr[-3000:]}"
        return ran.stdout

    def get(self, arguments: str) -> Any:
        """Return what `kubectl get ARGUMENTS` finds."""
        return json.loads(self.shell(f"kubectl get {arguments} -o json"))

    def add_volume(self, name: str) -> None:
        """Offer an empty PersistentVolume, as a cluster's provisioner would."""
        path = self.folder / "lib" / name
        path.mkdir()
        os.chown(path, _FIRST_ID, _FIRST_ID)
        anywhere = {"matchExpressions": [{"key": "kubernetes.io/os", "operator": "Exists"}]}
        spec = {
            "capacity": {"storage": "20Gi"},
            "accessModes": ["ReadWriteOnce"],
            "local": {"path": f"/var/lib/{name}"},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
        }
        volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}}
        self.shell('kubectl create -f - <<<"$VOLUME"', VOLUME=json.dumps({**volume, "spec": spec}))

    def report(self) -> str:
        """Return the pods, the warnings and the ends of all logs, to explain a failure."""
        logs = [*self.folder.glob("log/*.log"), *self.folder.glob("log/pods/*/*/*.log")]
        ends = [f"== {log}\n{log.read_text(errors='replace')[-2000:]}" for log in sorted(logs)]
        state = "kubectl get pods -A || true; kubectl events -A --types Warning || true"
        return "\n".join([*ends, self.shell(state)])


@contextlib.contextmanager
def opened(folder: Path, pause_image: str) -> Iterator[Node]:
    """Start a node in the empty `folder`. The calling thread is in its network meanwhile."""
    (folder / "tools").mkdir()
    shutil.copy(Path(__file__).with_name("node.sh"), folder)
    os.chown(folder, _FIRST_ID, _FIRST_ID)
    folder.chmod(0o711)
    with contextlib.ExitStack() as stack:
        users = stack.enter_context(_user_namespace())
        log = stack.enter_context((folder / "node.log").open("w"))
        # Leaving this context closes the node's standard input, and waits for its end.
        started = stack.enter_context(
            subprocess.Popen(
                ["unshare", "--mount", "sh", "-ec", _START, "sh", TOOLS, str(users), pause_image],
                cwd=folder,
                env={"PATH": "/usr/sbin:/usr/bin:/sbin:/bin"},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
            )
        )
        assert started.stdout is not None
        assert started.stdout.readline() == b"started\n", (folder / "node.log").read_text()
        stack.enter_context(network_of(Path(f"/proc/{started.pid}/ns/net")))
        stack.enter_context(registry.serving())
        node = Node(folder)
        node.shell("kubectl wait node/node --for create --timeout 5m")
        node.shell("kubectl wait node/node --for condition=Ready --timeout 5m")
        yield node


@contextlib.contextmanager
def _user_namespace() -> Iterator[int]:
    """Return a process in a new user namespace. `unshare` itself maps ids only with newuidmap."""
    command = ["unshare", "--user", "sh", "-c", "echo; read -r _"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout is not None
        assert holder.stdout.readline(), "this machine allows no user namespaces"
        for name in ("uid_map", "gid_map"):
            Path(f"/proc/{holder.pid}/{name}").write_text(f"0 {_FIRST_ID} 65536")
        yield holder.pid
