"""Removes the containers that are out of date, so that ``compose up`` creates them anew.

Compose cannot do this itself. It notices no change in a mounted file. And podman-compose stops all
containers at once after any change, so that a worker waits for a store that is already gone.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from graphlib import TopologicalSorter
from pathlib import Path

from deploy.compose.project import Compose, Container, Service
from deploy.compose.state import FOLDER, ComposeState
from deploy.engines import ContainerEngine
from tinymlaas.system import files

# The file in `state/` that has, for each service, the checksum with which it was last started.
STARTED_FILE = "started"
_DEFAULT_STOP_SECONDS = 10
_UNIT_SECONDS = {"h": 3600, "m": 60, "s": 1}


def remove_outdated(
    compose: Compose,
    services: Mapping[str, Service],
    state: ComposeState,
    forced: Collection[str] = (),
) -> None:
    """Remove the containers whose settings, files or image have changed, and those of `forced`.

    The services that depend on a changed one are removed too, and earlier. So a worker finishes
    its task while its signer, the broker and the store still run.

    Raises:
        Failure: the engine has failed.
    """
    path = state.folder / STARTED_FILE
    checksums = {name: _checksum(services[name], state.checksums.get(name)) for name in services}
    former_checksums = _read_checksums(path)
    containers = [item for item in compose.containers() if item.service in services]
    image_ids = _read_image_ids(compose.engine, services)
    changed = {
        container.service
        for container in containers
        if former_checksums.get(container.service) != checksums[container.service]
        or container.image_id != image_ids.get(container.service, container.image_id)
        or Path(container.folder).resolve() != FOLDER.resolve()
    }
    for stage in plan_stops(services, {*changed, *forced}):
        seconds = max(_stop_seconds(services[name]) for name in stage)
        _remove(compose.engine, [item for item in containers if item.service in stage], seconds)
    files.replace(path, json.dumps(checksums, indent=1).encode(), state.folder)


def plan_stops(services: Mapping[str, Service], changed: Collection[str]) -> Iterator[set[str]]:
    """Yield the `changed` services and all that depend on them, in groups that stop together."""
    dependencies = {name: set(service.get("depends_on", ())) for name, service in services.items()}
    outdated = set(changed)
    for name in TopologicalSorter(dependencies).static_order():
        if dependencies.get(name, set()) & outdated:
            outdated.add(name)
    while outdated:
        stage = outdated.difference(*(dependencies[name] for name in outdated))
        yield stage
        outdated -= stage


def _remove(engine: ContainerEngine, containers: Sequence[Container], seconds: int) -> None:
    if running := sorted({item.service for item in containers if item.is_running}):
        print(f"Replacing {', '.join(running)}; they have {seconds} s to finish", flush=True)
    if ids := [container.id for container in containers]:
        engine.output("stop", "-t", str(seconds), *ids)
        engine.output("rm", *ids)


def _checksum(service: Service, files_checksum: str | None) -> str:
    content = json.dumps([service, files_checksum], sort_keys=True, default=str)
    return hashlib.sha256(content.encode()).hexdigest()


def _read_checksums(path: Path) -> dict[str, str]:
    try:
        return dict(json.loads(path.read_bytes()))
    except (FileNotFoundError, ValueError, TypeError):  # 0.6.0 wrote one checksum for all services
        return {}


def _read_image_ids(engine: ContainerEngine, services: Mapping[str, Service]) -> dict[str, str]:
    """Return the id of each service's image, unless Compose builds that image itself."""
    images = {
        name: service["image"] for name, service in services.items() if "build" not in service
    }
    ids = engine.output("image", "inspect", "--format={{.Id}}", *images.values()).split()
    return dict(zip(images, ids, strict=True))


def _stop_seconds(service: Service) -> int:
    """Return a service's ``stop_grace_period``, which Docker's Compose prints like ``13m0s``."""
    parts = re.findall(r"(\d+)([hms])(?!s)", str(service.get("stop_grace_period", "")))
    return sum(int(count) * _UNIT_SECONDS[unit] for count, unit in parts) or _DEFAULT_STOP_SECONDS
