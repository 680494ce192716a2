"""Defines what a rollout installs, how it proceeds, and which devices can take it.

A *rollout* installs module images or a firmware on a tenant's devices, one group after another.
"""

from __future__ import annotations

import re
from enum import StrEnum
from typing import Annotated, Self

from pydantic import Field, model_validator

from tinymlaas.contract.base import Model, omittable
from tinymlaas.contract.device import Fpu, Mve
from tinymlaas.contract.fleets.devices import DeviceFacts, DeviceStatus
from tinymlaas.contract.fleets.field import ExpectedChange, Signal
from tinymlaas.contract.models.evaluation import Meaning, TaskName
from tinymlaas.contract.module.scales import describe_scale_change
from tinymlaas.contract.patterns import GROUP, ROLLOUT

MAX_NAMED_CLASSES = 1024
FIRMWARE_OBJECT = 5  # the number of LwM2M's Firmware Update object
_MAX_REPORTED_TEXT_CHARS = 120  # a device cuts the texts that it reports to this length
_LinkedId = Annotated[str, Field(pattern=r"^[0-9a-f]{16}$")]


class RolloutImage(Model):
    """The image for one class of devices.

    - `digest`: the signed file's SHA-256.
    - `signers`: the ids of the two keys that verify its signature. One of them has signed it.
    - `scales`: each tensor's scale and zero point, if any, as ``0.1@-128->0.25@0``.
    - `meaning`, `task`: describe its first output.
    - `model_digest`: the model's SHA-256.
    - `code_id`: for a weights image, the code that it belongs to.
    """

    # The processor's kind that the image is for.
    core: str
    # The floating-point unit that it needs.
    fpu: Fpu
    # The vector extension that it needs.
    mve: Mve
    # Whether it needs Arm's DSP extension.
    dsp: bool
    # The size of the file.
    bytes: int
    # The RAM that its module works in.
    arena_bytes: int
    digest: Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]
    # Its inputs and outputs, as in `int8[8]->int8[2]`.
    interface: str = omittable("")
    scales: str = omittable("")
    # The stack that an inference needs.
    stack_bytes: int = omittable(0)
    signers: tuple[str, ...] = omittable(())
    meaning: Meaning | None = omittable(None)
    task: TaskName | None = omittable(None)
    model_digest: str = omittable("")
    code_id: str = omittable("")

    def suits(self, facts: DeviceFacts) -> bool:
        """Return whether the image fits a device: weights by their code id, code by its core."""
        if self.code_id or facts.code_id:
            return self.code_id == facts.code_id
        levels = zip(self.extensions, _cpu_extension_levels(facts), strict=True)
        return self.core == facts.core and all(needed <= available for needed, available in levels)

    def may_verify_on(self, facts: DeviceFacts) -> bool:
        """Return False if a device is known not to trust the key that has signed the image."""
        keys = facts.trusted_keys
        return (
            keys is None or not self.signers or any(signer in keys.keys for signer in self.signers)
        )

    @property
    def extensions(self) -> tuple[int, int, int]:
        """The processor extensions that the image needs, numbered as in its header."""
        return _cpu_extension_levels(self)


def _cpu_extension_levels(image_or_device: RolloutImage | DeviceFacts) -> tuple[int, int, int]:
    """Return the levels of MVE, FPU and DSP; a higher level includes the lower ones."""
    return (
        tuple(Mve).index(image_or_device.mve),
        tuple(Fpu).index(image_or_device.fpu),
        int(image_or_device.dsp),
    )


