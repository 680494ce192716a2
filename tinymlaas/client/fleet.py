"""`Fleet` manages a tenant's devices and rollouts, through the store shared with the server."""

from __future__ import annotations

import contextlib
import re
import secrets
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from tinymlaas.client.errors import NotFinished, UnknownDevice, UnknownRollout
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.fleet import (
    ABSENT_SECONDS,
    KEPT_SECONDS,
    MOST_DEVICES,
    Command,
    DeviceCounts,
    DeviceFacts,
    DeviceList,
    DeviceStatus,
    Enrolled,
    Enrolment,
    RolloutImage,
    RolloutList,
    RolloutOrder,
    RolloutPlan,
    RolloutState,
    RolloutStatus,
    Step,
)
from tinymlaas.contract.patterns import DEVICE, ROLLOUT
from tinymlaas.contract.report import Objective
from tinymlaas.module import image
from tinymlaas.storage.fleet_store import FleetStore, Unreadable, number_of
from tinymlaas.storage.port import ObjectNotFound

if TYPE_CHECKING:
    from tinymlaas.client.fleet_images import ImageMaker
    from tinymlaas.client.orders import Source
from tinymlaas.contract.options import Samples

_LABEL = "[a-z][a-z0-9_.-]{0,62}"
_LONGEST_VALUE, _MOST_LABELS = 120, 32
_KEY_BYTES = 16
_LOOK_SECONDS = 0.25
_NO_SERVER = "no device server is running: start 'python -m tinymlaas.devices'"


