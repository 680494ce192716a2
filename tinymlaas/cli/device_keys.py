"""The commands `tinymlaas devices keys` and `tinymlaas devices trust`."""

from __future__ import annotations

from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tinymlaas.cli.arguments import JsonOption
from tinymlaas.cli.fleet_options import open_fleet
from tinymlaas.cli.output import Output
from tinymlaas.contract.errors import StoreError, UsageError, VerificationError

if TYPE_CHECKING:
    from tinymlaas.contract.fleets.device_keys import DeviceKeys, FleetKeys, KeyGroup


def keys(as_json: JsonOption = False) -> None:
    """Show which keys the devices trust, and which still wait for a key list."""
    output = Output(as_json)
    with open_fleet(output) as fleet:
        fleet_keys = fleet.keys()
    _show_fleet_keys(output, fleet_keys, as_json)


def trust(
    key: Annotated[
        list[str] | None,
        typer.Option(
            "--key",
            metavar="KEY",
            help="A key's name, fingerprint or public file; repeatable. Default: the same as "
            "before, after your rotations and revocations.",
        ),
    ] = None,
    former_root: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE.key",
            readable=False,
            help="After you replace the root key: the one that devices still trust.",
        ),
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """Send the devices a signed list of the keys that may sign the images they install."""
    output = Output(as_json)
    with open_fleet(output) as fleet:
        fleet_keys = fleet.trust(key or (), former_root=former_root)
    _show_fleet_keys(output, fleet_keys, as_json)


def format_trusted_keys(reported: DeviceKeys | None) -> str:
    """Format a device's trusted keys and root key as one line; None means it reports none."""
    if reported is None:
        return "not reported; only a new firmware can change its trusted keys"
    changed_by = (
        f"root {reported.root}" if reported.root else "only a new firmware can change these keys"
    )
    return f"{' '.join(reported.keys)}; {changed_by}"


def _show_fleet_keys(output: Output, fleet_keys: FleetKeys, as_json: bool) -> None:
    """Print the latest key list, and a row for each group of devices that trust the same keys."""
    from tinymlaas.client.fleet.fleet_keys import stored_key_lists

    if as_json:
        output.json(fleet_keys)
        return
    revoked_keys, warnings = _find_key_problems(fleet_keys)
    rows = [_format_group_row(group, revoked_keys) for group in fleet_keys.groups]
    rows = rows or [("devices", "none has registered", "", "")]
    # This runs once for the latest key list, or not at all if there is none.
    for latest in (key_list.content for key_list in stored_key_lists(fleet_keys)[-1:]):
        revoked = f"revokes {' '.join(latest.revoked)}" if latest.revoked else ""
        rows.insert(0, ("latest list", format_trusted_keys(latest.reported_keys), revoked, ""))
    output.columns(rows)
    output.notices(warnings)


def _find_key_problems(fleet_keys: FleetKeys) -> tuple[set[str], list[str]]:
    """Return the revoked keys that devices still trust, and warnings about outdated key lists."""
    from tinymlaas.client.fleet.fleet_keys import outdated_key_warnings, revoked_but_trusted
    from tinymlaas.module.signing.image_keys import ImageKeys
    from tinymlaas.system.settings import from_environment

    try:
        local_keys = ImageKeys(from_environment(), [])
    except (StoreError, UsageError, VerificationError) as error:
        return set(), [f"the devices' keys were not compared with your keyring: {error}"]
    return revoked_but_trusted(fleet_keys, local_keys), outdated_key_warnings(
        fleet_keys, local_keys, datetime.now(UTC)
    )


def _format_group_row(group: KeyGroup, revoked: set[str]) -> tuple[str, str, str, str]:
    count = "1 device" if group.devices == 1 else f"{group.devices:,} devices"
    ellipsis = ", …" if group.devices > len(group.examples) else ""
    states = ["waiting for a list"] if group.waiting else []
    if bad := [key_id for key_id in (group.keys.keys if group.keys else ()) if key_id in revoked]:
        states.insert(0, f"trusting revoked {' '.join(bad)}")
    state = "; ".join(states)
    return count, format_trusted_keys(group.keys), state, ", ".join(group.examples) + ellipsis
