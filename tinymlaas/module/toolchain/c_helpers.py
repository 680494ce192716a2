"""Generates C helpers for a classifier's header: class names, best class, and quantisation.

All are inline, so the library is the same, and firmware pays only for what it calls.
"""

from __future__ import annotations

import re
import struct
import unicodedata
from collections import Counter
from collections.abc import Mapping, Sequence

from tinymlaas.contract.module.input_columns import UNKNOWN_CATEGORY, InputColumn
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models.class_names import Decision
from tinymlaas.models.column_names import split_name
from tinymlaas.module.toolchain.c_weights import WeightsInUse
from tinymlaas.module.weights_image import Threshold

_MAX_WORD_CHARS = 80

_NAMES = """
/* The classes, by number. */
#define {upper}_CLASSES {count}
{macros}
/* The name of class i in UTF-8, or "" if there is no such class. */
static inline const char *{name}_class_name(int32_t i) {{
  static const char *const names[] = {{
{texts}  }};
  return i >= 0 && i < {upper}_CLASSES ? {text} : "";
}}
"""

_CATEGORIES = """
/* The categories of element {index} of input 0. Store one as a float, or NAN if it is missing. */
enum {tag} {{
{members}
}};
"""

_LABELS = """
/* The model's output has its own number for each class, which is not that of the macros above.
 * This returns the class that such a label means, or -1. */
static inline int32_t {name}_class_of_label(int64_t label) {{
  static const int64_t labels[] = {{{labels}}};
  for (int32_t i = 0; i < {upper}_CLASSES; i++) {{
    if (labels[i] == label) {{
      return i;
    }}
  }}
  return -1;
}}
"""

_BEST = """
/* The class with the highest score, the first of equal ones. `output` is
 * {name}_output({upper}_SCORES_OUTPUT), or a row of it. */
#define {upper}_SCORES_OUTPUT {number}u
static inline int32_t {name}_best_class(const void *output) {{
  const {macro}_TYPE *scores = (const {macro}_TYPE *)output;
  int32_t best = 0;
  for (int32_t i = 1; i < {upper}_CLASSES; i++) {{
    if (scores[i] > scores[best]) {{
      best = i;
    }}
  }}
  return best;
}}
"""

_SCORE = """
/* The score of class i as a real number. */
static inline float {name}_class_score(const void *output, int32_t i) {{
  return {real}(((const {macro}_TYPE *)output)[i]);
}}
"""

_SCORE_OF_TWO = """
/* The score of class i as a real number. `output` is {name}_output({upper}_SCORES_OUTPUT): the
 * probability of class 1. */
#define {upper}_SCORES_OUTPUT {number}u
static inline float {name}_class_score(const void *output, int32_t i) {{
  const float second = {real}(*(const {macro}_TYPE *)output);
  return i == 1 ? second : 1.0f - second;
}}
"""

_BEST_OF_TWO = """
/* Class 1 from a probability of 0.5 on, else class 0. */
static inline int32_t {name}_best_class(const void *output) {{
  return {name}_class_score(output, 1) >= 0.5f;
}}
"""

_LOGIT = """
/* The logit of class i as a real number. `output` is {name}_output({upper}_SCORES_OUTPUT): the
 * logit of class 1, whose probability is 1 / (1 + exp(-logit)). */
#define {upper}_SCORES_OUTPUT {number}u
static inline float {name}_class_score(const void *output, int32_t i) {{
  const float second = {real}(*(const {macro}_TYPE *)output);
  return i == 1 ? second : -second;
}}
"""

_OPEN_SPLIT = """
/* The output whose one number rises with class 1. For a function that gives the class, compile
 * the model with --meaning logits (split at 0) or --meaning score (split at 0.5). */
#define {upper}_SCORES_OUTPUT {number}u
"""

_BEST_BY_LOGIT = """
/* Class 1 if its logit is above 0, else class 0. */
static inline int32_t {name}_best_class(const void *output) {{
  return {name}_class_score(output, 1) > 0.0f;
}}
"""

_SCORES_OUTPUT = """
/* The i for {name}_output(i) that has the score of each class. */
#define {upper}_SCORES_OUTPUT {number}u
"""

_BEST_BY_THRESHOLD = """
/* The class by the model's own threshold, as in its label. It need not have the highest score. */
static inline int32_t {name}_best_class(const void *output) {{
  const float score = {real}(((const {macro}_TYPE *)output)[{decision.class_index}]);
  return score >= {threshold} ? {decision.class_index} : 1 - {decision.class_index};
}}
"""

_BEST_BY_LABEL = """
/* The class by the model's own threshold. It is read from the label beside the scores, so
 * `output` must point to them in the arena, and not to a copy. */
static inline int32_t {name}_best_class(const void *output) {{
  const void *label = (const uint8_t *)output - {macro}_OFFSET + {upper}_OUTPUT0_OFFSET;
  return {to_index}(*(const {upper}_OUTPUT0_TYPE *)label);
}}
"""

