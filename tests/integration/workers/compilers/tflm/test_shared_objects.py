"""A worker with an empty cache takes a vendor's objects from the store, if they are authentic."""

from __future__ import annotations

import logging
import tempfile
from pathlib import Path

import pytest

from tests.support.workers.build.networks import build_with
from tests.support.workers.compilers.tflm import fake_tree
from tests.support.workers.compilers.tflm.small_model import model
from tinymlaas.contract.digest import sha256
from tinymlaas.contract.progress import Silent
from tinymlaas.module.signing.authenticated_store import AuthenticatedStore
from tinymlaas.module.signing.keys import LocalSigner
from tinymlaas.module.toolchain import kernel_objects
from tinymlaas.storage.memory import MemoryStore
from tinymlaas.targets import catalog
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.build.candidate import build
from tinymlaas.workers.build.compiling.shared_objects import share_kernel_objects
from tinymlaas.workers.compilers.built_in_compiler import BuiltInCompiler
from tinymlaas.workers.compilers.registry import CompilerRegistry
from tinymlaas.workers.compilers.tflm import plugin, source_tree

TFLM = BuiltInCompiler(plugin.__name__)


@pytest.fixture(autouse=True)
def _log_compilations(caplog):
    caplog.set_level(logging.DEBUG, kernel_objects.__name__)


def test_only_objects_that_were_changed_in_the_store_are_compiled_again(tmp_path, caplog):
    bucket = MemoryStore()
    store = AuthenticatedStore(bucket, LocalSigner.generate())
    files = {f"k/{name}.c": f"int {name} = 1;".encode() for name in "abc"}
    library = kernel_objects.KernelLibrary(files, (), ())
    target = catalog.get("nucleo-l4r5zi").capability_class()

    def build_on_new_worker() -> tuple[list[bytes], int]:
        caplog.clear()
        with share_kernel_objects(store, "tflm", TFLM):
            objects = library.get_objects([*files], target, Path(tempfile.mkdtemp(dir=tmp_path)))
        return objects, caplog.text.count("compiling kernel source")

    expected, compiled = build_on_new_worker()
    assert compiled == 3
    intact, swapped, edited = (info.key for info in bucket.list("references/tflm/"))
    bucket.overwrite(swapped, bucket.get(intact))
    bucket.overwrite(edited, bucket.get(edited).replace(b"GCC", b"gcc"))
    assert build_on_new_worker() == (expected, 2)
    assert build_on_new_worker() == (expected, 0)


@pytest.mark.slow
def test_a_module_from_shared_objects_equals_a_laptops(tmp_path, cache, caplog, monkeypatch):
    monkeypatch.setenv(source_tree.VARIABLE, str(fake_tree.make(tmp_path / "tree")))
    expected, store, job = build_with(TFLM, model(), "m.tflite", cache, "reference")
    assert expected.archive_digest is not None
    registry = CompilerRegistry({"tflm": TFLM}, {})
    for worker in ("first", "second"):
        for info in [*store.list("actions/"), *store.list(f"references/tflm/{sha256(model())}/")]:
            store.delete(info.key)
        caplog.clear()
        tools = BuildTools(
            registry, store, LocalSigner.generate(), tmp_path / worker, Silent(), pool="tflm"
        )
        assert build(job, tools).archive_digest == expected.archive_digest
        assert ("compiling kernel source" in caplog.text) == (worker == "first")
