"""The interpreter skips nothing: it says what it does not know, and what is wrong."""

from __future__ import annotations

import struct
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from tests.support.optional import needs
from tests.support.workers.compilers.ethos_u.running import network
from tinymlaas.compiler.layers.arithmetic import doubling_high_mul, rounding_shift_right
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.module.verify.ethos_u.bridge import emulate_npu
from tinymlaas.module.verify.ethos_u.commands import BadStream, UnsupportedCommand, decode
from tinymlaas.module.verify.ethos_u.interpreter import execute
from tinymlaas.module.verify.ethos_u.output import scale_and_shift
from tinymlaas.module.verify.run_job import RunFailed
from tinymlaas.workers.compilers.ethos_u import vela

needs("ethosu", "ethos-u")
NPU = "ethos-u55-128"
Stream = tuple[bytes, bytes, bytes]


@pytest.fixture(scope="module")
def stream() -> Stream:
    """Payload, weights and arena."""
    made = vela.optimise(network().to_bytes(), NPU, 1 << 20)
    payload, weights, arena = made.npu_operators[0].inputs[:3]
    size = arena.shape[0]
    return payload.data.tobytes(), weights.data.tobytes(), bytes(size)


def ending_with(payload: bytes, command: int) -> bytes:
    return payload[:-4] + struct.pack("<I", command)


def test_npu_payload_is_validated_like_the_driver_does(stream: Stream) -> None:
    for payload, accelerator, said in (
        (stream[0], "ethos-u55-256", "it is for ethos-u55-128, not ethos-u55-256"),
        (stream[0][4:], NPU, "not a payload"),
        (stream[0][:-4], NPU, "not as many"),
        (ending_with(stream[0], 0x11), NPU, "does not end with a stop"),
    ):
        with pytest.raises(BadStream, match=said):
            decode(payload, accelerator)


@pytest.mark.parametrize(
    ("register", "value", "error", "said"),
    [
        ("ACTIVATION", 3, UnsupportedCommand, "built-in activation 3"),
        ("ACC_FORMAT", 2, UnsupportedCommand, "16-bit floats"),
        ("ACTIVATION", 23, BadStream, "a table that it has not loaded"),
        ("OFM_REGION", 0, BadStream, "region 0"),
        ("IFM_BASE0", 1 << 20, BadStream, "not in region 1"),
        ("IFM_DEPTH_M1", 1, BadStream, "not those of its kernel's shape"),
    ],
)
def test_faulty_npu_operation_is_named(stream: Stream, register, value, error, said) -> None:
    changed = [
        replace(op, registers={**op.registers, register: value}) for op in decode(stream[0], NPU)
    ]
    with pytest.raises(error, match=rf"{said}.* \(CONV at byte \d+\)"):
        execute(changed, (stream[1], bytearray(stream[2])))


@pytest.mark.parametrize(
    ("last", "error", "said"),
    [
        (
            0x07,
            UnsupportedModel,
            "cannot be verified: the interpreter does not know command 0x0007",
        ),
        (0x11, RunFailed, "is wrong: it does not end"),
    ],
)
def test_invalid_npu_command_stream_fails_the_build(
    stream: Stream, last, error, said, tmp_path: Path
) -> None:
    def call_the_driver() -> None:
        parts = (ending_with(stream[0], last), *stream[1:], b"\0")
        for name, part in zip(("payload", "weights", "arena", "calls"), parts, strict=True):
            (tmp_path / f"npu.{name}").write_bytes(part)
        with (tmp_path / "npu.answers").open("rb") as pipe:
            answers.append(pipe.read(1))

    answers: list[bytes] = []
    with pytest.raises(error, match=said), emulate_npu(NPU, tmp_path):
        call_the_driver()
    assert answers == [b"\1"]


@pytest.mark.parametrize("scale", [1 << 30, 1518500250, (1 << 31) - 1])
def test_double_rounding_is_that_of_tflite(scale: int) -> None:
    values = [*range(-70, 70), -(1 << 31), (1 << 31) - 1]
    for shift in (0, 1, 4, 31):
        want = [rounding_shift_right(doubling_high_mul(v, scale), shift) for v in values]
        assert scale_and_shift(np.array(values), scale, 31 + shift, "double").tolist() == want
