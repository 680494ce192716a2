"""Starts a whole farm with Compose, brings it up to date, or backs it up: ``make compose``.

It builds images that are missing, and makes keys and passwords, which later runs keep.
Each option is a variable of ``make compose``: docs/farm/compose.md.
"""

from __future__ import annotations

import argparse
import re
import signal
import sys
import time
import urllib.request
from collections.abc import Mapping, Sequence
from http.client import HTTPException
from pathlib import Path

from deploy.build_images import FARM_IMAGES, build_images
from deploy.compose import backup, logins, ownership, state_link, switches
from deploy.compose.project import Compose, Service, display_path, find_compose
from deploy.compose.replacement import remove_outdated
from deploy.compose.state import (
    FOLDER,
    OWNERS_SERVICE,
    TenantChanges,
    provisional_state,
    read_own_keys,
    write_programs,
    write_state,
)
from deploy.compose.summary import print_summary
from deploy.compose.withdrawn_trust import withdraw_again
from deploy.engines import ContainerEngine
from deploy.secrets import POOLS
from tinymlaas.contract.errors import Failure, TinymlaasError, UsageError
from tinymlaas.storage.backup import check_new_folder
from tinymlaas.system import files
from tinymlaas.system.settings import valid_tenant

_STATE = FOLDER / "state"
_START_SECONDS = 300
_POOL_WORKERS = re.compile(r'^tinymlaas_pool_workers\{.*?pool="([^"]+)".*\} (\S+)$', re.MULTILINE)


