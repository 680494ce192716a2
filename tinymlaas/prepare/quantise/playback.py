"""Plays a recording through a model with state as a device does: in order, with its own state.

A *call* is one inference, which takes one *hop* of new input. All calls are run, to keep the state
right, but only the outputs of the *judged* calls are evaluated.

Successive windows share readings. The `overlap` of `Samples` is the number of samples in which each
step of the recording occurs; it is 1 if they share nothing.

A recording is too short if the float model has not forgotten its beginning halfway through. To find
out, the longest file is played twice without a reset; its second half may change by 2% of the
standard deviation.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.front_ends.sensor import Sensor
from tinymlaas.contract.front_ends.stream import Stream, StreamRequest
from tinymlaas.contract.models.model import ModelSummary
from tinymlaas.data.evaluate.evaluation import stack_outputs
from tinymlaas.data.evaluate.truth import take_truth
from tinymlaas.data.samples import Samples, read_calls
from tinymlaas.data.user_files.excerpts import Excerpt
from tinymlaas.models.arrays import Array, Run, take_rows
from tinymlaas.prepare.quantise.deviation import Outputs
from tinymlaas.prepare.quantise.network_inputs import compute_hops, play_hops
from tinymlaas.prepare.quantise.source_model import RunWithVariables

MIN_CALLS = 2_000
"""So many calls of a recording are played, however slow the model is."""
# An interpreter needs about as long to start an operator as for this many multiply-accumulates.
_MACS_PER_OPERATOR = 5_000
# A model has forgotten its beginning if that changes an output by at most this share of the
# output's standard deviation.
_MAX_FORGOTTEN_CHANGE = 0.02
# So many samples are checked for whether each one's state follows from the one before.
_CHECKED_ROWS = 16
_GOLDEN_RATIO = (5**0.5 - 1) / 2  # the fractions of its multiples are spread evenly


@dataclass(frozen=True)
class Playback:
    """A recording, cut into the calls of a module with state.

    Attributes:
        stream: The module's window and state.
        files: The real inputs of each call, without state. The state is reset before each file.
        calls: The ascending numbers of the calls whose outputs are judged, counted over all files.
        judged: The inputs and labels of those calls.
        work: The cost of one call, in multiply-accumulates.
    """

    stream: Stream
    files: Sequence[Sequence[Sequence[Array]]]
    calls: Array
    judged: Samples
    work: int

    @property
    def length(self) -> int:
        """The number of calls that are played."""
        return sum(map(len, self.files))

    def play(self, run: Run) -> Outputs:
        """Feed the whole recording to the model `run`; return its outputs at the evaluated calls.

        Outputs that only carry state are left out.
        """
        public_outputs = self.stream.shown
        return [
            [outputs[number] for number in public_outputs]
            for _, outputs in self._play_judged_calls(run)
        ]

    def collect_inputs(self, run: Run) -> Samples:
        """Play the recording, and return each judged call's inputs, including its state."""
        return replace(self.judged, samples=[inputs for inputs, _ in self._play_judged_calls(run)])

    def _play_judged_calls(self, run: Run) -> Iterator[tuple[list[Array], Sequence[Array]]]:
        judged_calls = set(self.calls.tolist())
        return (
            inputs_and_outputs
            for call, inputs_and_outputs in enumerate(self._play_all_calls(run))
            if call in judged_calls
        )

    def _play_all_calls(self, run: Run) -> Iterator[tuple[list[Array], Sequence[Array]]]:
        for file in self.files:
            if isinstance(run, RunWithVariables):
                run.runtime.reset()
            yield from play_hops(file, self.stream, run)

    def select(self, rows: Array) -> Playback:
        """Return a copy that plays everything, but evaluates only these `rows` of `judged`."""
        return replace(self, calls=self.calls[rows], judged=_select_samples(self.judged, rows))

    def shorten(self, max_work: float) -> tuple[Playback, Array]:
        """Return a playback that costs about `max_work`, and the rows of `judged` that it keeps.

        The longest file shows drift best, so it is always played. The others are taken from all
        over the folder, which may be sorted by class. A file is cut if it does not fit. `max_work`
        is in multiply-accumulates. The budget is never less than `MIN_CALLS` calls.
        """
        lengths = np.array([*map(len, self.files)])
        starts = np.cumsum(lengths) - lengths
        # The index of the file that each judged call is in.
        judged_files = np.searchsorted(starts, self.calls, side="right") - 1
        # Of the files with judged calls, find the longest, and its first row in `judged`.
        first_row_of_longest = int(lengths[judged_files].argmax())
        longest = judged_files[first_row_of_longest]
        budget = max(int(max_work / self.work), MIN_CALLS)
        other_calls = self.length - lengths[longest]
        # The longest file must be played at least up to its first judged call.
        until_judged = self.calls[first_row_of_longest] - starts[longest] + 1
        # The number of calls that are played from the start of each file.
        counts = np.zeros_like(lengths)
        # The longest file gets half the budget, or all that the other files cannot use if that is
        # more. It never gets less than `MIN_CALLS` or `until_judged`, nor more than its length.
        counts[longest] = min(
            lengths[longest], max(budget // 2, budget - other_calls, MIN_CALLS, until_judged)
        )
        remaining = max(budget - counts[longest], 0)
        # Visit the files in a fixed order that is spread evenly over the folder.
        for file_index in np.argsort(np.arange(len(lengths)) * _GOLDEN_RATIO % 1):
            if file_index != longest:
                counts[file_index] = min(lengths[file_index], remaining)
                remaining -= counts[file_index]
        files = [file[:count] for file, count in zip(self.files, counts, strict=True) if count]
        # Keep the judged calls that are still played, and renumber them.
        played = np.concatenate(
            [start + np.arange(count) for start, count in zip(starts, counts, strict=True)]
        )
        rows = np.flatnonzero(np.isin(self.calls, played))
        calls = np.searchsorted(played, self.calls[rows])
        # `_select_samples` assumes that rows are thinned out. Here only the ends of files are cut
        # off, so the remaining neighbours overlap as much as before.
        judged_samples = replace(_select_samples(self.judged, rows), overlap=self.judged.overlap)
        return replace(self, files=files, calls=calls, judged=judged_samples), rows


def stream_of(module: ModelSummary) -> Stream:
    """Return the description of a module's sliding window and state tensors.

    If the model's only state is in TFLite variables, the result has no window and no state tensors.
    """
    network = module.network()
    return module.stream or Stream(
        asked=StreamRequest(), inputs=network.inputs, outputs=network.outputs
    )


def read_playback(
    file: Excerpt,
    name: str,
    module: ModelSummary,
    classes: Sequence[str],
    sensor: Sensor | None = None,
    *,
    every_call: bool = False,
) -> Playback:
    """Read a recording, and cut it into the successive calls of a `module` with state.

    `name` is the file's name in messages, `classes` are the model's class names, and `sensor` has
    the columns and the rate that the user gave. Of labelled clips, only the call that ends each is
    judged. With `every_call` all calls are, but without the clips' labels.

    Raises:
        UsageError: the file does not go with the module's inputs.
    """
    recorded = read_calls(file, name, module, classes, sensor, every_call=every_call)
    files = [list(compute_hops(recording, module)) for recording in recorded.all_calls.by_file()]
    hops = [hop for file_hops in files for hop in file_hops]
    samples = [hops[call] for call in recorded.calls]
    judged_samples = replace(recorded.all_calls, samples=samples, overlap=recorded.overlap)
    playback = Playback(
        stream_of(module), files, recorded.calls, judged_samples, estimate_call_work(module)
    )
    # The calls before `recorded.first` are played but not judged: their window is partly empty.
    return playback.select(np.arange(recorded.first, len(samples)))


def from_single_calls(dataset: Samples, module: ModelSummary, run: Run) -> Playback:
    """Make a `Playback` from samples that each hold a whole window and explicit state arrays.

    A module keeps its own state, so only the other inputs are played, in the file's order. The
    labels are kept only if each sample's state is the one that the previous sample produces.
    """
    stream = stream_of(module).model_copy(update={"window": None})
    hops = [[sample[position] for position in stream.input_positions] for sample in dataset.samples]
    is_recording = all(
        np.allclose(run(before)[computed].ravel(), after[state].ravel(), rtol=1e-3, atol=1e-4)
        for before, after in pairwise(dataset.samples[:_CHECKED_ROWS])
        for state, computed in stream.state
    )
    # `dataset.output` is the index of the output that the labels are for. It is renumbered, since
    # a playback leaves out the outputs that are state.
    if is_recording and dataset.output in stream.shown:
        judged_samples = replace(dataset, samples=hops, output=stream.shown.index(dataset.output))
    else:
        remarks = () if is_recording else (Code.ROWS_ARE_NO_RECORDING(),)
        judged_samples = Samples(hops, None, remarks=remarks)
    return Playback(
        stream, [hops], np.arange(len(hops)), judged_samples, estimate_call_work(module)
    )


def warn_of_short_recording(playbacks: Sequence[Playback], run: Run) -> tuple[str, ...]:
    """Return a warning if the float model (`run`) has a longer memory than the recordings.

    Quantisation errors accumulate in the state, so short recordings would understate them.
    """
    files = ((candidate, file) for candidate in playbacks for file in candidate.files)
    playback, file = max(files, key=lambda pair: len(pair[1]))
    lengths = sorted({min(len(file), MIN_CALLS), len(file)})  # most models forget soon
    if all(_remembers_beginning(playback, file[:length], run) for length in lengths):
        return (Code.TOO_SHORT_FOR_DRIFT(calls=len(file)),)
    return ()


def _remembers_beginning(playback: Playback, file: Sequence[Sequence[Array]], run: Run) -> bool:
    """Play `file` twice without a reset; return whether its second half then gets other answers."""
    count = len(file)
    # The step keeps the number of compared calls below `MIN_CALLS`.
    second_half_calls = np.arange(count // 2, count, -(-count // MIN_CALLS))
    twice = replace(
        playback,
        files=[[*file, *file]],
        calls=np.concatenate([second_half_calls, second_half_calls + count]),
    )
    for values in stack_outputs(twice.play(run)):
        first, second = np.split(values.astype(np.float64), 2)
        if not np.mean((first - second) ** 2) <= _MAX_FORGOTTEN_CHANGE**2 * first.var():
            return True
    return False


def estimate_call_work(module: ModelSummary) -> int:
    """Return what one call of a model costs in an interpreter, in multiply-accumulates."""
    return module.macs + _MACS_PER_OPERATOR * sum(len(use.indices) for use in module.operators) + 1


def _select_samples(dataset: Samples, rows: Array) -> Samples:
    """Return these `rows` of `dataset`. Fewer samples overlap less, in proportion."""
    return Samples(
        samples=[dataset.samples[row] for row in rows],
        labels=None if dataset.labels is None else dataset.labels[rows],
        remarks=dataset.remarks,
        output=dataset.output,
        overlap=max(dataset.overlap * len(rows) / len(dataset.samples), 1.0),
        truth=take_truth(dataset.truth, rows),
        columns=dataset.columns,
        groups=take_rows(dataset.groups, rows),
    )
