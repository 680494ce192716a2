"""The commands `tinymlaas devices …`."""

from __future__ import annotations

import shlex
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tinymlaas.cli import device_keys
from tinymlaas.cli.arguments import JsonOption
from tinymlaas.cli.fleet_options import ToOption, open_fleet, parse_share, split_pairs
from tinymlaas.cli.output import Output
from tinymlaas.cli.rollout_view import show_field_counters
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.fleets.devices import FLASH_OVERLAP
from tinymlaas.contract.fleets.field import FieldReport
from tinymlaas.system.host import require_linux
from tinymlaas.system.inputs import read_input

if TYPE_CHECKING:
    from tinymlaas.contract.fleets.devices import DeviceStatus

app = typer.Typer(
    help="Manage devices that are updated over the air.", no_args_is_help=True, add_completion=False
)

Names = Annotated[list[str], typer.Argument(metavar="NAME…", help="The devices' endpoint names.")]
LabelOption = Annotated[
    list[str] | None,
    typer.Option(
        "--label", metavar="NAME=VALUE", help="A label that rollouts can select by; repeatable."
    ),
]

_TABLE_BYTES = 64 << 20


@app.callback()
def devices() -> None:
    """Manage devices that take modules over the air, or simulate some."""


@app.command("list")
def list_devices(
    to: ToOption = None,
    limit: Annotated[
        int | None, typer.Option(min=1, metavar="N", help="List one page of up to N devices.")
    ] = None,
    after: Annotated[
        str | None, typer.Option(metavar="NAME", help="Begin after this device.")
    ] = None,
    as_json: JsonOption = False,
) -> None:
    """List the devices, and the module that each runs."""
    output = Output(as_json)
    with open_fleet(output) as fleet:
        page = fleet.devices(split_pairs(to, "--to"), after=after, limit=limit)
        # A page may have no matching device although later pages have some.
        while page.next and not page.devices:
            page = fleet.devices(split_pairs(to, "--to"), after=page.next, limit=limit)
    if as_json:
        output.json(page)
    elif page.devices:
        output.columns(
            (
                d.facts.name,
                _status(d),
                d.facts.board or d.facts.model,
                _module(d),
                _format_labels(d),
            )
            for d in page.devices
        )
        if page.next:
            output.notices([f"there may be more: add --after {shlex.quote(page.next)}"])
    else:
        output.line("no device matches" if to or after else "no device has registered")


@app.command("show")
def show(name: Annotated[str, typer.Argument(metavar="NAME")], as_json: JsonOption = False) -> None:
    """Show what a device reports about itself."""
    output = Output(as_json)
    with open_fleet(output) as fleet:
        device = fleet.device(name)
    if as_json:
        output.json(device)
        return
    # A device that has not reported its core has told us nothing, so its defaults are hidden.
    reported = device.facts.model_dump(mode="json", exclude_defaults=not device.facts.core)
    lines = {fact: str(value) for fact, value in reported.items() if value is not None}
    # Several facts say why the device gave up a version; they share one line, and the last wins.
    if fault := lines.pop("module_fault", None):
        lines["gave up"] = f"version {lines.pop('fault_version', 0)}: {fault}"
    for fact, reason in (
        ("revoked_version", "its key was revoked"),
        ("other_code_version", "its weights do not match the firmware's code"),
        ("superseded_version", "the weights in a new firmware have replaced it"),
    ):
        if version := lines.pop(fact, None):
            lines["gave up"] = f"version {version}: {reason}"
            lines.pop("fault_version", None)
    lines["flash_overlap"] = FLASH_OVERLAP if device.facts.flash_overlap else ""
    if device.facts.runs_linked_weights:
        lines["version"] += " (the linked weights)"
    lines["code"] = lines.pop("code_id", "")
    lines["linked"] = lines.pop("linked_id", "")
    if lines.pop("trusted_keys", None):
        lines["keys"] = device_keys.format_trusted_keys(device.facts.trusted_keys)
    lines["interface"] = lines.pop("module_interface", "")
    lines["scales"] = lines.pop("module_scales", "")
    if lines.pop("scaled_tensors", None):
        lines["scales"] += (
            f" (its firmware follows {_tensors_in_mask(device.facts.scaled_tensors)})"
        )
        lines["scales"] = lines["scales"].strip()
    lines |= {"labels": _format_labels(device), "state": _status(device)}
    if device.seen:
        lines["seen"] = f"{datetime.fromtimestamp(device.seen, UTC):%Y-%m-%d %H:%M:%S} UTC"
    if (registration := device.registration) is not None and registration.relayed:
        lines["address"] = "none: a gateway relays its reports"
    elif registration is not None:
        way = "DTLS" if registration.secure else "plain CoAP"
        if registration.queue_mode:
            way += ", queue mode"
        lines["address"] = f"{registration.address[0]} port {registration.address[1]}, {way}"
    output.facts((label, text) for label, text in lines.items() if text)
    if device.counters is not None:
        linked = device.facts.runs_linked_weights
        show_field_counters(
            output, [FieldReport(**dict(device.counters), devices=1, linked=linked)]
        )


