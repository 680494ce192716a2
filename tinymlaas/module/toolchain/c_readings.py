"""Generates the part of a module's header with which firmware feeds it a sensor's readings.

A *reading* has one value for each of the sensor's *axes*. An axis's *step* is the real value of 1
in the input. `in_use` writes the C for numbers that change if the module's weights are replaced.
"""

from __future__ import annotations

from tinymlaas.contract.front_ends.features import differing_steps
from tinymlaas.contract.front_ends.sensor import Readings
from tinymlaas.contract.front_ends.stream import is_continuous
from tinymlaas.contract.module.compiler import Compiled
from tinymlaas.contract.tensors import DType, Quantization
from tinymlaas.module.bridge import read_bridge_code
from tinymlaas.module.toolchain.c_helpers import (
    c_float_literal,
    c_string_literal,
    number_macros,
    rounding_code,
)
from tinymlaas.module.toolchain.c_weights import WeightsInUse

_LAYOUT = """
/* Input 0 takes {upper}_READINGS readings of a sensor, the oldest first. Each has {upper}_AXES
 * values, in the order and the units of the recordings that the model was trained on:
 *   input[{upper}_READING_INDEX(reading, axis)] = {name}_quantise_reading(real, axis);
 * If a read can fail, pass each reading through tinymlaas_bridge_reading first. */
#define {upper}_AXES {readings.axes}u
#define {upper}_READINGS {readings.count}u
#define {upper}_READING_INDEX(reading, axis) ({index})
"""

_WINDOW = "#define {upper}_WINDOW {upper}_READINGS\n"
_RATE = "#define {upper}_SAMPLE_RATE {rate:.9g} /* readings a second */\n"
_NO_RATE = "/* The rate is not known: read the sensor as often as in those recordings. */\n"

_NAMES = """
/* The heading of an axis in UTF-8, or "" if it is not known. */
static inline const char *{name}_axis_name(uint32_t axis) {{
  static const char *const names[] = {{
{texts}  }};
  return axis < sizeof names / sizeof *names ? names[axis] : "";
}}
"""

_STEP = """
/* The real value of a step of 1 in the input, on this axis. */
static inline float {name}_axis_step(uint32_t axis) {{
{body}}}
"""

_COMMON_STEP = "  (void)axis;\n  return {step};\n"
_OWN_STEPS = """\
  static const float steps[] = {{{steps}}};
  return steps[axis % {upper}_AXES];
"""

_QUANTISE = """
/* A real value of this axis as an element of input 0: halves round away from zero, what is out of
 * range saturates, and NaN counts as {nan}. */
static inline {upper}_INPUT0_TYPE {name}_quantise_reading(float real, uint32_t axis) {{
{replace_nan}  const float steps = real / {name}_axis_step(axis);
{rounding}}}
"""

_UNCHANGED = """
/* A real value of this axis as an element of input 0, which takes it as it is. */
static inline float {name}_quantise_reading(float real, uint32_t axis) {{
  (void)axis;
  return real;
}}
"""

_UNCHANGED_BUT_NAN = """
/* A real value of this axis as an element of input 0. NaN counts as the axis's mean in training. */
static inline float {name}_quantise_reading(float real, uint32_t axis) {{
{replace_nan}  return real;
}}
"""

# NaN becomes the axis's mean, since 0 would look like a jolt on an axis that measures gravity.
_REPLACE_NAN = """\
  static const float means[] = {{{means}}};
  if (tinymlaas_magnitude_bits(real) > 0x7f800000u) {{
    real = means[axis % {upper}_AXES];
  }}
"""

# A warning would fail under -Werror. A message does not, but gcc takes one only as a statement.
_TAKES_COUNTS = """
/* The axes have different steps, so {upper}_INPUT0_SCALE is 1, and {name}_quantise_input0 takes
 * counts of steps. The compiler says so at each call, unless you define {upper}_PASSES_COUNTS. */
#if defined(__GNUC__) && !defined({upper}_PASSES_COUNTS)
#define {upper}_COUNTS_MESSAGE _Pragma( \\
  "message \\"{name}_quantise_input0 takes counts: for real values call {name}_quantise_reading\\"")
#if !defined(__cplusplus)
#define {name}_quantise_input0(...) \\
  {name}_quantise_input0(__extension__({{ {upper}_COUNTS_MESSAGE (__VA_ARGS__); }}))
#elif __cplusplus >= 201103L
#define {name}_quantise_input0(...) \\
  {name}_quantise_input0(((void)[] {{ {upper}_COUNTS_MESSAGE }}, (__VA_ARGS__)))
#endif
#endif
"""


