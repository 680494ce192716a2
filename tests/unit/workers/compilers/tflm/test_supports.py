"""The answers of ``tflm`` about a model before it compiles it."""

from pathlib import Path

from tests.support.workers.compilers.native.small_tasks import small, task_of
from tinymlaas.contract.models.model import OperatorUse
from tinymlaas.contract.module.compiler import CompileTask
from tinymlaas.contract.tensors import DType
from tinymlaas.workers.compilers.tflm import plugin


def test_unsupported_operators_are_listed_in_model_order(tmp_path: Path) -> None:
    path = task_of(small().to_bytes(), tmp_path)
    task = CompileTask.model_validate_json(path.read_bytes())
    uses = tuple(
        OperatorUse(name=name, dtype=DType.INT8, indices=indices)
        for name, indices in (("UNIQUE", (7,)), ("ADD", (0,)), ("CUSTOM Own", (3, 9)))
    )
    odd = task.model_copy(update={"summary": task.summary.model_copy(update={"operators": uses})})
    assert plugin.supports(odd).reasons == (
        "operators 3, 9 (CUSTOM Own, int8) are not supported",
        "operator 7 (UNIQUE, int8) is not supported",
    )