def _tensors_in_mask(mask: int) -> str:
    """Describe `DeviceFacts.scaled_tensors`, whose bit 30 also stands for all later tensors."""
    if mask >> 30:
        return "all"
    return "those of tensors " + ", ".join(str(bit) for bit in range(30) if mask >> bit & 1)


@app.command("add")
def add(
    names: Names,
    label: LabelOption = None,
    key: Annotated[
        str | None, typer.Option(metavar="HEX", help="Use this key, replacing any existing one.")
    ] = None,
    as_json: JsonOption = False,
    identity: Annotated[
        str | None,
        typer.Option(
            metavar="TEXT", help="The device's PSK identity, if it differs from its name."
        ),
    ] = None,
) -> None:
    """Give devices a pre-shared key for DTLS or reports, unless they have one, and print it."""
    output = Output(as_json)
    with open_fleet(output) as fleet:
        added = fleet.add(names, _parse_labels(label), key, identity=identity)
    if as_json:
        output.json(added)
    else:
        placeholder = "has a key, which is shown only once: --key replaces it"
        output.columns((name, device.key or placeholder) for name, device in added.devices.items())


@app.command("import")
def import_keys(
    file: Annotated[
        Path, typer.Argument(metavar="CSV", readable=False, help="A name and a key on each line.")
    ],
    label: LabelOption = None,
    name_column: Annotated[
        str | None,
        typer.Option(
            metavar="COLUMN", help="The column of names, by title or number; default: detected."
        ),
    ] = None,
    key_column: Annotated[
        str | None,
        typer.Option(
            metavar="COLUMN", help="The column of keys, by title or number; default: detected."
        ),
    ] = None,
    identity_column: Annotated[
        str | None,
        typer.Option(
            metavar="COLUMN", help="The column of PSK identities, if they differ from the names."
        ),
    ] = None,
    label_column: Annotated[
        list[str] | None,
        typer.Option(metavar="COLUMN", help="Keep this column as a label; repeatable."),
    ] = None,
    key_format: Annotated[
        str | None, typer.Option(metavar="hex|base64|text", help="How the keys are written.")
    ] = None,
    replace: Annotated[
        bool, typer.Option("--replace", help="Replace keys and PSK identities that differ.")
    ] = False,
    as_json: JsonOption = False,
) -> None:
    """Take the pre-shared keys of many devices from a factory's table."""
    from tinymlaas.client.fleet import key_table

    if key_format is not None and key_format.lower() not in tuple(key_table.KeyFormat):
        raise UsageError(f"--key-format takes hex, base64 or text, not {key_format[:40]!a}")
    device_rows, understood = key_table.read(
        read_input(file, "table", _TABLE_BYTES),
        key_table.KeyColumns(name_column, key_column, label_column or (), identity_column),
        key_table.KeyFormat(key_format.lower()) if key_format else None,
    )
    if extra_labels := _parse_labels(label):
        device_rows = {
            n: row.model_copy(update={"labels": row.labels | extra_labels})
            for n, row in device_rows.items()
        }
    output = Output(as_json)
    output.notices([understood])
    with open_fleet(output) as fleet:
        imported = fleet.import_keys(device_rows, replace=replace)
    if as_json:
        output.json(imported)
    else:
        output.line(
            "keys: " + ", ".join(f"{count:,} {outcome}" for outcome, count in imported if count)
        )


@app.command("label")
def label_devices(
    name: Annotated[str, typer.Argument(metavar="NAME", help="A device, or a pattern: 'pump-*'.")],
    labels: Annotated[
        list[str], typer.Argument(metavar="LABEL=VALUE…", help="LABEL= removes the label.")
    ],
) -> None:
    """Set labels, such as site=oslo, for rollouts to choose devices by."""
    from tinymlaas.contract.client_errors import UnknownDevice

    output = Output()
    with open_fleet(output) as fleet:
        try:
            names = [fleet.device(name).facts.name]
        except UnknownDevice:
            names = [device.facts.name for device in fleet.devices([f"name={name}"]).devices]
        if not names:
            raise UsageError(f"there is no device {name[:120]!a}: see 'tinymlaas devices list'")
        fleet.label(names, _parse_labels(labels))
    output.line(f"labelled {len(names):,} device{'s' if len(names) > 1 else ''}")


@app.command("remove")
def remove(names: Names) -> None:
    """Forget devices with their keys and labels."""
    with open_fleet(Output()) as fleet:
        fleet.remove(names)


app.command("keys")(device_keys.keys)
app.command("trust")(device_keys.trust)


