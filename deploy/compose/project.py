"""Runs Docker Compose or podman-compose on the farm's Compose file, and finds its containers."""

from __future__ import annotations

import contextlib
import json
import os
import re
import secrets
import shlex
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

from deploy.compose.state import FOLDER
from deploy.engines import DOCKER, PODMAN, ContainerEngine, capture, find_engine, succeeds
from tinymlaas.contract.errors import Failure, UsageError

Service = dict[str, Any]

_MIN_PODMAN_COMPOSE = (1, 5)
_TEMPORARY_PREFIX = "tinymlaas-temporary-"
_TEMPORARY_STOP_SECONDS = 60


@dataclass(frozen=True)
class Container:
    """A container of the Compose project."""

    id: str
    name: str
    service: str
    # The engine's word: created, running, exited and so on.
    status: str
    image_id: str
    # The folder of the Compose file from which the container was created.
    folder: str

    @property
    def is_running(self) -> bool:
        """Whether the container's process runs."""
        return self.status == "running"

    @property
    def is_temporary(self) -> bool:
        """Whether `Compose.temporary_container` has started it."""
        return self.name.startswith(_TEMPORARY_PREFIX)


@dataclass(frozen=True)
class Compose:
    """The command that runs Compose files on an engine."""

    engine: ContainerEngine
    command: tuple[str, ...]

    def output(self, *arguments: str) -> str:
        """Run a command of Compose, and return what it prints; see `capture`."""
        return capture([*self.command, *arguments], FOLDER)

    def up(self) -> None:
        """Create the containers that are missing, and start all.

        Raises:
            Failure: Compose has failed.
        """
        # After a change to any service, podman-compose would otherwise replace all containers.
        options = ["--detach", *(["--no-recreate"] if self.engine.name == PODMAN else [])]
        process = subprocess.run([*self.command, "up", *options], cwd=FOLDER, check=False)
        # podman-compose reports success although a container could not start.
        if process.returncode or any(item.status == "created" for item in self.containers()):
            raise Failure(f"'{shlex.join(self.command)} up' failed; its reason is above")

    def read_services(self) -> dict[str, Service]:
        """Return the services, with the user's variables and ``compose.override.yaml``."""
        return dict(yaml.safe_load(self.output("config"))["services"])

    def containers(self) -> list[Container]:
        """Return the project's containers, including stopped ones and those of other clones."""
        options = ["--all"] if self.engine.name == DOCKER else []
        ids = self.output("ps", "--quiet", *options).split()
        descriptions = json.loads(self.engine.output("inspect", *ids)) if ids else []
        return [_parse_container(description) for description in descriptions]

    def find_running(self, service: str) -> Container | None:
        """Return a running container of `service`, if there is one."""
        running = (container for container in self.containers() if container.is_running)
        return next((container for container in running if container.service == service), None)

    @contextlib.contextmanager
    def temporary_container(
        self, service: str, options: Sequence[str] = (), **variables: str
    ) -> Iterator[str]:
        """Run one more container of `service` until the context ends, and yield its name.

        `options` are those of ``compose run``, and `variables` those of the Compose file.
        """
        name = _TEMPORARY_PREFIX + secrets.token_hex(4)
        command = [*self.command, "run", "--rm", "--detach", "--no-deps", "-T", f"--name={name}"]
        try:
            capture([*command, *options, service], FOLDER, variables)
            yield name
        finally:
            self.engine.succeeds("stop", "-t", str(_TEMPORARY_STOP_SECONDS), name)
            self.engine.succeeds("rm", "--force", name)

    def published_port(self, service: str, port: int) -> int:
        """Return the port on this machine for a port of a running service."""
        return int(self.output("port", service, str(port)).rpartition(":")[2])

    def hint(self, arguments: str) -> str:
        """Return a command line of Compose for the user."""
        return f"(cd {display_path(FOLDER)} && {shlex.join(self.command)} {arguments})"


def find_compose() -> Compose:
    """Return the Compose of the engine that works on this machine.

    Raises:
        UsageError: there is no engine, or its Compose is missing or too old.
    """
    engine = find_engine((DOCKER, PODMAN))
    if engine.name == PODMAN:
        # Docker's Compose sends a seccomp profile's text, which Podman's API takes for a path.
        if _podman_compose_version() < _MIN_PODMAN_COMPOSE:
            raise UsageError(
                "Podman needs podman-compose {}.{} or later here: ".format(*_MIN_PODMAN_COMPOSE)
                + "pipx install podman-compose"
            )
        return Compose(engine, ("podman-compose",))
    if not succeeds([DOCKER, "compose", "version"]):
        raise UsageError("Docker needs its plugin compose here: install it")
    return Compose(engine, (DOCKER, "compose"))


def display_path(path: Path) -> str:
    """Return `path` as a word for the user's shell."""
    is_inside = path.is_relative_to(Path.cwd())
    return shlex.quote(os.path.relpath(path) if is_inside else str(path))


def _podman_compose_version() -> tuple[int, ...]:
    """Return its major and minor version, or nothing if it is not installed."""
    text = capture(["podman-compose", "version"]) if shutil.which("podman-compose") else ""
    match = re.search(r"podman-composer? version:? +(\d+)\.(\d+)", text)
    return tuple(map(int, match.groups())) if match else ()


def _parse_container(description: dict[str, Any]) -> Container:
    labels = description["Config"]["Labels"]
    return Container(
        id=description["Id"],
        name=description["Name"].removeprefix("/"),
        service=labels["com.docker.compose.service"],
        status=description["State"]["Status"],
        image_id=description["Image"],
        folder=labels.get("com.docker.compose.project.working_dir", ""),
    )
