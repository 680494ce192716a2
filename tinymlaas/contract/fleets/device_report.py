"""Decodes the report that a device's agent writes, and defines the answer to it.

Over LwM2M, DTLS vouches for the device, and the report is only its state. Over any other transport
it also has the device's properties, a rising number and an HMAC.
docs/reference/device-image-format.md has the layout, and `tinymlaas/devices/agent/updater.c` the
same in C.

The *agent* is the C code on a device that installs modules and reports on them.
"""

from __future__ import annotations

import hmac
import math
import re
import struct
from dataclasses import dataclass
from enum import StrEnum
from itertools import islice
from typing import Annotated

from pydantic import Field

from tinymlaas.contract.base import Model
from tinymlaas.contract.errors import VerificationError
from tinymlaas.contract.fleets.device_keys import DeviceKeys
from tinymlaas.contract.fleets.field import AnswerComparison, Moments
from tinymlaas.contract.patterns import DEVICE

MAX_REPORT_BYTES = 2048
TESTING = 1
ON_TRIAL = 2
"""The phases of a new module."""
TEXTS = (
    *("name", "maker", "model", "serial", "firmware", "board", "core", "system", "peripherals"),
    *("built_for", "module", "module_interface"),
)
"""The texts of a report in their order, named as in `DeviceFacts`."""

_MAGIC = b"TMLS"
# A report ends with its HMAC-SHA256, cut to this length.
_TAG_BYTES = 16
# The magic, the two parts of the report's `number`, the fields of `DeviceReport` from `arena_bytes`
# to `attempts`, and the lengths of the keys and of the state.
_HEADER = struct.Struct("<4s8I6BH")
# The fields of `DeviceState` from `phase` to `keys_version`.
_STATE = struct.Struct("<4B4I")
# The size of `struct tinymlaas_counters`, which begins with the module's version.
_COUNTERS_BYTES = 84
_CODE_ID_BYTES = 32
_LINKED_ID_BYTES = 8
# `struct tinymlaas_comparison`: eight integers, the step, three histograms of the classes, and
# four rows of five `Moments`.
_COMPARISON = struct.Struct("<I5H2Bf48H20f")
_CLASS_BINS = 16
# Two flags in a comparison's `state`.
_COMPARING = 1
_NO_ROOM = 2
# Nearly the largest float32. It replaces a device's infinities and NaNs.
_MAX_FLOAT = 3e38


@dataclass(frozen=True)
class DeviceState:
    """All that changes while a firmware runs; the fields are those of `struct slots_report`.

    `counters` are not decoded, and `version` is that of the module that runs.
    """

    # `TESTING` or `ON_TRIAL` for a new module.
    phase: int
    # 1 if the device still has the former module.
    has_former: int
    # The agent's number for why it last gave up a module.
    fault: int
    # The LwM2M Update Result of the latest package.
    result: int
    # The newest version that was ever active.
    floor: int
    # The version that it last gave up.
    fault_version: int
    # A bit for each tensor whose scale the firmware reads at run time.
    scaled: int
    # The version of the key list in force.
    keys_version: int
    # The version of the module that runs.
    version: int
    # `struct tinymlaas_counters`, not decoded.
    counters: bytes
    # How the new and the former module have answered, if both have run.
    comparison: AnswerComparison | None

    @property
    def standing(self) -> tuple[int, ...]:
        """The part of the state that inferences do not change."""
        faults = self.fault, self.fault_version
        return self.version, self.phase, self.floor, self.scaled, self.keys_version, *faults


