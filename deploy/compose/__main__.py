"""Starts a whole farm with Compose, and prints its addresses and a first job: ``make compose``.

It builds images that are missing, and makes keys and passwords, which later runs keep.
"""

from __future__ import annotations

import argparse
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
import urllib.request
from collections.abc import Container, Sequence
from dataclasses import dataclass
from http.client import HTTPException
from pathlib import Path
from typing import Any

import yaml

from deploy.build_images import FARM_IMAGES, build_images
from deploy.compose.state import FOLDER, OWNERS_SERVICE, ComposeState, write_state
from deploy.engines import DOCKER, PODMAN, ContainerEngine, capture, find_engine, succeeds
from deploy.secrets import POOLS
from tinymlaas.contract.errors import Failure, TinymlaasError, UsageError
from tinymlaas.settings import valid_tenant

_START_SECONDS = 300
_MIN_PODMAN_COMPOSE = (1, 5)
_EXAMPLE = FOLDER.parent.parent / "examples" / "digits" / "digits_int8.tflite"
_POOL_WORKERS = re.compile(r'^tinymlaas_pool_workers\{.*?pool="([^"]+)".*\} (\S+)$', re.MULTILINE)


@dataclass(frozen=True)
class Compose:
    """The command that runs Compose files on an engine."""

    engine: ContainerEngine
    command: tuple[str, ...]

    def up(self, *, recreate: bool) -> None:
        """Start all services, and with `recreate` also replace those that run.

        Raises:
            Failure: Compose has failed.
        """
        capture([*self.command, "run", "--rm", "-T", OWNERS_SERVICE], FOLDER)
        options = ["--detach", *(["--force-recreate"] if recreate else [])]
        process = subprocess.run([*self.command, "up", *options], cwd=FOLDER, check=False)
        # podman-compose reports success although a container could not start.
        ours = f"--filter=label=com.docker.compose.project.working_dir={FOLDER}"
        if process.returncode or self.engine.output("ps", "-aq", ours, "--filter=status=created"):
            raise Failure(f"'{shlex.join(self.command)} up' failed; its reason is above")

    def read_services(self) -> dict[str, dict[str, Any]]:
        """Return the services, with the user's variables and ``compose.override.yaml``."""
        return dict(yaml.safe_load(capture([*self.command, "config"], FOLDER))["services"])

    def published_url(self, service: str, port: int) -> str:
        """Return the address on this machine of a running service's port."""
        address = capture([*self.command, "port", service, str(port)], FOLDER)
        return f"http://127.0.0.1:{address.rpartition(':')[2]}"

    def hint(self, arguments: str) -> str:
        """Return a command line of Compose for the user."""
        return f"(cd {_display(FOLDER)} && {shlex.join(self.command)} {arguments})"


def main(arguments: Sequence[str] | None = None) -> int:
    """Start the farm, or bring a running one up to date; return the process's status."""
    parser = argparse.ArgumentParser(prog="python -m deploy.compose", description=__doc__)
    parser.add_argument(
        "--tenant", action="append", default=[], metavar="NAME", help="besides the present ones"
    )
    options = parser.parse_args(arguments)
    try:
        start_farm([valid_tenant(name, "--tenant") for name in options.tenant])
    except TinymlaasError as error:
        for reason in error.reasons:
            print(f"error: {reason}", file=sys.stderr)
        return 2 if isinstance(error, UsageError) else 1
    except KeyboardInterrupt:
        return 130
    return 0


def start_farm(tenants: Sequence[str]) -> None:
    """Start the farm, wait until each pool has a worker, and print how to use it."""
    engine = find_engine((DOCKER, PODMAN))
    compose = _find_compose(engine)
    state = write_state(FOLDER / "state", tenants)
    services = compose.read_services()
    images = {name: services[name]["image"] for name in FARM_IMAGES if name in services}
    if missing := {name: image for name, image in images.items() if not engine.has_image(image)}:
        build_images(engine, missing)
    # Compose notices no change in a mounted file, and podman-compose none in an image either.
    image_ids = engine.output("image", "inspect", "--format={{.Id}}", *images.values())
    version = state.checksum + image_ids
    started = state.folder / "started"
    compose.up(recreate=started.exists() and started.read_text(encoding="utf-8") != version)
    started.write_text(version, encoding="utf-8")
    url = compose.published_url("scheduler", 9100)
    _await_pools(compose, url, {pool for pool in POOLS if f"worker-{pool}" in services})
    _print_summary(compose, state, url, services)


def _find_compose(engine: ContainerEngine) -> Compose:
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


def _podman_compose_version() -> tuple[int, ...]:
    """Return its major and minor version, or nothing if it is not installed."""
    text = capture(["podman-compose", "version"]) if shutil.which("podman-compose") else ""
    match = re.search(r"podman-composer? version:? +(\d+)\.(\d+)", text)
    return tuple(map(int, match.groups())) if match else ()


def _await_pools(compose: Compose, url: str, pools: set[str]) -> None:
    print("Waiting until each pool has a worker", flush=True)
    deadline = time.monotonic() + _START_SECONDS
    while (ready := _pools_with_workers(url)) is None or pools - ready:
        if time.monotonic() > deadline:
            service = "scheduler" if ready is None else f"worker-{min(pools - ready)}"
            raise Failure(
                f"{service} has not started within {_START_SECONDS} s; for the reason, run "
                + compose.hint(f"logs {service}")
            )
        time.sleep(2)


def _pools_with_workers(url: str) -> set[str] | None:
    """Return the pools that have a worker, or None if the scheduler does not answer."""
    without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with without_proxy.open(f"{url}/metrics", timeout=10) as response:
            metrics = response.read().decode()
    except (OSError, HTTPException):
        return None
    return {pool for pool, count in _POOL_WORKERS.findall(metrics) if float(count)}


def _print_summary(
    compose: Compose, state: ComposeState, url: str, services: Container[str]
) -> None:
    lines = ["", "The farm is ready.", f"  status page  {url}/  token: {state.status_token}"]
    if "prometheus" in services:
        lines.append(f"  Prometheus   {compose.published_url('prometheus', 9090)}/")
    if "grafana" in services:
        login = f"user: admin, password: {state.grafana_password}"
        lines.append(f"  Grafana      {compose.published_url('grafana', 3000)}/  {login}")
    paths = [_display(state.write_client_variables(tenant, url)) for tenant in state.api_tokens]
    program = _display(Path(sys.executable).with_name("tinymlaas"))
    lines += [
        f"  HTTP API     {url}/v1  tokens: {', '.join(paths)}",
        "",
        "Send a first job:",
        f"  . {paths[0]}",
        f"  {program} compile {_display(_EXAMPLE)} --board nucleo-l4r5zi",
        "",
        "Stop the farm, and keep its data:",
        f"  {compose.hint('down')}",
    ]
    print(*lines, sep="\n")


def _display(path: Path) -> str:
    """Return `path` as a word for the user's shell."""
    inside = path.is_relative_to(Path.cwd())
    return shlex.quote(os.path.relpath(path) if inside else str(path))


if __name__ == "__main__":
    sys.exit(main())
