"""Encodes and decodes a module's image: the file that a device runs from a flash slot.

The header is signed, and holds the digest of all that follows it.
docs/reference/device-image-format.md has the layout, and `tinymlaas/devices/agent/module.h` the
same in C. An image of format 1 holds code; one of format 2 holds only weights (`weights_image.py`),
for code that is part of the firmware.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from dataclasses import dataclass

from tinymlaas.contract.compiler_names import INSTEAD_OF_TFLM, WITHOUT_ARMS_KERNELS
from tinymlaas.contract.device import CapabilityClass, Core, Fpu, Mve
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.errors import VerificationError
from tinymlaas.contract.front_ends.image_front_end import ImageFrontEnd
from tinymlaas.contract.models.evaluation import Meaning, TaskName
from tinymlaas.contract.module.compiler import ArenaTensor
from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.contract.module.scales import format_scales
from tinymlaas.contract.tensors import DType, Quantization, TensorSpec
from tinymlaas.targets.cores import record_of

COMPILERS = ("cmsis-nn", "native", "tvm")
"""The compilers whose modules a farm turns into images. TFLM's code holds absolute addresses."""

# The `address` of an image that is position-independent.
ANYWHERE = 0xFFFFFFFF
ALIGNMENT = 16
SIGNATURE_BYTES = 64
HEADER_BYTES = 240
CODE_ID_BYTES = 32
VERSION_FIELD = 88
"""Where the header has the version."""
TENSORS_FIELD = 104
"""Where the header has the offset of the tensor table."""
TENSOR_BYTES = 20
"""The size of one entry of the tensor table."""
SCALE_FIELD = 12
"""The offset of the scale within one entry of the tensor table."""
DTYPES = (
    DType.FLOAT32,
    DType.INT8,
    DType.UINT8,
    DType.INT16,
    DType.INT32,
    DType.INT64,
    DType.FLOAT16,
    DType.BOOL,
)
MEANINGS = dict(enumerate((meaning for meaning in Meaning if meaning.of_numbers is meaning), 1))
"""Maps the header's `meaning` byte to the kind of the model's first output. 0 means unknown."""
TASKS = dict(enumerate(TaskName, 1))
"""Maps the header's `task` byte to the task of the first output. 0 means unknown."""

# Flags in the header's word whose lowest byte is the task. Older versions leave that word 0.
_STATELESS = 0x100
_SHORT_HOP = 0x200
_TAKES_FRAME = 0x400
_MAGIC = b"TMLI"
# The two values of the header's format field.
_CODE = 1
_WEIGHTS = 2
# The magic, the format, the header's size, the image's size, `_NUMBERS`, and what `decode` names.
_HEADER = struct.Struct("<4sHH9I2H2I16s4B32s32s32sI")
# The bytes with which the header of each format begins.
_STARTS = tuple(struct.pack("<4sHH", _MAGIC, kind, HEADER_BYTES) for kind in (_CODE, _WEIGHTS))
_TENSOR = struct.Struct("<IIIfi")  # arena offset, bytes, type, scale, zero point
# Begins the optional list of steps: the real value of one integer step on each sensor axis.
_STEPS_MARK = b"STEP"
_SELFTEST = struct.Struct("<If")  # seed, tolerance
_Outputs = list[tuple[float, ...]]
_FPUS = tuple(Fpu)
_MVES = tuple(Mve)
_NUMBERS = (  # in the order of the header
    *("address", "setup", "run", "version", "arena_bytes", "arena_alignment", "stack_bytes"),
    *("tensors", "inputs", "outputs", "selftest"),
)