def readings_code(
    name: str,
    compiled: Compiled,
    readings: Readings | None,
    graph_scale: Quantization | None,
    in_use: WeightsInUse,
) -> str:
    """Return the header's C that tells firmware how to put sensor readings into the input.

    `graph_scale` is the first input's scale if only an ONNX model's operators state it. The code
    gives the axes, window, rate and quantisation. It is empty if `readings` is None.
    """
    if readings is None:
        return ""
    upper = name.upper()
    text = _LAYOUT.format(name=name, upper=upper, readings=readings, index=_index_code(readings))
    if not is_continuous(compiled.stream, compiled.front_end):  # a stream's part has these two
        text += _WINDOW.format(upper=upper)
        text += _RATE.format(upper=upper, rate=readings.rate) if readings.rate else _NO_RATE
    text += number_macros(f"{upper}_AXIS", dict(enumerate(readings.names)))
    texts = "".join(
        f"      {c_string_literal(axis_name)},\n" for axis_name in readings.names or [""]
    )
    text += _NAMES.format(name=name, texts=texts)
    text += read_bridge_code()
    return text + _conversion_code(name, compiled, readings, graph_scale, in_use)


def counts_message_code(name: str, compiled: Compiled) -> str:
    """Return C whose compiler message sends ``quantise_input0`` users to ``quantise_reading``.

    It is empty unless the sensor's axes have different step sizes.
    """
    if not differing_steps(compiled.front_end):
        return ""
    return _TAKES_COUNTS.format(name=name, upper=name.upper())


def _index_code(readings: Readings) -> str:
    """Return the C for a value's index in an input of shape [planes, readings, axes per plane]."""
    width = readings.axes // readings.planes
    if readings.planes == 1:
        return f"(reading) * {width}u + (axis)"
    if width == 1:
        return f"(axis) * {readings.count}u + (reading)"
    return f"((axis) / {width}u * {readings.count}u + (reading)) * {width}u + (axis) % {width}u"


def _conversion_code(
    name: str,
    compiled: Compiled,
    readings: Readings,
    graph_scale: Quantization | None,
    in_use: WeightsInUse,
) -> str:
    """Return the C functions ``<name>_axis_step`` and ``<name>_quantise_reading``."""
    upper = name.upper()
    spec = compiled.inputs[0].spec
    means = ", ".join(map(c_float_literal, readings.means))
    replace_nan = _REPLACE_NAN.format(upper=upper, means=means) if means else ""
    if spec.dtype is DType.FLOAT32:
        # `checked_inputs` are the positions of the inputs that the module tests for NaN.
        keeps_nan = not means or 0 in compiled.checked_inputs  # the inference then reports it
        template = _STEP + (_UNCHANGED if keeps_nan else _UNCHANGED_BUT_NAN)
        body = _COMMON_STEP.format(step="1.0f")
        return template.format(name=name, body=body, replace_nan=replace_nan)
    scale = spec.quantization or graph_scale
    if scale is None or compiled.front_end is not None:
        in_use = WeightsInUse(name)  # new weights cannot change these steps
    if steps := differing_steps(compiled.front_end):
        body = _OWN_STEPS.format(upper=upper, steps=", ".join(map(c_float_literal, steps)))
    else:
        # All axes have the scale of input 0. `linked` is that of the weights in the firmware.
        linked = c_float_literal(scale.scale if scale else 1)
        body = _COMMON_STEP.format(step=in_use.choose("scale", 0, linked))
    zero_point = in_use.choose("zero_point", 0, f"({scale.zero_point if scale else 0})")
    rounding = rounding_code(f"{upper}_INPUT0_TYPE", spec.dtype, zero_point)
    code = (_STEP + _QUANTISE).format(
        name=name,
        upper=upper,
        body=body,
        rounding=rounding,
        replace_nan=replace_nan,
        nan="the axis's mean in training" if means else "0",
    )
    return in_use.guard(code)
