"""Converts a fitted model to ONNX, and refuses it unless that gives the library's predictions.

A "booster" is a model of XGBoost, LightGBM or CatBoost. A `probes.Feature` says what is known of
one input column, so that test rows can be generated. In this file, `value` is the name of an ONNX
tensor.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import Rejection, TinymlaasError, UnsupportedModel, UsageError
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.contract.module.input_columns import InputColumn
from tinymlaas.contract.tensors import TensorSpec
from tinymlaas.data.samples import ModelTensors
from tinymlaas.models import class_names, classical_libraries, column_names, input_columns
from tinymlaas.models.arrays import Array
from tinymlaas.models.export_mark import add_mark
from tinymlaas.models.library_output import first_line
from tinymlaas.models.onnx.categories import allow_unknown_categories
from tinymlaas.models.onnx.graph import remove_unused_nodes
from tinymlaas.models.onnx.nodes import Builder
from tinymlaas.models.reference import OnnxReference
from tinymlaas.models.summary import inspect
from tinymlaas.prepare.frameworks.classical import (
    gaussians,
    probes,
    sklearn_export,
    step_names,
    tree_estimators,
)
from tinymlaas.prepare.frameworks.classical.categories import number_categories
from tinymlaas.prepare.frameworks.classical.composition import (
    Composer,
    EstimatorInput,
    is_composite,
    nudge_threshold,
)
from tinymlaas.prepare.frameworks.classical.formulas import is_users_transformer
from tinymlaas.prepare.frameworks.classical.library_comparison import (
    Prediction,
    PredictionComparison,
)
from tinymlaas.prepare.frameworks.classical.old_estimators import restore_old_meaning
from tinymlaas.prepare.frameworks.classical.predictions import Predictor, find_columns, list_labels
from tinymlaas.prepare.frameworks.classical.tree_model import (
    OPSETS,
    Link,
    TreeModel,
    class_numbers,
)
from tinymlaas.prepare.frameworks.classical.wrappers import unwrap
from tinymlaas.prepare.frameworks.conversion import Conversion, UserSamples
from tinymlaas.prepare.frameworks.network_samples import load_model_inputs

_MAX_SAMPLES = 1000  # of each of the user's files
_MAX_NAMED_LIBRARIES = 2  # `add_mark` keeps only 48 characters of their names and versions
# in onnx.TensorProto
_FLOAT = 1
_INT64 = 7
_IR_VERSION = 8
# The prefix of the new tensors' names, and then the names of the possible outputs.
_PREFIX = "converted"
_LABEL = "label"
_PROBABILITIES = "probabilities"
_SCORES = "scores"
_VALUES = "values"


@dataclass
class _Export:
    """A model as ONNX `nodes` from the input `x`, and what its library says of its `outputs`.

    Each output is the name of a value, and the prediction that it must equal.
    """

    nodes: Builder
    x: str
    features: list[probes.Feature]
    outputs: list[tuple[str, Prediction]] = field(default_factory=list)
    base: Any = None  # the ONNX model of skl2onnx, which comes before `nodes`
    # A classifier's ``classes_``, and the `Meaning` of those outputs whose meaning is known.
    classes: Any = None
    meanings: dict[str, str] = field(default_factory=dict)
    marks: str = ""  # appended to the ONNX doc_string, to record columns and a decision threshold


def convert_model(model: Any, samples: UserSamples) -> Conversion:
    """Return the ONNX model of a fitted estimator, pipeline or booster, which is not changed.

    Raises:
        UsageError: it is not fitted, or a library is missing.
        UnsupportedModel: it cannot be converted, or then predicts something else.
    """
    classical_libraries.require_libraries(())
    title = _name_model(model)
    try:
        title = _name_model(_unwrap_fitted(model))
        restored = restore_old_meaning(model)
        with warnings.catch_warnings(action="ignore"), np.errstate(all="ignore"):
            conversion = _convert_and_compare(restored, samples)
    except UsageError:
        raise
    except TinymlaasError as error:
        raise UnsupportedModel(*(f"{title}: {reason}" for reason in error.reasons)) from None
    except Exception as error:  # skl2onnx raises all kinds for options that it does not know
        raise UnsupportedModel(
            f"{title} cannot be converted with these options: {first_line(error).rstrip('.')}; "
            "fit it again with other options, or with another estimator"
        ) from error
    if restored is model:
        return conversion
    return replace(conversion, notes=(*conversion.notes, Code.OLD_MEANING_KEPT()))


def _unwrap_fitted(model: Any) -> Any:
    """Return the steps of `model` that compute, as one estimator."""
    try:
        unwrapped = unwrap(model)
    except AttributeError:
        advice = (
            "fit it with refit=True"
            if hasattr(model, "cv_results_")
            else "call its fit method first"
        )
        raise UsageError(f"{_name_model(model)} is not fitted: {advice}") from None
    if not unwrapped.steps:
        raise UsageError(
            "the pipeline computes nothing: all its steps are passthrough. Add a step that "
            "computes something"
        )
    _reject_unfitted(unwrapped.model, _name_model(unwrapped.model))
    return unwrapped.model


def _name_model(model: Any) -> str:
    steps = [type(step).__name__ for _, step in getattr(model, "steps", ())]
    return f"the pipeline of {', '.join(steps)}" if steps else type(model).__name__


def _reject_unfitted(model: Any, title: str) -> None:
    fitted = model.is_fitted() if hasattr(model, "is_fitted") else True
    if "BaseEstimator" in (base.__name__ for base in type(model).__mro__):
        from sklearn.exceptions import NotFittedError
        from sklearn.utils.validation import check_is_fitted

        try:
            check_is_fitted(model)
        except NotFittedError:
            fitted = False
    if not fitted:
        raise UsageError(f"{title} is not fitted: call its fit method first")


def _convert_and_compare(model: Any, samples: UserSamples) -> Conversion:
    """Export the user's `model`, and compare the result with its own predictions.

    The model has two more forms here. `unwrapped` is a flat list of the steps that compute, which
    shows what kind it is. `numbered` takes codes in place of text, as a module does.
    """
    unwrapped = unwrap(model)
    _, first_step = unwrapped.steps[0]
    columns = find_columns(first_step)
    column_count = _count_columns(first_step)
    numbered = number_categories(model, column_count)
    predictor = Predictor(model, columns, numbered.categorical, numbered.texts)
    is_only_trees = tree_estimators.is_tree_estimator(unwrapped.model) and not is_composite(
        unwrapped
    )
    if is_only_trees:
        export = _export_trees(unwrapped.model, predictor)
    elif is_composite(unwrapped):
        export = _export_composite(numbered.model, column_count, predictor)
    else:
        export = _export_estimator(numbered.model, column_count, predictor)
    for column_index, column in numbered.texts.items():
        export.features[column_index].categories = column.list_taken_codes()
    text_and_unused_columns = numbered.describe_columns(columns)
    export.marks += input_columns.encode_columns(text_and_unused_columns)
    input_name = column_names.join_names(columns) or "input"
    data = _serialise(export, export.outputs, input_name)
    inspected = inspect(data, "converted")  # compilers get this form, so it is the one to compare
    predictions = [prediction for _, prediction in export.outputs]
    # Trees only compare their inputs, so rounding cannot excuse a different prediction.
    comparison = PredictionComparison(
        OnnxReference(inspected.model), predictions, strict=is_only_trees, features=export.features
    )
    labels = list_labels(model, export.classes) if predictions[0].exact else {}
    verdict = comparison.judge(
        _read_rows(samples, inspected.summary.inputs, text_and_unused_columns), labels
    )
    meanings = tuple(export.meanings.items())
    marked = add_mark(data, _name_libraries(model), verdict.inputs)
    steps = step_names.name_layers(unwrapped.model, inspected.model)
    names = (("", type(unwrapped.model).__name__), *steps)
    return Conversion(marked, verdict.samples, meanings, names, notes=verdict.notes)


def _name_libraries(model: Any) -> str:
    used = set(map(classical_libraries.library_of, sklearn_export.walk_estimators(model)))
    titles = classical_libraries.TITLES
    names = [name for name in titles if name in used][:_MAX_NAMED_LIBRARIES]
    return " and ".join(f"{titles[n]} {sys.modules[n].__version__}" for n in names)


def _read_rows(
    samples: UserSamples, inputs: Sequence[TensorSpec], columns: Sequence[InputColumn]
) -> Iterator[tuple[str, Array]]:
    """Yield the name and rows of each file; the job itself reports one that does not fit."""
    tensors = ModelTensors(
        inputs, gaps=True, sensor=samples.sensor, any_labels=True, columns=columns
    )
    for file in samples.files:
        try:
            loaded_samples = load_model_inputs(file, samples, tensors, _MAX_SAMPLES, spread=True)
        except Rejection:
            continue
        yield file.name, loaded_samples.inputs[0].reshape(len(loaded_samples.inputs[0]), -1)


def _count_columns(first: Any) -> int:
    """Return the number of columns that a model's `first` step takes. Raises UnsupportedModel."""
    if count := tree_estimators.count_features(first):
        return count
    if tree_estimators.is_tree_estimator(first):
        return tree_estimators.read_trees(first).features
    if is_users_transformer(first):
        raise UnsupportedModel(
            f"its first step, {type(first).__name__}, does not record its columns: call "
            "sklearn.utils.validation.validate_data(self, X) in its fit, and fit the model again"
        )
    raise UnsupportedModel(
        "the model does not take rows of a table, which is the only input that can be converted. "
        "Fit it on columns of numbers"
    )


