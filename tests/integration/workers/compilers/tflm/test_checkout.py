"""What we assume of TFLM's files and names, if TINYMLAAS_TEST_TFLM names a tree."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from tests.support.optional import optional
from tinymlaas.models.tflite.tflm_operators import METHODS
from tinymlaas.module.exports import tflm_headers
from tinymlaas.workers.compilers.tflm import source_tree
from tinymlaas.workers.compilers.tflm.cpp_source import TflmModule, generate_source

TREE = os.environ.get("TINYMLAAS_TEST_TFLM")
# The folders of micro/ whose headers applications include, and the tests' data in them.
FOLDERS = ("", "arena_allocator", "c", "kernels", "kernels/internal", "memory_planner", "schema")
TEST_DATA = re.compile(r"(_test|decode_test_helpers|_generated_data)\.h")

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not TREE, reason=optional("TINYMLAAS_TEST_TFLM names no tree")),
]


@pytest.fixture
def tree() -> source_tree.TflmTree:
    return source_tree.configured_tflm_tree({source_tree.VARIABLE: TREE})


def run_gxx(folder: Path, *arguments: str) -> str:
    """Return the compiler's complaints if it fails."""
    command = ["g++", "-std=c++17", "-ffunction-sections", "-fdata-sections", *arguments]
    process = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    return process.stderr[-600:] if process.returncode else ""


def test_the_export_has_every_header_of_the_tree(tree) -> None:
    micro = tree.root / "tensorflow/lite/micro"
    paths = [path for folder in FOLDERS for path in (micro / folder).glob("*.h")]
    names = {str(path.relative_to(tree.root)) for path in paths if not TEST_DATA.search(path.name)}
    assert len(names) > 50
    assert names - set(tflm_headers.INTERPRETER) == set()


def test_each_operator_links_from_the_files_chosen_for_it(tree, tmp_path: Path) -> None:
    """TFLM is built with its own defaults, as it is for a module of ``tflm/source``."""
    resolver = (tree.root / "tensorflow/lite/micro/micro_mutable_op_resolver.h").read_text()
    methods = sorted(method for method in METHODS.values() if f" {method}(" in resolver)
    sources, includes = tree.copy_sources(tmp_path, methods)
    module = TflmModule("net", b"TFL3", [], [], [], 1, 0, 800, 512)
    users = "".join(f'extern "C" void {name}(Resolver &r) {{ r.{name}(); }}\n' for name in methods)
    (tmp_path / "model.cc").write_text(f"{generate_source(module)}{users}int main() {{}}\n")
    flags = ("-fno-rtti", "-fno-exceptions", *(f"-I{folder}" for folder in includes))
    for source in ("model.cc", *sources):
        assert run_gxx(tmp_path, *flags, "-c", source, "-o", f"{source}.o") == ""

    complaints = {}
    for method in methods:
        chosen_sources, _ = tree.copy_sources(tmp_path, [method])
        objects = (f"{source}.o" for source in ("model.cc", *chosen_sources))
        roots = f"-Wl,--gc-sections,-u,net_start,-u,net_run,-u,{method}"
        if complaint := run_gxx(tmp_path, roots, *objects):
            complaints[method] = complaint
    assert complaints == {}
