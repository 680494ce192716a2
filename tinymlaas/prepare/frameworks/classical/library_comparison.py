"""Compares the outputs of a converted model with the predictions of its library.

A row on which two classes tie is not counted. Unless the model is only trees, neither is a row
whose last digits change the library's own prediction; more than a tenth of such rows is a
difference.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UnsupportedModel
from tinymlaas.models.arrays import Array
from tinymlaas.models.reference import OnnxReference
from tinymlaas.prepare.frameworks.classical import probes
from tinymlaas.prepare.frameworks.classical.readings import list_origins

_TOLERANCE = 2e-4  # of the range of an output
# A share of the value itself, which is what adding a large offset loses in float32.
_FLOAT32_TOLERANCE = 1e-6
# Two classes tie if their scores are closer than this.
_TIE_MARGIN = 1e-5
# The number of random directions in which a row is moved, to see whether rounding matters.
_PERTURBATIONS = 12
# How far a row is moved, relative to a value's size and its column's spread.
_PERTURBATION_SIZE = 4e-6
_MAX_INCONCLUSIVE = 0.1
_MAX_NAMED_CLASSES = 5


@dataclass(frozen=True)
class Prediction:
    """One output of a converted model, and the library's `method` that `compute` calls for it.

    `compute` returns one row of numbers for each input row. Labels must be `exact`.
    """

    output: str
    method: str
    compute: Callable[[Array], Array]
    exact: bool = False


@dataclass(frozen=True)
class PredictionAgreement:
    """On how many generated `inputs` and user's `samples` both agree, and `notes` if it is weak."""

    inputs: int
    samples: int
    notes: tuple[str, ...]


@dataclass(frozen=True)
class PredictionComparison:
    """Compares the outputs of `reference` with the `predictions`, which are in their order.

    Unless the model is `strict`, a row is inconclusive if the library's own prediction changes as
    much with the row's last digits: float32 cannot tell on which side of a border it lies.
    `features` are what the model shows of its inputs.
    """

    reference: OnnxReference
    predictions: Sequence[Prediction]
    strict: bool
    features: Sequence[probes.Feature] = ()
    _answers: set[float] = field(default_factory=set)  # of the first output, where both agree

    def judge(
        self, files: Iterable[tuple[str, Array]], labels: Mapping[int, str]
    ) -> PredictionAgreement:
        """Compare on generated rows and on those of the user's `files`, each with its name.

        `labels` are those that the first output can have, with their names.

        Raises:
            UnsupportedModel: they differ, or the library takes no generated row.
        """
        first = self.predictions[0]
        generated = list(probes.generate_rows(self.features))
        if first.exact:
            # A classifier: add rows that reach each class. Its second output is the scores.
            score = self.predictions[1].compute if len(self.predictions) > 1 else None
            generated += probes.find_class_rows(self.features, first.compute, score, list(labels))
        inputs = sum(self.count_agreeing(rows, description) for description, rows in generated)
        if not inputs:
            first.compute(np.ones((1, len(self.features))))  # its error says more
            raise UnsupportedModel(
                "the model refuses all generated inputs, so its conversion cannot be checked. Give "
                "real samples with --data"
            )
        samples = sum(self.count_agreeing(rows, f"samples of {name}") for name, rows in files)
        return PredictionAgreement(inputs, samples, self._note_weakness(labels))

    def _note_weakness(self, labels: Mapping[int, str]) -> tuple[str, ...]:
        """Return a note if the compared rows missed a class, or all got the same answer."""
        missing = [name[:80] for label, name in labels.items() if label not in self._answers]
        start = "in the comparison with the model's own predict"
        if missing:
            names = ", ".join(missing[:_MAX_NAMED_CLASSES])
            names += ", …" * (len(missing) > _MAX_NAMED_CLASSES)
            reason = f"{start}, no input got the class{'es' * (len(missing) > 1)} {names}"
            return (Code.WEAK_CHECK(why=reason, advice="give samples of each class with --data"),)
        if not labels and len(self._answers) < 2:
            reason = f"{start}, all inputs got the same answer"
            return (Code.WEAK_CHECK(why=reason, advice="give varied samples with --data"),)
        return ()

    def count_agreeing(self, rows: Array, description: str) -> int:
        """Return on how many of `rows` both agree; 0 if the library refuses them.

        Raises:
            UnsupportedModel: they differ; names the method, and the rows by their `description`.
        """
        try:
            expected_outputs = [method.compute(rows.astype(float)) for method in self.predictions]
        except Exception:  # each library has errors of its own, for NaN or an unknown category
            return 0
        # Leave out the rows whose predictions are NaN, or nearly too large for float32.
        finite = np.all([np.abs(output).max(axis=1) < 1e30 for output in expected_outputs], axis=0)
        rows = rows[finite]
        expected_outputs = [output[finite] for output in expected_outputs]
        if not len(rows):
            return 0
        results = zip(*(self.reference.run([row[None]]) for row in rows), strict=True)
        agree = np.ones(len(rows), bool)
        for prediction, expected, result in zip(
            self.predictions, expected_outputs, results, strict=True
        ):
            actual = np.array(result, float).reshape(len(rows), -1)
            if actual.shape != expected.shape:
                raise UnsupportedModel(
                    f"the converted model gives {actual.shape[1]} values for a row, but the "
                    f"original's {prediction.method} gives {expected.shape[1]}. "
                    "Please report it, with the model if you can"
                )
            bound = np.zeros_like(expected) if prediction.exact else find_tolerance(expected)
            differs = ~(np.abs(actual - expected) <= bound).all(axis=1)
            if differs.any() and (
                not self.strict or any(feature.rounded for feature in self.features)
            ):
                differs = _compare_origins(prediction, rows, actual, bound, differs)
            # After a label come the scores of its classes, which show a tie.
            if (
                prediction.exact
                and len(expected_outputs) > 1
                and expected_outputs[1].shape[1] > expected.shape[1]
            ):
                best = np.sort(expected_outputs[1], axis=1)
                tied = differs & (best[:, -1] - best[:, -2] < _TIE_MARGIN)
                agree = agree & ~tied
                differs = differs & ~tied
            if differs.any():
                excused = self._is_rounding(prediction, rows, actual, bound, differs)
                if not excused or differs.sum() > max(_MAX_INCONCLUSIVE * len(rows), 1):
                    difference = _describe_difference(
                        prediction, description, actual, expected, differs
                    )
                    raise UnsupportedModel(f"{difference}: {self._explain(rows[differs])}")
            agree &= ~differs
        self._answers.update(expected_outputs[0][agree].ravel().tolist())
        return int(agree.sum())

    def _explain(self, rows: Array) -> str:
        """Return the likely cause of a difference on `rows`, and what to do about it."""
        if np.isnan(rows).any(axis=1).all():
            return "missing values are treated differently; fill them in first, with SimpleImputer"
        if self.strict:
            return "an option changes its predictions, such as a custom objective; train without it"
        return (
            "an option is not converted, or float32 is too coarse for the model; put a "
            "StandardScaler first, or try the default options"
        )

    def _is_rounding(
        self, prediction: Prediction, rows: Array, actual: Array, bound: Array, differs: Array
    ) -> bool:
        """Return whether, for each row that `differs`, nearby rows give as much as `actual`."""
        if self.strict:
            return False
        random = np.random.default_rng(0)
        near = rows[differs].astype(float)
        # Whole numbers may be categories, and are exact in float32.
        steps = _PERTURBATION_SIZE * np.nan_to_num(np.abs(near) + np.nanstd(rows, axis=0))
        steps *= (np.nan_to_num(rows) % 1 != 0).any(axis=0)
        signs = random.choice((-1.0, 1.0), (_PERTURBATIONS, *near.shape))
        try:
            perturbed = [
                prediction.compute(near + steps * direction) for direction in (*signs, *-signs)
            ]
        except Exception:  # as above
            return False
        low, high = (
            np.min(perturbed, axis=0) - bound[differs],
            np.max(perturbed, axis=0) + bound[differs],
        )
        return bool(((low <= actual[differs]) & (actual[differs] <= high)).all())