def _export_trees(model: Any, predictor: Predictor) -> _Export:
    """Export a model that is only trees, with our own reader in place of skl2onnx."""
    trees = tree_estimators.read_trees(model)
    nodes = Builder(OPSETS[""], _PREFIX)
    export = _Export(nodes, nodes.fresh_name(), [probes.Feature() for _ in range(trees.features)])
    probes.describe_trees(trees, export.features)
    results = tree_estimators.add_outputs(nodes, model, trees, trees.write(nodes, export.x))
    if len(results) == 1:
        _add_booster_output(export, predictor, trees, results[0])
    else:
        _add_label(export, predictor, results[0], tree_estimators.find_classes(model, trees))
        _add_output(export, predictor, results[1], _PROBABILITIES, "predict_proba")
    return export


def _add_booster_output(
    export: _Export, predictor: Predictor, trees: TreeModel, value: str
) -> None:
    """Add the only output of a regressor, or of a booster that has no estimator around it."""
    # The link is the function that turns the sums of the leaves into predictions.
    if trees.link is not Link.SOFTMAX:
        scores = trees.link is Link.SIGMOID and type(predictor.model).__name__ == "Booster"
        _add_output(export, predictor, value, _PROBABILITIES if scores else _VALUES, "predict")
    elif predictor.call("predict", np.zeros((1, trees.features))).size > 1:
        _add_output(export, predictor, value, _PROBABILITIES, "predict")
    else:  # XGBoost's multi:softmax
        _add_label(export, predictor, export.nodes.add("ArgMax", value, axis=1, keepdims=0), None)


