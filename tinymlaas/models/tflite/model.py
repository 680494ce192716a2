"""Reads a verified TFLite file into plain frozen data."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache, lru_cache
from math import prod
from typing import Any

from tinymlaas.contract.errors import InvalidModel
from tinymlaas.models.model_limits import DEFAULT_LIMITS, ModelLimits
from tinymlaas.models.tflite.flatbuffer_check import root_vector_length, verify
from tinymlaas.models.tflite.schema import IDENTIFIER, LAST_INT8_CODE, ROOT, tflite_schema

CUSTOM_OPERATOR = 32
"""``BuiltinOperator.CUSTOM``: the operator code has the name."""

_EXTERNAL_BUFFERS_SLOT = 9
"""``Model.external_buffers``, which older versions of LiteRT's schema lack."""

# The fields that hold the index of a subgraph, by option table.
_SUBGRAPH_FIELDS = {
    "IfOptions": ("ThenSubgraphIndex", "ElseSubgraphIndex"),
    "WhileOptions": ("CondSubgraphIndex", "BodySubgraphIndex"),
    "CallOnceOptions": ("InitSubgraphIndex",),
    "CallOptions": ("Subgraph",),
}

# Bits for each element, for types of a fixed size (TensorType in schema.fbs).
_BITS = {
    **{"FLOAT32": 32, "FLOAT16": 16, "INT32": 32, "UINT8": 8, "INT64": 64, "BOOL": 8},
    **{"INT16": 16, "COMPLEX64": 64, "INT8": 8, "FLOAT64": 64, "COMPLEX128": 128},
    **{"UINT64": 64, "UINT32": 32, "UINT16": 16, "INT4": 4, "INT2": 2, "BFLOAT16": 16},
}


@dataclass(frozen=True)
class TfliteQuantization:
    """Affine quantisation parameters, per tensor or along `dimension`.

    With `in_blocks` the scales are not here, but in another tensor.
    """

    scales: tuple[float, ...]
    zero_points: tuple[int, ...]
    dimension: int
    in_blocks: bool = False


@dataclass(frozen=True)
class TfliteDimension:
    """One stored dimension of a sparse tensor: dense with `size`, or compressed rows."""

    dense: bool
    size: int
    segments: tuple[int, ...]
    indices: tuple[int, ...]


@dataclass(frozen=True)
class TfliteSparsity:
    """The stored order of the dimensions of a sparse tensor and of its blocks."""

    order: tuple[int, ...]
    blocks: tuple[int, ...]
    dimensions: tuple[TfliteDimension, ...]


