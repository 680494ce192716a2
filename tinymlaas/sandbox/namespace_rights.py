"""Finds why this machine has no sandbox, how to allow one, and how to do without."""

from __future__ import annotations

import os
import shutil
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.contract.errors import NotInstalled
from tinymlaas.system.sandbox_choice import WAY_ON

CONTAINER_PROFILE = Path(__file__).with_name("container_seccomp.json")
_USE_FARM = "or compile on a farm: set TINYMLAAS_API_TOKEN, and add --farm URL"
_CONTAINER_OPTIONS = (
    f"copy {CONTAINER_PROFILE} to the host, and start the container with --security-opt "
    f"seccomp={CONTAINER_PROFILE.name} --security-opt apparmor=unconfined (on Kubernetes: "
    "deploy/node/README.md)"
)
# The AppArmor profile that lets bubblewrap make user namespaces, and the path it applies to.
_PROFILE = "bwrap-userns-restrict"
_LOADED = f"/etc/apparmor.d/{_PROFILE}"
_OFFERED = f"/usr/share/apparmor/extra-profiles/{_PROFILE}"  # by the package apparmor-profiles
_PROFILED = "/usr/bin/bwrap"
# The sysctls that forbid user namespaces when they are 0, each with the value to advise.
_SWITCHES = {"kernel.unprivileged_userns_clone": 1, "user.max_user_namespaces": 15000}
_CONTAINERS = (".dockerenv", "run/.containerenv", "run/secrets/kubernetes.io")


@dataclass(frozen=True)
class NamespaceObstacle:
    """Why this machine forbids user namespaces, and a `command` that fixes it, if there is one."""

    cause: str
    command: str | None = None

    def __str__(self) -> str:
        return f"{self.cause}: {self.command}" if self.command else self.cause


def no_sandbox_error(reason: str = "", remedy: str | None = None) -> NotInstalled:
    """Return the error for a machine without a sandbox, with remedies that need no root first."""
    lack = f"there is no sandbox: {reason}" if reason else "there is no sandbox"
    repair = ": ".join(filter(None, ("or make the sandbox work", reason, remedy)))
    reasons = (f"there is no sandbox: {WAY_ON}", _USE_FARM, repair)
    return NotInstalled(
        lack, remedy=remedy, alternatives=(_USE_FARM, f"or, {WAY_ON}"), reasons=reasons
    )


def diagnose_obstacle(root: Path = Path("/")) -> NamespaceObstacle:
    """Return the likeliest reason why bubblewrap has failed on the system at `root`."""
    if any((root / name).exists() for name in _CONTAINERS):
        return NamespaceObstacle(f"a container needs our seccomp profile: {_CONTAINER_OPTIONS}")
    for name, value in _SWITCHES.items():
        if _read_sysctl(root, name) == "0":
            file = f"/etc/sysctl.d/99-{name.partition('.')[2]}.conf"
            allow = f"echo {name}={value} > {file} && sysctl -p {file}"
            return NamespaceObstacle(f"{name} is 0", f"sudo sh -c '{allow}'")
    if _read_sysctl(root, "kernel.apparmor_restrict_unprivileged_userns") == "1":
        return _apparmor_obstacle(root)
    # Not every container runtime leaves a file by which it is known.
    return NamespaceObstacle(
        "allow user namespaces here (docs/concepts/security-model.md#requirements); if this is a "
        "container, " + _CONTAINER_OPTIONS
    )


def _apparmor_obstacle(root: Path) -> NamespaceObstacle:
    cause = "AppArmor allows user namespaces only to programs with a profile"
    bwrap_path = shutil.which("bwrap")
    if bwrap_path and os.path.realpath(bwrap_path) != _PROFILED and (root / _PROFILED[1:]).exists():
        return NamespaceObstacle(
            f"{cause}, and {bwrap_path} has none: put {_PROFILED} before it on PATH"
        )
    steps = [f"apparmor_parser -r {_LOADED}"]
    if not (root / _LOADED[1:]).exists():
        install = "apt-get update && apt-get install -y apparmor-profiles"
        steps[:0] = [install, f"cp {_OFFERED} {_LOADED}"]
    return NamespaceObstacle(
        f"{cause}; load bubblewrap's profile", f"sudo sh -c '{' && '.join(steps)}'"
    )


def _read_sysctl(root: Path, name: str) -> str | None:
    try:
        return Path(root, "proc/sys", *name.split(".")).read_text(encoding="ascii").strip()
    except OSError:
        return None