class RolloutFirmware(Model):
    """The firmware file of a rollout. Devices that run it report `version`, if that is known.

    `hardware` and `replaces` are the hardware and firmware versions of the devices at the rollout's
    start. The version was `stated` by the owner, or else read from the file.
    """

    digest: Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]
    bytes: int
    version: str = ""
    hardware: tuple[str, ...] = ()
    replaces: tuple[str, ...] = ()
    stated: bool = omittable(False)

    def is_run_by(self, facts: DeviceFacts) -> bool:
        """Return whether a device reports this version, as ``1.2.0``, ``v1.2`` or ``1.2.0+0``."""
        return self._matches_version(facts.firmware)

    def _matches_version(self, reported: str) -> bool:
        numbers = _parse_version_numbers(self.version)
        alike = numbers is not None and numbers == _parse_version_numbers(reported)
        return alike or (bool(self.version) and reported == self.version)

    def shortfall(self, reported: str, former: str) -> str:
        """Return why the firmware version `reported` does not confirm an update; "" if it does.

        A firmware may word its file's version differently, as ``2.0.0-rc1`` for ``2.0.0+7``. If the
        version is not known, any other than the `former` one confirms the update.
        """
        if self._matches_version(reported):
            return ""
        release = re.escape(self.version.partition("+")[0])
        # The release must stand in the reported text, and not as a part of a longer version.
        names_release = re.search(rf"(?<![0-9.]){release}(?![0-9]|[.+][0-9])", reported)
        if reported not in ("", former) and (
            not self.version or (names_release and not self.stated)
        ):
            return ""
        version_phrase = f"firmware {reported}" if reported else "no firmware version"
        if not self.version:
            return (
                f"after its update it reports {version_phrase}, "
                "so nothing shows that it runs the new one"
            )
        reason = f"after its update it reports {version_phrase}, not the expected {self.version}"
        if self.stated or reported in ("", former):
            return reason
        return f"{reason}: if that is right, start again with --firmware-version"

    def obstacle(self, device: DeviceStatus) -> str:
        """Return why a device must not get the firmware; empty if it may."""
        facts = device.facts
        registration = device.registration
        if registration is not None and FIRMWARE_OBJECT not in registration.objects:
            return "it cannot update its firmware: it has no LwM2M object 5"
        if facts.hardware not in self.hardware:
            return f"the rollout was not started for its hardware ({facts.hardware})"
        device_version = _parse_version_numbers(facts.firmware)
        rollout_version = _parse_version_numbers(self.version)
        if facts.firmware not in self.replaces and (
            device_version is None or rollout_version is None or device_version > rollout_version
        ):
            return f"its firmware {facts.firmware} may be newer: start a new rollout to replace it"
        return ""


def _parse_version_numbers(version: str) -> list[int] | None:
    """Return a version such as ``v1.2+7`` as comparable numbers; None for any other form.

    The release is padded with zeros to four parts, and the build follows: [1, 2, 0, 0, 7].
    """
    if not re.fullmatch(r"[vV]?[0-9]{1,10}(\.[0-9]{1,10})*(\+[0-9]{1,10})?", version):
        return None
    release, _, build = version.lstrip("vV").partition("+")
    parts = release.split(".")
    return [*map(int, parts), *[0] * (4 - len(parts)), int(build or 0)]


class OnFailure(StrEnum):
    """What a rollout does when its module has failed on too many devices."""

    BACK = "back"
    PAUSE = "pause"


