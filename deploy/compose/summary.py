"""Writes the files of variables for a running farm's clients, and prints how to use the farm."""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

from deploy.compose.project import Compose, Service, display_path
from deploy.compose.state import (
    AMQP_PORT,
    FOLDER,
    GATEWAY_SERVICE,
    GC_SERVICE,
    S3_PORT,
    ComposeState,
)
from deploy.compose.switches import is_switched_on
from deploy.engines import PODMAN, succeeds

_EXAMPLE = FOLDER.parent.parent / "examples" / "digits" / "digits_int8.tflite"
_RESTART_UNIT = "podman-restart.service"


def print_summary(
    compose: Compose, state: ComposeState, url: str, services: Mapping[str, Service]
) -> None:
    """Write the clients' files for the farm whose API is at `url`, and print its addresses."""
    ports = {}
    if is_switched_on(services, GATEWAY_SERVICE):
        ports = {
            port: compose.published_port(GATEWAY_SERVICE, port) for port in (AMQP_PORT, S3_PORT)
        }
    paths = [display_path(path) for path in state.write_client_files(url, ports)]
    lines = ["", "The farm is ready.", f"  status page  {url}/  token: {state.status_token}"]
    if "prometheus" in services:
        lines.append(
            f"  Prometheus   http://127.0.0.1:{compose.published_port('prometheus', 9090)}/"
        )
    if "grafana" in services:
        address = f"http://127.0.0.1:{compose.published_port('grafana', 3000)}/"
        lines.append(f"  Grafana      {address}  user: admin, password: {state.grafana_password}")
    lines.append(f"  HTTP API     {url}/v1  tokens: {', '.join(paths)}")
    if ports:
        lines.append(f"  RabbitMQ     amqp://127.0.0.1:{ports[AMQP_PORT]}")
        lines.append(f"  S3           http://127.0.0.1:{ports[S3_PORT]}")
    if is_switched_on(services, GC_SERVICE):
        age = services[GC_SERVICE]["command"][-1]
        lines.append(f"  Work that is older than {age} is removed every night.")
    program = display_path(Path(sys.executable).with_name("tinymlaas"))
    lines += [
        "",
        "Send a first job:",
        f"  . {paths[0]}",
        f"  {program} compile {display_path(_EXAMPLE)} --board nucleo-l4r5zi",
        "",
        "Stop the farm, and keep its data:",
        f"  {compose.hint('down --timeout 20')}",
        *_describe_start_at_boot(compose),
    ]
    print(*lines, sep="\n")


def _describe_start_at_boot(compose: Compose) -> Iterator[str]:
    """Yield the command that makes Podman start the farm at boot, if that is still needed."""
    if compose.engine.name != PODMAN or not shutil.which("systemctl"):
        return
    is_root = os.geteuid() == 0
    systemctl = ["systemctl"] if is_root else ["systemctl", "--user"]
    if not succeeds([*systemctl, "is-enabled", _RESTART_UNIT]):
        yield ""
        yield "Podman will not start the farm after a reboot, until you run:"
        linger = "" if is_root else " && loginctl enable-linger"
        yield f"  {' '.join(systemctl)} enable {_RESTART_UNIT}{linger}"