class Fleet:
    """A tenant's devices and rollouts: `Client.fleet`. Every method may raise StoreError.

    `remarks` gets lines that the user should read. Without a `maker` only `start_images` starts
    rollouts.
    """

    def __init__(
        self, store: FleetStore, maker: ImageMaker | None = None, remarks: list[str] | None = None
    ) -> None:
        """Read nothing yet."""
        self._store, self._maker = store, maker
        self.remarks = [] if remarks is None else remarks

    def devices(self, to: Sequence[str] = ()) -> DeviceList:
        """Return the devices that meet all conditions `to`, such as ``board=nucleo-*``, by name.

        Raises:
            UsageError: a condition is malformed, or names neither a fact nor a label.
        """
        listed, enrolment = self._store.devices(), self._store.enrolment()
        served, enrolled, removed = self._served(listed), enrolment.devices, enrolment.removed
        found = {name: DeviceStatus(facts=DeviceFacts(name=name)) for name in enrolled}
        found |= {d.facts.name: d for d in listed.devices if d.seen >= removed.get(d.facts.name, 0)}
        _check_conditions(to, enrolled.values())
        devices = []
        for name in sorted(found, key=_natural):
            labels = enrolled[name].labels if name in enrolled else {}
            online = served and found[name].online
            devices.append(found[name].model_copy(update={"labels": labels, "online": online}))
        return listed.model_copy(update={"devices": tuple(d for d in devices if d.meets(to))})

    def device(self, name: str) -> DeviceStatus:
        """Return one device. Raises UnknownDevice."""
        for device in self.devices().devices:
            if device.facts.name == name:
                return device
        raise _unknown(name)

    def add(
        self, names: Sequence[str], labels: Mapping[str, str] | None = None, key: str | None = None
    ) -> Enrolment:
        """Give each device a key for DTLS, unless it has one; return their keys and labels.

        `key`, in hexadecimal, replaces that of a single device. A device with a key cannot register
        without it.

        Raises:
            UsageError: a name, a label or the key is malformed.
        """
        if key is not None:
            key = re.sub(r"^0x|[\s:]", "", key.lower())
            if not re.fullmatch(r"([0-9a-f]{2}){16,64}", key):
                raise UsageError("a key has 16 to 64 bytes, written as hexadecimal digits")
            if len(names) != 1:
                raise UsageError("each device needs its own key: give only one name with a key")
        made = {name: secrets.token_hex(_KEY_BYTES) for name in names}
        return self._enrol(names, labels or {}, lambda name, old: key or old or made[name])

    def label(self, names: Sequence[str], labels: Mapping[str, str]) -> None:
        """Set labels of devices, also of future ones; an empty value removes its label.

        Raises:
            UsageError: a name or label is malformed.
        """
        self._enrol(names, labels, lambda _, old: old)

    def remove(self, names: Sequence[str]) -> None:
        """Forget devices with their keys and labels; their sessions end. Raises UnknownDevice."""
        now = time.time()
        gone = dict.fromkeys(names, now)
        if unknown := gone.keys() - {each.facts.name for each in self.devices().devices}:
            raise _unknown(min(unknown))
        self._store.enrol(
            lambda old: Enrolment(
                devices={name: each for name, each in old.devices.items() if name not in gone},
                removed={n: at for n, at in old.removed.items() if now - at < KEPT_SECONDS} | gone,
            )
        )

    def start(
        self,
        model: Source,
        plan: RolloutPlan | None = None,
        *,
        compiler: str = "auto",
        objective: Objective | str = Objective.LATENCY,
        calibration: Samples | None = None,
        say: Callable[[str], None] = lambda _: None,
    ) -> RolloutOrder:
        """Compile `model` once for each class of the plan's devices, sign it, and roll it out.

        The images are signed on this machine, with the user's own key. With `calibration` the
        model is quantised. `say` gets a line for each class.

        Raises:
            UsageError: a condition is malformed, or no device meets them.
            Rejection: the model cannot be compiled for one of the classes, or not as an image.
        """
        if self._maker is None:
            raise UsageError("only a client can sign images: send ones that 'tinymlaas image' made")
        plan = plan or RolloutPlan()
        arguments = {"compiler": compiler, "objective": objective, "calibration": calibration}
        made = self._maker.make(model, self._chosen(plan), arguments, say)
        name = Path(model).name if isinstance(model, str | Path) else made[0].name
        while True:
            number = self._store.next_number()
            later = (order.version + 1 for order in self._orders(self._store.inbox().rollouts))
            # Versions must always rise. The clock ensures that even if the store was lost; the
            # versions of earlier orders ensure it even if the clock is wrong.
            version = max([int(time.time()), *(each for each in later if each < 1 << 32)])
            files = [self._maker.signed(each, version) for each in made]
            order = self._order(files, plan, name, number)
            if self._store.place_order(order):
                return order

    def start_images(self, files: Sequence[bytes], plan: RolloutPlan | None = None) -> RolloutOrder:
        """Roll out images that are signed already, one for each class of devices.

        Raises:
            VerificationError: a file is no image, or is damaged.
            UsageError: their versions differ, or no device of the plan can take one.
        """
        plan, images = plan or RolloutPlan(), [image.decode(data) for data in files]
        if len({each.version for each in images}) != 1:
            raise UsageError("give images of one version: make each with the same --version")
        chosen = self._chosen(plan)
        while True:
            order = self._order(files, plan, images[0].name, self._store.next_number())
            self._check_version(order)
            obstacles = [order.obstacle(facts) for facts in chosen]
            if all(obstacles):
                raise UsageError(f"no device can install it; {chosen[0].name}: {obstacles[0]}")
            if self._store.place_order(order):
                return order

    def status(self, rollout_id: str) -> RolloutStatus:
        """Return a rollout's state, and that of each of its devices. Raises UnknownRollout."""
        self._served(self._store.devices())
        return self._status(self._find(rollout_id))

    def order(self, rollout_id: str) -> RolloutOrder:
        """Return what a rollout was started with. Raises UnknownRollout."""
        return self._find(rollout_id)

    def watch(self, rollout_id: str, timeout: float | None = None) -> Iterator[RolloutStatus]:
        """Yield a rollout's status now and at each change, until done, stopped or rolled back.

        Raises:
            UnknownRollout: there is none with this id.
            NotFinished: `timeout` seconds have passed.
        """
        order, last, began = self._find(rollout_id), None, time.monotonic()
        commands = self._store.inbox().rollouts[number_of(order.rollout_id)]
        while True:
            status = self._status(order)
            if status.summary() != last:
                last = status.summary()
                yield status
            obeyed = status.commands >= commands
            if obeyed and _has_ended(status):
                return
            if timeout is not None and time.monotonic() - began > timeout:
                raise NotFinished(f"rollout {rollout_id} is still {status.state}")
            time.sleep(2 * _LOOK_SECONDS)

    def rollouts(self, most: int = 50) -> RolloutList:
        """Return up to `most` rollouts, the newest first."""
        numbers = sorted(self._store.inbox().rollouts, reverse=True)[:most]
        return RolloutList(rollouts=tuple(self._status(o).summary() for o in self._orders(numbers)))

    def steer(self, rollout_id: str, command: Command | str, wait: float = 10.0) -> RolloutStatus:
        """Send a rollout the command ``pause``, ``resume``, ``stop`` or ``back`` (roll back).

        Return its status once the server has done so, or after `wait` seconds; the command stays
        in the store for it.

        Raises:
            UnknownRollout: there is none with this id.
            UsageError: there is no such command, or the rollout is being rolled back.
        """
        if command not in tuple(Command):
            raise UsageError(f"a rollout can {', '.join(Command)}, not {command[:40]!a}")
        order = self._find(rollout_id)
        if command != Command.BACK and (why := self._status(order).going_back):
            raise UsageError(f"{rollout_id} was rolled back ({why}): start a new rollout")
        number = self._store.add_command(number_of(order.rollout_id), Command(command))
        deadline = time.monotonic() + wait * self._served(self._store.devices())
        while (status := self._status(order)).commands < number:
            if time.monotonic() >= deadline:
                self.remarks.append(f"'{command}' is stored, and waits for the device server")
                break
            time.sleep(_LOOK_SECONDS)
        if status.state is RolloutState.BACK and status.devices.done:
            self.remarks.append(
                f"{status.devices.done:,} of its devices are offline or run a newer module: they "
                "roll back when they are online with this one"
            )
        return status

    def _served(self, listed: DeviceList) -> bool:
        served = bool(listed.server) and time.time() - listed.written < ABSENT_SECONDS
        if not served and _NO_SERVER not in self.remarks:
            self.remarks.append(_NO_SERVER)
        return served

    def _chosen(self, plan: RolloutPlan) -> list[DeviceFacts]:
        return chosen_devices(self.devices(plan.to), plan)

    def _check_version(self, order: RolloutOrder) -> None:
        """Refuse a version that is already used: devices identify modules by their version."""
        for other in self._orders(self._store.inbox().rollouts):
            if other.version == order.version and (
                other.images != order.images or self._status(other).going_back
            ):
                raise UsageError(
                    f"{other.rollout_id} has already used version {order.version}: make the image "
                    "again, with a higher --version"
                )

    def _order(
        self, files: Sequence[bytes], plan: RolloutPlan, model: str, number: int
    ) -> RolloutOrder:
        images = [image.decode(data) for data in files]
        name = re.sub(r"[^a-z0-9]+", "-", images[0].name.lower()).strip("-") or "module"
        stored = tuple(
            RolloutImage(
                **each.target.model_dump(include={"core", "fpu", "mve", "dsp"}),
                bytes=len(data),
                arena_bytes=each.arena_bytes,
                digest=self._store.put_image(data),
            )
            for each, data in zip(images, files, strict=True)
        )
        return RolloutOrder(
            **plan.model_dump(include=set(RolloutPlan.model_fields)),
            rollout_id=f"{name}-{number}",
            model=model,
            version=images[0].version,
            images=stored,
        )

    def _orders(self, numbers: Iterable[int]) -> Iterator[RolloutOrder]:
        for number in numbers:
            try:
                yield self._store.order(number)
            except (Unreadable, ObjectNotFound) as error:
                self.remarks += error.reasons

    def _find(self, rollout_id: str) -> RolloutOrder:
        if re.fullmatch(ROLLOUT, rollout_id.lower()):
            with contextlib.suppress(ObjectNotFound):
                order = self._store.order(number_of(rollout_id))
                if order.rollout_id == rollout_id.lower():
                    return order
        raise UnknownRollout(
            f"there is no rollout {rollout_id[:80]!a}: see 'tinymlaas rollout list'"
        )

    def _status(self, order: RolloutOrder) -> RolloutStatus:
        found = self._store.status(number_of(order.rollout_id))
        if found is not None:
            return found
        meant = (d for d in self.devices().devices if d.facts.core and d.meets(order.to))
        waiting = sum(each.facts.newest < order.version for each in meant)
        known = order.model_dump(include={"rollout_id", "model", "version"})
        return RolloutStatus(**known, devices=DeviceCounts(waiting=waiting))

    def _enrol(
        self, names: Sequence[str], labels: Mapping[str, str], key_of: Callable[[str, str], str]
    ) -> Enrolment:
        given = {name.lower(): value for name, value in labels.items()}
        _check_enrolment(names, given)

        def change(old: Enrolment) -> Enrolment:
            devices = dict(old.devices)
            for name in names:
                before = devices.get(name) or Enrolled()
                kept = {label: value for label, value in (before.labels | given).items() if value}
                if len(kept) > _MOST_LABELS:
                    raise UsageError(f"{name} would have more than {_MOST_LABELS} labels")
                devices[name] = Enrolled(key=key_of(name, before.key), labels=kept)
            if len(devices) > MOST_DEVICES:
                raise UsageError(f"a tenant has at most {MOST_DEVICES:,} devices")
            return Enrolment(devices=devices, removed=old.removed)

        enrolled = self._store.enrol(change).devices
        return Enrolment(devices={name: enrolled[name] for name in names})