class RolloutPlan(Model):
    """Which devices a rollout is for, and how it proceeds.

    Attributes:
        to: Conditions that select the devices, such as ``board=nucleo-*``.
        groups: How many devices are updated by the end of each group, such as ``5`` or ``20%``.
        soak: The seconds for which each group is watched before the next one starts.
        approve: After each group, wait for the command ``resume``.
        at_once: The most devices that are updated at the same time.
        timeout: The seconds without progress after which a device's update is postponed.
        on_failure: What to do once the module has failed on at least `min_failed` devices, and on
            more than the share `stop_at` of the started ones.
        worse: By signal, how much worse than the former module the new one may be; null is no
            limit.
        done_at: The share of the devices that must run the module before the rollout is done.
        change_interface: Allow other inputs and outputs than the running module has.
        change_scales: Allow only other scales and zero points.
        change_answers: The module is meant to answer differently. Without labelled samples, its
            answers then stop the rollout only if they are constant.
        accept_worse: Start even if labelled samples show that the module is worse. It also allows
            other answers, as `change_answers` does.
        classes: The class names of the first output; by default those of the module.
        expected: The changes in answers that labelled samples showed. It is set at the start.
        linked_ids: The linked weights that new weights may replace. The start adds those of the
            modules that they were made for, and those of the fleet's devices.
    """

    to: tuple[str, ...] = ()
    groups: Annotated[
        tuple[Annotated[str, Field(pattern=rf"^({GROUP})$")], ...], Field(min_length=1)
    ] = ("1", "20%", "100%")
    stop_at: Annotated[float, Field(ge=0, le=1)] = 0.02
    timeout: Annotated[float, Field(gt=0, allow_inf_nan=False)] = 900.0
    at_once: Annotated[int, Field(ge=1, le=2000)] = 250
    soak: Annotated[float, Field(ge=0, allow_inf_nan=False)] = omittable(0.0)
    approve: bool = omittable(False)
    on_failure: OnFailure = omittable(OnFailure.BACK)
    min_failed: Annotated[int, Field(ge=1)] = omittable(1)
    done_at: Annotated[float, Field(ge=0, le=1)] = omittable(0.8)
    worse: dict[Signal, Annotated[float, Field(ge=0, allow_inf_nan=False)] | None] = omittable({})
    change_interface: bool = omittable(False)
    change_scales: bool = omittable(False)
    change_answers: bool = omittable(False)
    accept_worse: bool = omittable(False)
    classes: Annotated[tuple[str, ...], Field(max_length=MAX_NAMED_CLASSES)] = omittable(())
    expected: ExpectedChange | None = omittable(None)
    linked_ids: tuple[_LinkedId, ...] | None = omittable(None)


