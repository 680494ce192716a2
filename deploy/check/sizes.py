"""Checks that every container requests the resources it needs, and has limits."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from deploy.check.model import Finding, Overlay, Pod, quantity
from deploy.check.settings import environment_of, module, option
from tinymlaas.contract.job.pool_messages import PREPARE_POOL
from tinymlaas.farm.environment import MEMORY_VARIABLE

_KINDS = ("cpu", "memory", "ephemeral-storage")
# Memory of a worker besides the job: its processes, and the libraries that it has imported.
# TensorFlow's are the largest, and the pool prepare has even more.
BESIDES_THE_JOB = 1.5 * (1 << 30)
# Memory that QEMU needs to simulate a Cortex-M55 board (mps3-an547), whatever the module. With
# 3 GiB it ends at once without a message.
FOR_A_SIMULATOR = 4 * (1 << 30)


def check(overlay: Overlay) -> Iterator[Finding]:
    """Yield requests, limits and sizes of volumes that are missing or contradict each other."""
    for pod in overlay.pods:
        for path, container in pod.containers():
            yield from _container(overlay, pod, path, container)
        yield from _volumes(overlay, pod)


def _container(
    overlay: Overlay, pod: Pod, path: str, container: Mapping[str, Any]
) -> Iterator[Finding]:
    resources = container.get("resources") or {}
    for kind in _KINDS:
        asked, most = ((resources.get(part) or {}).get(kind) for part in ("requests", "limits"))
        for part, value in (("requests", asked), ("limits", most)):
            if value is None:
                why = "is missing"
                yield overlay.finding(pod, f"{path}.resources.{part}.{kind}", why)
        if asked is not None and most is not None and _amount(asked) > _amount(most):
            why = f"requests {asked}, above its limit of {most}"
            yield overlay.finding(pod, f"{path}.resources.requests.{kind}", why)
    yield from _job(overlay, pod, path, container)


def _job(overlay: Overlay, pod: Pod, path: str, container: Mapping[str, Any]) -> Iterator[Finding]:
    job = environment_of(overlay, container).plain.get(MEMORY_VARIABLE)
    most = ((container.get("resources") or {}).get("limits") or {}).get("memory")
    if module(container) == "workers" and job is None:
        why = f"{MEMORY_VARIABLE} is missing: a job may then take more than the container"
        yield overlay.finding(pod, f"{path}.env", why)
    amount = 0.0 if job is None else _amount(job.removesuffix("B"))
    if job is not None and _simulates(container) and amount < FOR_A_SIMULATOR:
        why = f"{MEMORY_VARIABLE}={job} is too little for QEMU's Cortex-M55 boards: 4GiB at least"
        yield overlay.finding(pod, f"{path}.env", why)
    if job is None or most is None:
        return
    needed = amount + BESIDES_THE_JOB
    if _amount(most) < needed:
        why = (
            f"{most} is less than {MEMORY_VARIABLE}={job} and 1.5Gi for the worker itself: "
            "the kernel would kill jobs before they reach their limit"
        )
        yield overlay.finding(pod, f"{path}.resources.limits.memory", why)


def _simulates(container: Mapping[str, Any]) -> bool:
    """Return whether the container runs modules, as all compilers' workers do."""
    return module(container) == "workers" and option(container, "--pool") != PREPARE_POOL


def _volumes(overlay: Overlay, pod: Pod) -> Iterator[Finding]:
    total = 0.0
    for volume in pod.spec.get("volumes") or ():
        if "emptyDir" not in volume:
            continue
        field = f"volumes[{volume.get('name')}].emptyDir.sizeLimit"
        directory = volume["emptyDir"] or {}
        if "sizeLimit" not in directory:
            yield overlay.finding(pod, field, "is missing: one pod could fill the node's disk")
        elif directory.get("medium") != "Memory":
            total += _amount(directory["sizeLimit"])
    limits = [(c.get("resources") or {}).get("limits") or {} for _, c in pod.containers()]
    most = sum(_amount(each.get("ephemeral-storage", 0)) for each in limits)
    if total > most:
        why = f"emptyDirs may hold {total / 2**20:.0f} MiB, all containers {most / 2**20:.0f} MiB"
        yield overlay.finding(pod, "resources.limits.ephemeral-storage", why)


def _amount(text: Any) -> float:
    """Return the number, or 0 for a malformed quantity, which `schemas` reports."""
    try:
        return quantity(text)
    except ValueError:
        return 0.0
