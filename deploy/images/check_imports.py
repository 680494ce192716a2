"""Fails an image's build if a module that the image's processes use cannot be imported.

Tasks import their libraries only when they run, so a process starts well without them. This reads
all imports in tinymlaas, also those in functions, and runs those of the image's libraries.
"""

from __future__ import annotations

import argparse
import ast
import os
import platform
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from pathlib import Path

import tinymlaas

_PRIVATE_FARM = "private-farm"
_KERAS = ("tensorflow", "google", "keras", "tf_keras", "h5py")
# The libraries that only some images need, and the patterns of these images' names.
# All images need a library that is not named here, so that a new one cannot be overlooked.
_IMAGES_BY_LIBRARIES: Mapping[tuple[str, ...], tuple[str, ...]] = {
    ("numpy", "elftools", "soundfile", "soxr"): ("worker-*", "devices", _PRIVATE_FARM),
    ("onnx", "onnxruntime", "PIL"): ("worker-*", _PRIVATE_FARM),
    ("ai_edge_litert", "flatbuffers", "tflite_micro"): ("worker-*", _PRIVATE_FARM),
    (*_KERAS, "scipy", "sklearn", "threadpoolctl"): ("worker-prepare", _PRIVATE_FARM),
    ("cbor2",): ("worker-prepare", "devices", _PRIVATE_FARM),
    ("aiocoap", "OpenSSL"): ("devices", _PRIVATE_FARM),
    ("tflite", "tvm", "tvm_ffi"): ("worker-tvm", _PRIVATE_FARM),
    ("ethosu",): ("worker-ethos-u",),
    ("iree", "tosa_converter_for_tflite"): ("worker-iree",),
    ("emx_onnx_cgen",): ("worker-emx",),
    # Only a client converts these frameworks' models, since loading one runs code.
    ("torch", "catboost", "joblib", "lightgbm", "pandas", "skl2onnx", "skops", "xgboost"): (),
    # These serve a user's own terminal, board or graphics card, or replace the system's tools.
    ("IPython", "matplotlib", "wgpu", "capstone", "unicorn"): (),
    # vendors.Dockerfile adds these to a finished image.
    ("nncase", "xmos_ai_tools"): (),
}
_X86_ONLY = (*_KERAS, "tflite_micro")


def main(arguments: Sequence[str] | None = None) -> int:
    """Print each library of an image that cannot be imported; return 1 if there is one."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--image", required=True, help="its name, such as worker-prepare")
    image = parser.parse_args(arguments).image
    status = 0
    imports = list_imports(Path(tinymlaas.__file__).parent)
    for library, statements in sorted(select_imports(imports, image).items()):
        if reason := _find_import_error(statements):
            print(f"error: the image {image} cannot use {library}: {reason}", file=sys.stderr)
            status = 1
    return status


def select_imports(imports: Iterable[tuple[str, str]], image: str) -> dict[str, set[str]]:
    """Return the statements among `imports` that must work in `image`, by their library."""
    absent_libraries = {"tinymlaas", *sys.stdlib_module_names}
    for libraries, patterns in _IMAGES_BY_LIBRARIES.items():
        if not any(fnmatchcase(image, pattern) for pattern in patterns):
            absent_libraries.update(libraries)
    if platform.machine() != "x86_64":
        absent_libraries.update(_X86_ONLY)
    statements = defaultdict(set)
    for module, statement in imports:
        if (library := module.partition(".")[0]) not in absent_libraries:
            statements[library].add(statement)
    return statements


def list_imports(package: Path) -> Iterator[tuple[str, str]]:
    """Yield the module and the text of each absolute import that `package` can run."""
    for folder, _, names in os.walk(package, followlinks=True):
        for name in names:
            if name.endswith(".py"):
                yield from _list_imports_below(ast.parse(Path(folder, name).read_bytes()))


def _list_imports_below(node: ast.AST) -> Iterator[tuple[str, str]]:
    if isinstance(node, ast.Import):
        yield from ((alias.name, f"import {alias.name}") for alias in node.names)
    elif isinstance(node, ast.ImportFrom) and node.module and not node.level:
        yield node.module, ast.unparse(node)
    elif not (isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING"):
        for child in ast.iter_child_nodes(node):
            if not isinstance(child, ast.expr):  # an expression holds no statement
                yield from _list_imports_below(child)


def _find_import_error(statements: set[str]) -> str | None:
    """Run one library's import statements, and return the last line of their error, if any.

    They get a process of their own, since some compilers cannot be loaded beside TensorFlow.
    """
    with tempfile.TemporaryDirectory() as home:  # Keras writes its settings there
        process = subprocess.run(
            [sys.executable, "-B", "-c", "\n".join(sorted(statements))],
            env={**os.environ, "HOME": home},
            capture_output=True,
            text=True,
            check=False,
        )
    if process.returncode == 0:
        return None
    return process.stderr.strip().rpartition("\n")[2] or f"status {process.returncode}"


if __name__ == "__main__":
    sys.exit(main())
