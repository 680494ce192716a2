"""What the author of a compiler relies on: static shapes, edits that count, and the log."""

from __future__ import annotations

import os
import re
from pathlib import Path

import onnx
import pytest
from ai_edge_litert.interpreter import Interpreter
from onnx import TensorProto, helper

from tests.integration.workers.compilers.plugins.vendor import PLAIN, SCALE, times, vendor
from tests.support.cli.models import small_onnx
from tests.support.cli.runner import Cli
from tests.support.models.builders import tiny_tflite
from tests.support.workers.build.networks import build_with
from tests.support.workers.compilers.external_plugin import plugin
from tinymlaas import Client
from tinymlaas.client.diagnostics.conformance.models import MODELS
from tinymlaas.contract.device import CapabilityClass, Core
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.models.summary import inspect
from tinymlaas.module.archive import read_archive
from tinymlaas.system.settings import Settings
from tinymlaas.workers.compilers.external_compiler import load
from tinymlaas.workers.compilers.folder_digest import folder_digest

COPY = """
import hashlib
task = json.loads(pathlib.Path(sys.argv[2]).read_text())
model = pathlib.Path(sys.argv[2]).with_name(task["model"]).read_bytes()
assert hashlib.sha256(model).hexdigest() == task["summary"]["digest"]
(out / "m.c").write_bytes(model)
(out / "compiled.json").write_text(json.dumps(good))
"""


def handed_over(data: bytes, folder: Path) -> bytes:
    found = inspect(data, "model")
    facts = {"format": found.format, "summary": found.summary}
    task = CompileTask(name="m", model="m", target=CapabilityClass(core=Core.HOST), **facts)
    return plugin(folder / "plugin", COPY).compile(task, found.model).files["m.c"]


def test_plugin_gets_tflite_models_with_static_shapes(tmp_path: Path) -> None:
    def dimensions(model: bytes) -> set[int]:
        tensors = Interpreter(model_content=model).get_tensor_details()
        return {int(size) for each in tensors for size in each["shape_signature"]}

    assert -1 in dimensions(tiny_tflite())
    assert -1 not in dimensions(handed_over(tiny_tflite(), tmp_path))


def test_plugin_gets_onnx_models_with_static_shapes(tmp_path: Path) -> None:
    model = small_onnx()
    model.graph.value_info.append(helper.make_tensor_value_info("h", TensorProto.FLOAT, ["n", 4]))
    given = onnx.load_from_string(handed_over(model.SerializeToString(), tmp_path))
    assert "dim_param" in str(model.graph)
    assert "dim_param" not in str(given.graph)


def test_a_converted_model_has_only_described_operators(tmp_path: Path, caches: Path) -> None:
    """This compiler's `supports` says yes to everything."""
    given = (load(vendor(tmp_path)), MODELS["dense-float.tflite"](0), "model", caches, "generated")
    report = build_with(*given)[0].report
    assert (report.status, report.reasons[0][:8]) == ("rejected", "as onnx:")


def test_an_edited_compiler_compiles_again(tmp_path: Path, caches: Path) -> None:
    folder = vendor(tmp_path / "scale")
    with Client.local(Settings(tmp_path / "store", caches, tmp_path / "keys", (folder,))) as client:

        def compiled() -> tuple[bool, bytes]:
            job = client.submit(times(2), board="host", compiler="scale", name="net")
            cached = job.result().candidates[0].cached
            module = Path(job.fetch(tmp_path / job.id).module)
            return cached, read_archive(module.read_bytes()).members["src/net_model.c"]

        first = compiled()[1]
        (folder / "trial.log").write_text("no part of the compiler")
        assert compiled() == (True, first)
        vendor(folder, PLAIN | {"model.c": f"{SCALE}/* second edition */\n"})
        assert b"second edition" in compiled()[1]


@pytest.mark.parametrize("size", [1, 9 << 20])
def test_plugin_folder_digest_depends_on_file_contents(
    size: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "one" / "cache"))
    for name in ("one", "two"):
        (tmp_path / name / "lib").mkdir(parents=True)
        (tmp_path / name / "lib/tool").write_bytes(b"a" * size)
    before = folder_digest(tmp_path / "one")
    (tmp_path / "two/notes").write_text("")
    assert folder_digest(tmp_path / "one") == folder_digest(tmp_path / "two", ["notes"]) == before
    tool = tmp_path / "one/lib/tool"
    facts = tool.stat()
    tool.write_bytes(b"b" * size)
    os.utime(tool, ns=(facts.st_atime_ns, facts.st_mtime_ns))  # as cp -p does
    assert folder_digest(tmp_path / "one") != before


def test_the_log_of_a_crash_can_be_read(tmp_path: Path, caches: Path) -> None:
    shell = "echo on stdout; echo the real cause >&2; seq 3000 >&2; false"
    (tmp_path / "m.onnx").write_bytes(times(2))
    folder = str(vendor(tmp_path / "scale", shell=shell))
    asked = ("m.onnx", "--board", "host", "--compiler", "scale")
    ran = Cli(tmp_path, caches)("compile", *asked, TINYMLAAS_COMPILERS=folder)
    assert ran.status == 1
    log = Path(re.search("its log is (.*)", ran.err)[1]).read_text()
    assert all(each in log for each in ("on stdout", "the real cause", "\n3000\n", "Traceback"))