@dataclass(frozen=True)
class DeviceReport:
    """A report that came by another transport than LwM2M; `is_signed_by` checks it.

    `number` rises from report to report. The device holds `received` bytes of the image with
    `received_version`, and has begun `attempts` images since its start, modulo 256. `code` is
    empty unless its firmware has an updatable module.
    """

    # The whole report, with its signature.
    data: bytes
    # The sequence number of the device's journal, and its count of reports.
    number: tuple[int, int]
    # The fields from here to `attempts` must stay in the order of `_HEADER`.
    arena_bytes: int
    # The flash that the device has for a module; `arena_bytes` is the RAM.
    slot_bytes: int
    # The stack that it has for a module.
    stack_bytes: int
    # The seconds for which it counts as online after this report.
    lifetime: int
    # The bytes that it holds of the image that it is fetching.
    received: int
    # The version of that image.
    received_version: int
    # The agent's number for the floating-point unit.
    fpu: int
    # The agent's number for the vector extension.
    mve: int
    # Not 0 if the core has the DSP extension.
    dsp: int
    # The agent's number for the float ABI.
    float_abi: int
    # The images that it has begun since its start, modulo 256.
    attempts: int
    # What changes while the firmware runs.
    state: DeviceState
    # The keys that it trusts; see `decode_trusted_keys`.
    keys: bytes
    # The `TEXTS` by name, not decoded.
    texts: dict[str, bytes]
    # Identifies the firmware's updatable module, if it has one; see `decode_code`.
    code: bytes = b""

    @property
    def name(self) -> str:
        """The name of the device that claims to have written it."""
        return self.texts["name"].decode(errors="replace")

    def is_signed_by(self, key: str) -> bool:
        """Return whether the holder of this key, in hexadecimal, has written the report."""
        tag = hmac.digest(bytes.fromhex(key), self.data[:-_TAG_BYTES], "sha256")[:_TAG_BYTES]
        return bool(key) and hmac.compare_digest(tag, self.data[-_TAG_BYTES:])


class LastReport(Model):
    """The `number` of a device's latest report, and the id of the key that signed it."""

    number: tuple[int, int]
    key_id: str

    @classmethod
    def of(cls, report: DeviceReport, key: str) -> LastReport:
        """Return the record of a report that this key has signed."""
        key_id = hmac.digest(bytes.fromhex(key), b"key id", "sha256")[:8].hex()
        return cls(number=report.number, key_id=key_id)

    def is_older_than(self, other: LastReport) -> bool:
        """Return whether `other` is news. A device with a new key may begin to count again."""
        return self.key_id != other.key_id or self.number < other.number


class NewReport(Model):
    """What ``tinymlaas_updater_report`` has written on a device, in hexadecimal."""

    report: Annotated[str, Field(pattern=r"^([0-9a-fA-F]{2})+$", max_length=2 * MAX_REPORT_BYTES)]


class Action(StrEnum):
    """What a device is to do after its report."""

    NONE = "none"
    FETCH = "fetch"
    KEYS = "keys"
    BACK = "back"


class ReportAnswer(Model):
    """What the `device` that has reported is to do.

    fetch: write the `image` with this SHA-256, which has `version` and `bytes`, from `offset` on,
    and activate it with the argument `changing`. keys: trust the `key_list`, in hexadecimal.
    back: return to the former module, if the one with `version` still runs.
    """

    # The name of the device that has reported.
    device: str
    # What it is to do.
    action: Action = Action.NONE
    # The version to fetch, or to go back from.
    version: int = 0
    # The SHA-256 of the image to fetch.
    image: str = ""
    # The size of that image.
    bytes: int = 0
    # The byte of the image at which to go on writing.
    offset: int = 0
    # The argument with which to activate the image.
    changing: bool = False
    # The key list to trust, in hexadecimal.
    key_list: str = ""


def decode_state(data: bytes) -> DeviceState | None:
    """Return the state in a report, or None if it is too short. A newer agent may append more."""
    end = _STATE.size + _COUNTERS_BYTES
    if len(data) < end:
        return None
    counters = data[_STATE.size : end]
    version = int.from_bytes(counters[:4], "little")
    has_comparison = len(data) >= end + _COMPARISON.size
    comparison = _decode_comparison(data[end:], version) if has_comparison else None
    # The unpacked numbers are the first fields of `DeviceState`, in their order.
    names = DeviceState.__dataclass_fields__
    numbers = dict(zip(names, _STATE.unpack_from(data), strict=False))
    return DeviceState(**numbers, version=version, counters=counters, comparison=comparison)