def _compare_origins(
    prediction: Prediction, rows: Array, actual: Array, bound: Array, differs: Array
) -> Array:
    """Return which of the `rows` still differ in each form that a user may have held them in."""
    differs = differs.copy()
    # `origins` are the rows in another number format, from which their float32 values may stem.
    for origins in list_origins(rows):
        with suppress(Exception):  # some estimators take only the type that they were fitted on
            errors = np.abs(actual[differs] - prediction.compute(origins[differs]))
            differs[differs] = ~(errors <= bound[differs]).all(axis=1)
        if not differs.any():
            break
    return differs


def find_tolerance(expected: Array) -> Array:
    """Return by how much each of the predictions `expected` may differ in float32."""
    # The tolerance is relative to an output's usual range, or to an outlier's distance from it.
    low, middle, high = np.percentile(expected, (5, 50, 95), axis=0)
    are_probabilities = expected.shape[1] > 1 and expected.min() >= 0 and expected.max() <= 1
    spread = 1.0 if are_probabilities else np.maximum(high - low, np.abs(expected - middle))
    return np.asarray(_TOLERANCE * spread + _FLOAT32_TOLERANCE * np.abs(expected) + 1e-12)


def _describe_difference(
    prediction: Prediction, description: str, actual: Array, expected: Array, differs: Array
) -> str:
    # Rows that agree are scaled by a tiny number, since 0 times an infinite error would be NaN.
    errors = np.nan_to_num(np.abs(actual - expected), nan=np.inf) * differs[:, None].clip(1e-300)
    worst = np.unravel_index(errors.argmax(), errors.shape)
    return (
        f"the converted model differs from the original's {prediction.method} on {differs.sum():,} "
        f"of {len(actual):,} {description} ({actual[worst]:.6g} instead of {expected[worst]:.6g})"
    )
