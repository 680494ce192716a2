"""Writes the small model, the samples and the table that `doctor` sends to a farm.

The scheduler's image has neither onnx nor NumPy, so all files are written by hand. The model is a
float ONNX graph with one dense layer. With the samples the farm also makes an int8 TFLite model of
it, so every compiler gets a form that it reads.
"""

from __future__ import annotations

import io
import math
import struct
import zipfile
from collections.abc import Sequence

INPUTS = 8
OUTPUTS = 4
SAMPLES = 32
_TABLE_ROWS = 120
_FLOAT = 1
_IR_VERSION = 8
_OPSET = 13
# wire types: https://protobuf.dev/programming-guides/encoding/
_VARINT = 0
_DELIMITED = 2


def make_onnx_model(mark: str) -> bytes:
    """Return the ONNX test model. `mark` changes the file's digest, but not what it computes.

    The field numbers are those of https://github.com/onnx/onnx/blob/main/onnx/onnx.proto.
    """
    # The numbers are arbitrary. They only have to vary, and be the same in every run.
    weights = [math.sin(3.0 * i + 1.0) / 2 for i in range(INPUTS * OUTPUTS)]
    bias = [0.1 * (i - 1.5) for i in range(OUTPUTS)]
    # GraphProto: 1 node, 2 name, 5 initializer, 11 input, 12 output.
    # NodeProto: 1 input, 2 output, 4 op_type.
    graph = _protobuf(
        (1, _protobuf((1, "x"), (1, "weights"), (1, "bias"), (2, "y"), (4, "Gemm"))),
        (2, "doctor"),
        (5, _initializer("weights", (INPUTS, OUTPUTS), weights)),
        (5, _initializer("bias", (OUTPUTS,), bias)),
        (11, _value_info("x", (1, INPUTS))),
        (12, _value_info("y", (1, OUTPUTS))),
    )
    # OperatorSetIdProto: 2 version.
    # ModelProto: 1 ir_version, 2 producer_name, 6 doc_string, 7 graph, 8 opset_import.
    opset = _protobuf((2, _OPSET))
    return _protobuf((1, _IR_VERSION), (2, "tinymlaas doctor"), (6, mark), (7, graph), (8, opset))


def make_calibration_samples() -> bytes:
    """Return calibration samples as an .npz file; `numpy.lib.format` describes its member."""
    values = [math.sin(0.7 * i * i) for i in range(SAMPLES * INPUTS)]
    header = repr({"descr": "<f4", "fortran_order": False, "shape": (SAMPLES, INPUTS)})
    padded = header.encode().ljust(117) + b"\n"  # so that the data begins at byte 128
    array = b"\x93NUMPY\x01\x00" + struct.pack("<H", len(padded)) + padded + _pack(values)
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        archive.writestr(zipfile.ZipInfo("x.npy"), array)
    return packed.getvalue()


def make_table() -> bytes:
    """Return a CSV file to train on, whose two classes differ in the first column."""
    rows = ["level,noise,label"]
    for index in range(_TABLE_ROWS):
        label, level = ("low", -2) if math.sin(0.9 * index * index) < 0 else ("high", 2)
        rows.append(f"{level + math.sin(5.0 * index):.3f},{math.cos(0.7 * index**2):.3f},{label}")
    return "\n".join(rows).encode()


def _initializer(name: str, shape: Sequence[int], values: Sequence[float]) -> bytes:
    # TensorProto: 1 dims, 2 data_type, 8 name, 9 raw_data.
    return _protobuf(*((1, size) for size in shape), (2, _FLOAT), (8, name), (9, _pack(values)))


def _value_info(name: str, shape: Sequence[int]) -> bytes:
    # ValueInfoProto: 1 name, 2 type. TypeProto: 1 tensor_type, with 1 elem_type and 2 shape.
    # TensorShapeProto: 1 dim, with 1 dim_value.
    dimensions = _protobuf(*((1, _protobuf((1, size))) for size in shape))
    tensor = _protobuf((1, _FLOAT), (2, dimensions))
    return _protobuf((1, name), (2, _protobuf((1, tensor))))


def _pack(values: Sequence[float]) -> bytes:
    return struct.pack(f"<{len(values)}f", *values)


def _protobuf(*fields: tuple[int, int | str | bytes]) -> bytes:
    """Return a protobuf message of these fields, each a number and a value."""
    encoded = b""
    for number, value in fields:
        if isinstance(value, int):
            encoded += _varint(number << 3 | _VARINT) + _varint(value)
        else:
            data = value.encode() if isinstance(value, str) else value
            encoded += _varint(number << 3 | _DELIMITED) + _varint(len(data)) + data
    return encoded


def _varint(value: int) -> bytes:
    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    return bytes([*encoded, value])
