"""Has `search` choose and train a model, tests it on recordings that it has not seen, and reports.

`parts` is a split into training and test. If it `hides_lengths`, short takes are padded so that the
padding does not reveal their class. A `design` is one choice of window, features and model.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np
from threadpoolctl import threadpool_limits

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.models.evaluation import Interval, Meaning
from tinymlaas.contract.module.training_report import MAX_FALSE_ALARMS, TrainingReport
from tinymlaas.data.evaluate.anomalies import FALSE_ALARMS
from tinymlaas.data.samples import Windows
from tinymlaas.models.arrays import Array
from tinymlaas.prepare.training import detectors
from tinymlaas.prepare.training.data_checks import (
    TrainTestSplit,
    add_test_to_training,
    split_into_folds,
    split_recordings,
)
from tinymlaas.prepare.training.figures import join_tests, measure_model
from tinymlaas.prepare.training.former_model import select_new_recordings
from tinymlaas.prepare.training.former_test import compare_windows, run_former
from tinymlaas.prepare.training.front_ends import ASSUMED_RATE, compute_inputs, to_module_input
from tinymlaas.prepare.training.known_groups import hold_out_latest
from tinymlaas.prepare.training.model_files import TrainedModelFile, has_fpu
from tinymlaas.prepare.training.model_search import DesignSearch
from tinymlaas.prepare.training.previews import find_wrong_answers
from tinymlaas.prepare.training.request import (
    Design,
    LabelledWindows,
    Progress,
    TrainingRequest,
    TrainingResult,
)
from tinymlaas.prepare.training.windows import (
    choose_padding,
    cut_test_windows,
    describe_unequal_takes,
    describe_untested_anomalies,
)

# The final search's share of the progress, if nested cross-validation follows it.
_FINAL_SHARE = 0.4


def train_model(
    request: TrainingRequest, progress: Progress = lambda activity, share: None
) -> TrainingResult:
    """Search for a window, features and a model within the limits; then train and test it.

    Of models that score about equally, the fastest wins. With too few people or recordings for a
    test set, nested cross-validation gives the figures. The delivered model learns from all
    recordings but those of the user's own test.

    Raises:
        UsageError: nothing can be learnt from the recordings; see `split_recordings`.
        DoesNotFit: no model meets the limits.
    """
    window = request.design.window if request.design else request.window
    parts = choose_padding(split_recordings(request), window)
    parts, folds = split_into_folds(parts, request.seed) if parts.pooled else (parts, [])
    share = _FINAL_SHARE if folds else 1.0
    with threadpool_limits(1):  # the order of sums, and so the result, depends on the threads
        search = DesignSearch(
            request, parts, lambda activity, done: progress(activity, share * done)
        )
        winner, file, pool = search.train_winner()
        design = winner.design
        # Test the whole search again in each fold, or else the trained model on the held-out part.
        tested_models = []
        tests = []
        for fold_index, fold in enumerate(folds):
            done = share + (1 - share) * fold_index / len(folds)
            report_progress = partial(
                progress, f"testing on fold {fold_index + 1} of {len(folds)}", done
            )
            fold_design, fold_file = _train_fold(request, fold, search, design, report_progress)
            tested_models.append((fold, fold_design, fold_file))
            tests.append(_run_test(request, fold, fold_design, fold_file))
        if not folds:
            progress("testing", 0.95)
            tested_models.append((parts, design, file))
            tests.append(_run_test(request, parts, design, file))
        compared_tests = [
            compared_test
            for tested_model in tested_models
            if (compared_test := _test_with_former(request, *tested_model))
        ]
        outputs, test = join_tests(tests)
        figures = measure_model(outputs, test)
        if not (parts.hides_lengths or parts.event_length or request.design):
            # Steady signals were padded, so the model may know nothing but their lengths. Test it
            # with the lengths hidden, and report that result if it then learns nothing.
            hidden = [replace(split, hides_lengths=True) for split in folds or [parts]]
            control = _test_design(request, hidden, search, design)
            figures = figures if control["learnt"] else control
        # A test that was held out here has done its work, so the model may now learn from it too.
        is_retrained = False
        if not folds and not request.has_test:
            progress("training on all recordings", 0.97)
            full_search = DesignSearch(request, add_test_to_training(parts), lambda *_: None)
            retrained_trial = replace(winner)
            retrained = full_search.train_fully(retrained_trial)
            if is_retrained := retrained_trial.fits:  # a forest may have outgrown a limit
                file, pool = retrained
                winner.needs = retrained_trial.needs
        known_group_accuracy = _test_known_groups(request, parts, search, design)
    samples = pool if folds else test
    meaning = Meaning.SCORE if parts.is_detector else Meaning.PROBABILITIES
    meaning = Meaning.VALUES if request.data.has_values else meaning
    classes = () if request.data.has_values else parts.training.classes
    report = TrainingReport(
        candidates=search.describe_trials(winner),
        training_windows=len(pool.x),
        training_groups=len(np.unique(pool.groups)),
        folds=len(folds),
        by_time=parts.by_time and not request.has_test,
        whole_takes=not parts.hides_lengths,
        retrained=is_retrained,
        known_groups=known_group_accuracy,
        padding="zeros" if request.data.is_audio else "last",
        comparison=compare_windows(request, compared_tests, classes, meaning, len(outputs)),
        **figures,
    )
    return TrainingResult(
        model=file.data,
        format=file.format,
        features=design.features,
        classes=classes,
        meaning=meaning,
        threshold=detectors.THRESHOLD if parts.is_detector else None,
        design=design,
        report=report,
        test=LabelledWindows(
            to_module_input(design.features, samples.x), samples.labels, samples.groups
        ),
        notes=(*_list_notes(request, parts, design, report), *file.notes),
        wrong_answers=tuple(
            wrong_answer
            for (scores, windows), split in zip(tests, folds or [parts], strict=True)
            for wrong_answer in find_wrong_answers(scores, windows, split.test)
        ),
    )


def _train_fold(
    request: TrainingRequest,
    fold: TrainTestSplit,
    final: DesignSearch,
    fallback: Design,
    tell: Callable[[], None],
) -> tuple[Design, TrainedModelFile]:
    """Run the whole search on one `fold`; return the design that wins, and its trained model.

    If no design meets the limits in this fold, the design `fallback` is used.
    """
    search = DesignSearch(request, fold, lambda *_: tell(), final)
    if not (ranked := search.rank_designs()):  # its windows are longer, and miss a limit
        return _train_fold(replace(request, design=fallback), fold, final, fallback, tell)
    return ranked[0].design, search.train_fully(ranked[0])[0]


def _test_design(
    request: TrainingRequest, splits: Sequence[TrainTestSplit], final: DesignSearch, design: Design
) -> dict[str, Any]:
    """Train `design` on each of the `splits`, and return the figures of all their tests."""
    fixed_request = replace(request, design=design)
    tests = [
        _run_test(
            fixed_request, split, *_train_fold(fixed_request, split, final, design, lambda: None)
        )
        for split in splits
    ]
    return measure_model(*join_tests(tests))


def _test_known_groups(
    request: TrainingRequest, parts: TrainTestSplit, final: DesignSearch, design: Design
) -> Interval | None:
    """Return a new classifier's accuracy on the latest recordings of the groups that train it."""
    if request.design or request.has_test or design.outputs == 1:
        return None
    if not request.data.has_named_groups:
        return None
    earlier, latest = hold_out_latest(parts.training, design.window, min_held=1)
    if len({take.class_number for take in latest.recordings}) < design.outputs:
        return None
    split = replace(parts, training=earlier, test=latest)
    accuracy: Interval = _test_design(request, [split], final, design)["accuracy"]
    return accuracy


