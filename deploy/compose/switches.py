"""Turns the optional services on and off, by variables in the Compose project's ``.env``.

A service that is off has no replica. A profile would not do: podman-compose reads none from
``.env``, so that its own ``down`` would leave the service running.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path

from deploy.compose.project import Service
from tinymlaas.contract import quantities
from tinymlaas.contract.errors import UsageError
from tinymlaas.storage.retention import MIN_RETENTION
from tinymlaas.system import files

GATEWAY_VARIABLE = "GATEWAY_REPLICAS"
_GC_VARIABLE = "STORE_GC_REPLICAS"
_GC_AGE_VARIABLE = "STORE_GC_AGE"
ON = "on"
OFF = "off"


def parse_switches(client_ports: str | None, nightly_gc: str | None) -> dict[str, str]:
    """Return the variables for these options. An option that is None stays as it is.

    Raises:
        UsageError: an option has another value than the manual allows.
    """
    variables = {}
    if client_ports is not None:
        if client_ports.lower() not in (ON, OFF):
            raise UsageError(f"CLIENT_PORTS={client_ports[:80]}: write {ON} or {OFF}")
        variables[GATEWAY_VARIABLE] = "1" if client_ports.lower() == ON else "0"
    if nightly_gc is not None and nightly_gc.lower() == OFF:
        variables[_GC_VARIABLE] = "0"
    elif nightly_gc is not None:
        if quantities.parse(quantities.parse_age, nightly_gc, "NIGHTLY_GC") < MIN_RETENTION:
            raise UsageError(f"NIGHTLY_GC={nightly_gc}: write an age of at least 1h, or {OFF}")
        variables[_GC_VARIABLE] = "1"
        variables[_GC_AGE_VARIABLE] = "".join(nightly_gc.split())
    return variables


def save_variables(path: Path, variables: Mapping[str, str]) -> None:
    """Set `variables` in the ``.env`` file at `path`, and keep its other lines."""
    if not variables:
        return
    assignment = re.compile(rf"\s*(export\s+)?({'|'.join(variables)})\s*=".encode())
    lines = path.read_bytes().splitlines() if path.exists() else []
    lines = [line for line in lines if not assignment.match(line)]
    lines += [f"{name}={value}".encode() for name, value in variables.items()]
    target = path.resolve()  # the file may be a link into the operator's own repository
    files.replace(target, b"\n".join(lines) + b"\n", target.parent)


def is_switched_on(services: Mapping[str, Service], name: str) -> bool:
    """Return whether the service `name` is among `services`, and has a replica."""
    return name in services and int(services[name].get("deploy", {}).get("replicas", 1)) > 0