def chosen_devices(meeting: DeviceList, plan: RolloutPlan) -> list[DeviceFacts]:
    """Return those of the devices `meeting` a plan's conditions that can take a module.

    Raises:
        UsageError: there is none.
    """
    found = [each.facts for each in meeting.devices if each.facts.core]
    if not found:
        which = f"with {' '.join(plan.to)}" if plan.to else "with the agent"
        raise UsageError(f"no device {which} has registered: see 'tinymlaas devices list'")
    return found


def _has_ended(status: RolloutStatus) -> bool:
    if status.devices.updating or status.state in (RolloutState.RUNNING, RolloutState.PAUSED):
        return False
    # A rollback still waits for sleeping devices, unless some device has failed to roll back.
    if status.state is RolloutState.STOPPED and status.going_back:
        return any(each.step is Step.DONE and each.reason for each in status.progress.values())
    return True


def _unknown(name: str) -> UnknownDevice:
    return UnknownDevice(f"there is no device {name[:120]!a}: see 'tinymlaas devices list'")


def _natural(name: str) -> str:
    """Sort sim-2 before sim-10."""
    return re.sub(r"[0-9]+", lambda digits: digits[0].zfill(20), name)


def _check_conditions(conditions: Sequence[str], enrolled: Iterable[Enrolled]) -> None:
    if isinstance(conditions, str):
        raise UsageError("give conditions as a list, such as ['board=nucleo-*']")
    known = [*DeviceFacts.model_fields, *sorted({n for each in enrolled for n in each.labels})]
    for condition in conditions:
        name, equals, _ = condition.lower().partition("=")
        if not equals or name not in known:
            raise UsageError(
                f"{condition[:80]!a} is not a condition: write NAME=PATTERN, with a label that "
                f"'tinymlaas devices label' has set or a fact ({', '.join(known[:40])})"
            )


def _check_enrolment(names: Sequence[str], labels: Mapping[str, str]) -> None:
    if isinstance(names, str):
        raise UsageError("give the names of devices as a list")
    for name in names:
        if not re.fullmatch(DEVICE, name):
            raise UsageError(
                f"{name[:130]!a} is not a device name: 1 to 120 ASCII characters, without blanks"
            )
    for label, value in labels.items():
        if label in DeviceFacts.model_fields:
            raise UsageError(f"devices report '{label}' themselves: choose another label")
        if not re.fullmatch(_LABEL, label):
            raise UsageError(f"{label[:80]!a} is not a label: a letter, then up to 62 of a-z0-9_.-")
        if len(value) > _LONGEST_VALUE or not value.isprintable():
            raise UsageError(f"label {label} takes up to {_LONGEST_VALUE} printable characters")
