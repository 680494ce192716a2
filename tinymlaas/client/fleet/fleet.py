"""`Fleet` manages a tenant's devices and rollouts, through the store shared with the server.

A rollout's version is higher than the clock, than all rollouts, and than any that a chosen device
has run, unless that is within 2²⁰ of the highest possible.

A *plan* is what the user asks of a rollout; its `to` has the conditions that select devices. The
*order* is the plan with the images, as it is stored for the device server to carry out.
"""

from __future__ import annotations

import contextlib
import itertools
import re
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from tinymlaas.client.fleet import firmware_file, fleet_history, fleet_keys, fleet_reports
from tinymlaas.client.fleet.covered_journal import warn_of_covered_journal
from tinymlaas.client.fleet.fleet_devices import Devices
from tinymlaas.client.fleet.fleet_room import warn_of_uncompared_devices
from tinymlaas.client.fleet.rollout_images import (
    ImageBuilder,
    Modules,
    make_images,
    with_limits,
    with_linked_ids,
)
from tinymlaas.contract.client_errors import NotFinished, UnknownRollout
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import UsageError, VerificationError
from tinymlaas.contract.fleets.device_keys import FleetKeys
from tinymlaas.contract.fleets.device_report import ReportAnswer
from tinymlaas.contract.fleets.devices import DeviceFacts, DeviceStatus
from tinymlaas.contract.fleets.rollout_order import (
    FIRMWARE_OBJECT,
    MAX_NAMED_CLASSES,
    RolloutFirmware,
    RolloutImage,
    RolloutOrder,
    RolloutPlan,
)
from tinymlaas.contract.fleets.rollout_status import (
    Command,
    DeviceCounts,
    DeviceProgress,
    RolloutList,
    RolloutState,
    RolloutStatus,
)
from tinymlaas.contract.patterns import ROLLOUT
from tinymlaas.contract.requests.objective import Objective
from tinymlaas.contract.requests.options import SAMPLE_LIMITS
from tinymlaas.module import image
from tinymlaas.module.image import Image
from tinymlaas.module.signing import image_signature, key_list
from tinymlaas.module.weights_image import decode_weights
from tinymlaas.storage.fleet_store import FleetStore, parse_number
from tinymlaas.storage.paged_document import BadDocument
from tinymlaas.storage.port import ObjectNotFound

if TYPE_CHECKING:
    pass
from tinymlaas.contract.requests.options import ModelSource, Options, Samples

_POLL_SECONDS = 0.25
_MAX_DEVICE_KINDS = 200  # of hardware, and of firmwares, in one order
_SHOWN = 3  # examples in one message
_VERSION_LIMIT = 1 << 32
_SPARE_VERSIONS = 1 << 20  # kept free, however high a version a device reports
_MAX_KEY_LISTS = 1000


