"""Generates the header code through which an updatable module reads its current scales and names.

Scales, class names and thresholds change with the weights. Their macros give the values linked into
the firmware. If the firmware names an active weights image, they read that image instead.
"""

from __future__ import annotations

from dataclasses import dataclass

from tinymlaas.module import image
from tinymlaas.module.weights_image import NAMES_FIELD, THRESHOLDS_FIELD, Threshold

_HEADER = """
/* This module's weights can be replaced. An image of weights belongs to the code with this id. */
#define {upper}_CODE_ID {{ \\
{code_id} }}

/* {name}_setup and {name}_run with other `constants`, which lie at a multiple of 16. A null pointer
 * means the linked ones, which all other functions of the library use. */
int32_t {name}_setup_with(uint8_t *arena, const uint8_t *constants);
int32_t {name}_run_with(uint8_t *arena, const uint8_t *constants);

/* Scales, zero points, classes and thresholds below are those of the LINKED weights. For them to
 * follow an update, define {upper}_WEIGHTS before this file, as an expression that points to the
 * image in use, or is null for the linked weights:
 *   extern const struct tinymlaas_image *in_use;   (set it to inference.image)
 *   #define {upper}_WEIGHTS in_use
 * They are then no constants. */
#if defined({upper}_WEIGHTS)
#define {upper}_IN_USE(kind, key, linked) \\
  {name}_##kind##_in((const uint8_t *)({upper}_WEIGHTS), key, linked)
static inline uint32_t {name}_word_in(const uint8_t *image, uint32_t at) {{
  const uint8_t *bytes = image + at;
  return bytes[0] | (uint32_t)bytes[1] << 8 | (uint32_t)bytes[2] << 16 | (uint32_t)bytes[3] << 24;
}}
static inline uint32_t {name}_field_in(const uint8_t *image, uint32_t at, uint32_t linked) {{
  return image ? {name}_word_in(image, at) : linked;
}}
static inline float {name}_float_in(const uint8_t *image, uint32_t at) {{
  float value;
  for (uint32_t i = 0; i < sizeof value; i++) {{
    ((uint8_t *)&value)[i] = image[at + i];
  }}
  return value;
}}
static inline float {name}_scale_in(const uint8_t *image, uint32_t tensor, float linked) {{
  return image ? {name}_float_in(image, {tensor} + {scale}u) : linked;
}}
static inline int32_t {name}_zero_point_in(const uint8_t *image, uint32_t tensor, int32_t linked) {{
  return image ? (int32_t){name}_word_in(image, {tensor} + {zero_point}u) : linked;
}}
static inline float {name}_threshold_in(const uint8_t *image, uint32_t i, float linked) {{
  if (!image || i >= {name}_word_in(image, {thresholds}u + 4u)) {{
    return linked;
  }}
  return {name}_float_in(image, {name}_word_in(image, {thresholds}u) + 4u * i);
}}
static inline const char *{name}_name_in(const uint8_t *image, int32_t i, const char *linked) {{
  if (!image || (uint32_t)i >= {name}_word_in(image, {names}u + 4u)) {{
    return linked;
  }}
  const char *text = (const char *)image + {name}_word_in(image, {names}u);
  while (i > 0) {{
    i -= *text++ == 0;
  }}
  return text;
}}
/* The number of the class with this name, or -1 if the image has no such class. */
static inline int32_t {name}_class_in(const uint8_t *image, const char *name, int32_t linked) {{
  const uint32_t count = image ? {name}_word_in(image, {names}u + 4u) : 0u;
  const char *text = count ? (const char *)image + {name}_word_in(image, {names}u) : "";
  for (uint32_t i = 0; i < count; i++) {{
    const char *wanted = name;
    for (; *text && *text == *wanted; text++) {{
      wanted++;
    }}
    if (*text == *wanted) {{
      return (int32_t)i;
    }}
    while (*text++) {{
    }}
  }}
  return count ? -1 : linked;
}}
#elif defined(TINYMLAAS_MODULE_H)
/* Beside the device agent, the linked values may be out of date: their use does not compile. */
#define {upper}_IN_USE(kind, key, linked) define_{upper}_WEIGHTS_before_including_{name}_h
#else
#define {upper}_IN_USE(kind, key, linked) (linked)
#endif
"""

_HELPERS = """
#if defined({upper}_WEIGHTS) || !defined(TINYMLAAS_MODULE_H)
{helpers}#endif
"""


@dataclass(frozen=True)
class WeightsInUse:
    """Generates the C expressions by which a header gets scales, class names and thresholds.

    For an updatable module, which has a `code_id`, a macro takes them from the current weights. For
    any other module they are constants.
    """

    name: str
    code_id: str | None = None

    @property
    def can_change(self) -> bool:
        """Whether the module is updatable."""
        return self.code_id is not None

    def choose(self, kind: str, key: int | str, linked: str) -> str:
        """Return a C expression for a value that may change with the weights.

        `kind` and `key` select it: a tensor's ``scale`` or ``zero_point``, a class's ``name``, the
        ``class`` with a name, or the header's ``field`` at an offset. `linked` is the value that is
        linked into the firmware.
        """
        if not self.can_change:
            return linked
        return f"{self.name.upper()}_IN_USE({kind}, {key}, {linked})"

    def choose_threshold(self, threshold: Threshold, linked: str) -> str:
        """Return a C float expression for `threshold`, whose default is `linked`."""
        return self.choose("threshold", threshold.value, linked)

    def declare(self) -> str:
        """Return the C declarations for an updatable module's header, such as its code id."""
        if self.code_id is None:
            return ""
        numbers = [f"0x{byte:02x}" for byte in bytes.fromhex(self.code_id)]
        rows = (f"  {', '.join(numbers[start : start + 8])}" for start in range(0, len(numbers), 8))
        table = f"{self.name}_word_in(image, {image.TENSORS_FIELD}u)"
        return _HEADER.format(
            name=self.name,
            upper=self.name.upper(),
            code_id=", \\\n".join(rows),
            tensor=f"{table} + {image.TENSOR_BYTES}u * tensor",
            scale=image.SCALE_FIELD,
            zero_point=image.SCALE_FIELD + 4,
            names=NAMES_FIELD,
            thresholds=THRESHOLDS_FIELD,
        )

    def guard(self, helpers: str) -> str:
        """Wrap an updatable module's inline C `helpers` in an ``#if``; leave other modules' alone.

        It omits them if firmware includes the device agent without defining ``NAME_WEIGHTS``.
        """
        if not (self.can_change and helpers):
            return helpers
        return _HELPERS.format(upper=self.name.upper(), helpers=helpers)
