"""Generates a streaming module's part of the C header: hop, window and event detector.

The model sees a *window* of a signal, and each inference adds one *hop* of new data to it. The
detector averages the class scores of several inferences, and reports a class above a threshold.
"""

from __future__ import annotations

from collections.abc import Sequence

from tinymlaas.contract.front_ends.stream import (
    MAX_SMOOTHED,
    Detector,
    is_continuous,
    scores_index,
    window_of,
)
from tinymlaas.contract.module.compiler import Compiled
from tinymlaas.module.image import VERSION_FIELD
from tinymlaas.module.toolchain.c_weights import WeightsInUse
from tinymlaas.module.weights_image import Threshold

_WINDOW = """
/* This module is a stream. An inference takes the next {upper}_HOP steps of time, and gives the
 * model's outputs for the last {upper}_WINDOW. Until {upper}_WINDOW_HOPS inferences have filled the
 * window, the model sees zeros at its beginning. {name}_init and {name}_reset compute one hop. */
#define {upper}_HOP {window.hop}u
#define {upper}_WINDOW {window.length}u
#define {upper}_WINDOW_HOPS {window.hops}u
"""

_RATE = "#define {upper}_SAMPLE_RATE {rate} /* steps of time a second */\n"

_DETECTOR = """
/* A detector turns the scores of output {number} into hits. It is inline, and costs nothing if
 * unused. Define {upper}_MOST_SMOOTHED before this file to change its size. */
#ifndef {upper}_MOST_SMOOTHED
#define {upper}_MOST_SMOOTHED {most}u
#endif
typedef struct {{
  {macro}_TYPE scores[{upper}_MOST_SMOOTHED][{macro}_ELEMENTS];
  {sum} least;
  uint32_t smooth, pause, ignored, next, waiting;
  uint32_t generation, has_module_settings;
  float threshold;
}} {name}_detector;

/* This number changes when an update empties the window. The detector then starts again. */
#if defined(TINYMLAAS_COUNTS_RESETS)
#define {upper}_GENERATION tinymlaas_resets_by_updates
#else
#define {upper}_GENERATION {version}
#endif

/* A class is hit when its mean score over the last `smooth` inferences is the highest and reaches
 * `threshold`, a real number. Bit i of `ignored` leaves out class i, such as silence. There is no
 * hit in the `pause` inferences after one, nor before window and mean are full. Call this again
 * with {name}_reset. Returns 0, or -1 if `smooth` is not 1 to {upper}_MOST_SMOOTHED. */
static inline int32_t {name}_detector_init({name}_detector *detector, uint32_t smooth,
    float threshold, uint32_t pause, uint32_t ignored) {{
  if (smooth < 1u || smooth > {upper}_MOST_SMOOTHED) {{
    return -1;
  }}
{least}  detector->smooth = smooth;
  detector->pause = pause;
  detector->ignored = ignored;
  detector->generation = {upper}_GENERATION;
  detector->has_module_settings = 0;
  detector->threshold = threshold;
  detector->next = 0;
  detector->waiting = {filling}u + smooth - 1u;
  return 0;
}}
{settings}
/* Call it after each inference with {name}_output({number}). Returns the class hit, or -1. */
static inline int32_t {name}_detect({name}_detector *detector, const void *output) {{
  if (detector->generation != {upper}_GENERATION{start}) {{
    (void){name}_detector_init(detector, detector->smooth, detector->threshold, detector->pause,
        detector->ignored);
  }}
  int32_t best = -1;
  {sum} most = detector->least;
{skip}  for (uint32_t i = 0; i < {macro}_ELEMENTS; i++) {{
    detector->scores[detector->next][i] = ((const {macro}_TYPE *)output)[i];
  }}
  detector->next = detector->next + 1u < detector->smooth ? detector->next + 1u : 0u;
  if (detector->waiting > 0u) {{
    detector->waiting--;
    return -1;
  }}
  for (uint32_t i = 0; i < {macro}_ELEMENTS; i++) {{
    {sum} sum = 0;
    if (i < 32u && (detector->ignored >> i & 1u)) {{
      continue;
    }}
    for (uint32_t hop = 0; hop < detector->smooth; hop++) {{
      sum += detector->scores[hop][i];
    }}
    if (best < 0 ? sum >= most : sum > most) {{
      best = (int32_t)i;
      most = sum;
    }}
  }}
  detector->waiting = best < 0 ? 0u : detector->pause;
  return best;
}}
"""

_SETTINGS = """
/* The settings that this module was compiled with, which `tinymlaas detect` can choose. */
#define {upper}_DETECTOR_SMOOTH {smooth}
#define {upper}_DETECTOR_THRESHOLD {threshold}
#define {upper}_DETECTOR_PAUSE {pause}
#define {upper}_DETECTOR_IGNORED {mask}

/* Calls {name}_detector_init with these settings. */
static inline int32_t {name}_detector_start({name}_detector *detector) {{
  const int32_t status = {name}_detector_init(detector, {upper}_DETECTOR_SMOOTH,
      {upper}_DETECTOR_THRESHOLD, {upper}_DETECTOR_PAUSE, {upper}_DETECTOR_IGNORED);
  detector->has_module_settings = 1;
  return status;
}}
"""

