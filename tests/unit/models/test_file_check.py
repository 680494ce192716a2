"""Bad files are refused with a reason that says what to do; nothing else ever escapes."""

import itertools
import random
from collections import Counter

import numpy as np
import onnx
import pytest
from onnx import TensorProto, helper, numpy_helper

from tests.support.models.builders import cnn, onnx_model, tiny_onnx, tiny_tflite
from tinymlaas.contract.errors import InvalidModel
from tinymlaas.contract.models.model import ModelFormat
from tinymlaas.models.file_check import check_format
from tinymlaas.models.model_limits import ModelLimits
from tinymlaas.models.onnx import checks as onnx_checks
from tinymlaas.models.onnx import graph as onnx_graph
from tinymlaas.models.onnx.wire import check_onnx_wire

FLOAT = TensorProto.FLOAT


def reason(data: bytes, name: str = "m.onnx", **more) -> str:
    with pytest.raises(InvalidModel) as caught:
        check_format(data, name, **more)
    (only,) = caught.value.reasons
    assert only.startswith(f"{name}: ")
    assert "\n" not in only
    return only


def test_valid_models_are_recognised_by_content_not_name():
    assert check_format(tiny_onnx(), "model.bin") is ModelFormat.ONNX
    assert check_format(tiny_tflite(), "model.onnx") is ModelFormat.TFLITE


def test_empty_model_file_is_refused():
    assert reason(b"").startswith("m.onnx: the file is empty: give the binary .onnx")


def test_binary_data_is_never_called_a_damaged_or_newer_model():
    generator = np.random.default_rng(0)
    kinds = ("f4", "f2", "i1") * 99
    dumps = [generator.normal(0, 30, 200).astype(kind).tobytes() for kind in kinds]
    firmware = b"UF2\nWQ]\x9e" + bytes(504)
    for data in (*dumps, firmware, b"\x89PNG\r\n", b"%PDF-1.7", b"\x93NUMPY", b"PK\x03\x04x.npy"):
        assert "not an ONNX or TFLite model: it looks like" in reason(data)
    assert "raw weights: give the binary .onnx" in reason(dumps[0])
    assert "UF2 format: give the binary .onnx" in reason(firmware)


