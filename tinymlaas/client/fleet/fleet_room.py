"""Warns, before a rollout, of devices that will not be able to compare its module with theirs.

After an update, a device runs both modules on the same inputs for a while. *Room* is the arena that
this takes. The *arena* is a module's working RAM. An image's `code_id` is set if it holds only
weights, and names the code in the firmware that they belong to.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Protocol

from tinymlaas.contract.client_errors import UnknownRollout
from tinymlaas.contract.errors import VerificationError
from tinymlaas.contract.fleets.devices import DeviceFacts
from tinymlaas.contract.fleets.rollout_order import RolloutOrder, RolloutPlan
from tinymlaas.contract.fleets.rollout_status import RolloutList
from tinymlaas.module import image
from tinymlaas.module.image import Image
from tinymlaas.module.weights_image import decode_weights

SEARCHED_ROLLOUTS = 200
"""How many of the newest rollouts are searched for the module that devices run."""


class OrderSource(Protocol):
    """Reads a fleet's earlier rollouts, and collects warnings for the user in `remarks`."""

    remarks: list[str]

    def rollouts(self, most: int = ...) -> RolloutList:
        """Return the newest rollouts."""

    def order(self, rollout_id: str) -> RolloutOrder:
        """Return a rollout's order: its plan, and the images or firmware that it installs."""


def find_order(fleet: OrderSource, version: int, facts: DeviceFacts) -> RolloutOrder | None:
    """Return the order of the newest rollout with an image of `version` for the device `facts`."""
    same = (
        rollout
        for rollout in fleet.rollouts(SEARCHED_ROLLOUTS).rollouts
        if rollout.version == version
    )
    orders = (fleet.order(rollout.rollout_id) for rollout in same)
    return next((order for order in orders if order.image_for(facts)), None)


def find_kind(of: Image | DeviceFacts) -> str:
    """Return the key that matches images to devices: the code id, or else the core's name."""
    return of.code_id or (of.target.core.value if isinstance(of, Image) else of.core)


def measure_room(new: Image, former_arena_bytes: int) -> int:
    """Return the arena bytes that a device needs to compare the `new` module with its former one.

    See agent/slots_comparison.h.
    """
    specs = [tensor.spec for tensor in image.decode_tensors(new)]
    inputs = specs[: new.inputs]
    outputs = specs[new.inputs :]
    copied_bytes = sum(spec.nbytes for spec in specs)
    kinds = {(spec.dtype, spec.nbytes) for spec in outputs}
    if len(inputs) > 1 and any((spec.dtype, spec.nbytes) in kinds for spec in inputs):
        copied_bytes += sum(spec.nbytes for spec in outputs)  # the firmware may feed one back
    # Modules without state can take turns in one arena. Otherwise each needs its own.
    if new.stateless:
        return max(new.arena_bytes, former_arena_bytes) + copied_bytes
    alignment = max(new.arena_alignment, 1)
    return -(-new.arena_bytes // alignment) * alignment + former_arena_bytes + copied_bytes


def measure_room_without_frame(weights: Image) -> int:
    """Return the arena bytes in which two images of `weights` are compared on a driver's frame."""
    frame = image.decode_tensors(weights)[0]
    return (
        measure_room(replace(weights, arena_bytes=frame.offset), frame.offset) - frame.spec.nbytes
    )


def warn_of_uncompared_devices(
    fleet: OrderSource,
    new_images: Sequence[Image],
    devices: Iterable[DeviceFacts],
    plan: RolloutPlan,
) -> None:
    """Warn in `fleet.remarks` of devices that cannot compare the `new_images` with theirs.

    Such devices lack RAM, or their module has other inputs or outputs. It also warns if the classes
    were reordered and the `plan` does not allow that, since devices would reject the update.
    """
    by_kind = {find_kind(new_image): new_image for new_image in new_images}
    running = [facts for facts in devices if facts.version and find_kind(facts) in by_kind]
    # Devices are grouped by version, code id or core, and arena size. The first two, `kind[:2]`,
    # decide which rollout has their module.
    kinds = {(device.version, find_kind(device), device.arena_bytes): device for device in running}
    counts = Counter((device.version, find_kind(device), device.arena_bytes) for device in running)
    orders: dict[tuple[int, str], RolloutOrder | None] = {}
    reasons = Counter[str]()
    moved = ""
    with contextlib.suppress(UnknownRollout, VerificationError):
        for kind, count in counts.most_common(10):
            facts = kinds[kind]
            if kind[:2] not in orders:
                orders[kind[:2]] = find_order(fleet, facts.version, facts)
            if obstacle := _find_obstacle(by_kind[find_kind(facts)], facts, orders[kind[:2]]):
                reasons[obstacle] += count
            elif former := orders[kind[:2]]:
                new = by_kind[find_kind(facts)]
                names = plan.classes or (decode_weights(new).class_names if new.code_id else ())
                moved = moved or find_moved_class(former.classes, names)
    if moved and not (plan.change_answers or plan.change_interface or plan.accept_worse):
        fleet.remarks.append(
            f"{moved}. Devices compare classes by number, so they will reject the update. Restore "
            "the order, or if your firmware follows it, start with --change-answers"
        )
    for obstacle, count in reasons.most_common(3):
        fleet.remarks.append(
            f"{count:,} of {len(running):,} devices cannot compare the new module with theirs: "
            f"{obstacle}. Only their counters are judged, so give --soak and labelled --data"
        )


def find_moved_class(former: Sequence[str], names: Sequence[str]) -> str:
    """Describe the first class whose index differs between two lists of names; "" if none does.

    For example: "class 'walk' was number 0, and is 2".
    """
    for number, name in enumerate(former):
        if name in names and names[number : number + 1] != former[number : number + 1]:
            return f"class {name[:40]!r} was number {number}, and is {names.index(name)}"
    return ""


def _find_obstacle(new: Image, facts: DeviceFacts, order: RolloutOrder | None) -> str:
    """Return why a device cannot compare `new` with the module of `order`, or "" if it can.

    A device whose arena is too small even for `new` alone is not reported here.
    """
    former = order.image_for(facts) if order else None
    if former and former.interface not in ("", image.format_interface(new)):
        return "the inputs or outputs differ"
    needed = measure_room(new, former.arena_bytes if former else new.arena_bytes)
    if new.arena_bytes <= facts.arena_bytes < needed:
        return (
            f"the two modules need {needed:,} bytes of arena, and the devices have "
            f"{facts.arena_bytes:,}"
        )
    return ""