@dataclass(frozen=True)
class TfliteTensor:
    """One tensor of a TFLite model.

    Attributes:
        name: Its name in the file.
        shape: What the interpreter allocates.
        signature: The shape, with -1 where it may change.
        type: The name of its element type, such as ``INT8``.
        buffer: The index of its buffer in the model.
        data_bytes: The size of its content; None if it is not a constant.
        quantization: Its scales and zero points.
        variable: Whether it keeps its value from one inference to the next.
        sparsity: How it is stored, if it is sparse.
    """

    name: str
    shape: tuple[int, ...]
    signature: tuple[int, ...]
    type: str
    buffer: int
    data_bytes: int | None
    quantization: TfliteQuantization
    variable: bool
    sparsity: TfliteSparsity | None

    @property
    def sparse(self) -> bool:
        """Whether the tensor is a constant in TFLite's sparse format."""
        return self.sparsity is not None

    @property
    def size(self) -> int:
        """The number of elements in the tensor."""
        return prod(self.shape)

    @property
    def nbytes(self) -> int | None:
        """Bytes of all elements, stored densely; None for types without a fixed size."""
        bits = _BITS.get(self.type)
        return None if bits is None else -(-self.size * bits // 8)


@dataclass(frozen=True)
class TfliteOperator:
    """One operator; an omitted input is -1. `subgraphs` are those that it calls, `options` the
    names of its option tables.
    """

    name: str
    options: tuple[str, ...]
    inputs: tuple[int, ...]
    outputs: tuple[int, ...]
    subgraphs: tuple[int, ...]


@dataclass(frozen=True)
class TfliteGraph:
    """One subgraph; `inputs` and `outputs` index `tensors`."""

    tensors: tuple[TfliteTensor, ...]
    inputs: tuple[int, ...]
    outputs: tuple[int, ...]
    operators: tuple[TfliteOperator, ...]


@dataclass(frozen=True)
class TfliteModel:
    """A TFLite model's subgraphs, and the tensors of its signatures.

    Attributes:
        version: The version of TFLite's schema.
        graphs: All subgraphs; the first is the model.
        buffers: The number of buffers.
        metadata_buffers: The indices of the buffers that hold metadata.
        signatures: The name of each signature, with its subgraph.
        bound: (subgraph, tensor) for all inputs and outputs of the signatures.
        bound_names: What the signatures call these.
        external: Whether data lies in other files.
        portable: Whether readers other than LiteRT read the file alike; see `editing.unpack`.
        constants: The size of all buffers and appended options together, in bytes.
    """

    version: int
    graphs: tuple[TfliteGraph, ...]
    buffers: int
    metadata_buffers: tuple[int, ...]
    signatures: tuple[tuple[str, int], ...]
    bound: tuple[tuple[int, int], ...]
    bound_names: tuple[str, ...]
    external: bool
    portable: bool
    constants: int


def read_tflite(data: bytes, limits: ModelLimits = DEFAULT_LIMITS) -> TfliteModel:
    """Verify the layout of `data` and return its content; indices are not checked here.

    Raises:
        InvalidModel: not a TFLite flatbuffer, or a damaged one.
    """
    return _verify_and_read(data, limits)


@lru_cache(maxsize=2)  # each step of an inspection reads the result of the one before
def _verify_and_read(data: bytes, limits: ModelLimits) -> TfliteModel:
    if data[4:8] != IDENTIFIER:
        raise InvalidModel(
            "not a TFLite model: the identifier TFL3 is missing. Give a .tflite file"
        )
    verify(data, tflite_schema(), ROOT, limits)
    return _Reader(data, limits).read()


def constant_bytes(data: bytes) -> list[bytes]:
    """Return the content of every buffer of a model that `read_tflite` has verified."""
    model = open_root(data)
    return [bytes(read_buffer(data, model.Buffers(n))) for n in range(model.BuffersLength())]


def open_root(data: bytes) -> Any:
    """Return the schema's accessor of the ``Model`` table of a file that has been verified."""
    from ai_edge_litert import schema_py_generated as schema

    return schema.Model.GetRootAs(data)


def read_buffer(data: bytes, buffer: Any) -> memoryview:
    """Return the content of a ``Buffer`` table of the file `data`, wherever in the file it lies.

    As in LiteRT (``InterpreterBuilder::ParseTensors``), the table's own vector comes first.
    """
    if buffer.DataLength():
        return memoryview(buffer.DataAsNumpy())
    return read_appended(data, buffer.Offset(), buffer.Size())


def read_appended(data: bytes, offset: int, size: int) -> memoryview:
    """Return bytes that follow the flatbuffer. `offset` counts from the start of the file.

    The offsets 0 and 1 mean that there are none (``Buffer`` in schema.fbs).

    Raises:
        InvalidModel: the file ends before them.
    """
    if offset <= 1:
        return memoryview(b"")
    if offset + size > len(data):
        raise InvalidModel(
            f"damaged or truncated TFLite model: it has {len(data)} bytes, but refers to {size} "
            f"bytes from byte {offset}. Copy or convert it again"
        )
    return memoryview(data)[offset : offset + size]


def read_operator_number(code: Any) -> int:
    """Return the ``BuiltinOperator`` of an ``OperatorCode`` table.

    Old files have it only in a field of one byte, and some new files only in the wider field.
    Like LiteRT (``GetBuiltinCode`` in schema_utils.cc), this takes the larger of the two.
    """
    return int(max(code.DeprecatedBuiltinCode(), code.BuiltinCode()))


@cache
def _enum_names(enumeration: str) -> dict[int, str]:
    from ai_edge_litert import schema_py_generated as schema

    members = vars(getattr(schema, enumeration))
    return {code: name for name, code in members.items() if isinstance(code, int)}


class _Reader:
    """Copies a verified TFLite flatbuffer into plain data, within a limit on elements read.

    Every read counts towards the limit, since many tables may share one vector.
    """

    def __init__(self, data: bytes, limits: ModelLimits) -> None:
        self.data = data
        self.model = open_root(data)
        self.limits = limits
        # How many more elements may be read.
        self.left = limits.elements
        # `read` fills these in: the bytes of each buffer, and the name of each operator code.
        self.sizes: list[int] = []
        self.names: list[str] = []
        # The bytes of custom options that follow the flatbuffer.
        self.appended_option_bytes = 0

    def read(self) -> TfliteModel:
        """Return the whole model."""
        model = self.model
        buffers = [model.Buffers(index) for index in range(model.BuffersLength())]
        self.sizes = [len(read_buffer(self.data, buffer)) for buffer in buffers]
        codes = [model.OperatorCodes(index) for index in range(model.OperatorCodesLength())]
        self.names = [self.operator_name(code) for code in codes]
        graphs = [model.Subgraphs(index) for index in range(model.SubgraphsLength())]
        if sum(graph.OperatorsLength() for graph in graphs) > self.limits.nodes:
            raise InvalidModel(
                f"the model has more than {self.limits.nodes} operators. Use a smaller model"
            )
        if sum(graph.TensorsLength() for graph in graphs) > self.limits.tensors:
            raise InvalidModel(
                f"the model has more than {self.limits.tensors} tensors. Use a smaller model"
            )
        bound = self.read_signature_tensors()
        subgraphs = tuple(self.read_graph(graph) for graph in graphs)
        has_appended = self.appended_option_bytes or any(buffer.Offset() > 1 for buffer in buffers)
        lacks_old_code = any(
            code.DeprecatedBuiltinCode() != min(read_operator_number(code), LAST_INT8_CODE)
            for code in codes
        )
        return TfliteModel(
            version=model.Version(),
            graphs=subgraphs,
            buffers=len(buffers),
            metadata_buffers=tuple(
                model.Metadata(index).Buffer() for index in range(model.MetadataLength())
            ),
            signatures=self.read_signatures(),
            bound=tuple((graph, tensor) for graph, tensor, _ in bound),
            bound_names=tuple(name for _, _, name in bound),
            external=root_vector_length(self.data, _EXTERNAL_BUFFERS_SLOT) > 0,
            portable=not (has_appended or lacks_old_code),
            constants=sum(self.sizes) + self.appended_option_bytes,
        )

    def charge_budget(self, count: int) -> None:
        self.left -= count
        if self.left < 0:
            raise InvalidModel(
                f"the model's shapes, names, parameters and indices have more than "
                f"{self.limits.elements} elements. Use a smaller model"
            )

    def read_text(self, value: bytes | None) -> str:
        self.charge_budget(len(value or b""))
        return (value or b"").decode("utf-8", "replace")

    def read_vector(self, table: Any, name: str) -> Any:
        """Read the numeric vector field `name` of a flatbuffer table; empty if it is absent."""
        length = getattr(table, f"{name}Length")()
        self.charge_budget(length)
        return getattr(table, f"{name}AsNumpy")() if length else ()

    def read_ints(self, table: Any, name: str) -> tuple[int, ...]:
        return tuple(int(value) for value in self.read_vector(table, name))

    def read_shape(self, table: Any, name: str) -> tuple[int, ...]:
        rank = getattr(table, f"{name}Length")()
        if rank > self.limits.rank:
            raise InvalidModel(
                f"a tensor has {rank} dimensions; the limit is {self.limits.rank}. "
                "Export the model with fewer dimensions"
            )
        return self.read_ints(table, name)

    def operator_name(self, code: Any) -> str:
        number = read_operator_number(code)
        if number == CUSTOM_OPERATOR:
            return f"CUSTOM.{self.read_text(code.CustomCode())}"
        return _enum_names("BuiltinOperator").get(number, f"BUILTIN_{number}")

    def read_quantization(self, tensor: Any) -> TfliteQuantization:
        table = tensor.Quantization()
        if table is None:
            return TfliteQuantization((), (), 0)
        return TfliteQuantization(
            scales=tuple(float(scale) for scale in self.read_vector(table, "Scale")),
            zero_points=self.read_ints(table, "ZeroPoint"),
            dimension=table.QuantizedDimension(),
            in_blocks=tflite_schema().unions["QuantizationDetails"].get(table.DetailsType())
            in ("BlockwiseQuantization", "MultiAxisQuantization"),
        )

    def read_tensor(self, table: Any) -> TfliteTensor:
        buffer = table.Buffer()
        data_bytes = self.sizes[buffer] if buffer < len(self.sizes) else 0
        return TfliteTensor(
            name=self.read_text(table.Name()),
            shape=self.read_shape(table, "Shape"),
            signature=self.read_shape(table, "ShapeSignature"),
            type=_enum_names("TensorType").get(table.Type(), f"TYPE_{table.Type()}"),
            buffer=buffer,
            data_bytes=data_bytes or None,
            quantization=self.read_quantization(table),
            variable=bool(table.IsVariable()),
            sparsity=self.read_sparsity(table.Sparsity()),
        )

    def read_sparsity(self, table: Any) -> TfliteSparsity | None:
        if table is None:
            return None
        count = table.DimMetadataLength()
        self.charge_budget(count)
        return TfliteSparsity(
            order=self.read_shape(table, "TraversalOrder"),
            blocks=self.read_shape(table, "BlockMap"),
            dimensions=tuple(self.dimension(table.DimMetadata(index)) for index in range(count)),
        )

    def dimension(self, table: Any) -> TfliteDimension:
        return TfliteDimension(
            dense=_enum_names("DimensionType").get(table.Format()) == "DENSE",
            size=table.DenseSize(),
            segments=self.read_index_vector(table.ArraySegments(), table.ArraySegmentsType()),
            indices=self.read_index_vector(table.ArrayIndices(), table.ArrayIndicesType()),
        )

    def read_index_vector(self, union: Any, code: int) -> tuple[int, ...]:
        kind = _enum_names("SparseIndexVector").get(code)
        if union is None or code == 0 or kind is None:
            return ()
        return self.read_ints(union_as_table(kind, union), "Values")

    def read_operator(self, table: Any) -> TfliteOperator:
        index = table.OpcodeIndex()
        if index >= len(self.names):
            raise InvalidModel(
                f"damaged TFLite model: operator code {index} of {len(self.names)} is invalid. "
                "Copy or convert it again"
            )
        offset, size = table.LargeCustomOptionsOffset(), table.LargeCustomOptionsSize()
        self.appended_option_bytes += len(read_appended(self.data, offset, size))
        return TfliteOperator(
            name=self.names[index],
            options=_option_table_names(table),
            inputs=self.read_ints(table, "Inputs"),
            outputs=self.read_ints(table, "Outputs"),
            subgraphs=_called_subgraphs(table),
        )

    def read_graph(self, table: Any) -> TfliteGraph:
        return TfliteGraph(
            tensors=tuple(self.read_tensor(table.Tensors(i)) for i in range(table.TensorsLength())),
            inputs=self.read_ints(table, "Inputs"),
            outputs=self.read_ints(table, "Outputs"),
            operators=tuple(
                self.read_operator(table.Operators(i)) for i in range(table.OperatorsLength())
            ),
        )

    def read_signatures(self) -> tuple[tuple[str, int], ...]:
        definitions = map(self.model.SignatureDefs, range(self.model.SignatureDefsLength()))
        return tuple(
            (self.read_text(signature.SignatureKey()), signature.SubgraphIndex())
            for signature in definitions
        )

    def read_signature_tensors(self) -> tuple[tuple[int, int, str], ...]:
        """Return (subgraph, tensor, name) for each input and output of each signature."""
        bound = []
        for index in range(self.model.SignatureDefsLength()):
            signature = self.model.SignatureDefs(index)
            self.charge_budget(signature.InputsLength() + signature.OutputsLength())
            maps = [signature.Inputs(i) for i in range(signature.InputsLength())]
            maps += [signature.Outputs(i) for i in range(signature.OutputsLength())]
            graph = signature.SubgraphIndex()
            bound += [
                (graph, binding.TensorIndex(), self.read_text(binding.Name())) for binding in maps
            ]
        return tuple(bound)


def union_as_table(kind: str, union: Any) -> Any:
    """Interpret the value of a flatbuffer union as a table of the type `kind`."""
    from ai_edge_litert import schema_py_generated as schema

    table = getattr(schema, kind)()
    table.Init(union.Bytes, union.Pos)
    return table


def _option_table_names(operator: Any) -> tuple[str, ...]:
    """Return the names of the option tables of `operator` (a valid one has one)."""
    unions = tflite_schema().unions
    codes = {
        "BuiltinOptions": operator.BuiltinOptionsType(),
        "BuiltinOptions2": operator.BuiltinOptions2Type(),
    }
    return tuple(
        unions[union].get(code, f"{union} {code}") for union, code in codes.items() if code
    )


def _called_subgraphs(operator: Any) -> tuple[int, ...]:
    """Return the indices of the subgraphs that the options of `operator` name."""
    kind = _enum_names("BuiltinOptions").get(operator.BuiltinOptionsType())
    union = operator.BuiltinOptions()
    if union is None or kind not in _SUBGRAPH_FIELDS:
        return ()
    options = union_as_table(kind, union)
    return tuple(getattr(options, field)() for field in _SUBGRAPH_FIELDS[kind])