_START_WITH_NEW_SETTINGS = """ &&
      (!detector->has_module_settings || {name}_detector_start(detector) != 0)"""

# A score is tested by its bits, since -ffast-math removes comparisons that look for NaN. A score of
# -infinity is the logarithm of 0, and counts.
_SKIP_NON_FINITE = """\
  for (uint32_t i = 0; i < {macro}_ELEMENTS; i++) {{
    union {{ float real; uint32_t bits; }} score;
    score.real = ((const float *)output)[i];
    const volatile uint32_t bits = score.bits;
    if ((bits & 0x7f800000ul) == 0x7f800000ul && bits != 0xff800000ul) {{
      return -1; /* an inference without an answer leaves the detector as it is */
    }}
  }}
"""

# `least` is the threshold for the sum of `smooth` scores. For quantised scores it is rounded up.
_FLOAT_THRESHOLD = "  detector->least = threshold * (float)smooth;\n"
_QUANTISED_THRESHOLD = """\
  float least = (threshold / {macro}_SCALE + (float){macro}_ZERO_POINT) * (float)smooth;
  least = least < -1e9f ? -1e9f : least < 1e9f ? least : 1e9f;
  detector->least = (int32_t)least + ((float)(int32_t)least < least);
"""


def stream_header_code(
    name: str,
    compiled: Compiled,
    rate: float | None = None,
    detector: Detector | None = None,
    classes: Sequence[str] = (),
    in_use: WeightsInUse | None = None,
) -> str:
    """Return the part of the header for a streaming module; it is empty for any other.

    `rate` is the sample rate in Hz, unless a continuous front end has its own. With a `detector`,
    the header also defines its settings; `classes` resolve the names of the classes it ignores.
    """
    stream = compiled.stream
    front_end = compiled.front_end
    if not is_continuous(stream, front_end):
        return ""
    names = {"name": name, "upper": name.upper()}
    window = window_of(stream, front_end)
    text = _WINDOW.format(window=window, **names) if window else ""
    if front_end is not None and front_end.continuous:
        rate = front_end.features.sample_rate
    if rate is not None:
        text += _RATE.format(rate=f"{rate:.9g}", **names)
    outputs = [tensor.spec for tensor in compiled.outputs]
    if (number := scores_index(outputs)) is None:
        return text
    macro = f"{name.upper()}_OUTPUT{number}"
    is_quantised = outputs[number].quantization is not None
    in_use = in_use or WeightsInUse(name)
    settings = ""
    if detector is not None:
        mask = detector.mask(outputs[number].size, classes)
        settings = _SETTINGS.format(**_write_settings(detector, mask, in_use), **names)
    code = _DETECTOR.format(
        settings=settings,
        start=_START_WITH_NEW_SETTINGS.format(name=name) if settings else "",
        # The version of the weights in use, or 0. The detector starts again when it changes.
        version=in_use.choose("field", f"{VERSION_FIELD}u", "0u"),
        number=number,
        macro=macro,
        most=max(MAX_SMOOTHED, detector.smooth if detector else 1),
        sum="int32_t" if is_quantised else "float",
        least=_QUANTISED_THRESHOLD.format(macro=macro) if is_quantised else _FLOAT_THRESHOLD,
        skip=_SKIP_NON_FINITE.format(macro=macro) if outputs[number].dtype == "float32" else "",
        # The inferences before the window is full.
        filling=window.hops - 1 if window else 0,
        **names,
    )
    return text + in_use.guard(code)


def _write_settings(detector: Detector, mask: int, in_use: WeightsInUse) -> dict[str, str]:
    """Return the C expression of each detector setting; `mask` has a bit for each ignored class.

    If the module's weights can be replaced (`can_change`), new weights may bring new settings.
    """

    def count(setting: Threshold, linked: int) -> str:
        if not in_use.can_change:
            return f"{linked}u"
        return f"((uint32_t){in_use.choose_threshold(setting, f'{linked}.0f')})"

    # C compilers warn of a literal that is too small for a float.
    threshold = repr(detector.threshold if abs(detector.threshold) > 1e-44 else 0.0)
    # An update stores these settings as floats, which cannot hold all 32 bits of the mask.
    low = count(Threshold.DETECTOR_IGNORED_LOW, mask & 0xFFFF)
    high = count(Threshold.DETECTOR_IGNORED_HIGH, mask >> 16)
    return {
        "threshold": in_use.choose_threshold(Threshold.DETECTOR, f"{threshold}f"),
        "smooth": count(Threshold.DETECTOR_SMOOTH, detector.smooth),
        "pause": count(Threshold.DETECTOR_PAUSE, detector.pause),
        "mask": f"({low} | {high} << 16)" if in_use.can_change else f"0x{mask:x}ul",
    }
