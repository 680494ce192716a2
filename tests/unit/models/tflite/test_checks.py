"""The flatbuffer verifier and what a TFLite model must satisfy beyond its layout."""

import copy
import importlib
import struct

import pytest
from ai_edge_litert import schema_py_generated as schema

from tests.support.models.builders import tflite_builder, tiny_tflite
from tests.support.models.tflite.unusual_files import changed, sparse
from tests.support.models.tflite.writer import pack
from tests.support.project.project import DIGITS
from tinymlaas.contract.errors import InvalidModel, UnsupportedModel
from tinymlaas.models.model_limits import DEFAULT_LIMITS, ModelLimits
from tinymlaas.models.tflite.checks import check_tflite
from tinymlaas.models.tflite.flatbuffer_check import verify
from tinymlaas.models.tflite.schema import ROOT, tflite_schema


def reason(data: bytes, limits: ModelLimits = DEFAULT_LIMITS) -> str:
    with pytest.raises(InvalidModel) as caught:
        check_tflite(data, limits)
    return str(caught.value)


def test_valid_tflite_model_is_read():
    model = check_tflite(tiny_tflite(), DEFAULT_LIMITS)
    (graph,) = model.graphs
    assert [each.name for each in graph.operators] == ["CONV_2D", "RESHAPE", "FULLY_CONNECTED"]
    assert graph.tensors[0].signature == (-1, 6, 6, 1)
    assert graph.tensors[1].data_bytes == 2 * 3 * 3 * 4


@pytest.mark.parametrize(
    ("operator", "compiler"),
    [("ethos-u", "Vela"), ("edgetpu-custom-op", "the Edge TPU compiler")],
)
def test_model_compiled_for_an_accelerator_is_not_reported_as_damaged(operator, compiler):
    """Vela's scratch memory is an input that nothing writes."""
    build, inputs, outputs = tflite_builder()
    build.operators = build.operators[:1]
    build.operators[0].inputs = [*inputs, build.tensor("scratch", (64,), schema.TensorType.UINT8)]
    build.operators[0].outputs, build.operators[0].builtinOptionsType = outputs, 0
    tree = build.tree(inputs, outputs)
    code = tree.operatorCodes[0]
    code.builtinCode = code.deprecatedBuiltinCode = schema.BuiltinOperator.CUSTOM
    code.customCode = operator
    with pytest.raises(UnsupportedModel, match=f"Give the TFLite file that went into {compiler}"):
        check_tflite(pack(tree), DEFAULT_LIMITS)


def test_front_end_of_micro_speech_is_pointed_to_the_features_option():
    build, inputs, outputs = tflite_builder()
    tree = build.tree(inputs, outputs)
    code = tree.operatorCodes[0]
    code.builtinCode = code.deprecatedBuiltinCode = schema.BuiltinOperator.CUSTOM
    code.customCode = "SignalFilterBank"
    with pytest.raises(UnsupportedModel, match='--features and a file that has kind = "micro"'):
        check_tflite(pack(tree), DEFAULT_LIMITS)


def test_zero_points_may_lie_at_multiples_of_four():
    """Silicon Labs ships such files, and FlatBuffers' verifier accepts them."""
    data = (DIGITS / "digits_int8.tflite").read_bytes()
    root = int.from_bytes(data[:4], "little") + 4
    moved = root.to_bytes(4, "little") + data[4:8] + bytes(4) + data[8:]
    before, after = (check_tflite(each, DEFAULT_LIMITS).graphs[0] for each in (data, moved))
    assert any(tensor.quantization.zero_points for tensor in before.tensors)
    assert [t.quantization for t in after.tensors] == [t.quantization for t in before.tensors]


@pytest.mark.parametrize("package", ["tflite", "ai_edge_litert.schema_py_generated"])
def test_schema_knows_every_slot_the_accessors_read(package):
    """A table's builder function says how many slots it has: none may go unverified."""
    module = importlib.import_module(package)
    checked = 0
    for name, fields in tflite_schema().tables.items():
        table = getattr(module, name, None)
        start = (
            getattr(importlib.import_module(f"tflite.{name}"), f"{name}Start", None)
            if (package == "tflite" and table is not None)
            else getattr(module, f"{name}Start", None)
        )
        if table is None or start is None:
            continue
        slots = _slots(start)
        known = {field.slot for field in fields}
        # ResizeBilinearOptions' first two slots and SignatureDef's fourth were removed.
        gone = {"ResizeBilinearOptions": {0, 1}, "SignatureDef": {3}}.get(name, set())
        assert known | gone >= set(range(slots)), name
        checked += 1
    assert checked > 130


