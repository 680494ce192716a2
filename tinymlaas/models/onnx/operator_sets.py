"""Checks which operator sets and functions an ONNX model uses: only known sets are accepted."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any

from tinymlaas.contract.errors import InvalidModel
from tinymlaas.models.model_limits import ModelLimits

DEFAULT_DOMAINS = ("", "ai.onnx")
KNOWN_DOMAINS = frozenset((*DEFAULT_DOMAINS, "ai.onnx.ml", "com.microsoft"))
"""Domains of onnx and onnxruntime; the operators of other domains are unknown here."""

OPSET = 13
"""The oldest version of the default operator set that is compiled; older ones are converted."""
OLDEST_OPSET = 7
"""The oldest version that onnxruntime, our reference, supports (see its Versioning.md)."""
_PROCESSOR_SPECIFIC_DOMAINS = ("com.microsoft.nchwc", "com.ms.internal.nhwc")
"""The domains of operators that onnxruntime makes at its highest optimisation level."""
_QONNX_DOMAINS = ("qonnx.custom_op.general", "finn.custom_op.general", "onnx.brevitas")

Function = tuple[str, str, str]
"""Domain, name and overload, by which a node calls a function."""


def check_domains(model: Any, limits: ModelLimits) -> None:
    """Check the operator sets and functions of a parsed ``ModelProto``.

    Raises:
        InvalidModel: an operator set is unknown, listed twice or of an unknown version; a node's
            operator is in none of them and is no function of the model; a function replaces a known
            operator or calls itself; or all functions together expand to more than `limits.nodes`.
    """
    functions = _functions_by_key(model)
    _check_opset_imports(model.opset_import)
    _check_old_operators(model)
    for function in functions.values():
        _check_opset_imports(function.opset_import, versions=False)
    for nodes in (model.graph.node, *(definition.node for definition in functions.values())):
        for node in walk_nodes(nodes):
            _check_known_operator(node, functions)
    _check_expansion(model.graph.node, functions, limits)


def default_opset(model: Any) -> int | None:
    """Return the version of the default operator set; None if the model does not use it."""
    versions = [opset.version for opset in model.opset_import if opset.domain in DEFAULT_DOMAINS]
    return max(versions, default=None)


def is_qonnx_quantiser(node: Any) -> bool:
    """Return whether `node` is one of those that `qonnx.rewrite_quantisers` replaces."""
    is_named = node.op_type in ("Quant", "IntQuant", "BipolarQuant")
    return is_named and node.domain in _QONNX_DOMAINS and len(node.output) == 1


def walk_nodes(nodes: Iterable[Any]) -> Iterable[Any]:
    """Yield `nodes` and those in their subgraphs, at every depth."""
    stack = list(nodes)
    while stack:
        node = stack.pop()
        yield node
        for attribute in node.attribute:
            for graph in (*([attribute.g] if attribute.HasField("g") else []), *attribute.graphs):
                stack.extend(graph.node)


def _functions_by_key(model: Any) -> dict[Function, Any]:
    """Return the model's own functions. Refuse duplicates, and those in a standard domain."""
    functions: dict[Function, Any] = {}
    for function in model.functions:
        key = (function.domain, function.name, function.overload)
        if function.domain in KNOWN_DOMAINS:
            raise InvalidModel(
                f"function {function.name!r} is defined in domain {function.domain!r}, which is "
                "not the model's own. Give it a domain of its own, or inline it with onnx.inliner"
            )
        if key in functions:
            raise InvalidModel(
                f"function {function.name!r} of {function.domain!r} is defined twice. "
                "Export the model again"
            )
        functions[key] = function
    return functions


def _check_opset_imports(imports: Iterable[Any], versions: bool = True) -> None:
    """Refuse a domain that is imported in two versions, and unsupported versions of ONNX's own.

    `versions` is false for a function, whose imports may be empty.
    """
    import onnx

    newest = onnx.defs.onnx_opset_version()
    # Some exporters write the same line twice, which is harmless.
    domain_versions = {
        ("" if opset.domain in DEFAULT_DOMAINS else opset.domain, opset.version)
        for opset in imports
    }
    if versions and not domain_versions:
        raise InvalidModel(
            "the ONNX model names no operator set (truncated?). Export the model again"
        )
    for domain, count in sorted(Counter(domain for domain, _ in domain_versions).items()):
        if count > 1:
            raise InvalidModel(
                f"operator set {domain or 'ai.onnx'!r} is imported in two versions. "
                "Export the model again"
            )
    for opset_import in imports:
        version = opset_import.version
        if opset_import.domain not in DEFAULT_DOMAINS:
            continue
        if not 0 < version <= newest:
            raise InvalidModel(
                f"ONNX opset {version} is not supported yet (up to {newest}): export with a lower "
                "opset"
            )