_QUANTISE = """
/* A real number as an element of input {number}: halves round away from zero, what is out of range
 * saturates, and NaN counts as 0. */
static inline {macro}_TYPE {name}_quantise_input{number}(float real) {{
  const float steps = real / {macro}_SCALE;
{rounding}}}
"""

_ROUNDING = """\
  const int32_t zero = {zero_point};
#if defined(__FINITE_MATH_ONLY__) && __FINITE_MATH_ONLY__ /* only its bits then show a NaN */
  volatile union {{ float real; uint32_t bits; }} given = {{real}};
  if ((given.bits & 0x7ffffffful) > 0x7f800000ul) {{
    return ({c_type})zero;
  }}
#endif
  const float low = (float)({least} - zero), high = (float)({most} - zero);
  if (!(steps > low && steps < high)) {{
    return ({c_type})(steps <= low ? {least} : steps >= high ? {most} : zero);
  }}
  const int32_t whole = (int32_t)steps;
  const float rest = steps - (float)whole;
  return ({c_type})(whole + (rest >= 0.5f) - (rest <= -0.5f) + zero);
"""

_DEQUANTISE = """
/* An element of output {number} as a real number. */
static inline float {name}_dequantise_output{number}({macro}_TYPE element) {{
  return ((float)element - (float){macro}_ZERO_POINT) * {macro}_SCALE;
}}
"""


def conversion_code(name: str, inputs: Sequence[TensorSpec], outputs: Sequence[TensorSpec]) -> str:
    """Return the part of the header that converts the elements of quantised inputs and outputs."""
    text = "".join(_quantise_code(name, position, spec) for position, spec in enumerate(inputs))
    for number, spec in enumerate(outputs):
        if spec.quantization is not None:
            macro = f"{name.upper()}_OUTPUT{number}"
            text += _DEQUANTISE.format(name=name, number=number, macro=macro)
    return text


def class_code(
    name: str,
    outputs: Sequence[TensorSpec],
    classes: Sequence[str],
    scored: int | None,
    *,
    logit: bool = False,
    open_split: bool = False,
    decision: Decision | None = None,
    labels: Sequence[int] = (),
    in_use: WeightsInUse | None = None,
) -> str:
    """Return the class-name and best-class code for a module's C header; empty if no `classes`.

    `scored` is the index of the output that holds the class scores, or else one `logit`. With
    `open_split` nothing says where one number splits two classes, so there is no best class.
    `labels` are the numbers by which output 0 tells the classes, if these are not their indices.
    A `decision` says that the model picks one of two classes by a threshold of its own.
    `in_use` writes the C for values that may change when the module's weights are replaced.
    """
    if not classes:
        return ""
    upper = name.upper()
    in_use = in_use or WeightsInUse(name)
    literals = [c_string_literal(class_name) for class_name in classes]
    numbers = [in_use.choose("class", text, str(index)) for index, text in enumerate(literals)]
    words = [_to_macro_suffix(class_name) for class_name in classes]
    uses = Counter(words)
    text = _NAMES.format(
        name=name,
        upper=upper,
        count=len(classes),
        macros="".join(
            f"#define {upper}_CLASS_{word} {numbers[number]}\n"
            for number, word in enumerate(words)
            if word and uses[word] == 1
        ),
        texts="".join(f"      {literal},\n" for literal in literals),
        text=in_use.choose("name", "i", "names[i]"),
    )
    if labels:
        text += _LABELS.format(name=name, upper=upper, labels=", ".join(map(str, labels)))
    if scored is None or outputs[scored].dtype == "float16":
        return text
    # The output has a score for each class, or else a single score for two classes.
    if outputs[scored].size >= len(classes):
        decision_code = (
            _BEST_BY_LABEL if decision and decision.threshold is None else _BEST_BY_THRESHOLD
        )
        code = (_SCORES_OUTPUT + decision_code if decision else _BEST) + _SCORE
    elif open_split:
        code = _OPEN_SPLIT
    else:
        score, best = (_LOGIT, _BEST_BY_LOGIT) if logit else (_SCORE_OF_TWO, _BEST_OF_TWO)
        code = score + (_BEST_BY_LABEL if decision else best)
    threshold = (decision.threshold if decision else None) or 0.0
    return text + code.format(
        decision=decision,
        threshold=in_use.choose_threshold(Threshold.DECISION, f"{threshold:.8e}f"),
        to_index=f"{name}_class_of_label" if labels else "(int32_t)",
        name=name,
        upper=upper,
        number=scored,
        macro=f"{upper}_OUTPUT{scored}",
        real=f"{name}_dequantise_output{scored}" if outputs[scored].quantization else "",
    )


def column_code(name: str, inputs: Sequence[TensorSpec]) -> str:
    """Return the header's macros for the columns of a model that was fitted on a table."""
    columns = split_name(inputs[0]) if len(inputs) == 1 else ()
    macros = number_macros(f"{name.upper()}_COLUMN", dict(enumerate(columns)))
    return f"\n/* The place of each column in input 0. */\n{macros}" if macros else ""


