"""What users of a compiler's former name are told."""

from tinymlaas.contract.compiler_names import renamed_compiler_note


def test_cmsis_nn_is_recommended_only_when_its_sources_exist() -> None:
    assert "cmsis-nn/arm" in renamed_compiler_note("cmsis-nn")
    note = renamed_compiler_note("cmsis-nn", lacks_tree=True)
    assert ("cmsis-nn/arm" in note, "needs a source tree" in note) == (False, True)
    assert "--compiler cmsis-nn/source" in note


def test_the_note_for_tvm_says_how_to_get_its_own_module() -> None:
    assert renamed_compiler_note("tvm").endswith("of tvm itself, use --compiler tvm/alone")