@pytest.mark.parametrize("model", [tiny_onnx(), tiny_tflite()], ids=["onnx", "tflite"])
def test_a_truncated_model_gets_a_next_step(model):
    assert reason(model[: len(model) // 2]).endswith("copy or export the model again")


@pytest.mark.parametrize(
    ("start", "what"),
    [
        (b"\x89PNG\r\n\x1a\n", "PNG image"),
        (b"\xff\xd8\xff\xe0", "JPEG image"),
        (b"fLaC\0\0\0\x22", "FLAC file"),
        (b"OggS\0\x02", "Ogg file"),
        (b"PK\x03\x04", "ZIP archive"),
        (b"PK\x03\x04manifest.json sbom.cdx.json", "a module, which is compiled already"),
        (b"\x89HDF\r\n\x1a\n", "HDF5"),
        (b"\x80\x02}q", "pickle"),
        # The format's README: the header's length as 64 bits, then JSON. 640 begins like a pickle.
        ((640).to_bytes(8, "little") + b'{"fc.weight"', "safetensors file, which holds weights"),
        # file_identifier in ExecuTorch's schema/program.fbs and flat_tensor.fbs
        (b"\x3c\0\0\0ET12", "ExecuTorch program"),
        (b"\x3c\0\0\0FT01", "ExecuTorch data file"),
        (b"PK\x03\x04net/data.pkl", "state dict or checkpoint"),
        # torch.save(..., _use_new_zipfile_serialization=False) begins with this magic number.
        (bytes.fromhex("80028a0a6cfc9c46f9206aa850192e"), "state dict or checkpoint"),
        (b"PK\x03\x04net/data.pkl net/archive_format", "exported program"),
        (b"\x7fELF\x02", "ELF"),
        (b"version https://git-lfs.github.com/spec/v1\n", "git lfs pull"),
        (b'{"a": 1}', "JSON"),
        (b"hello, this is text\n", "text file"),
    ],
)
@pytest.mark.parametrize("name", ["m.onnx", "m.tflite", "m"])
def test_other_formats_are_named(start, what, name):
    assert what in reason(start + bytes(64), name) or what in reason(start * 20, name)


@pytest.mark.parametrize("text", ["hi\n", "hello", "42\n", "größer als ein Modell " * 20])
def test_text_file_as_model_is_refused_with_advice(text):
    assert "a text file: give the binary .onnx or .tflite file" in reason(text.encode(), "x.onnx")


def test_oversized_model_file_is_refused():
    assert "100 bytes" in reason(tiny_onnx(), limits=ModelLimits(file_bytes=100))


def test_model_with_too_many_nodes_is_refused():
    assert "more than 2" in reason(tiny_onnx(), limits=ModelLimits(nodes=2))
    assert "more than 2" in reason(tiny_tflite(), limits=ModelLimits(nodes=2))


@pytest.mark.parametrize("data", [tiny_onnx(), tiny_tflite()], ids=["onnx", "tflite"])
def test_every_truncation_is_refused(data):
    for length in range(0, len(data), max(1, len(data) // 600)):
        reason(data[:length], "m.tflite" if data[4:8] == b"TFL3" else "m.onnx")


@pytest.mark.parametrize(
    ("data", "seed"),
    [(tiny_tflite(), 1), (tiny_onnx(), 2)],
    ids=["tflite", "onnx"],
)
def test_random_damage_is_refused_or_harmless(data, seed):
    """2,000 mutations: each is either a sound model still, or InvalidModel and nothing else."""
    dice = random.Random(seed)
    refused = 0
    for _ in range(2000):
        mutant = bytearray(data)
        for _ in range(dice.choice((1, 1, 2, 4, 16))):
            mutant[dice.randrange(len(mutant))] = dice.choice(
                (0, 127, 128, 255, dice.randrange(256))
            )
        try:
            check_format(bytes(mutant), "mutant")
        except InvalidModel:
            refused += 1
    assert refused > 200


def test_random_bytes_are_refused():
    dice = random.Random(5)
    for length in range(1, 400):
        reason(dice.randbytes(length))
        reason(bytes(4) + b"TFL3" + dice.randbytes(length))


# ---------------------------------------------------------------------------- ONNX in particular


def external(name: str = "w") -> TensorProto:
    tensor = TensorProto(name=name, data_type=FLOAT, dims=[2])
    tensor.data_location = TensorProto.EXTERNAL
    tensor.external_data.add(key="location", value="../../etc/passwd")
    return tensor


def relu() -> onnx.ModelProto:
    io = ((2,), FLOAT)
    return onnx_model([helper.make_node("Relu", ["x"], ["y"])], {"x": io}, {"y": io})


def in_initializer(model):
    model.graph.initializer.append(external())


def in_sparse_initializer(model):
    sparse = model.graph.sparse_initializer.add()
    sparse.values.CopyFrom(external())


def in_attribute(model):
    model.graph.node.append(helper.make_node("Constant", [], ["c"], value=external()))


def in_attribute_list(model):
    attribute = model.graph.node[0].attribute.add()
    attribute.name, attribute.type = "many", onnx.AttributeProto.TENSORS
    attribute.tensors.append(external())


def in_sparse_attribute(model):
    attribute = model.graph.node[0].attribute.add()
    attribute.sparse_tensor.indices.CopyFrom(external())


def in_subgraph(model):
    inner = helper.make_graph([], "inner", [], [], [external()])
    model.graph.node.append(helper.make_node("If", ["x"], ["z"], then_branch=inner))


def in_function(model):
    function = model.functions.add()
    function.node.append(helper.make_node("Constant", [], ["c"], value=external()))


def in_training(model):
    model.training_info.add().initialization.initializer.append(external())


@pytest.mark.parametrize(
    "place",
    [
        *(in_initializer, in_sparse_initializer, in_attribute, in_attribute_list),
        *(in_sparse_attribute, in_subgraph, in_function, in_training),
    ],
)
def test_external_data_is_refused_wherever_it_is(place, monkeypatch):
    """... and before anything that could resolve it is called."""
    model = relu()
    place(model)
    monkeypatch.setattr(onnx_checks, "parse_onnx", lambda _: pytest.fail("parsed"))
    monkeypatch.setattr(onnx.checker, "check_model", lambda *_, **__: pytest.fail("checked"))
    monkeypatch.setattr(numpy_helper, "to_array", lambda *_: pytest.fail("resolved"))
    assert "external data" in reason(model.SerializeToString())


def test_external_data_without_the_location_flag_is_refused_too():
    model = relu()
    tensor = external()
    tensor.ClearField("data_location")
    model.graph.initializer.append(tensor)
    assert "external data" in reason(model.SerializeToString())


@pytest.mark.parametrize(("opset", "words"), [(6, "older than 7"), (99, "not supported yet")])
def test_opset_out_of_range_is_refused(opset, words):
    assert words in reason(tiny_onnx(opset=opset))


def test_model_without_a_graph_is_refused():
    model = onnx.ModelProto(ir_version=8)
    model.opset_import.add(version=13)
    assert "holds no graph" in reason(model.SerializeToString())


def test_wrong_initializer_size_is_refused():
    model = cnn()
    model.graph.initializer[0].raw_data = model.graph.initializer[0].raw_data[:-4]
    assert "tensor 'k'" in reason(model.SerializeToString())


def test_huge_declared_tensor_is_refused():
    model = relu()
    model.graph.initializer.add(name="w", data_type=FLOAT, dims=[1 << 40])
    assert "elements" in reason(model.SerializeToString())


def test_tensor_use_before_definition_is_refused():
    model = relu()
    model.graph.node[0].input[0] = "nowhere"
    assert "nowhere" in reason(model.SerializeToString())


def test_unknown_operator_of_the_default_domain_is_refused():
    model = relu()
    model.graph.node[0].op_type = "Frobnicate"
    assert "Frobnicate" in reason(model.SerializeToString())


def test_operators_of_unknown_domains_are_refused_by_name():
    io = ((2,), FLOAT)
    node = helper.make_node("Frobnicate", ["x"], ["y"], domain="org.example")
    model = onnx_model([node], {"x": io}, {"y": io}, domains=["org.example"])
    told = "operator 'Frobnicate' of domain 'org.example' is unknown"
    assert told in reason(model.SerializeToString())
    del model.opset_import[1]
    assert told in reason(model.SerializeToString())
    model = relu()
    inner = helper.make_graph([node], "inner", [], [])
    model.graph.node.append(helper.make_node("If", ["x"], ["z"], then_branch=inner))
    assert "'Frobnicate'" in reason(model.SerializeToString())


def test_onnxruntime_domain_passes_the_file_check():
    io = ((2,), FLOAT)
    node = helper.make_node("FastGelu", ["x"], ["y"], domain="com.microsoft")
    model = onnx_model([node], {"x": io}, {"y": io}, domains=["com.microsoft"])
    assert check_format(model.SerializeToString(), "m") is ModelFormat.ONNX


def test_opset_imported_in_two_versions_is_refused():
    model = relu()
    model.opset_import.add(domain="ai.onnx", version=14)
    assert "imported in two versions" in reason(model.SerializeToString())


def function(name: str, *nodes: onnx.NodeProto, domain: str = "mine") -> onnx.FunctionProto:
    imports = [helper.make_opsetid("", 13), helper.make_opsetid("mine", 1)]
    return helper.make_function(domain, name, ["a"], ["b"], list(nodes), imports)


def call(name: str, x: str = "a", y: str = "b") -> onnx.NodeProto:
    return helper.make_node(name, [x], [y], domain="mine")


def with_functions(*functions: onnx.FunctionProto) -> bytes:
    model = relu()
    model.graph.node[0].CopyFrom(call("F", "x", "y"))
    model.opset_import.add(domain="mine", version=1)
    model.functions.extend(functions)
    return model.SerializeToString()


def test_model_local_functions_are_accepted():
    data = with_functions(
        function("F", call("G")), function("G", helper.make_node("Relu", ["a"], ["b"]))
    )
    assert check_format(data, "m") is ModelFormat.ONNX


@pytest.mark.parametrize(
    ("functions", "words"),
    [
        ([function("F", call("F"))], "calls itself"),
        ([function("F", call("G")), function("G", call("F"))], "calls itself"),
        ([function("F", call("H"))], "operator 'H' of domain 'mine' is unknown"),
        ([function("F", helper.make_node("Mine", ["a"], ["b"], domain="odd"))], "'odd' is unknown"),
        ([function("F", helper.make_node("Relu", ["a"], ["b"]))] * 2, "defined twice"),
        ([function("Relu", call("F"), domain="ai.onnx")], "not the model's own"),
        ([function("Relu", call("F"), domain="")], "not the model's own"),
    ],
)
def test_functions_that_cannot_be_inlined_are_refused(functions, words):
    assert words in reason(with_functions(*functions))


def test_exponentially_expanding_functions_are_refused():
    """Twenty functions that call the next one twice are a million nodes."""
    names = ["F", *(f"F{i}" for i in range(1, 20))]
    many = [
        function(name, call(after, "a", "t"), call(after, "t", "b"))
        for name, after in itertools.pairwise(names)
    ]
    last = function(names[-1], helper.make_node("Relu", ["a"], ["b"]))
    assert "with its functions the model has more than" in reason(with_functions(*many, last))


def test_duplicate_node_attribute_is_refused():
    model = cnn()
    model.graph.node[0].attribute.append(model.graph.node[0].attribute[0])
    assert "has an attribute twice" in reason(model.SerializeToString())


def test_string_count_that_contradicts_the_shape_is_refused():
    model = relu()
    model.graph.initializer.add(name="s", data_type=TensorProto.STRING, dims=[3])
    assert "has 0 strings" in reason(model.SerializeToString())


@pytest.mark.parametrize(
    ("dims", "indices", "words"),
    [
        ([4], [4], "an index outside"),
        ([4], [-1], "an index outside"),
        ([1 << 20, 1 << 20], [1], "elements"),
        ([2, 2], [[1, 1, 1]], "indices of shape"),
    ],
)
def test_sparse_tensors_stay_inside_their_shape(dims, indices, words):
    model = relu()
    sparse = model.graph.sparse_initializer.add()
    sparse.dims.extend(dims)
    sparse.values.CopyFrom(numpy_helper.from_array(np.ones(1, "f4"), "s"))
    sparse.indices.CopyFrom(numpy_helper.from_array(np.array(indices, "i8"), "i"))
    assert words in reason(model.SerializeToString())


# ----------------------------------------------------------- ... and its bytes, before protobuf


@pytest.fixture
def unparsed(monkeypatch):
    """Protobuf must not see the bytes at all."""
    monkeypatch.setattr(onnx_checks, "parse_onnx", lambda _: pytest.fail("parsed"))


def field(number: int, content: bytes) -> bytes:
    return head(number, len(content)) + content


def head(number: int, size: int) -> bytes:
    return varint(number << 3 | 2) + varint(size)


def varint(value: int) -> bytes:
    low, rest = value & 0x7F, value >> 7
    return bytes([low | 0x80]) + varint(rest) if rest else bytes([low])


def nested_subgraphs(depth: int) -> bytes:
    """From the inside out: of a level only what comes before the next is written."""
    parts = [field(2, b"g")]
    size = len(parts[0])
    for _ in range(depth):
        attribute = field(1, b"then_branch") + head(6, size)
        node = field(4, b"If") + head(5, len(attribute) + size) + attribute
        parts.append(head(1, len(node) + size) + node)
        size += len(parts[-1])
    return head(7, size) + b"".join(reversed(parts))


@pytest.mark.parametrize(
    ("data", "words"),
    [
        (nested_subgraphs(17), "nested more than 48 deep"),
        (nested_subgraphs(20_000), "nested more than 48 deep"),
        (field(7, field(2, b"g")) * 2, "field graph of ModelProto appears twice"),
        (field(7, field(2, b"g")) + field(99, b"?"), "field 99 of ModelProto at byte 5 is unknown"),
        (field(7, field(9, b"old")), "field 9 of GraphProto at byte 2 is unknown"),
        (b"\x3d1234", "field 7 of ModelProto has wire type 5"),
        (b"\x3b\x3c", "has wire type 3"),
        (field(7, field(2, b"\xff")), "not UTF-8"),
        (field(7, field(2, b"a\0b")), "holds a NUL"),
        (b"\x3a\x7f", "reaches beyond its message"),
        (b"\x3a\x03\x12\x02g", "reaches beyond its message"),
        (b"\x08" + b"\xff" * 11, "truncated or unterminated"),
        (b"\x08" + b"\xff" * 9 + b"\x7f", "too large"),
        (b"\x08\x80", "truncated or unterminated"),
        (field(7, field(5, field(5, b"\x01\x80"))), "int32_data of TensorProto is truncated"),
        (field(7, field(5, field(7, b"\x80" * 12 + b"\0"))), "an unterminated number"),
        (field(7, field(5, field(4, b"123"))), "float_data of TensorProto is truncated"),
        (field(7, field(5, b"\x70\x07")), "data_location of TensorProto is 7"),
        (field(7, field(5, b"\x70" + varint((1 << 32) + 1))), "is 4294967297"),
        (field(7, field(5, field(3, b"\x08\x01"))), "stored in segments"),
        (field(20, b""), "instructions for training"),
    ],
)
def test_malformed_wire_data_is_refused_before_protobuf_parses_it(data, words, unparsed):
    assert reason(data)
    with pytest.raises(InvalidModel, match=words):
        onnx_checks.check_onnx(data)


@pytest.mark.parametrize(
    ("limits", "words"),
    [
        (ModelLimits(fields=20), "more than 20 fields"),
        (ModelLimits(nodes=3), "more than 3 nodes"),
        (ModelLimits(tensors=2), "more than 2 tensors"),
        (ModelLimits(depth=2), "more than 2 deep"),
    ],
)
def test_model_limits_are_checked_before_parsing(limits, words, unparsed):
    assert words in reason(tiny_onnx(), limits=limits)


def test_packed_integers_are_bounded_and_raw_data_is_not(unparsed):
    packed = field(7, field(5, field(7, b"\x01" * 1000)))
    assert "save its tensors as raw data" in reason(packed, limits=ModelLimits(packed=999))


def test_wire_check_counts_the_messages_that_protobuf_builds():
    model = cnn()
    model.graph.node.append(
        helper.make_node("If", ["x"], ["z"], then_branch=helper.make_graph([], "i", [], []))
    )
    found = check_onnx_wire(model.SerializeToString(), ModelLimits()).messages
    assert found == Counter(message.DESCRIPTOR.name for message in onnx_graph.iter_messages(model))


def test_ml_domain_alone_needs_no_default_opset():
    io = ((2,), FLOAT)
    node = helper.make_node("Binarizer", ["x"], ["y"], domain="ai.onnx.ml")
    model = onnx_model([node], {"x": io}, {"y": io}, domains=["ai.onnx.ml"])
    del model.opset_import[0]
    assert check_format(model.SerializeToString(), "m") is ModelFormat.ONNX


def test_string_tensors_pass_the_file_check():
    model = relu()
    model.graph.initializer.append(numpy_helper.from_array(np.array(["a", "b"]), "s"))
    assert check_format(model.SerializeToString(), "m") is ModelFormat.ONNX