class RolloutOrder(RolloutPlan):
    """A rollout's plan with its content: module images of one `version`, or a `firmware`.

    `devices` is the number of devices that it targeted at its start. If it `returns_to` the model
    of an earlier rollout, its answers are not judged against those that it replaces.
    """

    rollout_id: Annotated[str, Field(pattern=rf"^{ROLLOUT}$")]
    model: str
    version: int
    images: tuple[RolloutImage, ...]
    firmware: RolloutFirmware | None = omittable(None)
    devices: int = omittable(0)
    returns_to: str = omittable("")

    @model_validator(mode="after")
    def _check_images_xor_firmware(self) -> Self:
        if bool(self.images) == bool(self.firmware):
            raise ValueError(
                "a rollout's order has either images or a firmware, not both or neither"
            )
        return self

    @property
    def digests(self) -> set[str]:
        """The SHA-256 digests of the rollout's image or firmware files."""
        return {self.firmware.digest} if self.firmware else {image.digest for image in self.images}

    def is_run_by(self, facts: DeviceFacts) -> bool:
        """Return whether a device reports that it runs the rollout's module or firmware."""
        return self.firmware.is_run_by(facts) if self.firmware else facts.version == self.version

    def is_for(self, device: DeviceStatus) -> bool:
        """Return whether the rollout targets a device that lacks its update, compatible or not."""
        facts = device.facts
        if self.firmware:
            has_reported = bool(device.online or facts.hardware or facts.firmware)
            return has_reported and not self.firmware.is_run_by(facts) and device.meets(self.to)
        return bool(facts.core) and facts.accepts(self.version) and device.meets(self.to)

    def obstacle_for(self, device: DeviceStatus) -> str:
        """Return why a device cannot install the rollout's module or firmware; "" if it can."""
        if self.firmware:
            return self.firmware.obstacle(device)
        return self.obstacle(device.facts) or self._explain_unknown_weights(device)

    def _explain_unknown_weights(self, device: DeviceStatus) -> str:
        """Return why a device's linked weights may be newer than this rollout; empty if not.

        Without an id on both sides, they count as known if the device was known at the start.
        Rollouts of 0.7.0 have no ids, and its devices have no `joined_after`.
        """
        facts = device.facts
        if facts.linked_id and self.linked_ids is not None:
            is_known = facts.linked_id in self.linked_ids
            doubt = "its firmware links weights that the rollout did not know of"
        else:
            is_known = device.joined_after < int(self.rollout_id.rpartition("-")[2])
            doubt = "it has joined after the rollout began, with linked weights that are not known"
        if is_known or not facts.code_id:
            return ""
        return (
            f"{doubt}, and they may be newer: to replace them, run 'tinymlaas rollout start MODEL "
            "--for MODULE.zip' again"
        )

    def image_for(self, facts: DeviceFacts) -> RolloutImage | None:
        """Return the image that makes the most of a device's core, or None if it can run none."""
        return next(iter(self.images_for(facts)), None)

    def images_for(self, facts: DeviceFacts) -> list[RolloutImage]:
        """Return the rollout's images that suit a device's core or code, the best first.

        The device may trust the signer of none of them.
        """
        usable = (image for image in self.images if image.suits(facts))
        return sorted(
            usable, key=lambda image: (image.may_verify_on(facts), image.extensions), reverse=True
        )

    def obstacle(self, facts: DeviceFacts) -> str:
        """Return why a device cannot take the module; empty if it can."""
        if not facts.accepts(self.version):
            return (
                f"it has already run version {facts.newest}, and refuses lower ones: start a new "
                "rollout"
            )
        image = self.image_for(facts)
        if image is None:
            return self._explain_missing_image(facts)
        if facts.trusted_keys and not image.may_verify_on(facts):
            return (
                "the image is not signed by a key that it trusts "
                f"({', '.join(facts.trusted_keys.keys)}): see 'tinymlaas devices keys'"
            )
        return self._incompatibility_reason(image, facts)

    def _explain_missing_image(self, facts: DeviceFacts) -> str:
        if facts.code_id:
            return (
                f"it takes only weights for the code in its firmware ({facts.code_id[:12]}): start "
                "with --for and that firmware's module, or update its firmware"
            )
        if all(image.code_id for image in self.images):
            return (
                "the rollout has only weights, but its firmware has no updatable module: start "
                "without --for, or update its firmware"
            )
        return f"the rollout has no image for its core ({facts.core}, FPU {facts.fpu})"

    def _incompatibility_reason(self, image: RolloutImage, facts: DeviceFacts) -> str:
        if image.bytes > facts.slot_bytes:
            return f"the image has {image.bytes:,} bytes, but its slots hold {facts.slot_bytes:,}"
        if image.arena_bytes > facts.arena_bytes:
            return f"the arena needs {image.arena_bytes:,} bytes, but it has {facts.arena_bytes:,}"
        if 0 < facts.stack_bytes < image.stack_bytes:
            return f"the stack needs {image.stack_bytes:,} bytes, but it has {facts.stack_bytes:,}"
        interface = image.interface[:_MAX_REPORTED_TEXT_CHARS]
        return self._interface_mismatch(interface, facts) or self._scale_mismatch_reason(
            image, facts
        )

    def _scale_mismatch_reason(self, image: RolloutImage, facts: DeviceFacts) -> str:
        allowed = self.change_interface or self.change_scales or facts.built_for.strip() == "*"
        if allowed or facts.module_interface != image.interface[:_MAX_REPORTED_TEXT_CHARS]:
            return ""
        return describe_scale_change(facts.module_scales, image.scales, facts.scaled_tensors)

    def _interface_mismatch(self, interface: str, facts: DeviceFacts) -> str:
        """Return why a device cannot use a module with this `interface`; empty if it can."""
        declared = facts.built_for.replace(" ", "")  # the agent ignores blanks too
        is_cut = len(facts.built_for) >= _MAX_REPORTED_TEXT_CHARS
        # A firmware that declares * takes any interface. Of a text that the device may have cut,
        # only the beginning is compared.
        if not interface or declared in ("*", interface[: len(declared)] if is_cut else interface):
            return ""
        module_text = f"the module's inputs and outputs are {interface}"
        if facts.built_for:
            return (
                f"{module_text}, but its firmware was built for {facts.built_for}: "
                "update that first"
            )
        if self.change_interface or facts.module_interface in ("", interface):
            return ""
        return (
            f"{module_text}, but the device runs a module with {facts.module_interface}: give "
            "--change-interface if its firmware can use both"
        )