def _slots(start) -> int:
    class Counter:
        slots = 0

        def StartObject(self, count):
            self.slots = count

    counter = Counter()
    start(counter)
    return counter.slots


def test_union_codes_agree_with_the_published_enumerations():
    unions = tflite_schema().unions
    for name in ("BuiltinOptions", "BuiltinOptions2", "QuantizationDetails", "SparseIndexVector"):
        published = {
            code: table
            for table, code in vars(getattr(schema, name)).items()
            if isinstance(code, int) and not table.startswith("__")
        }
        published.pop(0)
        assert published.items() <= dict(unions[name]).items()  # ours may know a later schema


@pytest.mark.parametrize("position", [0, 4, 8])
def test_root_offset_outside_the_file_is_refused(position):
    data = bytearray(tiny_tflite())
    struct.pack_into("<I", data, position, 0xFFFFFFF0)
    assert reason(bytes(data))


def test_vector_length_outside_the_file_is_refused():
    data = tiny_tflite()
    at = data.index(b"conv\0") - 4
    grown = bytearray(data)
    struct.pack_into("<I", grown, at, 1 << 30)
    assert "outside the file" in reason(bytes(grown))


def test_string_without_terminator_is_refused():
    data = tiny_tflite().replace(b"conv\0", b"conv!")
    assert "terminator" in reason(data)


def test_verifier_limits_the_number_of_visited_tables():
    with pytest.raises(InvalidModel, match="too many tables"):
        verify(tiny_tflite(), tflite_schema(), ROOT, ModelLimits(visited=10))


def test_repeatedly_referenced_table_is_verified_once():
    """The same table referred to again and again is visited once."""
    many = changed(lambda tree: tree.subgraphs[0].tensors.extend(tree.subgraphs[0].tensors * 500))
    check_tflite(many, DEFAULT_LIMITS)


@pytest.mark.parametrize(
    ("change", "words"),
    [
        (lambda t: setattr(t, "version", 2), "schema version 2"),
        (lambda t: setattr(t, "subgraphs", []), "no subgraph"),
        (lambda t: setattr(t.subgraphs[0], "outputs", []), "no outputs"),
        (lambda t: setattr(t.subgraphs[0], "outputs", [99]), "does not exist"),
        (lambda t: setattr(t.subgraphs[0], "inputs", [-1]), "does not exist"),
        (lambda t: setattr(t.subgraphs[0].operators[0], "inputs", [0, 99, 2]), "does not exist"),
        (lambda t: setattr(t.subgraphs[0].operators[0], "outputs", [-1]), "does not exist"),
        (lambda t: setattr(t.subgraphs[0].operators[0], "opcodeIndex", 7), "operator code 7"),
        (lambda t: setattr(t.subgraphs[0].tensors[0], "buffer", 77), "buffer"),
        (lambda t: setattr(t.subgraphs[0].tensors[0], "shape", [1, -6, 6, 1]), "negative"),
        (lambda t: setattr(t.subgraphs[0].tensors[0], "shape", [1 << 30, 8]), "larger than"),
        (lambda t: setattr(t.subgraphs[0].tensors[1], "shape", [2, 3, 3, 2]), "needs 144 bytes"),
        (lambda t: setattr(t.subgraphs[0].tensors[0], "shapeSignature", [-1]), "signature"),
        (lambda t: setattr(t.subgraphs[0].tensors[1], "type", 5), "constant of type STRING"),
        (lambda t: setattr(t.subgraphs[0].tensors[1], "type", 99), "constant of type TYPE_99"),
        (lambda t: t.subgraphs[0].operators.reverse(), "before it is written"),
        (lambda t: t.subgraphs[0].operators.append(t.subgraphs[0].operators[0]), "already"),
        (lambda t: t.subgraphs[0].operators.pop(), "never written"),
        (lambda t: vars(t.buffers[1]).update(data=None, offset=4096, size=72), "from byte 4096"),
    ],
)
def test_invalid_content_in_a_valid_flatbuffer_is_refused(change, words):
    assert words in reason(changed(change))


