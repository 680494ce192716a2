"""Chooses a detector's network and settings on validation streams, then trains and tests it.

The user's recordings (takes) are spliced in random order into continuous signals, the streams. The
model scores a stream once in each hop, and a tally counts its misses and false alarms. Each width
of network gets a short trial. The winner is trained in rounds, each of which first mines the
background for windows that it nearly takes for events. Events are brief unless some class lasts
much longer than a window.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import zip_longest
from math import sqrt

import numpy as np
from threadpoolctl import threadpool_limits

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import DoesNotFit, UsageError
from tinymlaas.contract.front_ends.stream import HeaderDetector
from tinymlaas.contract.models.evaluation import Meaning
from tinymlaas.contract.module.retraining_comparison import FormerComparison
from tinymlaas.contract.module.training_report import (
    StreamReport,
    TrainingCandidate,
    TrainingReport,
)
from tinymlaas.data.evaluate.text import name_list
from tinymlaas.data.samples import DataSet
from tinymlaas.models.arrays import Array
from tinymlaas.prepare.compression import distillation, initialisation, network
from tinymlaas.prepare.compression.divergence import DivergenceTerm
from tinymlaas.prepare.training.former_model import select_new_recordings
from tinymlaas.prepare.training.former_test import compare_events, run_former
from tinymlaas.prepare.training.front_ends import compute_inputs, to_module_input
from tinymlaas.prepare.training.known_groups import hold_out_latest
from tinymlaas.prepare.training.model_files import (
    Needs,
    TrainedModelFile,
    complete_graph,
    estimate_needs,
    fits_in_memory,
    has_fpu,
    list_excesses,
    run_graph,
    write_graph,
)
from tinymlaas.prepare.training.networks import DISTILLATION_TEMPERATURE
from tinymlaas.prepare.training.request import (
    Design,
    LabelledWindows,
    Progress,
    TrainingRequest,
    TrainingResult,
)
from tinymlaas.prepare.training.streams import designs
from tinymlaas.prepare.training.streams.examples import AugmentedWindows
from tinymlaas.prepare.training.streams.judging import (
    DetectorPlayback,
    Tally,
    has_learnt,
    score_stream,
)
from tinymlaas.prepare.training.streams.mistakes import find_mistakes
from tinymlaas.prepare.training.streams.recordings import (
    StreamSplit,
    draw_excerpts,
    hold_out,
    is_continuous,
    split_for_stream,
)
from tinymlaas.prepare.training.streams.splicing import LabelledSignal, find_events, make_streams

# Numbers of training steps: for a trial, and for each round of the winner.
_TRIAL_STEPS = 300
_ROUND_STEPS = (800, 800, 800)
_LAST_STEPS = (800, 800)  # on all recordings, after the test
_SHORT_ROUND_STEPS = (300, 300)  # after a trial without a mistake
_MINED_WINDOWS_PER_STEP = 20
_RATE_DECAY = 0.7  # from one round to the next
_MIN_STEPS = 60
_MIN_SPLICED_WINDOWS = 1200  # a smaller data set is spliced in several orders
_MAX_ORDERS = 10
_MAX_PLAYED_HOPS = 200_000  # in a validation or the test, where each hop runs a whole window
_MAX_VERIFIED_EVENTS = 16
_SILENT_AT_REST = (
    "The detector should be silent at rest, but it will take other movements or sounds for events. "
    "Its figures do not include those false alarms."
)
_REPORTS_AT_REST = "At rest, the detector will keep reporting one of its classes."


@dataclass(frozen=True)
class _Trial:
    """A briefly trained `model`, its `detector` settings, and its best `tally` in validation."""

    design: Design
    model: network.Network
    detector: HeaderDetector
    tally: Tally


class _Search:
    """Trains and compares networks on the training recordings; it chooses without the test.

    A search within a fold keeps the window and the hop of the `final` search, so that the delivered
    detector's smoothing and pause, which count hops, mean the same for its model.
    """

    def __init__(
        self,
        request: TrainingRequest,
        data: DataSet,
        progress: Progress,
        final: _Search | None = None,
    ) -> None:
        """Choose the designs, divide `data` for training and validation, and splice both."""
        self._request = request
        self._progress = progress
        self._rate = data.rate or 1.0
        self._random = np.random.default_rng(request.seed)
        events = [event for recording in data.recordings for event in find_events(recording)]
        self._designs: list[Design] = (
            final._designs if final else designs.list_designs(request, data, events)
        )
        first_design = self._designs[0]  # the others differ only in their width
        # The classes whose events are much longer than a window.
        self.lasting = designs.list_lasting_classes(events, first_design.window)
        self.are_brief: bool = final.are_brief if final else not self.lasting
        self.candidates: list[TrainingCandidate] = []
        try:
            training_and_validation = hold_out(request, data).folds[0]
        except UsageError:  # too few to divide again; the test still judges the result
            training_and_validation = (data, data)
        progress("splicing streams", 0.0)
        orders = self._orders = self._count_orders(data)
        training_streams, self._validation = (
            self._splice(side, orders) for side in training_and_validation
        )
        self.streams = [*training_streams, *self._validation]
        # Validation runs the model at every hop, so a large set is validated on excerpts.
        played_data = _limit_hops(
            training_and_validation[1], first_design, _MAX_PLAYED_HOPS // orders, request.seed
        )
        if played_data is not training_and_validation[1]:
            self._validation = self._splice(played_data, orders)
        self._examples = AugmentedWindows(
            training_streams, first_design, self._random, are_brief=self.are_brief
        )

    def _count_orders(self, data: DataSet) -> int:
        """Return in how many random orders the takes are spliced; a small data set gets more."""
        if all(map(is_continuous, data.recordings)):
            return 1
        windows = (
            sum(len(recording.readings) for recording in data.recordings) / self._designs[0].window
        )
        return int(np.clip(_MIN_SPLICED_WINDOWS / windows, 1, _MAX_ORDERS))

    def _splice(self, data: DataSet, orders: int) -> list[LabelledSignal]:
        design = self._designs[0]
        streams = []
        for _ in range(orders):
            spliced = make_streams(
                data, design.window, self._random, rests=self.are_brief, for_training=True
            )
            streams += _compute_features(spliced, design)
        return streams

    def choose(self) -> _Trial:
        """Briefly train each width of network; return the narrowest that is about the best.

        Its count of misses and false alarms is within a standard error of the lowest count.

        Raises:
            DoesNotFit: even the narrowest breaks a limit.
        """
        trials: list[_Trial] = []
        for index, design in enumerate(self._designs):
            self._progress(f"trying {design.description}", 0.15 + 0.25 * index / len(self._designs))
            model = self._initialise(design)
            needs = estimate_needs(self.quantise(model), design, self._request)
            excesses = self._list_excesses(design, needs)
            too_slow = bool(excesses) and fits_in_memory(needs, self._request)
            if excesses and not trials:
                raise DoesNotFit(
                    f"no detector meets the limits: the smallest, {design.name}, needs "
                    f"{' and '.join(excesses)}. Raise the limits, or give fewer axes or a lower "
                    "rate"
                )
            score = None
            if not excesses:
                model = self._fit(model, _TRIAL_STEPS, distillation.NEW_RATE)
                trials.append(self._validate(design, model))
                score = round(trials[-1].tally.f1, 4)
            self.candidates.append(
                TrainingCandidate(
                    name=design.name,
                    window=design.window,
                    score=score,
                    too_slow=too_slow,
                    **needs.to_report_fields(),
                )
            )
            if excesses or not trials[-1].tally.cost:  # no wider network can win
                break
        lowest = min(trial.tally.cost for trial in trials)
        # The standard error of a count is its square root.
        return next(trial for trial in trials if trial.tally.cost <= lowest + sqrt(lowest))

    def train_fully(self, trial: _Trial) -> _Trial:
        """Train the network of `trial` further; return it with its detector's settings.

        The settings, such as the threshold, are chosen on the validation data. A last round then
        trains on that data too.
        """
        design = trial.design
        model = trial.model
        rounds = _ROUND_STEPS if trial.tally.cost else _SHORT_ROUND_STEPS
        for number, steps in enumerate(rounds):
            self._progress(f"training {design.description}", 0.4 + 0.5 * number / len(rounds))
            if number == len(rounds) - 1:
                trial = self._validate(design, model)
                self._draw_from_all_streams(design)
            model = self._train_round(model, number, steps)
        return replace(trial, model=model)

    def continue_training(self, trial: _Trial, data: DataSet) -> _Trial:
        """Go on training a finished network on `data`, which includes what has tested it."""
        self.streams = self._splice(data, self._count_orders(data))
        self._draw_from_all_streams(trial.design)
        model = trial.model
        for number, steps in enumerate(_LAST_STEPS if trial.tally.cost else _SHORT_ROUND_STEPS, 1):
            model = self._train_round(model, number, steps)
        return replace(trial, model=model)

    def _draw_from_all_streams(self, design: Design) -> None:
        scaler = self._examples.scaler
        self._examples = AugmentedWindows(
            self.streams, design, self._random, are_brief=self.are_brief, scaler=scaler
        )

    def _train_round(self, model: network.Network, number: int, steps: int) -> network.Network:
        self._examples.emphasise_false_alarms(model, _MINED_WINDOWS_PER_STEP * steps)
        return self._fit(model, steps, distillation.NEW_RATE * _RATE_DECAY**number)

    def _list_excesses(self, design: Design, needs: Needs) -> list[str]:
        """Describe the limits that `needs` exceed; a call must also end before the next hop."""
        request = self._request
        if request.design is not None:  # it has been built before
            return []
        if request.max_cycles_per_second:
            hop_seconds = designs.readings_per_hop(design) / self._rate
            cycles_per_hop = int(request.max_cycles_per_second * hop_seconds)
            request = replace(
                request, max_cycles=min(request.max_cycles or cycles_per_hop, cycles_per_hop)
            )
        return [text for _, text in list_excesses(needs, request)]

    def _initialise(self, design: Design) -> network.Network:
        channels = self._examples.typical.shape[2]
        model = network.from_graph(designs.build_graph(design, channels, self._random))
        return initialisation.standardise(model, self._examples.inputs, [np.zeros(0)])

    def _fit(self, model: network.Network, usual_steps: int, rate: float) -> network.Network:
        """Train at the learning `rate` with distillation's optimiser, with labels as teacher."""
        # Hard labels need no temperature, so this cancels the one that distillation applies.
        term = DivergenceTerm(replace(model.heads[0], beta=DISTILLATION_TEMPERATURE))
        return distillation.distil_student(
            self._examples,
            model,
            [(term, term)],
            steps=max(round(self._request.effort * usual_steps), _MIN_STEPS),
            report=lambda _: None,
            rate=rate,
            batch_size=distillation.NEW_BATCH,
        )

    def _validate(self, design: Design, model: network.Network) -> _Trial:
        """Play the validation streams to the quantised `model`, and choose its detector."""
        examples = self._examples
        graph = complete_graph(network.to_graph(model)[0], examples.scaler, examples.typical)
        scored = [score_stream(partial(run_graph, graph), x, design) for x in self._validation]
        playback = DetectorPlayback(scored, design, self._rate)
        detector = playback.choose_detector(plays=self._orders)
        return _Trial(design, model, detector, playback.count_with_best_settings())

    def quantise(self, model: network.Network) -> TrainedModelFile:
        """Return the quantised file of `model`."""
        examples = self._examples
        return write_graph(network.to_graph(model)[0], examples.scaler, examples.typical)


