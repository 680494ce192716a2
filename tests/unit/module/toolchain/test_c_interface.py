import pytest

from tests.support.toolchain.handmade import DENSE, INTEGER, compiled, tensor
from tinymlaas.contract.errors import CompilerCrashed
from tinymlaas.contract.tensors import DType
from tinymlaas.module.toolchain import c_interface


def test_header_says_sizes_types_and_quantisation():
    text = c_interface.generate_header("kws", INTEGER.compiled)
    for line in (
        "#define KWS_ARENA_BYTES 56u",
        "#define KWS_ARENA_ALIGN 16u",
        "#define KWS_INPUT_COUNT 2u",
        "#define KWS_OUTPUT_COUNT 2u",
        "/* x: int8, 4 x 4, row-major */",
        "#define KWS_INPUT0_TYPE int8_t",
        "#define KWS_INPUT0_ELEMENTS 16u",
        "#define KWS_INPUT0_BYTES 16u",
        "#define KWS_INPUT0_RANK 2u",
        "#define KWS_INPUT0_DIM0 4u",
        "#define KWS_INPUT0_DIM1 4u",
        "#define KWS_OUTPUT1_RANK 0u",
        "#define KWS_INPUT0_SCALE 0.05f",
        "#define KWS_INPUT0_ZERO_POINT (-3)",
        "#define KWS_INPUT1_BYTES 16u",
        "/* total: int64, scalar, row-major */",
        "#define KWS_OUTPUT1_BYTES 8u",
    ):
        assert line in text.splitlines()
    assert "KWS_INPUT1_SCALE" not in text


@pytest.mark.parametrize(("offset", "shared"), [(0, [0]), (4, [0, 1]), (15, [1]), (16, [])])
def test_header_warns_of_outputs_that_overlap_inputs(offset, shared):
    inputs = (tensor("a", (8,), DType.INT8, 0), tensor("b", (8,), DType.INT8, 8))
    text = c_interface.generate_header(
        "kws", compiled(inputs, (tensor("y", (8,), DType.INT8, offset),), 32)
    )
    assert [i for i in (0, 1) if f"writing input {i} changes output 0" in text] == shared
    assert ("#define KWS_OUTPUTS_OVERLAP_INPUTS 1" in text) == ("WARNING" in text) == bool(shared)


def test_tensor_name_cannot_escape_its_c_comment():
    evil = tensor("*/ int x; /* \n#error", (1,), DType.INT8, 0)
    text = c_interface.generate_header("kws", compiled((evil,), (), 16))
    assert "*/ int x" not in text
    assert "\n#error" not in text


@pytest.mark.parametrize("suffix", ["init", "input", "invoke", "output"])
@pytest.mark.parametrize("field", ["entry", "init"])
def test_compiler_may_not_use_reserved_abi_symbols(suffix, field):
    broken = DENSE.compiled.model_copy(update={field: f"kws_{suffix}"})
    with pytest.raises(CompilerCrashed, match=f"kws_{suffix}"):
        c_interface.generate_source("kws", broken)


@pytest.mark.parametrize(
    ("offset", "arena", "said"), [(8, 8, "outside"), (2, 16, "misaligned"), (13, 16, "outside")]
)
def test_misplaced_tensor_in_the_arena_is_refused(offset, arena, said):
    broken = compiled((tensor("x", (1,), DType.INT32, offset),), (), arena)
    with pytest.raises(CompilerCrashed, match=f"tensor x .*{said}"):
        c_interface.generate_source("kws", broken)


def test_only_a_module_with_state_has_a_reset_and_that_needs_an_init():
    assert "reset" not in c_interface.generate_header("kws", DENSE.compiled)
    with pytest.raises(CompilerCrashed, match="no init to reset it"):
        c_interface.generate_source("kws", DENSE.compiled.model_copy(update={"stateful": True}))