def _decode_comparison(data: bytes, version: int) -> AnswerComparison:
    numbers = iter(_COMPARISON.unpack_from(data))
    former, series, compared, skipped, failed, changed, state, elements = islice(numbers, 8)
    raw_step = next(numbers)
    former_classes = tuple(islice(numbers, _CLASS_BINS))
    classes = tuple(islice(numbers, _CLASS_BINS))
    kept_classes = tuple(islice(numbers, _CLASS_BINS))
    # The squares of very large outputs overflow a device's floats.
    step, *sums = (x if math.isfinite(x) else _MAX_FLOAT for x in (raw_step, *numbers))
    elements = elements if compared else 0
    return AnswerComparison(
        version=version,
        former=former,
        series=series,
        running=bool(state & _COMPARING),
        no_room=bool(state & _NO_ROOM),
        compared=compared if elements else 0,
        skipped=skipped,
        failed=failed,
        changed=changed,
        elements=elements,
        step=step,
        former_classes=former_classes,
        classes=classes,
        kept=kept_classes,
        values=tuple(Moments(*sums[5 * row : 5 * row + 5]) for row in range(min(elements, 4))),
    )


def decode_report(data: bytes) -> DeviceReport:
    """Return the content of a report, without checking who wrote it.

    Raises:
        VerificationError: it is no report.
    """
    problem = VerificationError(
        "this is not a whole report of tinymlaas_updater_report. Send all the bytes that this "
        "function has written"
    )
    if not (_HEADER.size < len(data) <= MAX_REPORT_BYTES and data.startswith(_MAGIC)):
        raise problem
    _, sequence, count, *numbers, key_bytes, state_bytes = _HEADER.unpack_from(data)
    keys_at = _HEADER.size + state_bytes
    state = decode_state(data[_HEADER.size : keys_at])
    texts = data[keys_at + key_bytes : -_TAG_BYTES].split(b"\0", len(TEXTS))
    if state is None or len(texts) < len(TEXTS):
        raise problem
    # The remaining numbers of the header fill the fields after `data` and `number`. What follows
    # the last text begins with the code id.
    report = DeviceReport(
        data=data,
        number=(sequence, count),
        **dict(zip([*DeviceReport.__dataclass_fields__][2:], numbers, strict=False)),
        state=state,
        keys=data[keys_at : keys_at + key_bytes],
        texts=dict(zip(TEXTS, texts, strict=False)),
        code=b"".join(texts[len(TEXTS) :]),
    )
    if not re.fullmatch(DEVICE, report.name):
        raise VerificationError(
            "the report names no device: set the port's endpoint to its name, which has 1 to 120 "
            "printable ASCII characters and no blank"
        )
    return report


def decode_code(value: object) -> tuple[str, str]:
    """Return the code id and the id of the linked weights that a device reports, in hexadecimal.

    Either is empty if it is missing. Agents before 0.8.0 report only the code id, and the other id
    is all zeros if an early release has written the firmware's ``NAME_code.c``.
    """
    if not isinstance(value, bytes):
        return "", ""
    linked_id = value[_CODE_ID_BYTES : _CODE_ID_BYTES + _LINKED_ID_BYTES]
    is_stated = len(linked_id) == _LINKED_ID_BYTES and any(linked_id)
    return value[:_CODE_ID_BYTES].hex(), linked_id.hex() if is_stated else ""


def decode_trusted_keys(value: object) -> DeviceKeys | None:
    """Parse the keys that a device reports; return None if they are malformed.

    The value is a 4-byte little-endian version followed by 8-byte key ids. The first id is the root
    key's, and is all zeros if the device has no root key.
    """
    # The version and the root key take 12 bytes, and 1 to 8 signing keys follow.
    if not isinstance(value, bytes) or len(value) not in range(20, 77, 8):
        return None
    root, *keys = (value[offset : offset + 8] for offset in range(4, len(value), 8))
    return DeviceKeys(
        version=int.from_bytes(value[:4], "little"),
        root=root.hex() if any(root) else "",
        keys=tuple(key.hex() for key in keys),
    )
