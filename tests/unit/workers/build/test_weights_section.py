"""``--weights-section`` is refused where it would leave a compiler's weights in place."""

import pytest

from tests.support.scheduler.facts import BOARD
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.contract.module.compiler import Compiled, CompileTask
from tinymlaas.workers.build.compiling.weights_section import place_weights
from tinymlaas.workers.compilers.interface import CompilerOutput


def place(header: bytes, weight_bytes: int) -> bytes:
    task = CompileTask.model_construct(target=BOARD, weights_section=".qspi")
    output = CompilerOutput(
        Compiled.model_construct(weight_bytes=weight_bytes), {"a_weights.h": header}
    )
    return place_weights(output, task).files["a_weights.h"]


def test_a_plugin_whose_header_only_declares_the_weights_is_rejected() -> None:
    assert b"TINYMLAAS_WEIGHTS static const char w[]" in place(b"static const char w[] = {1};", 1)
    with pytest.raises(UnsupportedModel, match="cannot place its weights"):
        place(b"extern const char w[1];", 1)


def test_a_model_without_weights_may_name_a_section_for_them() -> None:
    assert place(b"/* none */", 0).endswith(b"/* none */")
