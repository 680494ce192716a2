"""Generates small parts of a module's header: macros for names, literals, and quantisation.

All functions are inline, so the library is the same, and firmware pays only for what it calls.
"""

from __future__ import annotations

import re
import struct
import unicodedata
from collections import Counter
from collections.abc import Mapping, Sequence

from tinymlaas.contract.module.input_columns import UNKNOWN_CATEGORY, InputColumn
from tinymlaas.contract.tensors import DType, TensorSpec
from tinymlaas.models.column_names import split_name

_MAX_WORD_CHARS = 80

_CATEGORIES = """
/* The categories of element {index} of input 0. Store one as a float, or NAN if it is missing. */
enum {tag} {{
{members}
}};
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


def unique_macro_suffixes(names: Mapping[int, str]) -> dict[int, str]:
    """Return the suffix of a C macro for each of `names` that gives one of its own."""
    suffixes = {number: _to_macro_suffix(name) for number, name in names.items()}
    uses = Counter(suffixes.values())
    return {number: suffix for number, suffix in suffixes.items() if suffix and uses[suffix] == 1}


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
    suffixes = unique_macro_suffixes(names)
    return "".join(
        f"#define {prefix}_{suffixes[number]} {number}\n"
        if number in suffixes
        else f"/* {number}: {_to_comment(name)} */\n"
        for number, name in names.items()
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