def _limit_hops(data: DataSet, design: Design, max_hops: int, seed: int) -> DataSet:
    return draw_excerpts(data, max_hops * designs.readings_per_hop(design), design.window, seed)


def _compute_features(streams: Iterable[LabelledSignal], design: Design) -> list[LabelledSignal]:
    return [replace(x, values=compute_inputs(design.features, x.values[None])[0]) for x in streams]


def _with_board_arithmetic(design: Design, request: TrainingRequest) -> Design:
    if design.features is None or has_fpu(request.target):
        return design
    return design.model_copy(update={"features": design.features | {"arithmetic": "fixed"}})


def _cut_hops(streams: Iterable[LabelledSignal], design: Design) -> LabelledWindows:
    """Return inputs to verify a streaming module on, as [calls, readings per call, axes].

    They are the signal around a few events, taken from the classes in turn.
    """
    by_class = defaultdict[int, list[Array]](list)
    for stream in streams:
        for event in stream.events:
            start = event.active_start - design.window // 4
            by_class[event.label].append(stream.values[start : start + design.window * 5 // 4])
    in_turns = [x for turn in zip_longest(*by_class.values()) for x in turn if x is not None]
    readings = np.concatenate(in_turns[: min(2 * len(by_class), _MAX_VERIFIED_EVENTS)])
    hop = designs.readings_per_hop(design)
    hops = readings[: len(readings) // hop * hop].reshape(-1, hop, design.axes)
    unlabelled = np.zeros(len(hops), int)
    return LabelledWindows(to_module_input(design.features, hops), unlabelled, unlabelled)


def _count_hops(streams: Sequence[LabelledSignal], design: Design) -> int:
    return sum(stream.length for stream in streams) // designs.readings_per_hop(design)


def _hold_out_known_groups(
    request: TrainingRequest, split: StreamSplit
) -> tuple[Sequence[tuple[DataSet, DataSet]], DataSet | None]:
    """Take each named group's latest takes out of the first fold; return the folds and those."""
    if request.design or request.has_test or not request.data.has_named_groups:
        return split.folds, None
    (training, test), *later_folds = split.folds
    earlier, latest = hold_out_latest(training)
    if not any(map(find_events, latest.recordings)):
        return split.folds, None
    return [(earlier, test), *later_folds], latest


def _score_with_both(
    request: TrainingRequest, data: DataSet, design: Design, file: TrainedModelFile, *, rests: bool
) -> list[tuple[LabelledSignal, LabelledSignal]]:
    """Splice `data` into streams; return each with the former model's scores and with `file`'s."""
    if request.former is None:
        return []
    random = np.random.default_rng(request.seed)
    spliced = make_streams(data, design.window, random, rests=rests, for_training=False)
    run_former_model = partial(run_former, request.former, file, data.classes)
    return [
        (score_stream(run_former_model, stream, design), score_stream(file.run, stream, design))
        for stream in _compute_features(spliced, _with_board_arithmetic(design, request))
    ]


def _compare_with_former(
    request: TrainingRequest,
    pairs: Sequence[tuple[LabelledSignal, LabelledSignal]],
    design: Design,
    figures: StreamReport,
    classes: Sequence[str],
) -> FormerComparison | None:
    """Compare the streams of `_score_with_both`; each model has its own detector's settings."""
    if request.former is None or not pairs:
        return None
    detectors = request.former.detector or figures.detector, figures.detector
    former, new = (
        DetectorPlayback(streams, design, request.data.rate or 1.0, classes).list_results(settings)
        for streams, settings in zip(zip(*pairs, strict=True), detectors, strict=True)
    )
    return compare_events(request, former, new, sum(counts.events for counts in figures.classes))


def train_detector(
    request: TrainingRequest, progress: Progress = lambda activity, share: None
) -> TrainingResult:
    """Train a streaming event detector, choose its threshold, and test it on held-out streams.

    Raises:
        UsageError: nothing can be learnt from the recordings; see `split_for_stream`.
        DoesNotFit: no model meets the limits.
    """
    split = split_for_stream(request)
    has_folds = len(split.folds) > 1
    is_retrained = not has_folds and not request.has_test
    # The share of the progress that one search takes. Each fold has a search, and retraining counts
    # as half of one.
    share = 1 / (1 + has_folds * len(split.folds) + is_retrained / 2)
    folds, latest = _hold_out_known_groups(request, split)
    random = np.random.default_rng(request.seed)
    rate = request.data.rate or 1.0
    classes = split.training.classes
    streams = list[LabelledSignal]()
    scored = list[LabelledSignal]()
    test_groups = set[str | None]()
    known_group_recall = None
    compared_streams = list[tuple[LabelledSignal, LabelledSignal]]()

    def play(
        file: TrainedModelFile, data: DataSet
    ) -> tuple[list[LabelledSignal], list[LabelledSignal]]:
        """Splice `data` into streams; return them, and their copies with the scores of `file`.

        It uses `search` and `design`, which are assigned below, before its first call.
        """
        rests = search.are_brief
        spliced = list(make_streams(data, design.window, random, rests=rests, for_training=False))
        featured = _compute_features(spliced, _with_board_arithmetic(design, request))
        return spliced, [score_stream(file.run, stream, design) for stream in featured]

    with threadpool_limits(1):  # the order of sums, and so the result, depends on the threads
        first_training = split.training if has_folds else folds[0][0]
        search = _Search(
            request, first_training, lambda activity, done: progress(activity, share * done)
        )
        winner = search.train_fully(search.choose())
        design = winner.design
        detector = winner.detector
        file = search.quantise(winner.model)
        # Test with the winner's detector settings. With several folds, each trains its own model.
        hops_per_fold = _MAX_PLAYED_HOPS // len(folds)
        for number, (training, held_out) in enumerate(folds, 1):
            test = _limit_hops(held_out, design, hops_per_fold, request.seed)
            test_groups |= {recording.group for recording in test.recordings}
            tested_file = file
            if has_folds:
                progress(f"testing on fold {number} of {len(folds)}", share * number)
                fold_search = _Search(request, training, lambda activity, done: None, search)
                tested_file = fold_search.quantise(
                    fold_search.train_fully(fold_search.choose()).model
                )
            else:
                progress("testing", 0.9 * share)
            spliced, scores = play(tested_file, test)
            streams += spliced
            scored += scores
            compared_streams += _score_with_both(
                request, select_new_recordings(test), design, tested_file, rests=search.are_brief
            )
            # Also measure the recall on the latest takes of the groups that were trained on.
            if number == 1 and latest is not None:
                scores = play(
                    tested_file, _limit_hops(latest, design, hops_per_fold, request.seed)
                )[1]
                known_group_recall = (
                    DetectorPlayback(scores, design, rate).report(detector, classes).found
                )
        if is_retrained:
            progress("training on all recordings", share)
            file = search.quantise(search.continue_training(winner, split.training).model)
    playback = DetectorPlayback(scored, design, rate)
    figures = playback.report(detector, classes)
    report = TrainingReport(
        candidates=tuple(
            candidate.model_copy(update={"chosen": candidate.name == design.name})
            for candidate in search.candidates
        ),
        training_windows=_count_hops(search.streams, design),
        training_groups=len(split.training.groups),
        test_windows=_count_hops(streams, design),
        test_groups=len(test_groups),
        folds=has_folds * len(split.folds),
        by_time=split.by_time and not request.has_test,
        retrained=is_retrained,
        known_groups=known_group_recall,
        learnt=has_learnt(figures, design.window / rate),
        comparison=_compare_with_former(request, compared_streams, design, figures, classes),
        stream=figures.model_copy(update={"background": request.background}),
    )
    return TrainingResult(
        model=file.data,
        format=file.format,
        features=design.features,
        classes=classes,
        meaning=Meaning.PROBABILITIES,
        threshold=detector.threshold,
        design=design,
        report=report,
        test=_cut_hops(streams, design),
        notes=_list_notes(split, search),
        wrong_answers=find_mistakes(streams, scored, playback.count(detector), design, classes),
    )


def _list_notes(split: StreamSplit, search: _Search) -> tuple[str, ...]:
    notes = list(split.notes)
    if lasting := [split.training.classes[label] for label in search.lasting]:
        notes.append(Code.LASTING_CLASSES(classes=name_list(lasting)))
    if not split.has_background:
        outcome = _SILENT_AT_REST if search.are_brief else _REPORTS_AT_REST
        notes.append(Code.NO_BACKGROUND(outcome=outcome))
    return tuple(notes)
