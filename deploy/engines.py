"""Runs the command line of a container engine: Docker, Podman or Buildah."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.contract.errors import Failure, UsageError

DOCKER = "docker"
PODMAN = "podman"
BUILDAH = "buildah"
ENGINE_VARIABLE = "ENGINE"


@dataclass(frozen=True)
class ContainerEngine:
    """An engine, by the name of its program."""

    name: str

    def output(self, *arguments: str | Path) -> str:
        """Run a command of the engine, and return what it prints; see `capture`."""
        return capture([self.name, *arguments])

    def succeeds(self, *arguments: str | Path) -> bool:
        """Run a command of the engine silently, and return whether it has succeeded."""
        return succeeds([self.name, *arguments])

    def has_image(self, image: str) -> bool:
        """Return whether `image` is in the engine's own store."""
        return self.succeeds("inspect", "--type", "image", image)

    def name_by_digest(self, image: str) -> str:
        """Return ``REPOSITORY@sha256:…`` for an image in the engine's store.

        Raises:
            UsageError: it has no digest. Docker's images get one only from a registry.
        """
        description = json.loads(self.output("inspect", "--type", "image", image))
        if self.name == BUILDAH:
            repository = description["FromImage"].rpartition(":")[0]
            return f"{repository}@{description['FromImageDigest']}"
        if not description[0].get("RepoDigests"):
            raise UsageError(f"{image} has no digest: name an image that came from a registry")
        return str(description[0]["RepoDigests"][0])

    def run_in_image(self, image: str, program: str, *arguments: str) -> str:
        """Run a program in a new container of `image`, and return what it prints."""
        if self.name != BUILDAH:
            options = ("--rm", "--pull=never", "--network=none", f"--entrypoint={program}")
            return self.output("run", *options, image, *arguments)
        container = self.output("from", "--pull-never", image)
        try:
            return self.output("run", container, "--", program, *arguments)
        finally:
            self.output("rm", container)


def find_engine(names: Sequence[str] = (DOCKER, PODMAN, BUILDAH)) -> ContainerEngine:
    """Return the engine that ``ENGINE`` names, or else the first of `names` that works.

    Raises:
        UsageError: none works; the message has the reason for each.
    """
    if choice := os.environ.get(ENGINE_VARIABLE):
        if choice not in names:
            raise UsageError(f"{ENGINE_VARIABLE}={choice}: write one of {', '.join(names)}")
        names = [choice]
    reasons = []
    for name in names:
        if not shutil.which(name):
            reasons.append(f"{name} is not installed")
        elif not succeeds([name, "info"]):
            reasons.append(f"'{name} info' fails")
        elif name == DOCKER and "podman" in capture([name, "--version"]).lower():
            return ContainerEngine(PODMAN)  # the package podman-docker answers to both names
        else:
            return ContainerEngine(name)
    raise UsageError(f"no container engine works ({'; '.join(reasons)}): install or start one")


def succeeds(command: Sequence[str | Path]) -> bool:
    """Run `command` silently, and return whether it has succeeded."""
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def capture(
    command: Sequence[str | Path],
    folder: Path | None = None,
    variables: Mapping[str, str] | None = None,
) -> str:
    """Run `command` in `folder`, with more environment `variables`, and return what it prints.

    Raises:
        Failure: it has failed; the message has its last line.
    """
    process = subprocess.run(
        command,
        cwd=folder,
        env={**os.environ, **(variables or {})},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
    if process.returncode:
        last_line = (process.stderr or process.stdout).strip().rpartition("\n")[2]
        raise Failure(f"'{' '.join(map(str, command[:3]))} …' failed: {last_line}")
    return process.stdout.strip()
