"""Builds the images with Buildah in a chroot, which needs no container engine or registry."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from deploy.base_image import bootstrap_debian

_BASE = "localhost/debian"


@dataclass(frozen=True)
class Image:
    """A built image: its files, its OCI configuration, and the bytes of all its layers."""

    root: Path
    config: dict
    size: int

    @property
    def variables(self) -> dict[str, str]:
        return dict(each.split("=", 1) for each in self.config["Env"])


def output(*command: str | Path) -> str:
    ran = subprocess.run(command, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, f"{ran.stdout[-3000:]}\n{ran.stderr[-3000:]}"
    return ran.stdout.strip()


class Builder:
    """Keeps all layers in `folder`."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._mounted: list[str] = []
        folder.mkdir(parents=True, exist_ok=True)

    def _buildah(self, *arguments: str | Path) -> str:
        storage = ("--root", self._folder / "layers", "--runroot", self._folder / "run")
        return output("buildah", *storage, "--storage-driver", "overlay", *arguments)

    def base(self) -> str:
        """Return a Debian 12 by digest, made of this machine's mirror."""
        digest = self._folder / "base.digest"
        if not digest.exists():
            root = self._folder / "debian"
            bootstrap_debian(root)
            container = self._buildah("from", "scratch")
            self._buildah("copy", container, root, "/")
            self._buildah("commit", "--rm", container, _BASE)
            digest.write_text(self._buildah("images", "--format", "{{.Digest}}", _BASE))
            shutil.rmtree(root)
        return f"{_BASE}@{digest.read_text().strip()}"

    def build_named(
        self, file: Path, contexts: Mapping[str, Path], arguments: Mapping[str, str], *options: str
    ) -> str:
        """Build the Dockerfile `file` with Buildah's `options`; return the image's name."""
        name = f"localhost/{arguments['IMAGE']}"
        arguments = {**arguments, "BASE_IMAGE": self.base()}
        self._buildah(
            *("build", "--isolation", "chroot", "--layers", "--pull-never", "--tag", name),
            *(f"--build-arg={key}={value}" for key, value in arguments.items()),
            *(f"--build-context={key}={value}" for key, value in contexts.items()),
            *self._pip(),
            *options,
            *("--file", file, file.parent),
        )
        return name

    def export(
        self, layout: Path, file: Path, contexts: Mapping[str, Path], **arguments: str
    ) -> str:
        """Build the Dockerfile `file` into the OCI layout `layout`; return the image's digest."""
        name, digest = self.build_named(file, contexts, arguments), self._folder / "pushed.digest"
        target = f"oci:{layout}:{arguments['IMAGE']}"
        self._buildah("push", "--disable-compression", "--digestfile", digest, name, target)
        return digest.read_text().strip()

    def build(
        self, file: Path, contexts: Mapping[str, Path], *options: str, **arguments: str
    ) -> Image:
        """Build the Dockerfile `file` with Buildah's `options`; mount the result until `close`."""
        return self.mount(self.build_named(file, contexts, arguments, *options))

    def mount(self, name: str) -> Image:
        """Mount the image `name` until `close`."""
        facts = json.loads(self._buildah("inspect", "--type", "image", name))
        self._mounted.append(self._buildah("from", "--pull-never", name))
        return Image(
            Path(self._buildah("mount", self._mounted[-1])),
            facts["OCIv1"]["config"],
            sum(layer["size"] for layer in json.loads(facts["Manifest"])["layers"]),
        )

    def _pip(self) -> list[str]:
        """Let pip trust what it trusts on this machine, without leaving that in a layer."""
        certificates = os.environ.get("PIP_CERT")
        if not certificates:
            return []
        settings = self._folder / "pip.conf"
        settings.write_text("[global]\ncert = /run/pip.crt\ntimeout = 180\n")
        return [f"-v={certificates}:/run/pip.crt:ro", f"-v={settings}:/etc/pip.conf:ro"]

    def close(self) -> None:
        for container in self._mounted:
            self._buildah("rm", container)