def _quantized(scales, zero_points, dimension=0):
    def change(tree):
        parameters = schema.QuantizationParametersT()
        parameters.scale, parameters.zeroPoint = scales, zero_points
        parameters.quantizedDimension = dimension
        tree.subgraphs[0].tensors[1].quantization = parameters

    return change


@pytest.mark.parametrize(
    ("parameters", "words"),
    [
        (([float("nan")], [0]), "not finite"),
        (([0.1, 0.2, 0.3], [0, 0, 0]), "3 scales along dimension 0"),
        (([0.1, 0.2], [0, 0], 9), "2 scales along dimension 9"),
        (([0.1, 0.2], [0, 0, 0]), "3 zero points"),
    ],
)
def test_invalid_quantization_parameters_are_refused(parameters, words):
    assert words in reason(changed(_quantized(*parameters)))


@pytest.mark.parametrize(
    ("kind", "zero", "sound"),
    [
        ("INT8", 127, True),
        ("INT8", 128, False),
        ("INT8", -129, False),
        ("UINT8", 255, True),
        ("UINT8", -1, False),
        ("INT16", -32768, True),
        ("INT16", 1 << 40, False),
        ("INT32", 1 << 40, True),
    ],
)
def test_zero_points_are_values_of_their_type(kind, zero, sound):
    def change(tree):
        _quantized([0.1], [zero])(tree)
        tensor = tree.subgraphs[0].tensors[1]
        tensor.type = getattr(schema.TensorType, kind)
        # nothing else may be wrong with it, so it gets the bytes of its type
        count = 2 * 3 * 3
        width = {"INT8": 1, "UINT8": 1, "INT16": 2, "INT32": 4}[kind]
        tree.buffers[tensor.buffer].data = bytes(count * width)

    if sound:
        check_tflite(changed(change), DEFAULT_LIMITS)
    else:
        assert f"has zero point {zero}, which {kind} cannot hold" in reason(changed(change))


def test_valid_quantization_is_accepted():
    check_tflite(changed(_quantized([0.1, 0.2], [0, 0])), DEFAULT_LIMITS)


def test_signatures_are_checked():
    def change(tree):
        entry = schema.TensorMapT()
        entry.name, entry.tensorIndex = "x", 55
        signature = schema.SignatureDefT()
        signature.inputs, signature.outputs, signature.subgraphIndex = [entry], [], 0
        tree.signatureDefs = [signature]

    assert "signature" in reason(changed(change))


def test_called_subgraphs_are_checked():
    def change(tree):
        operator = tree.subgraphs[0].operators[0]
        operator.builtinOptions = schema.IfOptionsT()
        operator.builtinOptions.thenSubgraphIndex = 3
        operator.builtinOptionsType = schema.BuiltinOptions.IfOptions

    assert "calls a subgraph" in reason(changed(change))


def test_external_buffers_of_newer_files_are_refused():
    def change(tree):
        group = schema.ExternalBufferGroupT()
        group.name = "weights.bin"
        tree.externalBufferGroups = [group]
        buffer = schema.ExternalBufferT()
        buffer.id, buffer.group, buffer.offset, buffer.length = 1, 0, 0, 72
        tree.externalBuffers = [buffer]

    assert "external data" in reason(changed(change))


def _calling(tree, number, target, kind="IfOptions"):
    """Give subgraph `number` an operator that calls subgraph `target`."""
    operator = tree.subgraphs[number].operators[0]
    operator.builtinOptions = schema.IfOptionsT()
    operator.builtinOptions.thenSubgraphIndex = target
    operator.builtinOptions.elseSubgraphIndex = target
    operator.builtinOptionsType = schema.BuiltinOptions.IfOptions
    tree.operatorCodes.append(schema.OperatorCodeT())
    tree.operatorCodes[-1].builtinCode = tree.operatorCodes[-1].deprecatedBuiltinCode = 118
    operator.opcodeIndex = len(tree.operatorCodes) - 1


