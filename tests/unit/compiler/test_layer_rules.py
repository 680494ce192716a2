"""Each class of layer has each of its rules, or an exemption that says why not.

Without these tests a new layer would count no MACs, never stream, and keep its first weights in
an updatable module, all without a word.
"""

from __future__ import annotations

import pkgutil
from collections.abc import Callable, Iterator
from dataclasses import dataclass, fields, is_dataclass
from importlib import import_module

import pytest

from tinymlaas.compiler import layers
from tinymlaas.compiler.kernels.choice.families import KernelFamily
from tinymlaas.compiler.kernels.choice.table import KERNELS
from tinymlaas.compiler.layers.extents import EXTENT_RULES, UNCHECKED_LAYERS, access_extents
from tinymlaas.compiler.layers.trained import TRAINED_FIELDS
from tinymlaas.compiler.stream.rules import STREAM_RULES

_BASE_CLASSES = ("BandedProduct", "Convolution", "ConvolutionS16", "ConvolutionF32", "FloatLayer")
# Each exemption maps a reason to the classes that have it, without the suffix "Layer".
Exemptions = dict[str, str]

WITHOUT_KERNEL: Exemptions = {
    "its kernel is put together from those of its steps": "Loop RowFused Strips",
    "another compiler replaces it": "Delegated",
}
WITHOUT_MACS: Exemptions = {
    "`macs_of` adds up those of its steps": "Loop RowFused Strips",
    "`macs_of` counts those of its head": "ActivatedF32",
    "it only moves or selects elements": (
        "Reshape Move Scatter ScatterNd Gather History ResizeNearest MinMax TopK"
    ),
    "it does a fixed amount of work for each element": (
        "Add Elementwise Lut Softmax SoftmaxS16 ReluS16 SigmoidS16 LogSoftmax L2Normalisation "
        "ElementChain Quantize Dequantize Requantize QuantizeRows Bilinear Unquantised Camera "
        "BinaryF32 ActivationF32 SoftmaxF32 LayerNorm LayerNormF32 KerasLayerNorm FormulaF32 Scale"
    ),
    "it only adds or compares": (
        "Pool PoolS16 PoolF32 UnsignedAverage Reduce ReduceF32 Trees Detection NonMaxSuppression"
    ),
    "it is another compiler's code": "Delegated ExternalCall",
    "a transform's products are not counted as MACs": "Fourier FrontEnd",
    "its MACs are not counted yet, so a profile shows none": "Svdf",
}
WITHOUT_STREAM_RULE: Exemptions = {
    "it is made when streams are planned, or later": (
        "History FrontEnd Camera RowFused Strips Banded BandedF32 LayerNorm LayerNormF32 "
        "KerasLayerNorm ElementChain FormulaF32 ActivatedF32 Scale"
    ),
    "it is another compiler's code": "Delegated ExternalCall",
    "each of its steps depends on all earlier ones": "Lstm RecurrentF32 Svdf Loop",
    "a result may depend on any element of the window": (
        "MatMul MatMulF32 BiasedMatMul Gather Scatter ScatterNd TopK Detection NonMaxSuppression "
        "QuantizeRows Trees Svm Distance"
    ),
    "it has no rule yet, and computes the whole window in each hop": (
        "TransposeConv TransposeConvS16 ResizeNearest Bilinear MinMax Unquantised LogSoftmax "
        "L2Normalisation NineBitWeights UnsignedAverage"
    ),
}
WITHOUT_TRAINED_FIELDS: Exemptions = {
    "`trained_fields` decides by the layer's values": "Move Unquantised",
    "an updatable module never has it": (
        "Banded BandedF32 LayerNorm LayerNormF32 KerasLayerNorm ElementChain FormulaF32 "
        "ActivatedF32"
    ),
    "its steps have their own": "Loop RowFused Strips",
    "it is another compiler's code": "Delegated ExternalCall",
    "training changes none of its fields": (
        "Reshape Scatter ScatterNd Gather History ResizeNearest Bilinear MinMax TopK QuantizeRows "
        "PoolF32 BinaryF32 ActivationF32 ReduceF32 SoftmaxF32 Fourier FilterBank"
    ),
}


def list_layer_classes() -> set[type]:
    for module in pkgutil.iter_modules(layers.__path__):
        import_module(f"{layers.__name__}.{module.name}")

    def list_subclasses(base: type) -> Iterator[type]:
        for each in base.__subclasses__():
            yield each
            yield from list_subclasses(each)

    return {
        each
        for each in list_subclasses(layers.Layer)
        if each.__module__.startswith(layers.__name__) and each.__name__ not in _BASE_CLASSES
    }


def has_generic_kernel(kind: type) -> bool:
    return any(row.family is KernelFamily.GENERIC for row in KERNELS.get(kind, ()))


def counts_macs(kind: type) -> bool:
    """`macs_of` takes a layer's own `macs`, or else counts them from its `weights`."""
    names = {each.name for each in fields(kind)} if is_dataclass(kind) else set()
    return hasattr(kind, "macs") or bool(names & {"macs", "weights"})


def lists_trained_fields(kind: type) -> bool:
    return any(base in TRAINED_FIELDS for base in kind.__mro__)


@pytest.mark.parametrize(
    ("has_rule", "exemptions", "remedy"),
    [
        (has_generic_kernel, WITHOUT_KERNEL, "a GENERIC row in kernels/choice/table.py"),
        (counts_macs, WITHOUT_MACS, "a property `macs`"),
        (STREAM_RULES.__contains__, WITHOUT_STREAM_RULE, "a row in stream/rules.py"),
        (lists_trained_fields, WITHOUT_TRAINED_FIELDS, "a row in layers/trained.py"),
    ],
    ids=["kernel", "macs", "stream", "weights"],
)
def test_each_layer_has_a_rule_or_an_exemption(
    has_rule: Callable[[type], bool], exemptions: Exemptions, remedy: str
) -> None:
    lacking = {each.__name__ for each in list_layer_classes() if not has_rule(each)}
    exempt = {f"{name}Layer" for names in exemptions.values() for name in names.split()}
    assert lacking - exempt == set(), f"give these {remedy}, or an exemption in this file"
    assert exempt - lacking == set(), "these need no exemption"


def test_each_layer_has_a_rule_for_its_sizes_or_an_exemption() -> None:
    assert not EXTENT_RULES.keys() & UNCHECKED_LAYERS.keys()
    assert list_layer_classes() == {*EXTENT_RULES, *UNCHECKED_LAYERS}, (
        "add a row to layers/extents.py"
    )


def test_the_check_of_sizes_does_not_skip_an_unknown_layer() -> None:
    @dataclass(frozen=True)
    class NovelLayer(layers.Layer):
        size: int

    with pytest.raises(LookupError, match="NovelLayer has no row"):
        access_extents(NovelLayer(3))


def test_each_layers_kernels_are_listed_in_the_order_of_their_families() -> None:
    order = list(KernelFamily)
    for kind, rows in KERNELS.items():
        places = [order.index(row.family) for row in rows]
        assert places == sorted(places), kind
