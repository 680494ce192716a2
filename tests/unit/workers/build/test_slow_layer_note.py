"""A result names the layers that lack a fast kernel if they take over a quarter of the cycles."""

from __future__ import annotations

from tinymlaas.contract.codes import Code
from tinymlaas.contract.module.timing import LayerWork, ModuleWork, Work
from tinymlaas.workers.build.slow_layer_note import slow_layer_notes

_BATCH = "no fast kernel: it has a batch"


def list_notes(*cycles_and_reasons: tuple[int, str], accelerator_cycles: int = 0) -> list[str]:
    sizes = {"macs": 0, "flash_bytes": 0, "ram_bytes": 0}
    layers = tuple(
        LayerWork(
            operator=f"CONV_2D {index}", name="", work=Work(cycles=cycles), why_slow=reason, **sizes
        )
        for index, (cycles, reason) in enumerate(cycles_and_reasons)
    )
    cycles = sum(layer.work.cycles for layer in layers)
    total = Work(cycles=cycles, accelerator_cycles=accelerator_cycles)
    return list(slow_layer_notes(ModuleWork(total=total, layers=layers)))


def test_slow_layers_are_named_only_above_a_quarter_of_the_cycles():
    assert list_notes((75, ""), (25, _BATCH)) == []
    assert list_notes((74, ""), (26, _BATCH), accelerator_cycles=100) == []
    (note,) = list_notes((74, ""), (26, _BATCH))
    assert Code.SLOW_LAYERS.matches(note)
    assert f"26% of the cycles: CONV_2D 1 ({_BATCH})" in note


def test_many_slow_layers_are_summarised_with_the_slowest_first():
    (note,) = list_notes((1, "c"), (20, "b"), *((cycles, "a") for cycles in (5, 9, 7, 6, 8)))
    layers = "CONV_2D 3, CONV_2D 6, CONV_2D 4 and 2 more (a); CONV_2D 1 (b); 1 more for other"
    assert layers in note


def test_a_module_without_a_trace_has_no_note():
    assert list(slow_layer_notes(None)) == []