class Fleet(Devices):
    """Manages a tenant's devices and rollouts; get it from `Client.fleet`.

    Every method may raise StoreError. `remarks` collects notes for the user. Without a `maker`,
    `start` cannot start a rollout.
    """

    def __init__(
        self, store: FleetStore, maker: ImageBuilder | None = None, remarks: list[str] | None = None
    ) -> None:
        """Use the fleet's `store`, without reading it yet; `maker` compiles and signs images."""
        super().__init__(store, remarks)
        self._maker = maker

    def start(
        self,
        model: ModelSource,
        plan: RolloutPlan | None = None,
        *,
        compiler: str = "auto",
        objective: Objective | str = Objective.LATENCY,
        calibration: Samples | None = None,
        meaning: str | None = None,
        say: Callable[[str], None] = lambda _: None,
        sign_with: str | None = None,
        data: Samples | None = None,
        modules: Modules = (),
        **limits: Any,
    ) -> RolloutOrder:
        """Compile `model` once for each class of the plan's devices, sign it, and roll it out.

        The images are signed on this machine, with the user's own key or with `sign_with`: a key's
        name, fingerprint or file, or a signer's socket. Devices that may trust only a former key of
        that name get images signed with it. With `calibration` the model is quantised. `meaning`
        says what its first output is; by default that is inferred. `say` gets a line per class.
        On `data`, or else on `calibration`, it is first compared with the module that devices run.
        With `modules`, the updatable ones in the devices' firmware, nothing is compiled: each gets
        an image of the model's weights. These must meet the module's limits, which the keywords
        `min_accuracy`, `limits`, `max_error`, `max_ram`, `max_time` and `max_instructions`
        replace. `drop_limits` names those of them that are not to hold. `accept_loss`,
        `leave_out_classes` and `average_channels` are as for `compile`, also without `modules`.

        Raises:
            UsageError: a condition is malformed, or no device that meets them can take it.
            Rejection: the model cannot be compiled for one of the classes, or not as an image;
                or it does not suit one of the `modules`, or is clearly worse on the samples.
        """
        if self._maker is None:
            raise UsageError(
                "this fleet was opened without a client, and only a client can sign images, so "
                "it cannot roll out a model. Send images that 'tinymlaas image' made"
            )
        plan = plan or RolloutPlan()
        base_options = Options(
            compiler=compiler, objective=objective, calibration=calibration, data=data
        )
        options = with_limits(base_options, limits, modules)
        target_devices = select_rollout_devices(self._devices_matching_plan(plan), plan)
        signers = fleet_keys.signers_for(target_devices, self._key_lists(), sign_with, self.remarks)
        images = make_images(
            self._maker, model, target_devices, modules, plan, options, say, meaning
        )
        plan = self._maker.compare_with_running(self, images, target_devices, plan, options)
        warn_of_uncompared_devices(self, images, target_devices, plan)
        plan = with_linked_ids(plan, modules)
        name = Path(model).name if isinstance(model, str | Path) else images[0].name
        while True:
            # If another client takes this number first, the images are signed and stored again.
            number = self._store.next_rollout_number()
            used = (order.version for order in self._read_orders(self._store.read_inbox().rollouts))
            files = self._maker.sign(images, next_image_version(used, target_devices), signers)
            if order := self._store_rollout(_make_order(files, plan, name, number), files):
                return order

    def start_images(
        self,
        files: Sequence[bytes],
        plan: RolloutPlan | None = None,
        *,
        data: Samples | None = None,
        modules: Modules = (),
        **limits: Any,
    ) -> RolloutOrder:
        """Roll out images that are signed already, one for each class of devices.

        On the samples `data` they are first compared with the module that devices run. Images of
        weights need their updatable `modules` for that, and are held to their `min_accuracy` and
        `limits`, which these keywords replace. `leave_out_classes` and `average_channels` are as
        for `compile`.

        Raises:
            Rejection: the new module is clearly worse on them, or breaks a limit.
            VerificationError: a file is no image, is damaged, or its key is revoked.
            UsageError: their versions differ, or no device of the plan can take one.
        """
        plan = plan or RolloutPlan()
        images = [image.decode(file) for file in files]
        if len({module_image.version for module_image in images}) != 1:
            raise UsageError("give images of one version: make each with the same --version")
        options = with_limits(Options(data=data), limits, modules, SAMPLE_LIMITS)
        if self._maker is not None:
            self._maker.check_keys(files, self.keys)
            self._maker.check_weights(images, modules, options)
        if data is not None:
            if self._maker is None:
                raise UsageError(
                    "this fleet was opened without a client, and only a client can run modules "
                    "on samples: leave the data out"
                )
            target_devices = select_rollout_devices(self._devices_matching_plan(plan), plan)
            plan = self._maker.compare_with_running(self, images, target_devices, plan, options)
        matching = (device.facts for device in self._devices_matching_plan(plan))
        warn_of_uncompared_devices(self, images, matching, plan)
        plan = with_linked_ids(plan, modules)
        while True:
            order = _make_order(files, plan, images[0].name, self._store.next_rollout_number())
            self._check_version(order)
            if placed := self._store_rollout(order, files):
                return placed

    def start_firmware(
        self,
        file: bytes,
        plan: RolloutPlan | None = None,
        *,
        name: str = "firmware",
        version: str | None = None,
        as_is: bool = False,
    ) -> RolloutOrder:
        """Roll out a firmware, an image for MCUboot or any other file, through LwM2M's object 5.

        Devices that report `version` are left alone; an image for MCUboot has its own. Such an
        image is taken out of a HEX, S-record, UF2 or zip file, unless that is to be sent `as_is`.

        Raises:
            VerificationError: the file is an image for MCUboot, and is damaged.
            UsageError: no device of the plan can take it, or the plan does not choose a hardware,
                or the file is a container without exactly one image for MCUboot.
        """
        file = firmware_file.prepare(file, self.remarks, as_is=as_is)
        plan = plan or RolloutPlan()
        file_version = firmware_file.version_of(file)
        kinds = set[str]()
        former_versions = set[str]()
        boards = set[str]()
        for device in self._devices_matching_plan(plan):
            registration = device.registration
            if device.facts.firmware or device.facts.hardware or device.online:
                former_versions.add(device.facts.firmware)
                if registration is None or FIRMWARE_OBJECT in registration.objects:
                    kinds.add(device.facts.hardware)
                    boards.add(device.facts.board)
        if not kinds:
            which = f" with {' '.join(plan.to)}" if plan.to else ""
            raise UsageError(
                f"no device{which} has registered LwM2M's object 5, for firmware. See 'tinymlaas "
                "devices list'"
            )
        if len(kinds) > (_MAX_DEVICE_KINDS if plan.to else 1):
            raise UsageError(
                f"the devices are of {len(kinds):,} kinds ({'; '.join(sorted(kinds)[:_SHOWN])}): "
                "choose those that the firmware is for with --to, as in 'model=NAME'"
            )
        self.remarks.extend(warn_of_covered_journal(file, boards))
        firmware = RolloutFirmware(
            digest=sha256(file),
            bytes=len(file),
            version=file_version if version is None else version,
            hardware=tuple(sorted(kinds)),
            replaces=tuple(sorted(former_versions)[:_MAX_DEVICE_KINDS]),
            stated=bool(version),
        )
        while True:
            order = RolloutOrder(
                **plan.model_dump(include=set(RolloutPlan.model_fields)),
                rollout_id=_make_rollout_id(Path(name).stem, self._store.next_rollout_number()),
                model=f"{name} {firmware.version}".strip(),
                version=0,
                images=(),
                firmware=firmware,
            )
            if placed := self._store_rollout(order, [file]):
                return placed

    def report(self, report: bytes) -> ReportAnswer:
        """Hand in what ``tinymlaas_updater_report`` wrote; return what its device is to do.

        The latest report may be handed in again, and is answered again.

        Raises:
            VerificationError: it is no report, or was not signed with its device's key.
            Rejection: its device has sent a later one.
        """
        return fleet_reports.answer_report(self._store, report)

    def image(self, digest: str) -> bytes:
        """Return the signed image with this SHA-256. Raises UnknownRollout if none has it."""
        if re.fullmatch("[0-9a-f]{64}", digest):
            with contextlib.suppress(ObjectNotFound):
                return self._store.read_image(digest)
        raise UnknownRollout(f"no rollout has the image {digest[:64]!a}. Check the digest")

    def keys(self) -> FleetKeys:
        """Group the devices by the signing keys that they trust, and list the stored key lists."""
        return fleet_keys.group_by_keys(
            (device.facts for device in self.each_device()[1]), self._key_lists()
        )

    def trust(self, keys: Sequence[str] = (), *, former_root: Path | None = None) -> FleetKeys:
        """Make the devices trust exactly the signing `keys`, each as soon as it is online.

        A key is a name, a fingerprint, a public key's file or a signer's socket. Without any, the
        last list is brought up to date with the user's rotations and revocations. The list is
        signed on this machine by the keyring's root, and by `former_root` for devices that still
        have that one.

        Raises:
            UsageError: a key or the root is not here, or the devices have another root.
            VerificationError: a key is revoked.
        """
        return fleet_keys.publish_key_list(self, keys, former_root)

    def add_key_list(self, data: bytes) -> FleetKeys:
        """Store a signed key list, which the device server sends to all devices that take it.

        Raises:
            VerificationError: it is no key list.
            UsageError: the fleet has too many.
        """
        key_list.read(data)
        stored = self._store.key_lists()
        if data not in stored:
            if len(stored) >= _MAX_KEY_LISTS:
                raise UsageError(
                    f"a fleet has at most {_MAX_KEY_LISTS:,} key lists. Use the keys that the "
                    "devices trust already"
                )
            self._store.add_key_list(data)
        return self.keys()

    def status(
        self, rollout_id: str, *, after: str | None = None, limit: int | None = None
    ) -> RolloutStatus:
        """Return a rollout's state, and that of each of its devices. Raises UnknownRollout.

        With a `limit`, which may be 0, it has the page of devices after the name `after`.
        """
        self._is_served(self._store.read_header())
        return self._status(self._find_rollout_order(rollout_id), after, limit)

    def each_progress(
        self, rollout_id: str, *, after: str | None = None
    ) -> tuple[RolloutStatus, Iterator[tuple[str, DeviceProgress]]]:
        """Return a rollout's status like `status`, but its devices as a lazy iterator."""
        return self._read_rollout_progress(self._find_rollout_order(rollout_id), after)

    def order(self, rollout_id: str) -> RolloutOrder:
        """Return the plan and images that a rollout was started with. Raises UnknownRollout."""
        return self._find_rollout_order(rollout_id)

    def watch(
        self, rollout_id: str, timeout: float | None = None, *, limit: int | None = None
    ) -> Iterator[RolloutStatus]:
        """Yield a rollout's status now and at each change, until it `has_ended`.

        `limit` is that of `status`.

        Raises:
            UnknownRollout: there is none with this id.
            NotFinished: `timeout` seconds have passed.
        """
        order = self._find_rollout_order(rollout_id)
        last = None
        began = time.monotonic()
        commands = self._store.read_inbox().rollouts.get(parse_number(order.rollout_id), 0)
        while True:
            status, rows = self._read_rollout_progress(order, None)
            if status.summary() != last:
                last = status.summary()
                yield _with_device_progress(status, rows, limit)
            if status.commands >= commands and status.has_ended:
                return
            if timeout is not None and time.monotonic() - began > timeout:
                raise NotFinished(
                    f"rollout {rollout_id} is still {status.state}. 'tinymlaas rollout watch' "
                    "follows it further"
                )
            time.sleep(2 * _POLL_SECONDS)

    def rollouts(self, most: int = 50, *, after: str | None = None) -> RolloutList:
        """Return up to `most` rollouts, the newest first; with `after`, those older than that id.

        Raises:
            UsageError: `after` is no id.
        """
        numbers = sorted(self._store.read_inbox().rollouts, reverse=True)
        if after is not None:
            if not re.fullmatch(ROLLOUT, after.lower()):
                raise UsageError(
                    f"{after[:80]!a} is not the id of a rollout. 'tinymlaas rollout list' shows "
                    "the ids"
                )
            numbers = [number for number in numbers if number < parse_number(after)]
        orders = self._read_orders(numbers[:most])
        return RolloutList(rollouts=tuple(self._status(o, None, 0).summary() for o in orders))

    def steer(
        self,
        rollout_id: str,
        command: Command | str,
        wait: float = 10.0,
        *,
        limit: int | None = None,
    ) -> RolloutStatus:
        """Send a rollout the command ``pause``, ``resume``, ``stop`` or ``back`` (roll back).

        Return its status once the server has done so, or after `wait` seconds; the command stays
        in the store for it. ``resume`` also approves a group, and accepts what has halted it.

        Raises:
            UnknownRollout: there is none with this id.
            UsageError: there is no such command, or the rollout cannot obey it.
        """
        if command not in tuple(Command):
            raise UsageError(
                f"a rollout can {', '.join(Command)}, not {command[:40]!a}: give one of these as "
                "the command"
            )
        order = self._find_rollout_order(rollout_id)
        if command == Command.BACK and order.firmware:
            raise UsageError(
                "a firmware cannot be rolled back: stop this rollout, and roll out the former one"
            )
        before = self._status(order, None, 0)
        if command != Command.BACK and (reason := before.going_back):
            raise UsageError(f"{rollout_id} was rolled back ({reason}): start a new rollout")
        replaced = order.firmware and before.detail and before.detail.replaced
        if command == Command.RESUME and replaced:
            raise UsageError(
                f"{rollout_id} cannot go on, as a newer rollout has taken over its devices: see "
                "'tinymlaas rollout list'"
            )
        number = self._store.add_command(parse_number(order.rollout_id), Command(command))
        deadline = time.monotonic() + (wait if self._is_served(self._store.read_header()) else 0.0)
        while (status_and_rows := self._read_rollout_progress(order, None))[0].commands < number:
            if time.monotonic() >= deadline:
                self.remarks.append(f"'{command}' is stored, and waits for the device server")
                break
            time.sleep(_POLL_SECONDS)
        status = _with_device_progress(*status_and_rows, limit)
        if status.state is RolloutState.BACK and status.devices.done:
            self.remarks.append(
                f"{status.devices.done:,} of its devices are offline or run a newer module: they "
                "roll back once they are online and run this rollout's module"
            )
        return status

    def delete(self, rollout_id: str) -> RolloutOrder:
        """Remove a rollout that has ended, with its files. Its devices keep what they run.

        Raises:
            UnknownRollout: there is none with this id.
            UsageError: it has not ended.
        """
        order = self._find_rollout_order(rollout_id)
        status = self._status(order, None, 0)
        active = status.state in (RolloutState.RUNNING, RolloutState.PAUSED)
        if (active or not status.has_ended) and self._is_served(self._store.read_header()):
            advice = "wait for its rollback" if status.going_back else "stop it first"
            raise UsageError(f"{order.rollout_id} has not ended: {advice}")
        self._store.delete_rollout(order)
        return order

    def _devices_matching_plan(self, plan: RolloutPlan) -> Iterator[DeviceStatus]:
        return self.each_device(plan.to)[1]

    def _key_lists(self) -> list[key_list.SignedList]:
        return fleet_keys.parse_key_lists(self._store.key_lists())

    def _store_rollout(self, order: RolloutOrder, files: Sequence[bytes]) -> RolloutOrder | None:
        """Store a rollout that some device can install; return None if its number is taken."""
        # `running` has each device's module version, `obstacles` counts the devices by the reason
        # why they cannot install the update, and `examples` names one device for each reason.
        installable_count = target_count = 0
        running: dict[str, int] = {}
        obstacles = Counter[str]()
        examples = dict[str, str]()
        lists = self._key_lists() if order.images else []
        _check_signatures(order, lists)
        order = self._with_linked_ids_of_fleet(order)
        for device in (
            _with_key_lists(status, lists) for status in self._devices_matching_plan(order)
        ):
            needs_update = order.is_for(device)
            if order.firmware and order.is_run_by(device.facts):
                obstacle = f"it runs firmware {device.facts.firmware} already"
            elif needs_update or (device.facts.core and not order.firmware):
                obstacle = order.obstacle_for(device)
            else:
                continue
            running[device.facts.name] = device.facts.version
            installable_count = installable_count + (not obstacle)
            target_count = target_count + needs_update
            if obstacle and (obstacle in examples or len(examples) < _MAX_DEVICE_KINDS):
                obstacles[obstacle] += needs_update
                examples.setdefault(obstacle, device.facts.name)
        if not installable_count:
            if not obstacles:
                raise _no_matching_device_error(order)
            obstacle = obstacles.most_common(1)[0][0]
            raise UsageError(
                f"no device can install the update; {examples[obstacle]}: {obstacle}. Choose other "
                "devices with --to, or make an update that suits these"
            )
        earlier = self._find_earlier_rollout(files, running) if order.images else ""
        order = order.model_copy(update={"devices": target_count, "returns_to": earlier})
        for data in files:
            self._store.put_image(data)
        if not self._store.add_rollout_order(order):
            return None
        if earlier and not order.expected:
            self.remarks.append(f"this is the model of {earlier} again: its answers are not judged")
        # The unary plus drops the obstacles whose count is 0.
        for obstacle, count in (+obstacles).most_common(_SHOWN):
            which = f"{count:,} of {target_count:,} devices cannot install the update"
            self.remarks.append(f"{which}; {examples[obstacle]}: {obstacle}")
        return order

    def _with_linked_ids_of_fleet(self, order: RolloutOrder) -> RolloutOrder:
        """Let a rollout of weights also replace the linked weights that devices have now."""
        code_ids = {rollout_image.code_id for rollout_image in order.images} - {""}
        if not code_ids:
            return order
        devices = (device.facts for device in self.each_device()[1])
        linked_ids = {facts.linked_id for facts in devices if facts.code_id in code_ids} - {""}
        linked_ids.update(order.linked_ids or ())
        return order.model_copy(update={"linked_ids": tuple(sorted(linked_ids))})

    def _find_earlier_rollout(self, files: Sequence[bytes], running: Mapping[str, int]) -> str:
        return fleet_history.find_earlier_rollout(
            self,
            [*map(image.decode, files)],
            self._read_orders(sorted(self._store.read_inbox().rollouts, reverse=True)),
            lambda order: self._read_rollout_progress(order, None),
            running,
        )

    def _check_version(self, order: RolloutOrder) -> None:
        """Refuse a version that is already used: devices identify modules by their version."""
        for other in self._read_orders(self._store.read_inbox().rollouts):
            same = other.version == order.version and not other.firmware
            if same and (other.digests != order.digests or self._status(other, None, 0).going_back):
                raise UsageError(
                    f"{other.rollout_id} has already used version {order.version}: make the image "
                    "again, with a higher --version"
                )

    def _read_orders(self, numbers: Iterable[int]) -> Iterator[RolloutOrder]:
        for number in numbers:
            try:
                yield self._store.read_rollout_order(number)
            except (BadDocument, ObjectNotFound) as error:
                self.remarks += error.reasons

    def _find_rollout_order(self, rollout_id: str) -> RolloutOrder:
        if re.fullmatch(ROLLOUT, rollout_id.lower()):
            with contextlib.suppress(ObjectNotFound):
                order = self._store.read_rollout_order(parse_number(rollout_id))
                if order.rollout_id == rollout_id.lower():
                    return order
        raise UnknownRollout(
            f"there is no rollout {rollout_id[:80]!a}: see 'tinymlaas rollout list'"
        )

    def _status(self, order: RolloutOrder, after: str | None, limit: int | None) -> RolloutStatus:
        return _with_device_progress(*self._read_rollout_progress(order, after), limit)

    def _read_rollout_progress(
        self, order: RolloutOrder, after: str | None
    ) -> tuple[RolloutStatus, Iterator[tuple[str, DeviceProgress]]]:
        """Return a rollout's status, and its devices' progress after the name `after`.

        Until the device server has written a status, all devices count as waiting.
        """
        document = self._store.status_of(parse_number(order.rollout_id))
        if (snapshot := document.current()) is not None:
            return snapshot.head, document.rows(snapshot, after)
        self._find_rollout_order(order.rollout_id)  # it may have been deleted
        # The orders of earlier versions have no count.
        waiting = order.devices or sum(map(order.is_for, self.each_device()[1]))
        order_fields = order.model_dump(include={"rollout_id", "model", "version"})
        return RolloutStatus(**order_fields, devices=DeviceCounts(waiting=waiting)), iter(())