def _export_composite(model: Any, count: int, predictor: Predictor) -> _Export:
    """Export an ensemble, or a model with a threshold or target transform, of `count` columns."""
    nodes = Builder(OPSETS[""], _PREFIX)
    estimator = unwrap(model).model
    export = _Export(nodes, nodes.fresh_name(), [probes.Feature() for _ in range(count)])
    probes.describe_estimator(estimator, export.features)
    composer = Composer(nodes)
    source = EstimatorInput(export.x, count)
    classes = getattr(estimator, "classes_", None)
    if classes is None:
        _add_output(export, predictor, composer.add_values(model, source), _VALUES, "predict")
    elif isinstance(classes, list):  # one list of classes for each output
        _add_label(export, predictor, composer.add_label(model, source), None)
    else:
        _add_label(export, predictor, composer.add_label(model, source), classes)
        if hasattr(model, "predict_proba"):
            _add_scores(export, predictor, composer.add_probabilities(model, source))
        elif hasattr(model, "decision_function"):
            _add_scores(export, predictor, composer.add_decisions(model, source))
    # With a threshold, the label need not be the class with the highest score. The file says so.
    if (threshold := unwrap(model).threshold) and threshold.method == "predict_proba":
        decision = class_names.Decision(threshold.positive, nudge_threshold(threshold))
        export.marks += decision.encode()
    elif composer.has_threshold:  # in a member, or not on a probability: only the label shows it
        export.marks += class_names.Decision(threshold=None).encode()
    return export


def _export_estimator(model: Any, count: int, predictor: Predictor) -> _Export:
    """Export a plain estimator or pipeline of `count` columns with skl2onnx."""
    from onnx import compose

    model = unwrap(model).model
    proto = compose.add_prefix(sklearn_export.export_estimator(model, count), "sklearn_")
    features = [probes.Feature() for _ in range(count)]
    probes.describe_estimator(model, features)
    nodes = Builder(OPSETS[""], _PREFIX)
    export = _Export(nodes, proto.graph.input[0].name, features, base=proto)
    first, *other_outputs = proto.graph.output
    if not hasattr(model, "predict"):
        _add_output(export, predictor, first.name, _VALUES, "transform")
    elif not other_outputs and not hasattr(model, "classes_"):
        _add_output(export, predictor, first.name, _VALUES, "predict")
    else:
        classes = getattr(model, "classes_", None)
        several = isinstance(classes, list)  # one list of classes for each output
        _add_label(export, predictor, first.name, None if several else classes)
        if other_outputs and not several:
            _add_scores(export, predictor, other_outputs[0].name)
        if len(other_outputs) > 1 and gaussians.is_mixture(sklearn_export.last_step(model)):
            _add_output(export, predictor, other_outputs[1].name, _SCORES, "score_samples")
    return export


