"""The handmade compiler in a task's own process."""

from __future__ import annotations

from pathlib import Path

from tests.support.workers.build.compilers import Handmade
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.contract.module.compiler import CompilerDescription, OperatorSupport
from tinymlaas.contract.progress import Silent
from tinymlaas.contract.tensors import DType
from tinymlaas.module.signing.key_folder import signing_key
from tinymlaas.storage.directory import DirectoryStore
from tinymlaas.workers.build.build_tools import BuildTools
from tinymlaas.workers.compilers.registry import CompilerRegistry


class Described(Handmade):
    def describe(self) -> CompilerDescription:
        known = OperatorSupport(
            format=ModelFormat.ONNX, dtype=DType.FLOAT32, operators=("MatMul", "Relu")
        )
        return super().describe().model_copy(update={"operators": (known,)})


def open_bench(where: str) -> BuildTools:
    folder = Path(where)
    registry = CompilerRegistry({"handmade": Described()}, {})
    signer = signing_key(folder / "keys").signer
    store = DirectoryStore(folder / "store")
    return BuildTools(registry, store, signer, folder / "cache", Silent())