def category_code(name: str, columns: Sequence[InputColumn]) -> str:
    """Return the header's enum for each column of text, and a comment on those that are unused."""
    text_columns = [input_column for input_column in columns if input_column.categories]
    used_names = set[str]()
    code = ""
    for column in text_columns:
        word = _claim_name(used_names, f"{name}_CATEGORY".upper(), column.name, column.place)
        members = [*enumerate(column.categories)]
        # As a factor, the flag adds the member once or not at all.
        members += [(UNKNOWN_CATEGORY, "unknown")] * column.takes_unknown
        code += _CATEGORIES.format(
            index=column.place,
            tag=word.lower(),
            members=",\n".join(
                f"  {_claim_name(used_names, word, text, number)} = {number}"
                + ("" if number == UNKNOWN_CATEGORY else f" /* {_to_comment(text)} */")
                for number, text in members
            ),
        )
    if unused := ", ".join(
        str(input_column.place) for input_column in columns if not input_column.categories
    ):
        code += f"\n/* The model does not use these elements of input 0: {unused}. */\n"
    return code


def _claim_name(used_names: set[str], prefix: str, text: str, number: int) -> str:
    """Return a new name in C for `text`; it has the `number` where the text gives none."""
    word = _to_macro_suffix(text)[:_MAX_WORD_CHARS].rstrip("_")
    c_name = f"{prefix}_{word or abs(number)}"
    while c_name in used_names:
        c_name += f"_{abs(number)}"
    used_names.add(c_name)
    return c_name


def _to_comment(text: str) -> str:
    return re.sub(r"[^A-Za-z0-9_ .:<>=+-]", "_", text)[:_MAX_WORD_CHARS]


def user_name_code(
    name: str, side: str, tensors: Sequence[TensorSpec], user_names: Mapping[str, str]
) -> str:
    """Return the header's macros for the inputs or outputs (`side`) that the user has named."""
    name_by_index = {
        index: user_names[tensor.name]
        for index, tensor in enumerate(tensors)
        if tensor.name in user_names
    }
    macros = number_macros(f"{name}_{side}_INDEX".upper(), name_by_index)
    return f"\n/* The i for {name}_{side}(i), by your own names. */\n{macros}" if macros else ""


def number_macros(prefix: str, names: Mapping[int, str]) -> str:
    """Return a macro for the number of each name, or a comment if it gives no unique macro."""
    words = {number: _to_macro_suffix(name) for number, name in names.items()}
    uses = Counter(words.values())
    return "".join(
        f"#define {prefix}_{word} {number}\n"
        if word and uses[word] == 1
        else f"/* {number}: {_to_comment(names[number])} */\n"
        for number, word in words.items()
    )


def _quantise_code(name: str, number: int, spec: TensorSpec) -> str:
    if spec.quantization is None or spec.dtype.itemsize > 2:  # a float cannot hold wider limits
        return ""
    macro = f"{name.upper()}_INPUT{number}"
    rounding = rounding_code(f"{macro}_TYPE", spec.dtype, f"{macro}_ZERO_POINT")
    return _QUANTISE.format(name=name, number=number, macro=macro, rounding=rounding)


def rounding_code(c_type: str, dtype: DType, zero_point: str) -> str:
    """Return C that returns the ``steps`` of a float ``real`` as the nearest `dtype` element."""
    value_count = 1 << 8 * dtype.itemsize
    least = 0 if dtype.startswith("u") else -value_count // 2
    greatest = least + value_count - 1
    return _ROUNDING.format(c_type=c_type, zero_point=zero_point, least=least, most=greatest)


def c_float_literal(value: float) -> str:
    """Return the shortest C constant of type float that equals `value` as a float."""
    texts = (f"{value:.{digits}g}" for digits in range(1, 10))  # nine digits identify any float
    nearest = struct.pack("f", value)
    text = next((text for text in texts if struct.pack("f", float(text)) == nearest), f"{value!r}")
    return f"{text}f" if "." in text or "e" in text else f"{text}.0f"


def _to_macro_suffix(text: str) -> str:
    """Turn a class name into the suffix of a C macro; empty if it has non-ASCII letters."""
    plain = "".join(c for c in unicodedata.normalize("NFKD", text) if not unicodedata.combining(c))
    words = re.findall(r"[^\W_]+", plain.upper())
    return "_".join(words) if all(map(str.isascii, words)) else ""


def c_string_literal(text: str) -> str:
    """Return `text` as a C string in ASCII. Question marks could begin a trigraph."""
    escaped = (
        f"\\{chr(byte)}" if byte in b'"\\?' else chr(byte) if 31 < byte < 127 else f"\\{byte:03o}"
        for byte in text.encode(errors="replace")
    )
    return f'"{"".join(escaped)}"'
