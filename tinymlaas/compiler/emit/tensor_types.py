"""Gives the parameters of a layer's function the types of its tensors.

Kernels are written before their tensors are known: they take bytes, and cast them to what they
read. So that the C says what each tensor holds, a parameter gets its tensor's type here.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace

from tinymlaas.compiler.kernels.common.code import C_TYPES, KernelCode, parameter_names
from tinymlaas.compiler.layers.steps import Value

_BYTE = "int8_t"
_POINTER_CAST = r"\((?:const )?\w+ \*\)"


def name_element_type(value: Value) -> str:
    """Return the C type of a tensor's elements. C has none for float16, which gets its bits."""
    return C_TYPES.get(value.dtype.value, "uint16_t")


def type_parameters(code: KernelCode, tensors: Sequence[Value]) -> KernelCode:
    """Return `code` with parameters of the types of its input and output `tensors`.

    Casts to a parameter's own type go. A kernel that also uses a parameter without a cast counts
    in bytes, and so gets a pointer to bytes under that name.
    """
    inputs, outputs = parameter_names(code.body.inputs, code.body.outputs)
    statements = code.body.statements
    parameters = []
    byte_pointers = ""
    for name, tensor in zip((*inputs, *outputs), tensors, strict=True):
        qualifier = "const " if name in inputs else ""
        element = name_element_type(tensor)
        pointer = f"{qualifier}{element} *"
        if element == _BYTE:
            parameters.append(pointer + name)
        elif _is_always_cast(name, statements):
            parameters.append(pointer + name)
            # Remove casts to the parameter's own type, also through ``void *``, and then the
            # parentheses that they leave before an index.
            own_cast = rf"\({re.escape(pointer)}\)(?:\((?:const )?void \*\))?{name}\b"
            statements = re.sub(own_cast, name, statements)
            statements = statements.replace(f" ({name})[", f" {name}[")
        else:
            parameters.append(f"{pointer}{name}_tensor")
            bytes_type = f"{qualifier}{_BYTE} *"
            byte_pointers += f"  {bytes_type}{name} = ({bytes_type}){name}_tensor;\n"
    body = replace(code.body, statements=byte_pointers + statements, parameters=tuple(parameters))
    return replace(code, body=body)


def _is_always_cast(name: str, statements: str) -> bool:
    """Return whether the type of the pointer `name` does not matter to the `statements`."""
    statements = re.sub(r"/\*.*?\*/", "", statements, flags=re.DOTALL)
    # Indexing and incrementing bind tighter than a cast, so they still depend on the type.
    cast_use = rf"(?:{_POINTER_CAST}|\(void\)){name}\b(?!\[|\+\+|--)"
    return not re.search(rf"\b{name}\b", re.sub(cast_use, "", statements))