def _check_old_operators(model: Any) -> None:
    """Refuse an opset before `OLDEST_OPSET`, unless the model's operators are the same in both.

    skl2onnx names the oldest opset that has its operators, which is 1 for Identity.
    """
    opset = default_opset(model)
    if opset is None or opset >= OLDEST_OPSET:
        return
    bodies = (model.graph.node, *(function.node for function in model.functions))
    nodes = (node for body in bodies for node in walk_nodes(body))
    operators = {node.op_type for node in nodes if node.domain in DEFAULT_DOMAINS}
    if changed := sorted(name for name in operators if _has_changed_since(name, opset)):
        raise InvalidModel(
            f"ONNX opset {opset} is older than {OLDEST_OPSET}, and onnxruntime does not support "
            f"its {changed[0][:80]}. Export the model again with opset {OPSET} or later"
        )


def _has_changed_since(operator: str, opset: int) -> bool:
    """Return whether `operator` is another in `OLDEST_OPSET` than in `opset`, or is not in it."""
    from onnx import defs

    try:
        return bool(defs.get_schema(operator, OLDEST_OPSET).since_version > opset)
    except defs.SchemaError:
        return True


def _check_known_operator(node: Any, functions: Mapping[Function, Any]) -> None:
    """Refuse `node` unless it is of a known domain, a QONNX quantiser, or calls a function."""
    if node.domain in _PROCESSOR_SPECIFIC_DOMAINS:
        raise InvalidModel(
            f"operator {node.op_type!r} of domain {node.domain!r} was added by onnxruntime for the "
            "processor that it optimised the model on. Give the original model, or save it with "
            "graph_optimization_level ORT_ENABLE_BASIC"
        )
    is_known = node.domain in KNOWN_DOMAINS or is_qonnx_quantiser(node)
    if not is_known and _function_key(node) not in functions:
        raise InvalidModel(_unknown_message(f"operator {node.op_type!r} of domain {node.domain!r}"))


def _function_key(node: Any) -> Function:
    return (node.domain, node.op_type, node.overload)


def _unknown_message(subject: str) -> str:
    domain_list = ", ".join(sorted(KNOWN_DOMAINS - {""}))
    return (
        f"{subject} is unknown (known are {domain_list}, and functions in the model): "
        "express it in standard ONNX operators"
    )


def _check_expansion(
    nodes: Iterable[Any], functions: Mapping[Function, Any], limits: ModelLimits
) -> None:
    """Refuse functions that call themselves, or that become too large when all are inlined."""
    sizes: dict[Function, int] = {}
    calls = {
        key: Counter(
            called for n in walk_nodes(function.node) if (called := _function_key(n)) in functions
        )
        for key, function in functions.items()
    }
    node_counts = {
        key: sum(1 for _ in walk_nodes(function.node)) for key, function in functions.items()
    }
    # A depth-first search without recursion. A function is pushed again with True, to be summed
    # once the sizes of all that it calls are known.
    pending = [(key, False) for key in functions]
    entered: set[Function] = set()
    while pending:
        key, finished = pending.pop()
        if finished:
            sizes[key] = node_counts[key] + sum(
                sizes[callee] * n for callee, n in calls[key].items()
            )
            entered.discard(key)
        elif key in entered:
            raise InvalidModel(
                f"function {key[1]!r} of {key[0]!r} calls itself. "
                "Export the model without recursion"
            )
        elif key not in sizes:
            entered.add(key)
            pending.append((key, True))
            pending += [(callee, False) for callee in calls[key] if callee not in sizes]
    total = sum(1 + sizes.get(_function_key(node), 0) for node in walk_nodes(nodes))
    if total > limits.nodes:
        raise InvalidModel(
            f"with its functions the model has more than {limits.nodes} nodes. Use a smaller model"
        )
