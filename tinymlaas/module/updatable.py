"""Reads what an updatable module holds for its weights, and names its code by a digest.

A module is updatable if a device can replace its weights without new firmware. The digest is the
code id, which an image of weights must match.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import replace

from tinymlaas.contract import strict_json
from tinymlaas.contract.device import CapabilityClass
from tinymlaas.contract.digest import digest_of, sha256
from tinymlaas.contract.errors import UsageError, VerificationError
from tinymlaas.contract.front_ends.stream import scores_index
from tinymlaas.contract.module.compiler import Compiled
from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.contract.module.module_record import ModuleRecord, UpdatableCode
from tinymlaas.contract.module.weights_layout import WeightsLayout
from tinymlaas.module import graph_scales, image
from tinymlaas.module.archive import Archive
from tinymlaas.module.image import Image
from tinymlaas.module.record import read_record
from tinymlaas.module.weights_image import Threshold, Weights, with_weights

LAYOUT_PATH = "verify/weights-layout.json"
CONSTANTS_PATH = "verify/weights.bin"
# The suffix of the header that holds the weights which are built into the firmware.
_LINKED_CONSTANTS = "_weights.h"
_MAX_PAUSE_HOPS = 1 << 24  # a float holds every whole number up to it


def compute_code_id(compiled: Compiled, files: Mapping[str, bytes], target: CapabilityClass) -> str:
    """Return the digest of an updatable module's C, layout, arena and core, without its weights.

    The C compiler is left out, because firmware may build the sources with its own.
    """
    code = (p for p in files if p.endswith((".c", ".h", ".S")) or p == compiled.weights_layout)
    return digest_of(
        {
            "files": {p: sha256(files[p]) for p in code if not p.endswith(_LINKED_CONSTANTS)},
            "arena": [compiled.arena.size, compiled.arena.alignment],
            "tensors": [tensor.offset for tensor in (*compiled.inputs, *compiled.outputs)],
            "core": target.model_dump(mode="json", include={"core", "fpu", "mve", "dsp"}),
        }
    )


def require_updatable(archive: Archive) -> UpdatableCode:
    """Return the code id and the build settings of a module that was compiled as updatable.

    Raises:
        UsageError: its weights cannot be replaced.
    """
    if (code := read_record(archive).updatable) is None:
        raise UsageError(
            f"the weights of the module {archive.manifest.name} cannot be replaced: compile its "
            "model with --updatable, and link that module into the firmware"
        )
    return code


def read_layout(archive: Archive) -> WeightsLayout:
    """Return the layout by which a model's weights are encoded for this updatable module.

    Raises VerificationError if it is damaged.
    """
    return strict_json.parse(_read_member(archive, LAYOUT_PATH), WeightsLayout, LAYOUT_PATH)


def read_capacity(archive: Archive) -> int | None:
    """Return the bytes that an updatable module reserves for trees or support vectors, or None."""
    capacities = (layer.parameters.get("capacity") for layer in read_layout(archive).packed)
    return max((capacity for capacity in capacities if isinstance(capacity, int)), default=None)


def read_constants(archive: Archive) -> bytes:
    """Return the constants of an updatable module. Raises VerificationError if it has none."""
    return _read_member(archive, CONSTANTS_PATH)


def _read_member(archive: Archive, path: str) -> bytes:
    if path not in archive.members:
        raise VerificationError(
            f"the archive has no {path}: no weights can be made for it. "
            "Compile the model with --updatable"
        )
    return archive.members[path]


def linked_weights(archive: Archive) -> Image:
    """Return an image with only the metadata of an updatable module's built-in weights.

    It has the code id, scales, class names and thresholds, but no weight values and no self-test.

    Raises:
        UsageError: the module is not updatable.
    """
    takes_frame = image.can_take_frame(archive.manifest)
    return replace(describe_weights(archive, b""), setup=0, takes_frame=takes_frame)


def count_min_image_bytes(archive: Archive) -> int:
    """Return the size of an image of an updatable module's weights without a test sequence.

    Raises:
        UsageError: the module is not updatable.
    """
    outputs = [bytes(tensor.spec.nbytes) for tensor in archive.manifest.outputs]
    self_test = image.encode_selftest_table(0, 0.0, outputs)
    return len(image.encode(describe_weights(archive, read_constants(archive)))) + len(self_test)


def describe_weights(archive: Archive, constants: bytes) -> Image:
    """Return a weights image with an updatable module's `constants`, still without a self-test.

    Raises:
        UsageError: the module is not updatable, or an image cannot hold its detector's settings.
    """
    manifest = archive.manifest
    record = read_record(archive)
    code = require_updatable(archive)
    thresholds = _list_thresholds(manifest, record, code)
    header = Image(
        name=manifest.name,
        target=manifest.target,
        version=0,
        address=image.ANYWHERE,
        setup=0,
        run=0,
        arena_bytes=manifest.arena.size,
        arena_alignment=manifest.arena.alignment,
        stack_bytes=manifest.footprint.stack_bytes or 0,
        tensors=0,
        inputs=len(manifest.inputs),
        outputs=len(manifest.outputs),
        selftest=0,
        model_digest=manifest.model_digest,
        content=b"",
        stateless=not (manifest.stateful or manifest.is_streaming),
    )
    weights = Weights(code.code_id, constants, record.classes, thresholds)
    tensors = graph_scales.io_tensors_with_scales(archive)
    return with_weights(header, weights, tensors, graph_scales.list_axis_steps(archive))


def _list_thresholds(
    manifest: ModuleManifest, record: ModuleRecord, code: UpdatableCode
) -> tuple[float, ...]:
    """Return a module's thresholds and detector settings, indexed by `Threshold`.

    An unused entry holds NaN, and the list ends with the last one that is used.
    """
    thresholds: dict[int, float] = {}
    if record.anomaly_threshold is not None:
        thresholds[Threshold.ANOMALY] = record.anomaly_threshold.value
    if code.decision_threshold is not None:
        thresholds[Threshold.DECISION] = code.decision_threshold
    outputs = [tensor.spec for tensor in manifest.outputs]
    if (detector := record.detector) and (score_output := scores_index(outputs)) is not None:
        if detector.pause > _MAX_PAUSE_HOPS:
            raise UsageError(
                f"--detector: an image holds a pause of at most {_MAX_PAUSE_HOPS:,} hops. Give a "
                "shorter one"
            )
        # The mask has a bit for each ignored class. It is split, as a float holds only 24 bits.
        mask = detector.mask(outputs[score_output].size, record.classes, "--detector")
        thresholds |= {
            Threshold.DETECTOR: detector.threshold,
            Threshold.DETECTOR_SMOOTH: detector.smooth,
            Threshold.DETECTOR_PAUSE: detector.pause,
            Threshold.DETECTOR_IGNORED_LOW: mask & 0xFFFF,
            Threshold.DETECTOR_IGNORED_HIGH: mask >> 16,
        }
    return tuple(
        thresholds.get(index, math.nan) for index in range(max(thresholds, default=-1) + 1)
    )


def compute_linked_id(linked: Image, constants: bytes) -> bytes:
    """Return an 8-byte fingerprint of a module's code and of the weights built into the firmware.

    This is the agent's ``struct linked_id``. It covers the `constants`, and the scales, class names
    and thresholds in `linked`. Devices drop their downloaded weights when it changes, so every
    later release must give the same bytes. Raises ValueError if `linked` is an image of code.
    """
    if linked.code_id is None:
        raise ValueError("only an image of weights can be linked")
    digests = (linked.code_id, sha256(linked.content + constants))
    return b"".join(bytes.fromhex(digest)[:4] for digest in digests)