def _add_scores(export: _Export, predictor: Predictor, value: str) -> None:
    """Add the second output of skl2onnx, if it is something that the estimator itself gives."""
    if hasattr(predictor.model, "predict_proba"):
        _add_output(export, predictor, value, _PROBABILITIES, "predict_proba")
        return
    method = "decision_function" if hasattr(predictor.model, "decision_function") else "transform"
    prediction = Prediction(_SCORES, method, partial(predictor.call, method))
    rows = next(probes.generate_rows(export.features))[1]
    nodes = export.nodes
    # Of two classes it gives the decision and its negative, in an order that depends on the kind.
    columns = [nodes.add("Gather", value, nodes.constant([n], np.int64), axis=1) for n in (-1, 0)]
    for candidate in (value, *columns):
        with suppress(Rejection):
            reference = OnnxReference(_serialise(export, [(candidate, prediction)], "input"))
            if PredictionComparison(reference, [prediction], strict=False).count_agreeing(
                rows, "inputs"
            ):
                export.outputs.append((candidate, prediction))
                return


def _add_label(export: _Export, predictor: Predictor, value: str, classes: Any) -> None:
    # A module cannot output text or a fraction as its label, so it gives the class's index. A
    # suffix of the output's name says so.
    is_index = classes is not None and class_numbers(classes) is None
    name = _LABEL + class_names.INDEX_SUFFIX if is_index else _LABEL
    compute = partial(predictor.predict_labels, classes)
    export.outputs.append((value, Prediction(name, "predict", compute, exact=True)))
    export.classes = classes


def _add_output(export: _Export, predictor: Predictor, value: str, name: str, method: str) -> None:
    export.outputs.append((value, Prediction(name, method, partial(predictor.call, method))))
    if name == _VALUES:  # from its numbers alone, a regression may look like a classifier's score
        export.meanings[name] = Meaning.VALUES.value


def _serialise(export: _Export, outputs: Sequence[tuple[str, Prediction]], name: str) -> bytes:
    """Return the ONNX file of `export` with these `outputs`, and an input called `name`."""
    from onnx import helper

    nodes = [helper.make_node("Identity", [name], [export.x])]
    nodes += [*(export.base.graph.node if export.base else ()), *export.nodes.kept]
    values = []
    for value, prediction in outputs:
        kind = _INT64 if prediction.exact else _FLOAT
        nodes.append(helper.make_node("Cast", [value], [prediction.output], to=kind))
        values.append(helper.make_tensor_value_info(prediction.output, kind, None))
    graph_input = helper.make_tensor_value_info(name, _FLOAT, [1, len(export.features)])
    constants = export.base.graph.initializer if export.base else ()
    graph = helper.make_graph(nodes, "model", [graph_input], values, constants)
    remove_unused_nodes(graph)
    opsets = {opset.domain: opset.version for opset in getattr(export.base, "opset_import", ())}
    opset_imports = [
        helper.make_opsetid(*domain_version) for domain_version in sorted((opsets | OPSETS).items())
    ]
    model = helper.make_model(graph, opset_imports=opset_imports, ir_version=_IR_VERSION)
    model.functions.extend(getattr(export.base, "functions", ()))
    # A module cannot raise an error for an unknown category. Nor may the run on zeros below.
    allow_unknown_categories(model)
    _declare_output_shapes(model)
    if export.classes is not None:
        numbers = class_numbers(export.classes)
        if numbers != list(range(len(export.classes))):
            model.doc_string = class_names.encode_names([*map(str, numbers or export.classes)])
    if export.marks:
        model.doc_string += export.marks
    return bytes(model.SerializeToString(deterministic=True))


def _declare_output_shapes(model: Any) -> None:
    """Give each output the shape that it has in a run; onnx cannot infer that of every operator."""
    from onnx import helper

    size = model.graph.input[0].type.tensor_type.shape.dim[1].dim_value
    results = OnnxReference(model.SerializeToString()).run([np.zeros((1, size), np.float32)])
    for value, result in zip(model.graph.output, results, strict=True):
        kind = value.type.tensor_type.elem_type
        value.CopyFrom(helper.make_tensor_value_info(value.name, kind, result.shape))