def select_rollout_devices(meeting: Iterable[DeviceStatus], plan: RolloutPlan) -> list[DeviceFacts]:
    """Return the devices that match a rollout's conditions and can install a module.

    Raises:
        UsageError: there is none.
    """
    capable_devices = [device.facts for device in meeting if device.facts.core]
    if not capable_devices:
        raise _no_matching_device_error(plan)
    return capable_devices


def next_image_version(used: Iterable[int], devices: Iterable[DeviceFacts]) -> int:
    """Return an image version above those `used` by rollouts and those the devices have run.

    It is at least the Unix time, so versions rise even if the store was lost. A device's version
    near the 32-bit limit is ignored, so that one device cannot use up the remaining versions.
    """
    run = (device.newest for device in devices if device.newest < _VERSION_LIMIT - _SPARE_VERSIONS)
    later = (version + 1 for version in itertools.chain(used, run))
    return max([int(time.time()), *(version for version in later if version < _VERSION_LIMIT)])


def _check_signatures(order: RolloutOrder, lists: Sequence[key_list.SignedList]) -> None:
    for rollout_image in order.images:
        if not rollout_image.signers:
            raise VerificationError("an image has no valid signature: 'tinymlaas image' signs one")
        if key_list.any_revoked(rollout_image.signers, key_list.revoked_prefixes(lists)):
            raise VerificationError(
                "the fleet's key list revokes the key that signed the image: sign it with another"
            )