@dataclass(frozen=True)
class Image:
    """A module image for a device's flash slot: the header's fields, and the `content` after it.

    Offsets are in bytes from the start of the image, which includes the header.

    Attributes:
        name: The module's name.
        target: The core that the module was compiled for, with its extensions.
        version: A device accepts only a higher one than it has run. It is 0 until the image is
            signed.
        address: Where the image must be placed, or `ANYWHERE`.
        setup: The offset of the function that prepares the arena. In an image of weights, that of
            the constants, or 0 if it has none.
        run: The offset of the function that runs one inference; 0 in an image of weights.
        arena_bytes: The size of the arena.
        arena_alignment: The alignment of the arena in bytes, a power of two.
        stack_bytes: The stack that a call needs.
        tensors: The offset of the table of all inputs, and then all outputs.
        inputs: The number of inputs.
        outputs: The number of outputs.
        selftest: The offset of the self-test.
        model_digest: The SHA-256 of the model, in hexadecimal.
        content: All bytes after the header.
        signature: The header's signature. It is empty until the image is signed.
        meaning: A key of `MEANINGS`, or 0.
        task: A key of `TASKS`, or 0.
        stateless: Whether the module is known to keep nothing from one inference to the next.
        code_id: For an image of weights, the digest of the code that it belongs to, with which its
            `content` begins.
        selftest_calls: The number of inferences in the self-test. That of an image of weights may
            take several.
        short_hop: Whether a stream has no time to run two modules in one hop, which is the
            interval between two calls.
        takes_frame: Whether the module can read its only input, a camera's frame, from outside its
            arena.
    """

    name: str
    target: CapabilityClass
    version: int
    address: int
    setup: int
    run: int
    arena_bytes: int
    arena_alignment: int
    stack_bytes: int
    tensors: int
    inputs: int
    outputs: int
    selftest: int
    model_digest: str
    content: bytes
    signature: bytes = b""
    meaning: int = 0
    task: int = 0
    stateless: bool = False
    code_id: str | None = None
    selftest_calls: int = 1
    short_hop: bool = False
    takes_frame: bool = False


def unsupported_reason(target: CapabilityClass, compiler: str) -> str | None:
    """Explain why `compiler`'s modules for `target` can never be device images, or return None."""
    if target.accelerator:
        return f"an image cannot call the driver of the {target.accelerator}; link the module"
    if record_of(target.core).source_only:
        return f"a module for {target.core} is source; export it"
    if compiler == "tflm":
        return f"TFLM's interpreter is not position-independent; {INSTEAD_OF_TFLM}"
    return None


def find_module_obstacle(manifest: ModuleManifest) -> str | None:
    """Explain why one module cannot be a device image, as far as its manifest tells; or None."""
    if manifest.compiler.calls_users_cmsis_nn:
        return WITHOUT_ARMS_KERNELS
    return unsupported_reason(manifest.target, manifest.compiler.name)


def can_take_frame(manifest: ModuleManifest) -> bool:
    """Return whether a module's only input is a camera's frame that ends its arena."""
    if not isinstance(manifest.front_end, ImageFrontEnd) or len(manifest.inputs) != 1:
        return False
    frame = manifest.inputs[0]
    return frame.offset + frame.spec.nbytes == manifest.arena.size


def encode_tensor_table(tensors: Sequence[ArenaTensor], steps: Sequence[float] = ()) -> bytes:
    """Encode a device image's tensor table: each tensor's arena offset, size, type and scale.

    `tensors` lists the inputs first. The `steps` of the first one's axes follow the table.
    """
    rows = []
    for tensor in tensors:
        scale = tensor.spec.quantization
        rows.append(
            _TENSOR.pack(
                tensor.offset,
                tensor.spec.nbytes,
                DTYPES.index(tensor.spec.dtype),
                0.0 if scale is None else scale.scale,
                0 if scale is None else scale.zero_point,
            )
        )
    if steps:
        rows.append(_STEPS_MARK + struct.pack(f"<I{len(steps)}f", len(steps), *steps))
    return b"".join(rows)


def encode_selftest_table(seed: int, tolerance: float, outputs: Sequence[bytes]) -> bytes:
    """Encode a device image's self-test: the `seed` of its inputs, and the expected `outputs`."""
    return _SELFTEST.pack(seed, tolerance) + b"".join(outputs)