@pytest.mark.parametrize("circle", [[(1, 1)], [(1, 2), (2, 1)], [(0, 1), (1, 2), (2, 1)]])
def test_recursive_subgraphs_are_refused(circle):
    def change(tree):
        for _ in range(2):
            tree.subgraphs.append(copy.deepcopy(tree.subgraphs[0]))
        for caller, called in circle:
            _calling(tree, caller, called)

    assert "recursively" in reason(changed(change))


def test_options_of_another_operator_are_refused():
    def change(tree):
        operator = tree.subgraphs[0].operators[0]
        operator.builtinOptions = schema.Pool2DOptionsT()
        operator.builtinOptionsType = schema.BuiltinOptions.Pool2DOptions

    assert "CONV_2D has Pool2DOptions, not Conv2DOptions" in reason(changed(change))


def test_stablehlo_operators_with_subgraphs_are_refused():
    def change(tree):
        operator = tree.subgraphs[0].operators[0]
        operator.builtinOptions = None
        operator.builtinOptionsType = 0
        operator.builtinOptions2 = schema.StablehloSortOptionsT()
        operator.builtinOptions2Type = schema.BuiltinOptions2.StablehloSortOptions

    assert "uses a subgraph (StablehloSortOptions)" in reason(changed(change))


def test_overlapping_buffers_are_refused():
    """A thousand buffers that are one vector would be copied a thousand times."""
    data = bytearray(changed(lambda t: t.buffers.extend([schema.BufferT()] * 2000)))
    where = _vector_of_buffers(data)
    (count,) = struct.unpack_from("<I", data, where)
    end = where + 4 + 4 * count
    first = where + 4 + 4  # the kernel's; the one before is empty
    table = first + struct.unpack_from("<I", data, first)[0]
    for place in range(end - 4 * 2000, end, 4):
        struct.pack_into("<I", data, place, table - place)
    assert "overlap" in reason(bytes(data))


def _vector_of_buffers(data: bytes) -> int:
    (root,) = struct.unpack_from("<I", data, 0)
    vtable = root - struct.unpack_from("<i", data, root)[0]
    place = root + struct.unpack_from("<H", data, vtable + 4 + 2 * 4)[0]
    return place + struct.unpack_from("<I", data, place)[0]


@pytest.mark.parametrize("vector", ["shape", "shapeSignature"])
def test_tensor_with_too_many_dimensions_is_refused(vector):
    data = changed(lambda t: setattr(t.subgraphs[0].tensors[0], vector, [1] * 17))
    assert "17 dimensions" in reason(data)


def test_too_many_tensors_or_subgraphs_are_refused():
    assert "more than 8 tensors" in reason(tiny_tflite(), ModelLimits(tensors=8))
    twice = changed(lambda t: setattr(t, "subgraphs", t.subgraphs * 2))
    assert "more than 1 subgraphs" in reason(twice, ModelLimits(functions=1))


def test_elements_read_count_towards_the_limit():
    assert "more than 50 elements" in reason(tiny_tflite(), ModelLimits(elements=50))


def test_sparse_constants_pass():
    assert check_tflite(sparse(), DEFAULT_LIMITS).graphs[0].tensors[1].sparse


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"indices": [2]}, "an index outside"),
        ({"indices": [-1]}, "an index outside"),
        ({"segments": [0, 2]}, "do not match its rows"),
        ({"segments": [1, 1]}, "do not match its rows"),
        ({"segments": [0]}, "do not match its rows"),
        ({"segments": None}, "do not match its rows"),
        ({"segments": [0, 3], "indices": [0, 1, 1]}, "more elements than its shape"),
        ({"size": 9}, "a dense dimension of 9"),
        ({"order": [0, 1, 2, 2]}, "invalid order of dimensions"),
        ({"order": [0, 1, 2]}, "invalid order of dimensions"),
        ({"order": [0, 1, 2, 9]}, "invalid order of dimensions"),
        ({"blocks": [7]}, "invalid order of dimensions"),
        ({"bytes": 8 * 4}, "32 bytes for 9 elements"),
    ],
)
def test_sparse_constants_stay_inside_their_tensor(changes, words):
    assert words in reason(sparse(**changes))