def _with_key_lists(device: DeviceStatus, lists: Sequence[key_list.SignedList]) -> DeviceStatus:
    """Return the device's status with the keys it will trust after its pending key lists."""
    keys = key_list.final_keys(device.facts.trusted_keys, lists)
    if keys is device.facts.trusted_keys:
        return device
    facts = device.facts.model_copy(update={"trusted_keys": keys})
    return device.model_copy(update={"facts": facts})


def _no_matching_device_error(plan: RolloutPlan) -> UsageError:
    which = f"with {' '.join(plan.to)}" if plan.to else "with the agent"
    return UsageError(
        f"no device {which} has registered: see 'tinymlaas devices list'; another LwM2M client "
        "needs object 9 and the label board=NAME"
    )


def _with_device_progress(
    status: RolloutStatus, rows: Iterator[tuple[str, DeviceProgress]], limit: int | None
) -> RolloutStatus:
    progress = dict(itertools.islice(rows, limit))
    has_more = bool(progress) and next(rows, None) is not None
    last = next(reversed(progress)) if has_more else None
    return status.model_copy(update={"progress": progress, "next": last})


def _make_rollout_id(name: str, number: int) -> str:
    return f"{re.sub(r'[^a-z0-9]+', '-', name.lower())[:39].strip('-') or 'module'}-{number}"