def main(arguments: Sequence[str] | None = None) -> int:
    """Do what the options ask for; return the process's status."""
    try:
        _run(_make_parser().parse_args(arguments))
    except TinymlaasError as error:
        for reason in error.reasons:
            print(f"error: {reason}", file=sys.stderr)
        return 2 if isinstance(error, UsageError) else 1
    except OSError as error:
        print(f"error: cannot use {error.filename or 'a file'}: {error.strerror}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    return 0


def _make_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m deploy.compose", description=__doc__)
    for option, purpose in (
        ("--tenant", "add this tenant to the present ones"),
        ("--without", "remove this tenant"),
        ("--renew", "replace this tenant's credentials"),
    ):
        parser.add_argument(option, action="append", default=[], metavar="NAME", help=purpose)
    parser.add_argument("--client-ports", metavar="on|off", help="publish RabbitMQ and S3")
    parser.add_argument("--nightly-gc", metavar="AGE|off", help="remove older work every night")
    parser.add_argument("--backup", metavar="FOLDER", help="only copy the farm into a new folder")
    parser.add_argument("--restore", metavar="FOLDER", help="start the farm from a backup")
    return parser


def _run(options: argparse.Namespace) -> None:
    changes = TenantChanges(
        added=tuple(valid_tenant(name, "--tenant") for name in options.tenant),
        removed=tuple(valid_tenant(name, "--without") for name in options.without),
        renewed=tuple(valid_tenant(name, "--renew") for name in options.renew),
    )
    variables = switches.parse_switches(options.client_ports, options.nightly_gc)
    backup_folder = _parse_folder(options.backup, "BACKUP")
    restore_folder = _parse_folder(options.restore, "RESTORE")
    if backup_folder and (restore_folder or variables or changes != TenantChanges()):
        raise UsageError("BACKUP changes nothing in the farm: run the other options by themselves")
    compose = find_compose()
    with files.lock_folder(FOLDER):  # a nightly backup may meet an operator's command
        if backup_folder:
            back_up_farm(compose, backup_folder)
        else:
            start_farm(compose, changes, variables, restore_folder)


def _parse_folder(text: str | None, variable: str) -> Path | None:
    if text is not None and not text.strip():
        raise UsageError(f"{variable} is empty: name a folder")
    return None if text is None else Path(text).expanduser().absolute()


def start_farm(
    compose: Compose,
    changes: TenantChanges,
    variables: Mapping[str, str],
    restore_folder: Path | None,
) -> None:
    """Start or update the farm, wait until each pool has a worker, and print how to use it."""
    with (
        state_link.own_state(_STATE),
        provisional_state(_STATE, backup.SETTINGS_FILES if restore_folder else ()),
    ):
        if restore_folder:
            backup.restore_files(restore_folder, _STATE)
        write_programs(_STATE)
        _provide_images(compose.engine, compose.read_services())
        mark_words = ownership.check_volumes(compose, _STATE)
        ownership.check_containers(compose)
    _remove_leftovers(compose)
    withdrawals = withdraw_again(_STATE, mark_words, changes)
    state = write_state(_STATE, withdrawals.changes)
    switches.save_variables(FOLDER / ".env", variables)
    preparation = compose.output("run", "--rm", "-T", OWNERS_SERVICE)
    ownership.mark_volumes(compose, state)
    if restore_folder:
        backup.restore_store(compose, _STATE, restore_folder)
    services = compose.read_services()
    # The scheduler reads the tenants' usage and history from the store only when it starts.
    forced = ["scheduler"] if restore_folder else []
    remove_outdated(compose, services, state, forced if _STATE.is_symlink() else services)
    if not _STATE.is_symlink():
        _move_state(compose)
    logins.reload_logins(compose, withdrawals.changes.renewed)
    compose.up()
    url = f"http://127.0.0.1:{compose.published_port('scheduler', 9100)}"
    logins.delete_broker_users(compose, state.removed_tenants)
    _await_pools(compose, url, {pool for pool in POOLS if f"worker-{pool}" in services})
    print_summary(compose, state, url, services)
    volume_warnings = re.findall("^warning: .*", preparation, re.MULTILINE)
    for warning in (*withdrawals.notes, *state.warnings, *volume_warnings):
        print(warning, file=sys.stderr)


def _move_state(compose: Compose) -> None:
    """Move a state out of the clone, where 0.8.0 has kept it, unless a container still runs."""
    if running := sorted({item.service for item in compose.containers() if item.is_running}):
        print(
            f"warning: git clean -x would delete the farm's keys; to move them out of the clone, "
            f"stop {', '.join(running)} and run this command again",
            file=sys.stderr,
        )
    else:
        state_link.move_out_of_clone(_STATE)


def back_up_farm(compose: Compose, folder: Path) -> None:
    """Copy the farm into the new `folder`. None of its containers is started or replaced."""
    check_new_folder(folder)
    state_link.restore_link(_STATE)
    if not read_own_keys(_STATE):
        raise UsageError(f"{display_path(_STATE)} has no keys: back up from the farm's own clone")
    write_programs(_STATE)
    if not ownership.read_volumes(compose):
        raise UsageError("the farm's volumes are empty, so there is nothing to back up")
    ownership.check_volumes(compose, _STATE)
    _remove_leftovers(compose)
    backup.back_up(compose, _STATE, folder)


def _provide_images(engine: ContainerEngine, services: Mapping[str, Service]) -> None:
    """Build or pull the images that are missing, while the farm still runs on its former ones."""
    ours = {name: services[name]["image"] for name in FARM_IMAGES if name in services}
    if missing := {name: image for name, image in ours.items() if not engine.has_image(image)}:
        build_images(engine, missing)
    for service in services.values():
        may_pull = "build" not in service and service.get("pull_policy") != "never"
        if may_pull and not engine.has_image(service["image"]):
            print(f"Pulling {service['image']}", flush=True)
            engine.output("pull", service["image"])


def _remove_leftovers(compose: Compose) -> None:
    """Remove the temporary containers of a run that was killed."""
    if ids := [container.id for container in compose.containers() if container.is_temporary]:
        compose.engine.succeeds("stop", *ids)
        compose.engine.succeeds("rm", "--force", *ids)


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


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that temporary containers go
    sys.exit(main())
