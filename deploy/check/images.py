"""Checks how pods name their images."""

from __future__ import annotations

import re
from collections.abc import Iterator

from deploy.check.model import Finding, Object, Overlay, Pod
from deploy.set_images import UNSET

HOW = "python -m deploy.set_images --overlay "
_DIGEST = re.compile(r"@sha256:[0-9a-f]{64}$")


def check(overlay: Overlay) -> Iterator[Finding]:
    """Yield images that are not pinned, and public registries in an air-gapped overlay.

    A digest of zeros passes: it is the placeholder for a digest that is not known yet (`unset`).
    """
    registries = set()
    for what, field, image in named(overlay):
        registries.add(image.partition("/")[0] if "/" in image else "docker.io")
        if overlay.pinned and not _DIGEST.search(image):
            why = f"{image} has no digest: {HOW}{overlay.name}"
            yield overlay.finding(what, field, why)
        elif not _DIGEST.search(image):
            tag = image.rpartition("/")[2].partition(":")[2]
            if tag in {"", "latest"}:
                yield overlay.finding(what, field, f"{image} needs a tag other than latest")
    if overlay.closed and (len(registries) > 1 or registries & {"docker.io", "quay.io", "ghcr.io"}):
        why = f"use the internal registry only, not {', '.join(sorted(registries))}"
        yield overlay.finding("images", "image", why)


def unset(overlay: Overlay) -> int:
    """Return how many images have a digest of zeros, which stands for one that is not known yet."""
    return len({image for _, _, image in named(overlay) if image.endswith(UNSET)})


def named(overlay: Overlay) -> Iterator[tuple[Pod | Object, str, str]]:
    """Yield every image, with the object and the field that name it."""
    for pod in overlay.pods:
        for path, container in pod.containers():
            yield pod, f"{path}.image", str(container.get("image", ""))
    for cluster in overlay.of("RabbitmqCluster"):
        yield cluster, "spec.image", str((cluster.get("spec") or {}).get("image", ""))
