"""Checks that the files which processes need are mounted and readable."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import PurePosixPath
from typing import Any

from deploy.check.model import Finding, Overlay, Pod
from deploy.check.references import missing
from deploy.check.settings import environment_of, is_ours, module, option
from tinymlaas.farm.environment import POLICY_VARIABLE
from tinymlaas.system.settings import KEYRING_VARIABLE, SIGNER_VARIABLE

_FILES = (POLICY_VARIABLE, KEYRING_VARIABLE, SIGNER_VARIABLE)
_OF_ALL = 0o004


def check(overlay: Overlay) -> Iterator[Finding]:
    """Yield paths without a file, and Secrets that only root could read."""
    for pod in overlay.pods:
        for path, container in pod.containers():
            yield from _named(overlay, pod, path, container)
            keys = option(container, "--keys") if module(container) == "signer" else None
            volume, _ = _within(pod, container, keys or "")
            if keys and (volume.get("emptyDir") or {}).get("medium") != "Memory":
                why = f"{keys} must be an emptyDir of `medium: Memory`: no key may be on a disk"
                yield overlay.finding(pod, f"{path}.args", why)
        for volume in pod.spec.get("volumes") or ():
            yield from _readable(overlay, pod, volume)


def _named(
    overlay: Overlay, pod: Pod, path: str, container: Mapping[str, Any]
) -> Iterator[Finding]:
    """Check every path in the command, and in variables that name a file."""
    words = [*(container.get("command") or ())[1:], *(container.get("args") or ())]
    wanted = [(f"{path}.command", str(word).rpartition("=")[2]) for word in words]
    plain = environment_of(overlay, container).plain if is_ours(container) else {}
    wanted += [(f"{path}.env[{name}]", plain[name]) for name in _FILES if plain.get(name)]
    for field, place in wanted:
        volume, key = _within(pod, container, place)
        config = volume.get("configMap") or {}
        secret = volume.get("secret") or {}
        why = None
        if key and config:
            why = missing(overlay, "ConfigMap", config.get("name", "?"), key)
        elif key and secret:
            why = missing(overlay, "Secret", secret.get("secretName", "?"), key)
        elif not volume and place.startswith("/"):
            why = f"there is no volume at {place}"
        if why:
            yield overlay.finding(pod, field, why)


def _within(pod: Pod, container: Mapping[str, Any], place: str) -> tuple[Mapping[str, Any], str]:
    """Return the volume that contains `place`, and the path in it; an empty one if none does."""
    volumes = {each.get("name"): each for each in pod.spec.get("volumes") or ()}
    for mount in container.get("volumeMounts") or ():
        at = PurePosixPath(mount.get("mountPath", "/"))
        if "subPath" not in mount and PurePosixPath(place).is_relative_to(at):
            key = str(PurePosixPath(place).relative_to(at))
            claimed = {"name": mount.get("name")}
            return volumes.get(mount.get("name"), claimed), "" if key == "." else key
    return {}, ""


def _readable(overlay: Overlay, pod: Pod, volume: Mapping[str, Any]) -> Iterator[Finding]:
    mode = (volume.get("secret") or {}).get("defaultMode", _OF_ALL)
    group = (pod.spec.get("securityContext") or {}).get("fsGroup")
    if not mode & _OF_ALL and group is None and not overlay.assigns_users:
        why = f"only root could read volumes[{volume.get('name')}]: set an fsGroup"
        yield overlay.finding(pod, "securityContext.fsGroup", why)