@app.command("simulate")
def simulate(
    count: Annotated[int, typer.Option(min=1, max=10_000, help="How many devices.")] = 10,
    loss: Annotated[
        str, typer.Option(metavar="5%", help="Share of datagrams that are lost, each way.")
    ] = "0%",
    label: LabelOption = None,
    first: Annotated[
        int, typer.Option(min=0, max=10**9, metavar="N", help="The first device is sim-N.")
    ] = 1,
    server: Annotated[
        str | None,
        typer.Option(metavar="HOST:PORT", help="Default: the farm's, or 127.0.0.1:5683."),
    ] = None,
    folder: Annotated[
        Path | None,
        typer.Option(metavar="DIR", help="Keep the devices' flash in this folder between runs."),
    ] = None,
    restart: Annotated[
        bool,
        typer.Option(
            "--restart", help="A crash resets only that device, and the simulation goes on."
        ),
    ] = False,
    crash_on: Annotated[
        int,
        typer.Option(
            min=0, max=2**32 - 1, metavar="VERSION", help="Make this module crash on real inputs."
        ),
    ] = 0,
    reset_every: Annotated[
        int,
        typer.Option(
            min=0, max=10**6, metavar="SECONDS", help="Cut each device's power at this interval."
        ),
    ] = 0,
    rebind_every: Annotated[
        int,
        typer.Option(
            min=0,
            max=10**6,
            metavar="SECONDS",
            help="Give each device a new UDP port at this interval.",
        ),
    ] = 0,
    sleeps: Annotated[
        bool, typer.Option("--sleeps", help="Devices listen only for 5 s after they send.")
    ] = False,
    sensor: Annotated[
        list[int] | None,
        typer.Option(min=3200, max=3449, metavar="3303", help="An IPSO object; repeatable."),
    ] = None,
    interface: Annotated[
        str, typer.Option(metavar="TENSORS", help="What their firmware takes: 'int8[8]->int8[2]'.")
    ] = "",
    stack_bytes: Annotated[
        int,
        typer.Option(
            min=0, max=2**32 - 1, metavar="N", help="The stack that each device has for a module."
        ),
    ] = 0,
    trial_inferences: Annotated[
        int,
        typer.Option(
            min=1,
            max=65535,
            metavar="N",
            help="Inferences that end a new module's trial; 65535 waits for a confirmation.",
        ),
    ] = 10,
    noise: Annotated[bool, typer.Option("--noise", help="Random inputs, not zeros.")] = False,
    bad_firmware: Annotated[
        bool, typer.Option("--bad-firmware", help="Make every new firmware fail and be reverted.")
    ] = False,
    commands: Annotated[
        bool,
        typer.Option(
            "--commands", help="Read commands such as 'sim-3 reset' (flip, rebind, confirm)."
        ),
    ] = False,
    module: Annotated[
        Path | None,
        typer.Option(
            "--for",
            metavar="MODULE.zip",
            readable=False,
            help="Link this updatable module into the devices, which then take only weights.",
        ),
    ] = None,
) -> None:
    """Run devices on this machine until Ctrl-C: the agent's own C code, each with a flash."""
    require_linux("simulating devices")
    from tinymlaas.client.fleet.fleet_keys import keys_for_firmware
    from tinymlaas.client.fleet.linked_code import read_updatable_module, updatable_sources
    from tinymlaas.devices import simulation

    output = Output()
    if len(sensor or ()) > simulation.MAX_SENSORS:
        raise UsageError(
            f"a simulated device has at most {simulation.MAX_SENSORS} sensors. Give fewer with "
            "--sensor"
        )
    simulated_devices = simulation.SimulatedFleet(
        simulation.parse_server_address(server),
        count,
        first,
        parse_share(loss, "--loss"),
        restart=restart,
        crash_on=crash_on,
        reset_every=reset_every,
        rebind_every=rebind_every,
        sleeps=sleeps,
        sensors=tuple(sensor or ()),
        interface="".join(interface.lower().split()),
        stack_bytes=stack_bytes,
        trial_inferences=trial_inferences,
        noise=noise,
        bad_firmware=bad_firmware,
        commands=commands,
    )
    code = updatable_sources(read_updatable_module(module)) if module else None
    if label:
        with open_fleet(output) as fleet:
            fleet.label(simulated_devices.names, _parse_labels(label))
    remarks: list[str] = []
    keys, root, version = keys_for_firmware((), None, remarks)
    output.notices(remarks)
    simulated_devices = replace(simulated_devices, root=root, keys_version=version)
    simulation.run(simulated_devices, keys[0], folder, output.line, code)


def _parse_labels(labels: list[str] | None) -> dict[str, str]:
    return dict(pair.split("=", 1) for pair in split_pairs(labels, "label"))


def _status(device: DeviceStatus) -> str:
    return "online" if device.online else "away" if device.seen else "never seen"


def _module(device: DeviceStatus) -> str:
    if device.facts.runs_linked_weights:
        return f"{device.facts.module} linked"
    return f"{device.facts.module} {device.facts.version}" if device.facts.version else "no module"


def _format_labels(device: DeviceStatus) -> str:
    return " ".join(f"{name}={value}" for name, value in sorted(device.labels.items()))