def _image_interface(module_image: image.Image) -> str:
    try:
        return image.format_interface(module_image)
    except VerificationError:  # types of a newer version: devices compare them, or refuse it
        return ""


def with_class_names(plan: RolloutPlan, weights_image: Image) -> RolloutPlan:
    """Return the plan with the class names in an image of weights, unless it has some itself."""
    if plan.classes or weights_image.code_id is None:
        return plan
    names = decode_weights(weights_image).class_names
    return plan.model_copy(update={"classes": names if len(names) <= MAX_NAMED_CLASSES else ()})


def _make_order(files: Sequence[bytes], plan: RolloutPlan, model: str, number: int) -> RolloutOrder:
    """Build the order of rollout `number` from its plan and its signed image `files`."""
    images = [image.decode(data) for data in files]
    stored = tuple(
        RolloutImage(
            **module_image.target.model_dump(include={"core", "fpu", "mve", "dsp"}),
            bytes=len(data),
            arena_bytes=module_image.arena_bytes,
            digest=sha256(data),
            interface=_image_interface(module_image),
            scales=image.scales(module_image) if _image_interface(module_image) else "",
            stack_bytes=module_image.stack_bytes,
            signers=image_signature.recover_key_ids(data),
            meaning=image.MEANINGS.get(module_image.meaning),
            task=image.TASKS.get(module_image.task),
            model_digest=module_image.model_digest,
            code_id=module_image.code_id or "",
        )
        for module_image, data in zip(images, files, strict=True)
    )
    return RolloutOrder(
        **with_class_names(plan, images[0]).model_dump(include=set(RolloutPlan.model_fields)),
        rollout_id=_make_rollout_id(images[0].name, number),
        model=model,
        version=images[0].version,
        images=stored,
    )
