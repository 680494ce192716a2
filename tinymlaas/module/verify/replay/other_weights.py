"""Lets the harness run a stored module's library with other constants, as a device does.

The harness reaches a module through its header. So the header is replaced by one that holds the
constants, and whose functions pass them to the library. None of the module's C is compiled.
Only an *updatable* module allows this: its functions take a pointer to their constants.
"""

from __future__ import annotations

from dataclasses import replace

from tinymlaas.contract.front_ends.stream import MAX_IGNORED, HeaderDetector
from tinymlaas.module.archive import Archive
from tinymlaas.module.archive_layout import header_path
from tinymlaas.module.image import Image, decode_tensors
from tinymlaas.module.record import encode_record, read_record
from tinymlaas.module.updatable import CONSTANTS_PATH
from tinymlaas.module.weights_image import Threshold, Weights, decode_weights

_LINE_BYTES = 1024  # of the constants, in each line of the C string
_ESCAPES = [f"\\{byte:o}" for byte in range(256)]

_HEADER = """\
#include <stdint.h>
#define {upper}_ARENA_BYTES {arena.size}u
#define {upper}_ARENA_ALIGN {arena.alignment}u
int32_t {name}_setup_with(uint8_t *arena, const uint8_t *constants);
int32_t {name}_run_with(uint8_t *arena, const uint8_t *constants);
static const uint8_t tinymlaas_constants[] __attribute__((aligned(16))) =
{literal};
static const uint32_t tinymlaas_offsets[] = {{{offsets}}};
static uint8_t *tinymlaas_in_use;
static int32_t {name}_init(void *arena) {{
  tinymlaas_in_use = (uint8_t *)arena;
  return {name}_setup_with(tinymlaas_in_use, tinymlaas_constants);
}}
/* A trace of the cycles begins at this function. */
__attribute__((noinline)) static int32_t {name}_invoke(void) {{
  return {name}_run_with(tinymlaas_in_use, tinymlaas_constants);
}}
static void *{name}_input(uint32_t i) {{
  return i < {inputs}u ? tinymlaas_in_use + tinymlaas_offsets[i] : 0;
}}
static const void *{name}_output(uint32_t i) {{
  return i < {outputs}u ? tinymlaas_in_use + tinymlaas_offsets[{inputs}u + i] : 0;
}}
"""


def with_constants(archive: Archive, constants: bytes) -> Archive:
    """Return a copy of an updatable module that `run_archive` runs with other weights.

    Its header is replaced by one that passes `constants` to the unchanged library.
    """
    manifest = archive.manifest
    lines = (
        constants[start : start + _LINE_BYTES]
        for start in range(0, len(constants) + 1, _LINE_BYTES)
    )
    header = _HEADER.format(
        name=manifest.name,
        upper=manifest.name.upper(),
        arena=manifest.arena,
        # C compilers read a string many times faster than a list of numbers.
        literal="\n".join(f'"{"".join(map(_ESCAPES.__getitem__, line))}"' for line in lines),
        offsets=", ".join(f"{tensor.offset}u" for tensor in (*manifest.inputs, *manifest.outputs)),
        inputs=len(manifest.inputs),
        outputs=len(manifest.outputs),
    )
    changed = {header_path(manifest.name): header.encode(), CONSTANTS_PATH: constants}
    return replace(archive, members={**archive.members, **changed})


def with_image(archive: Archive, image: Image) -> Archive:
    """Return a copy of the module `archive` as it is after installing a weights `image`.

    Its weights, scales, class names, anomaly threshold and detector are then the image's.

    Raises:
        VerificationError: the image's tables are damaged.
    """
    weights = decode_weights(image)
    manifest = archive.manifest
    # The tensors stay where they are, but take the image's scales and zero points.
    tensors = []
    for old, new in zip((*manifest.inputs, *manifest.outputs), decode_tensors(image), strict=False):
        scale = new.spec.quantization if old.spec.quantization else None
        spec = old.spec.model_copy(update={"quantization": scale})
        tensors.append(old.model_copy(update={"spec": spec}))
    sides = {"inputs": (*tensors[: image.inputs],), "outputs": (*tensors[image.inputs :],)}
    record = read_record(archive)
    if weights.class_names != record.classes:
        record = record.model_copy(update={"classes": weights.class_names, "own_classes": ()})
    if record.anomaly_threshold and weights.thresholds:
        value = weights.thresholds[Threshold.ANOMALY]
        threshold = record.anomaly_threshold.model_copy(update={"value": value})
        record = record.model_copy(update={"anomaly_threshold": threshold})
    if record.detector and len(weights.thresholds) > Threshold.DETECTOR_IGNORED_HIGH:
        record = record.model_copy(update={"detector": _decode_detector(weights)})
    members = {**archive.members, **encode_record(record)}
    updated_archive = replace(archive, manifest=manifest.model_copy(update=sides), members=members)
    return with_constants(updated_archive, weights.constants)


def _decode_detector(weights: Weights) -> HeaderDetector:
    settings = weights.thresholds
    mask = int(settings[Threshold.DETECTOR_IGNORED_LOW])
    mask |= int(settings[Threshold.DETECTOR_IGNORED_HIGH]) << 16
    names = dict(enumerate(weights.class_names))
    ignored = (number for number in range(MAX_IGNORED) if mask >> number & 1)
    return HeaderDetector(
        threshold=settings[Threshold.DETECTOR],
        smooth=int(settings[Threshold.DETECTOR_SMOOTH]),
        pause=int(settings[Threshold.DETECTOR_PAUSE]),
        ignore=tuple(names.get(number, str(number)) for number in ignored),
    )
