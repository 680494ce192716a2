"""A real Podman or Docker in namespaces of its own, with the images of the tests' store of layers.

It shares no container, network or firewall rule with this machine, and has no route out.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import subprocess
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path

from tests.integration.deploy.node.node import wait_for
from tests.integration.deploy.node.registry import CACHE
from tests.integration.deploy.pods import cgroup
from tests.support.deploy.namespaces import network_of
from tests.support.project.project import ROOT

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
_PODMAN_UNIT = Path("/lib/systemd/system/podman-restart.service")
_DOCKERD = ("dockerd", "--config-file=daemon.json")


def write_storage_settings(folder: Path) -> dict[str, str]:
    """Return the variables with which Podman and Buildah use the store of layers itself."""
    settings = _STORAGE.format(root=CACHE / "layers", runroot=CACHE / "run", others="")
    (folder / "layers.conf").write_text(settings)
    return {"CONTAINERS_STORAGE_CONF": str(folder / "layers.conf"), "BUILDAH_ISOLATION": "chroot"}


class EngineHost:
    """A machine with the engine `name`. Its disk is `folder`, and outlasts a reboot."""

    def __init__(self, name: str, folder: Path, group: Path | None) -> None:
        self.name = name
        self.folder = folder
        # The variables of the user's shell.
        self.variables = _variables(name, folder)
        self._group = group
        self._power = contextlib.ExitStack()
        self._holder = 0  # the process that has made the namespaces

    def boot(self) -> None:
        """Start the machine. The calling thread is in its network until `power_off`."""
        unshare = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        if self._group:
            unshare.append("--cgroup")
        script = ["bash", Path(__file__).with_name("engine.sh")]
        # Leaving this context closes the script's standard input, and waits for its end.
        holder = self._power.enter_context(
            subprocess.Popen(
                [*self._in_group, *unshare, *script, *(_DOCKERD if self.name == "docker" else ())],
                cwd=self.folder,
                env=_variables(self.name, self.folder),
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
            )
        )
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"started\n"
        self._holder = holder.pid
        self._power.enter_context(network_of(Path(f"/proc/{holder.pid}/ns/net")))
        if self.name == "docker":
            wait_for("Docker", lambda: self.run("docker info").returncode == 0, 120)
        else:
            self.shell(_read_podmans_boot_command())

    def power_off(self) -> None:
        """Kill all processes of the machine at once."""
        self._power.close()

    def run(self, script: str, cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
        """Run a user's commands on the machine."""
        pids = f"--pid=/proc/{self._holder}/ns/pid_for_children"
        enter = ["nsenter", f"--target={self._holder}", "--net", "--mount", "--cgroup", pids]
        enter.append(f"--wdns={cwd or self.folder}")
        return subprocess.run(
            [*self._in_group, *enter, "bash", "-euo", "pipefail", "-c", script],
            env=self.variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
        )

    def shell(self, script: str, cwd: Path | None = None) -> str:
        """Run a user's commands, and return what they print. All must succeed."""
        process = self.run(script, cwd)
        output = f"{script}\n{process.stdout[-3000:]}\n{process.stderr[-3000:]}"
        assert process.returncode == 0, output
        return process.stdout

    def use_proxy(self, url: str) -> None:
        """Name a company's proxy, as each engine's manual says, for the containers made later."""
        proxies = {"default": {"httpProxy": url, "httpsProxy": url, "noProxy": ".example.com"}}
        (self.folder / ".docker" / "config.json").write_text(json.dumps({"proxies": proxies}))
        self.variables |= {"http_proxy": url, "https_proxy": url, "no_proxy": ".example.com"}

    @property
    def _in_group(self) -> tuple[str, ...]:
        """What goes before a command, so that it runs in the engine's memory cgroup."""
        script = 'echo $$ >"$0/cgroup.procs"; exec "$@"'
        return ("sh", "-ec", script, str(self._group)) if self._group else ()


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
        if group := cgroup.make(_MAX_MEMORY_BYTES):
            stack.callback(_remove_groups, group)
        host = EngineHost(name, folder, group)
        stack.callback(host.power_off)
        host.boot()
        if name == "docker":
            host.shell(f"podman save --multi-image-archive {' '.join(images)} | docker load")
        yield host


def _read_podmans_boot_command() -> str:
    """Return what systemd would run at boot, from the unit in Podman's package."""
    (command,) = re.findall(r"^ExecStart=(.*)", _PODMAN_UNIT.read_text(), re.MULTILINE)
    return f"LOGGING=; {command}"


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
