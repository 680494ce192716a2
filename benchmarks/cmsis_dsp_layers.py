"""Computes the layer sweep's float layers with CMSIS-DSP, where it has a function for them."""

from __future__ import annotations

import re
from collections.abc import Iterable
from math import prod
from pathlib import Path

from tinymlaas.compiler.kernels.common.code import Constant, KernelCode, body_of
from tinymlaas.compiler.layers.steps import Program

# As Arm recommends. The last flag does without the headers of CMSIS-Core.
FLAGS = ("-O3", "-ffast-math", "-DARM_MATH_LOOPUNROLL", "-D__GNUC_PYTHON__")
_DECLARATIONS = """\
typedef struct { uint16_t rows, columns; const float *data; } matrix;
int arm_mat_mult_f32(const matrix *, const matrix *, matrix *);
int arm_mat_trans_f32(const matrix *, matrix *);
void arm_mat_vec_mult_f32(const matrix *, const float *, float *);
void arm_add_f32(const float *, const float *, float *, uint32_t);
void arm_sub_f32(const float *, const float *, float *, uint32_t);
void arm_mult_f32(const float *, const float *, float *, uint32_t);
void arm_abs_f32(const float *, float *, uint32_t);
void arm_clip_f32(const float *, float *, float, float, uint32_t);
void arm_accumulate_f32(const float *, uint32_t, float *);
void arm_max_f32(const float *, uint32_t, float *, uint32_t *);
void arm_min_f32(const float *, uint32_t, float *, uint32_t *);
const float *x = (const float *)in;
float *y = (float *)out;"""
_FUNCTIONS = re.findall(r"arm_\w+", _DECLARATIONS)
_EACH_ROW = "for (int i = 0; i < {rows}; i++) "
_CALLS = {
    "FULLY_CONNECTED": "arm_mat_vec_mult_f32(&(matrix){{{size}, {given}, {name}_weights}}, x, y);"
    " arm_add_f32(y, {name}_bias, y, {size}); arm_clip_f32(y, y, 0, 3e38f, {size});",
    "FULLY_CONNECTED rows": "arm_mat_mult_f32(&(matrix){{{rows}, {depth}, x}},"
    " &(matrix){{{depth}, {columns}, {name}_weights}}, &(matrix){{{rows}, {columns}, y}});"
    + _EACH_ROW
    + "arm_add_f32(y + i * {columns}, {name}_bias, y + i * {columns}, {columns});",
    "BATCH_MATMUL": "for (int i = 0; i < 2; i++) arm_mat_mult_f32("
    "&(matrix){{{columns}, {depth}, (const float *)in + i * {given} / 2}},"
    " &(matrix){{{depth}, {columns}, (const float *)in2 + i * {given} / 2}},"
    " &(matrix){{{columns}, {columns}, y + i * {size} / 2}});",
    "ADD": "arm_add_f32(x, (const float *)in2, y, {size});",
    "SUB": "arm_sub_f32(x, (const float *)in2, y, {size});",
    "MUL": "arm_mult_f32(x, (const float *)in2, y, {size});",
    "ABS": "arm_abs_f32(x, y, {size});",
    "RELU": "arm_clip_f32(x, y, 0, 3e38f, {size});",
    "RELU6": "arm_clip_f32(x, y, 0, 6, {size});",
    "SUM of channels": _EACH_ROW + "arm_accumulate_f32(x + i * {depth}, {depth}, y + i);",
    "ARG_MAX": _EACH_ROW
    + "arm_max_f32(x + i * {depth}, {depth}, &(float){{0}}, (uint32_t *)y + i);",
    "ARG_MIN": _EACH_ROW
    + "arm_min_f32(x + i * {depth}, {depth}, &(float){{0}}, (uint32_t *)y + i);",
    "TRANSPOSE": "arm_mat_trans_f32(&(matrix){{{rows}, {depth}, x}},"
    " &(matrix){{{depth}, {rows}, y}});",
}


def list_sources(root: Path) -> Iterable[Path]:
    """Return the C files of the functions that `write_kernel` calls, in CMSIS-DSP's tree."""
    return (next(root.glob(f"Source/*/{name}.c")) for name in _FUNCTIONS)


def write_kernel(layer: str, program: Program, name: str) -> KernelCode | None:
    """Return the kernel of a `program` of one step, which is the sweep's `layer`; else None."""
    if layer not in _CALLS or len(program.steps) != 1:
        return None
    (step,) = program.steps
    source, target = (program.values[each[0]].shape for each in (step.inputs, step.outputs))
    sizes = {"given": prod(source), "size": prod(target), "columns": target[-1]}
    sizes |= {"rows": prod(source[:-1]), "depth": source[-1]}
    constants: tuple[Constant, ...] = ()
    if layer.startswith("FULLY_CONNECTED"):
        weights = step.layer.weights.reshape(target[-1], -1)
        weights = weights.T.copy() if layer.endswith("rows") else weights
        constants = Constant(f"{name}_weights", weights), Constant(f"{name}_bias", step.layer.bias)
    lines = [_DECLARATIONS, "(void)x;", _CALLS[layer].format(name=name, **sizes)]
    return KernelCode(name, body_of(lines, len(step.inputs)), constants)
