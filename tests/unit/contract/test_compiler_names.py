"""What users of a compiler's former name are told."""

from tinymlaas.contract.compiler_names import former_note


def test_arms_kernels_are_recommended_only_with_their_sources() -> None:
    assert "cmsis-nn/arm" in former_note("cmsis-nn")
    note = former_note("cmsis-nn", lacks_tree=True)
    assert ("cmsis-nn/arm" in note, "needs a source tree" in note) == (False, True)
