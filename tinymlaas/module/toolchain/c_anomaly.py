"""Generates the inline C functions that compute an autoencoder module's anomaly score.

The score is computed in float from the caller's own samples. An inference may overwrite the
module's input, and a quantised input would hide the very peaks that it clips.
"""

from __future__ import annotations

from tinymlaas.contract.front_ends.scale_front_end import ScaleFrontEnd
from tinymlaas.contract.module.anomaly import MAX_ANOMALY_SCORE, AnomalyThreshold
from tinymlaas.contract.module.compiler import Compiled
from tinymlaas.module.toolchain.c_helpers import c_float_literal
from tinymlaas.module.toolchain.c_weights import WeightsInUse
from tinymlaas.module.weights_image import Threshold

_ANOMALY = """
/* A sample is an anomaly if its score is above this threshold, which {exceeding:.1%} of {samples:,}
 * normal samples exceeded. */
#define {upper}_ANOMALY_THRESHOLD {threshold}
#define {upper}_RECONSTRUCTION_OUTPUT {number}u

/* The mean squared difference between the real numbers `sample` and `output`, which is
 * {name}_output({upper}_RECONSTRUCTION_OUTPUT) after an inference on them. If that is not a number,
 * the result is {highest:g}. It adds in blocks, so that a long sum stays precise. */
static inline float {name}_reconstruction_error(const float *sample, const void *output) {{
  const {upper}_OUTPUT{number}_TYPE *copy = (const {upper}_OUTPUT{number}_TYPE *)output;
  float sum = 0.0f, block = 0.0f;
  for (uint32_t i = 0; i < {upper}_INPUT0_ELEMENTS; i++) {{
    const float difference = {expected} - {real}(copy[i]);
    block += difference * difference;
    if (i % 256u == 255u) {{
      sum += block;
      block = 0.0f;
    }}
  }}
  const float mean = (sum + block) / (float){upper}_INPUT0_ELEMENTS;
  return mean < {highest:g}f ? mean : {highest:g}f;
}}
"""

_SCALED = """
/* Element i of `sample` as the module scales it, which is what the network reconstructs. */
static inline float {name}_scaled_element(const float *sample, uint32_t i) {{
  static const float constants[][3] = {{
{rows}  }};
  const float *const channel = constants[i / {after}u % {channels}u];
  const float value = (sample[i] - channel[0]) * channel[1] + channel[2];
  return {result};
}}
"""

_SCORE = """
/* Run one inference on `sample`, {upper}_INPUT0_ELEMENTS real numbers, and set `*score` to its
 * reconstruction error. `sample` must lie outside the arena, where it could be overwritten.
 * Returns 0; or -1 before {name}_init, or for a sample in the arena. */
static inline int32_t {name}_anomaly_score(const float *sample, float *score) {{
  {upper}_INPUT0_TYPE *input = ({upper}_INPUT0_TYPE *){name}_input(0);
  const uintptr_t arena = (uintptr_t)input - {upper}_INPUT0_OFFSET;
  if (!input || (uintptr_t)sample - arena < {upper}_ARENA_BYTES{reset}) {{
    return -1;
  }}
  for (uint32_t i = 0; i < {upper}_INPUT0_ELEMENTS; i++) {{
    input[i] = {element}(sample[i]);
  }}
  const int32_t status = {name}_invoke();
{no_answer}  if (status == 0) {{
    *score = {name}_reconstruction_error(sample, {name}_output({upper}_RECONSTRUCTION_OUTPUT));
  }}
  return status;
}}
"""

# A module with state refuses an input that is not finite. This gives such a sample a score too.
_NO_ANSWER = """\
  if (status == TINYMLAAS_NOT_FINITE) {{ /* NaN gets the highest score */
    *score = {name}_reconstruction_error(sample, {name}_output({upper}_RECONSTRUCTION_OUTPUT));
    return 0;
  }}
"""

# If the weights can be replaced, the score function exists only for the linked-in weights.
_ONLY_LINKED = f"\n#ifndef {{upper}}_WEIGHTS /* it runs the linked weights */{_SCORE}#endif\n"


def anomaly_code(
    name: str,
    compiled: Compiled,
    threshold: AnomalyThreshold | None,
    in_use: WeightsInUse | None = None,
) -> str:
    """Return the anomaly-score code for a module's C header; empty without a `threshold`.

    `in_use` says whether the module's weights can be replaced, and with them the threshold.
    """
    if threshold is None:
        return ""
    number = threshold.output
    in_use = in_use or WeightsInUse(name)
    input_spec = compiled.inputs[0].spec
    reconstruction = compiled.outputs[number].spec
    scaling = compiled.front_end
    scaled_code = _scaled_code(name, scaling) if isinstance(scaling, ScaleFrontEnd) else ""
    return scaled_code + (_ANOMALY + (_ONLY_LINKED if in_use.can_change else _SCORE)).format(
        name=name,
        upper=name.upper(),
        number=number,
        threshold=in_use.choose_threshold(Threshold.ANOMALY, f"{threshold.value:.8e}f"),
        exceeding=threshold.false_alarms.value,
        samples=threshold.samples,
        highest=MAX_ANOMALY_SCORE,
        expected=f"{name}_scaled_element(sample, i)" if scaled_code else "sample[i]",
        element=f"{name}_quantise_input0" if input_spec.quantization else "",
        real=f"{name}_dequantise_output{number}" if reconstruction.quantization else "",
        no_answer=_NO_ANSWER.format(name=name, upper=name.upper()) if compiled.stateful else "",
        reset=f" || {name}_reset() != 0" if compiled.stateful else "",
    )


def _scaled_code(name: str, scaling: ScaleFrontEnd) -> str:
    """Return the C function ``<name>_scaled_element``."""
    from tinymlaas.models.features.scaling import ScalePlan  # few modules need it

    plan = ScalePlan(scaling.unquantised)
    constants = zip(
        plan.centres.tolist(), plan.factors.tolist(), plan.addends.tolist(), strict=True
    )
    rows = "".join(f"      {{{', '.join(map(c_float_literal, row))}}},\n" for row in constants)
    result = "value"
    if scaling.features.clip:
        low, high = map(c_float_literal, scaling.features.clip)
        result = f"value < {low} ? {low} : value > {high} ? {high} : value"
    _, channels, after = scaling.split
    return _SCALED.format(name=name, rows=rows, channels=channels, after=after, result=result)