def encode_header(image: Image) -> bytes:
    """Encode the part of a module image's header that the signature covers."""
    target = image.target
    return _HEADER.pack(
        _MAGIC,
        _CODE if image.code_id is None else _WEIGHTS,
        HEADER_BYTES,
        HEADER_BYTES + len(image.content),
        *(getattr(image, name) for name in _NUMBERS),
        image.task
        | _STATELESS * image.stateless
        | _SHORT_HOP * image.short_hop
        | _TAKES_FRAME * image.takes_frame,
        target.core.value.encode(),
        _FPUS.index(target.fpu),
        _MVES.index(target.mve),
        target.dsp,
        image.meaning,
        image.name.encode()[:32],
        bytes.fromhex(image.model_digest),
        bytes.fromhex(sha256(image.content)),
        image.selftest_calls if image.selftest_calls > 1 else 0,
    )


def encode(image: Image) -> bytes:
    """Serialise a signed module image: signature, header and content."""
    return image.signature.ljust(SIGNATURE_BYTES, b"\0") + encode_header(image) + image.content


def find_trailing_header(data: bytes) -> bytes | None:
    """Return the last bytes of `data` if they are a module image's header, otherwise None."""
    head = data[-_HEADER.size :]
    return head if head.startswith(_STARTS) else None


def decode(data: bytes) -> Image:
    """Return the image in a file, without verifying its signature.

    Raises:
        VerificationError: it is not an image, is incomplete, or was changed.
    """
    head = data[SIGNATURE_BYTES:HEADER_BYTES]
    if len(head) != _HEADER.size or not head.startswith(_MAGIC):
        raise VerificationError(
            "this is not a module image. Give a file that 'tinymlaas image' has written"
        )
    if not head.startswith(_STARTS):
        raise VerificationError(
            "the image has a newer format than this version reads. Upgrade tinymlaas"
        )
    (total,) = struct.unpack_from("<I", head, len(_STARTS[0]))
    if total != len(data):
        raise VerificationError(
            f"the image has {len(data):,} bytes, but its header says {total:,}. Copy it again"
        )
    _magic, image_format, _header_bytes, _image_bytes, *fields = _HEADER.unpack(head)
    numbers = dict(zip(_NUMBERS, fields, strict=False))
    task_and_flags, core, fpu, mve, dsp, meaning, name, model, digest, calls = fields[
        len(numbers) :
    ]
    content = data[HEADER_BYTES:]
    if sha256(content) != digest.hex():
        raise VerificationError("the image was changed after it was signed. Make the image again")
    of_weights = image_format == _WEIGHTS
    if of_weights and len(content) < CODE_ID_BYTES:
        raise VerificationError(
            "the image of weights does not name its code: it is too short to hold the id of the "
            "module that it is for. Make the image again"
        )
    try:
        target = CapabilityClass(
            core=Core(core.rstrip(b"\0").decode()), fpu=_FPUS[fpu], mve=_MVES[mve], dsp=bool(dsp)
        )
    except (ValueError, IndexError):
        raise VerificationError(
            "the image is for a core that this version does not know. Upgrade tinymlaas"
        ) from None
    return Image(
        name=name.rstrip(b"\0").decode(errors="replace"),
        target=target,
        **numbers,
        model_digest=model.hex(),
        content=content,
        signature=data[:SIGNATURE_BYTES],
        meaning=meaning,
        task=task_and_flags & 0xFF,
        stateless=bool(task_and_flags & _STATELESS),
        short_hop=bool(task_and_flags & _SHORT_HOP),
        takes_frame=bool(task_and_flags & _TAKES_FRAME),
        code_id=content[:CODE_ID_BYTES].hex() if of_weights else None,
        selftest_calls=max(calls, 1) if of_weights else 1,
    )


def scales(image: Image) -> str:
    """Return the scales and zero points of an image's inputs and outputs (`format_scales`)."""
    start = image.tensors - HEADER_BYTES
    row_offsets = (start + index * _TENSOR.size for index in range(image.inputs + image.outputs))
    try:
        # The last two fields of a row are the scale and the zero point.
        scale_pairs = [_TENSOR.unpack_from(image.content, offset)[3:] for offset in row_offsets]
        end = start + len(scale_pairs) * _TENSOR.size
        steps = _decode_steps(image.content[end : image.selftest - HEADER_BYTES])
    except struct.error:
        raise VerificationError(
            "the image's table of tensors cannot be read. Make the image again"
        ) from None
    return format_scales(scale_pairs, image.inputs, steps)