def _run_test(
    request: TrainingRequest, parts: TrainTestSplit, design: Design, file: TrainedModelFile
) -> tuple[Array, Windows]:
    """Return the outputs of `file` for the test's windows, and those windows."""
    inputs, test = _cut_test_inputs(request, parts, design)
    return file.run(inputs), test


def _test_with_former(
    request: TrainingRequest, parts: TrainTestSplit, design: Design, file: TrainedModelFile
) -> tuple[Array, Windows] | None:
    """Run the former model and `file` on the test's new recordings; None if these have no window.

    The outputs are [windows, former or new, values].
    """
    new_test = select_new_recordings(parts.test)
    if request.former is None or not new_test.recordings:
        return None
    try:
        inputs, test = _cut_test_inputs(request, replace(parts, test=new_test), design)
    except UsageError:
        return None
    former_outputs = run_former(request.former, file, parts.test.classes, inputs)
    return np.stack([former_outputs, file.run(inputs)], axis=1), test


def _cut_test_inputs(
    request: TrainingRequest, parts: TrainTestSplit, design: Design
) -> tuple[Array, Windows]:
    """Return what a model of `design` gets of the test's windows, and those windows."""
    test = cut_test_windows(parts, design.window)
    features = design.features
    if features is not None and not has_fpu(request.target):
        features = features | {"arithmetic": "fixed"}
    return compute_inputs(features, test.x), test


def _list_notes(
    request: TrainingRequest, parts: TrainTestSplit, design: Design, report: TrainingReport
) -> list[str]:
    """Return the user's notes: on the split, an unknown rate, false alarms and short anomalies."""
    notes = list(parts.notes)
    if parts.hides_lengths:
        notes += describe_unequal_takes(parts.training, design.window)
    if request.data.rate is None:
        lengths = sorted({candidate.window for candidate in report.candidates})
        if len(lengths) > 1:
            notes.append(Code.WINDOWS_WITHOUT_RATE(lengths=", ".join(map(str, lengths))))
        if design.features is not None:
            notes.append(Code.RATE_ASSUMED(rate=ASSUMED_RATE))
    alarms = None if request.may_leak else report.false_alarms
    if alarms is not None and alarms.low > FALSE_ALARMS and alarms.value < MAX_FALSE_ALARMS:
        notes.append(Code.MANY_FALSE_ALARMS(share=alarms.value, wanted=FALSE_ALARMS))
    has_anomalies = parts.is_detector and any(take.class_number for take in parts.test.recordings)
    if report.auc is None and has_anomalies:
        notes.append(Code.ANOMALIES_TOO_SHORT(count=design.window))
    else:
        notes += describe_untested_anomalies(parts, design.window)
    return notes
