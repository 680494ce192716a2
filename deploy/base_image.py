"""Finds the Debian 12 that our images are built on: in a registry, or from Debian's packages."""

from __future__ import annotations

import os
import re
import shutil
import tempfile
from pathlib import Path

from deploy.engines import BUILDAH, DOCKER, ContainerEngine, capture
from tinymlaas.contract.errors import Failure, UsageError

BOOTSTRAP = "debootstrap"
OFFICIAL_IMAGE = "docker.io/library/debian:12-slim"
_BOOTSTRAPPED_IMAGE = "localhost/tinymlaas/debian:12"
# As in the official image, apt keeps neither packages nor caches in a layer.
_APT_SETTINGS = """\
DPkg::Post-Invoke { "rm -f /var/cache/apt/archives/*.deb"; };
Dir::Cache::pkgcache ""; Dir::Cache::srcpkgcache "";
"""


def find_base_image(engine: ContainerEngine, choice: str) -> str:
    """Return the base image by its digest. `choice` is an image, `BOOTSTRAP`, or empty.

    Without a choice it is the official image, or a bootstrapped one if that cannot be pulled.

    Raises:
        UsageError: it can be neither pulled nor made.
    """
    if "@sha256:" in choice:
        return choice
    if choice == BOOTSTRAP:
        return _bootstrapped_image(engine)
    image = choice or OFFICIAL_IMAGE
    if not engine.has_image(image):
        try:
            engine.output("pull", image)
        except Failure as error:
            if choice or _why_cannot_bootstrap(engine):
                raise UsageError(
                    str(error),
                    f"set BASE_IMAGE to Debian 12 in a registry that you reach, or to {BOOTSTRAP}",
                ) from error
            print(f"note: {error}\nnote: the base is made by {BOOTSTRAP} instead", flush=True)
            return _bootstrapped_image(engine)
    return engine.name_by_digest(image)


def bootstrap_debian(root: Path) -> None:
    """Install a minimal Debian 12 into the new folder `root`, from this machine's mirror."""
    sources = ""
    if shutil.which("apt-get"):
        # Other vendors' repositories may end in /debian too.
        sources = capture(["apt-get", "indextargets", "--format", "$(REPO_URI)", "Origin: Debian"])
    mirrors = re.findall(r"^\S+/debian/?$", sources, re.MULTILINE)
    capture([BOOTSTRAP, "--variant=minbase", "bookworm", root, *mirrors[:1]])
    capture(["find", root / "var/cache/apt", root / "var/lib/apt", "-type", "f", "-delete"])
    (root / "etc/dpkg/dpkg.cfg.d/speed").write_text("force-unsafe-io\n")
    (root / "etc/apt/apt.conf.d/clean").write_text(_APT_SETTINGS)


def _bootstrapped_image(engine: ContainerEngine) -> str:
    if not engine.has_image(_BOOTSTRAPPED_IMAGE):
        if reason := _why_cannot_bootstrap(engine):
            raise UsageError(f"BASE_IMAGE={BOOTSTRAP} {reason}")
        with tempfile.TemporaryDirectory() as folder:
            bootstrap_debian(Path(folder, "root"))
            Path(folder, "Dockerfile").write_text("FROM scratch\nCOPY root /\n")
            engine.output("build", "--tag", _BOOTSTRAPPED_IMAGE, folder)
    return engine.name_by_digest(_BOOTSTRAPPED_IMAGE)


def _why_cannot_bootstrap(engine: ContainerEngine) -> str | None:
    if engine.name == DOCKER:
        return f"needs podman or {BUILDAH}, since Docker gives its own images no digest"
    if not shutil.which(BOOTSTRAP) or os.geteuid() != 0:
        return f"needs root and the package {BOOTSTRAP}"
    return None