def _decode_steps(data: bytes) -> tuple[float, ...]:
    """Return the axes' steps, if the `data` between an image's tensors and self-test has any."""
    if not data.startswith(_STEPS_MARK):
        return ()
    (count,) = struct.unpack_from("<4xI", data)
    return struct.unpack_from(f"<8x{count}f", data)


def decode_tensors(image: Image) -> list[ArenaTensor]:
    """Return an image's inputs and then its outputs, each as one row: an image has no shapes.

    Raises:
        VerificationError: the table is damaged, or has types of a newer version.
    """
    tensors = []
    for index in range(image.inputs + image.outputs):
        row_offset = image.tensors - HEADER_BYTES + index * _TENSOR.size
        try:
            offset, size, kind, scale, zero_point = _TENSOR.unpack_from(image.content, row_offset)
            dtype = DTYPES[kind]
        except (struct.error, IndexError):
            raise VerificationError(
                "the image's table of tensors cannot be read. Make the image again"
            ) from None
        spec = TensorSpec(
            name=f"input{index}" if index < image.inputs else f"output{index - image.inputs}",
            shape=(1, size // dtype.itemsize),
            dtype=dtype,
            quantization=Quantization(scale=scale, zero_point=zero_point) if scale > 0 else None,
        )
        tensors.append(ArenaTensor(spec=spec, offset=offset))
    return tensors


def selftests_agree(first: Image, other: Image) -> bool:
    """Return whether two images have self-tests with the same seeds, and expect the same of them.

    Floats may differ by the test's tolerance, as a share of their range, as on a device.
    """
    try:
        first_tests, other_tests = _decode_selftests(first), _decode_selftests(other)
    except (VerificationError, struct.error):
        return False
    seeds = (
        first_tests.keys() & other_tests.keys()
        if first.selftest_calls == other.selftest_calls
        else set()
    )
    return bool(seeds) and all(
        _answers_agree(*first_tests[seed], other_tests[seed][1]) for seed in seeds
    )


def _answers_agree(tolerance: float, outputs: _Outputs, other_outputs: _Outputs) -> bool:
    """Return whether all values agree within `tolerance` times their output's range, 0 included."""
    return [*map(len, outputs)] == [*map(len, other_outputs)] and all(
        abs(a - b) <= allowed
        for values, other_values in zip(outputs, other_outputs, strict=True)
        for allowed in [tolerance * (max([0, *values]) - min([0, *values]))]
        for a, b in zip(values, other_values, strict=True)
    )


def _decode_selftests(image: Image) -> dict[int, tuple[float, _Outputs]]:
    """Return by seed each self-test's tolerance, and each output as floats, or else as bytes."""
    specs = [tensor.spec for tensor in decode_tensors(image)[image.inputs :]]
    size = _SELFTEST.size + sum(spec.nbytes for spec in specs)
    tests_by_seed = {}
    # An image has at most two: its self-test, and that of its first seed (`self_test_choice`).
    for start in range(image.selftest - HEADER_BYTES, len(image.content) - size + 1, size)[:2]:
        seed, tolerance = _SELFTEST.unpack_from(image.content, start)
        offset = start + _SELFTEST.size
        outputs = []
        for spec in specs:
            layout = f"<{spec.size}f" if spec.dtype is DType.FLOAT32 else f"{spec.nbytes}B"
            outputs.append(struct.unpack_from(layout, image.content, offset))
            offset += spec.nbytes
        tests_by_seed[seed] = tolerance, outputs
    return tests_by_seed


def format_interface(image: Image) -> str:
    """Return an image's inputs and outputs as the agent writes them: ``int8[490]->int8[12]``."""
    type_texts = [
        f"{tensor.spec.dtype.value}[{tensor.spec.size}]" for tensor in decode_tensors(image)
    ]
    return f"{','.join(type_texts[: image.inputs])}->{','.join(type_texts[image.inputs :])}"
