"""A real Podman or Docker in namespaces of its own, with the images of the tests' store of layers.

It shares no container, network or firewall rule with this machine, and has no route out.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from tests.integration.deploy.node.node import network_of, wait_for
from tests.integration.deploy.node.registry import CACHE
from tests.integration.deploy.pods import cgroup
from tests.unit.project.project import ROOT

TOOLS = ROOT / ".cache" / "container-engines"
_MAX_MEMORY_BYTES = 16 << 30
_STORAGE = """\
[storage]
driver = "overlay"
graphroot = "{root}"
runroot = "{runroot}"
[storage.options]
additionalimagestores = [{others}]
"""
# There is no systemd. A container may not raise the limits that this process has.
_PODMAN_SETTINGS = """\
[containers]
default_ulimits = []
log_driver = "k8s-file"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc"
[network]
network_backend = "netavark"
network_config_dir = "/var/lib/containers/networks"
"""
_DOCKERD = ("dockerd", "--config-file=daemon.json")


def write_storage_settings(folder: Path) -> dict[str, str]:
    """Return the variables with which Podman and Buildah use the store of layers itself."""
    settings = _STORAGE.format(root=CACHE / "layers", runroot=CACHE / "run", others="")
    (folder / "layers.conf").write_text(settings)
    return {"CONTAINERS_STORAGE_CONF": str(folder / "layers.conf"), "BUILDAH_ISOLATION": "chroot"}


@dataclass(frozen=True)
class EngineHost:
    """The namespaces in which the engine `name` runs. `holder` is the process that made them."""

    name: str
    folder: Path
    holder: int
    # What goes before a command, so that it runs in the engine's memory cgroup.
    in_group: tuple[str, ...]

    def shell(self, script: str, cwd: Path | None = None, **variables: str) -> str:
        """Run a user's commands there, and return what they print. All must succeed."""
        pids = f"--pid=/proc/{self.holder}/ns/pid_for_children"
        enter = ["nsenter", f"--target={self.holder}", "--net", "--mount", "--cgroup", pids]
        enter.append(f"--wdns={cwd or self.folder}")
        process = subprocess.run(
            [*self.in_group, *enter, "bash", "-euo", "pipefail", "-c", script],
            env={**_variables(self.name, self.folder), **variables},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )
        said = f"{script}\n{process.stdout[-3000:]}\n{process.stderr[-3000:]}"
        assert process.returncode == 0, said
        return process.stdout


@contextlib.contextmanager
def opened(name: str, folder: Path, images: Iterable[str]) -> Iterator[EngineHost]:
    """Start an engine that has `images`. The calling thread is in its network meanwhile."""
    storage = _STORAGE.format(
        root="/var/lib/containers/storage", runroot="/run/containers", others=f'"{CACHE}/layers"'
    )
    (folder / "storage.conf").write_text(storage)
    (folder / "containers.conf").write_text(_PODMAN_SETTINGS)
    (folder / "daemon.json").write_text('{"deprecated-key-path": "/var/lib/key.json"}')
    plugins = folder / ".docker" / "cli-plugins"
    plugins.mkdir(parents=True)
    (plugins / "docker-compose").symlink_to(TOOLS / "bin" / "docker-compose")
    with contextlib.ExitStack() as stack:
        in_group: tuple[str, ...] = ()
        unshare = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        if group := cgroup.make(_MAX_MEMORY_BYTES):
            stack.callback(_remove_groups, group)
            in_group = ("sh", "-ec", 'echo $$ >"$0/cgroup.procs"; exec "$@"', str(group))
            unshare.append("--cgroup")
        script = ["bash", Path(__file__).with_name("engine.sh")]
        # Leaving this context closes the script's standard input, and waits for its end.
        holder = stack.enter_context(
            subprocess.Popen(
                [*in_group, *unshare, *script, *(_DOCKERD if name == "docker" else ())],
                cwd=folder,
                env=_variables(name, folder),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
            )
        )
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"started\n"
        stack.enter_context(network_of(holder.pid))
        host = EngineHost(name, folder, holder.pid, in_group)
        if name == "docker":
            wait_for("Docker", lambda: host.shell("docker info >&2 && echo up || true"), 120)
            host.shell(f"podman save --multi-image-archive {' '.join(images)} | docker load")
        yield host


def _variables(name: str, folder: Path) -> dict[str, str]:
    docker = TOOLS / "docker" / "usr"
    path = (Path(sys.executable).parent, TOOLS / "bin", docker / "bin", docker / "sbin")
    return {
        "PATH": os.pathsep.join([*map(str, path), "/usr/sbin", "/usr/bin", "/sbin", "/bin"]),
        "HOME": str(folder),
        "ENGINE": name,
        "CONTAINERS_CONF": str(folder / "containers.conf"),
        "CONTAINERS_STORAGE_CONF": str(folder / "storage.conf"),
    }


def _remove_groups(group: Path) -> None:
    for folder, _, _ in os.walk(group, topdown=False):
        cgroup.remove(Path(folder))
