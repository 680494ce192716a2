"""Splits recordings into the input chunks (hops) of a streaming module, and labels into events.

A clip is a recording that is labelled as a whole. A mark is an event that a label file lists.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import chain, groupby, pairwise, repeat
from pathlib import Path

import numpy as np

from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.stream import window_of
from tinymlaas.contract.module.manifest import ModuleManifest
from tinymlaas.data.evaluate.events import LabelledClip, LabelledEvent
from tinymlaas.data.samples import file_types
from tinymlaas.data.samples.events.log_takes import (
    LogTake,
    list_periods,
    read_takes,
    split_into_batches,
)
from tinymlaas.data.samples.events.sources import RecordingSource
from tinymlaas.data.samples.folder_samples import open_samples, open_sound_part
from tinymlaas.data.samples.folders.event_files import MarkedEvent
from tinymlaas.data.samples.folders.index_files import IndexRow
from tinymlaas.data.samples.formats.clips import check_one_rate, needs_no_resampling, refuse_audio
from tinymlaas.data.samples.formats.sound import SoundFiles, check_channels, resampled_note
from tinymlaas.data.samples.loading import MAX_OUT_BYTES, Samples
from tinymlaas.data.samples.model_tensors import ModelTensors
from tinymlaas.data.samples.module_samples import cut_settings, load_in_parts, load_module_samples
from tinymlaas.data.samples.tables.logs import LogClock
from tinymlaas.data.samples.training_sets.list_clocks import LogSpan, choose_clocks
from tinymlaas.data.user_files.excerpts import UserFile
from tinymlaas.models.arrays import Call, Hop
from tinymlaas.models.quantising import quantised

_MAX_NOTES = 20
_AUDIO_SAMPLES_AT_ONCE = 1 << 20
# Limits on the logs that stay in memory between reading their labels and playing them.
_KEPT_HOPS = 200_000
_KEPT_BYTES = 64 << 20
# A recording's events and hops, and for a clip the hops that are played before and after it.
_Playback = tuple[LabelledClip, Iterable[Hop], tuple[Hop, Hop] | None]


class Player:
    """Feeds recordings to a streaming module hop by hop. A hop is the input of one call.

    As `calls` is iterated, `marked` collects the events of each file, `starts` its first hop, and
    `leads` the hops of silence that were put before it. The keys of `remarks` are notes.

    A device also listens before and after a clip, so clips are padded with silence on both sides.
    For a sensor's log, the first or last reading is repeated instead. Other recordings are not
    padded.
    """

    def __init__(
        self, manifest: ModuleManifest, tensors: ModelTensors, sources: Sequence[RecordingSource]
    ) -> None:
        """Read the headers of the sound files.

        Raises:
            UsageError: one cannot be read, the module takes no audio, or no rate is known.
        """
        self._manifest = manifest
        self._tensors = tensors
        self._sources = sources
        self._window = window_of(manifest.stream, manifest.front_end)
        self._wavs = dict[int, tuple[int, int]]()  # the rate and the frames, by position
        self._kept = dict[Path, list[LogTake]]()  # by the first log of their batch
        self._clocks = dict[Path, tuple[LogClock, float]]()  # with the origin of the log's marks
        self.starts = list[int]()
        self.marked = list[LabelledClip]()
        self.leads = list[int]()
        self.remarks = dict[str, None]()
        self._sounds = SoundFiles((source.path for source in sources), reads_samples=False)
        for index, source in enumerate(sources):
            if file_types.SOUND.has_suffix(source.path):
                with self._sounds.open(source.path) as wav:
                    check_channels(
                        source.name, wav.possible_axes, may_average=tensors.averages_channels
                    )
                    self._wavs[index] = wav.rate, (source.part or wav).frames
        logs = [source for index, source in enumerate(sources) if index not in self._wavs]
        self._batches = list(_batch_logs(logs))
        rates = sorted({rate for rate, _ in self._wavs.values()})
        spec = tensors.inputs[0]
        if rates:
            self._check_audio()
            self._audio_rate = self._playback_rate(rates)
            self.hop_seconds = spec.size / self._audio_rate
        elif tensors.rate is not None:
            self.hop_seconds = (self._window.hop if self._window else 1) / tensors.rate
        else:
            raise UsageError(
                "the module does not know how many steps of time make a second: compile it with "
                "--rate HZ"
            )

    def _playback_rate(self, rates: Sequence[int]) -> float:
        """Return the rate in Hz at which sounds of these `rates` are played; note resampling."""
        module_rate = self._tensors.audio_rate(cut_settings(self._manifest))
        if module_rate is None:
            check_one_rate(str(self._sources[0].path.parent), rates)
            self.remarks[f"the module does not say its rate; the audio has {rates[0]:,} Hz"] = None
            return rates[0]
        near = (
            rate
            for rate in rates
            if needs_no_resampling(rate, module_rate, self._tensors.front_end)
        )
        playback_rate = next(near, module_rate)
        for rate in rates:
            if rate != playback_rate:
                self.remarks[resampled_note(rate, playback_rate)] = None
        return playback_rate

    def _check_audio(self) -> None:
        spec = self._tensors.inputs[0]
        front_end = self._tensors.front_end
        window = self._window
        one_channel = spec.size == (window.hop if window else max(spec.shape, default=1))
        motion = front_end is not None and front_end.features.kind == "motion"
        if len(self._tensors.inputs) > 1 or not one_channel or motion:
            name = str(self._sources[min(self._wavs)].path)
            raise refuse_audio(name, front_end, is_raw_window=self._tensors.is_raw_window)

    def estimate_hop_count(self, lead: int, tail: int) -> int | None:
        """Estimate how many hops `calls` yields; return None unless all sources are sound files.

        `lead` and `tail` are as for `calls`.
        """
        if len(self._wavs) < len(self._sources):
            return None
        clips = sum(source.folder is not None for source in self._sources)
        seconds = sum(frames / rate for rate, frames in self._wavs.values())
        return round(seconds / self.hop_seconds) + clips * (lead + tail)

    def labels(self) -> tuple[set[str], set[str]]:
        """Return the labels in the rows of logs, and the folder names that label the other clips.

        Logs that had to be read for this are kept for `calls`, as far as memory allows.

        Raises:
            UsageError: a log cannot be read.
        """
        rows = set[str]()
        folders = set[str]()
        hops_left = min(_KEPT_HOPS, _KEPT_BYTES // max(self._tensors.sample_bytes, 1))
        folders.update(filter(None, (self._sources[index].folder for index in self._wavs)))
        clocks = list[tuple[RecordingSource, LogClock]]()
        for batch in self._batches:
            takes = self._read_logs(batch)
            clocks += ((take.source, take.clock) for take in takes if take.clock)
            hops_left -= sum(len(take.hops) for take in takes)
            if hops_left >= 0 or len(self._batches) == 1:
                self._kept[batch[0].path] = takes
            folders.update(take.folder for take in takes if take.folder is not None)
            rows.update(x for take in takes if take.folder is None for *_, x in take.periods)
        self._choose_origins(clocks)
        return rows, folders

    def _choose_origins(self, clocks: Sequence[tuple[RecordingSource, LogClock]]) -> None:
        """Choose whether marks count by the `clocks` of their logs, or from the first reading."""
        rows = list[tuple[IndexRow, LogSpan]]()
        timed = []
        for source, clock in clocks:
            period = 1 / (self._tensors.rate or 1)
            span = LogSpan(clock.start, float(clock.lags[:, -1].sum()) + period, period)
            timed.append((source, clock, span))
            rows += ((_to_row(source, mark), span) for mark in source.marks if not mark.in_samples)
        notes = list[str]()
        choices = choose_clocks(rows, notes)
        self.remarks |= dict.fromkeys(notes)
        for source, clock, span in timed:
            origin = span.find_origin(choices.get(str(source.marked_in), ""))
            self._clocks[source.path] = clock, origin

    def calls(
        self,
        meant: Mapping[str, int | None],
        of_rows: Mapping[str, int | None],
        lead: int,
        tail: int,
        *,
        resumes: bool,
    ) -> Iterator[Call]:
        """Yield the hops of all files, with a reset before each file.

        `meant` maps each folder name and each label of a label file to a class number, or to None
        for background. `of_rows` does the same for the labels in the rows of a log. A clip is
        padded with `lead` hops before it and `tail` hops after it. Unless the module `resumes`,
        each file must fit into one run.

        Raises:
            UsageError: a file cannot be read, is shorter than a hop, or ends before an event.
        """
        # The events of sound files are checked now, and not after hours of others have been played.
        wav_events = {
            wav_index: _label_events(self._sources[wav_index], frames / rate, rate, meant)
            for wav_index, (rate, frames) in self._wavs.items()
        }
        hop_count = 0
        for marked, hops, padding in chain(
            self._iter_sounds(wav_events), self._iter_logs(meant, of_rows)
        ):
            self.marked.append(marked)
            self.leads.append(lead if padding else 0)
            self.starts.append(hop_count)
            padded = (
                chain(repeat(padding[0], lead), hops, repeat(padding[1], tail)) if padding else hops
            )
            for number, hop in enumerate(padded):
                if not resumes and number * self._tensors.sample_bytes > MAX_OUT_BYTES:
                    raise UsageError(
                        f"{marked.name}: is too long for a module of "
                        f"{self._manifest.compiler.name}, which cannot be run in pieces. Cut it "
                        "into parts, or use --compiler native"
                    )
                hop_count += 1
                # The module is reset before the first hop of each file.
                yield hop, not number

    def _iter_sounds(self, events: Mapping[int, LabelledClip]) -> Iterator[_Playback]:
        spec = self._tensors.inputs[0]
        for index, source in ((index, self._sources[index]) for index in events):
            marked = events[index]
            is_clip = source.folder is not None
            if not is_clip and marked.seconds < self.hop_seconds:
                raise UsageError(
                    f"{source.path}: is shorter than one hop of the module, one call's audio. Give "
                    "a longer recording"
                )
            silence = [quantised(np.zeros(spec.shape, np.float32), spec)]
            if source.part and source.part.first:
                marked = replace(
                    marked, lags=np.array([[0], [source.part.first / source.part.rate]])
                )
            yield (
                marked,
                self._read_audio_hops(source, padded=is_clip),
                (silence, silence) if is_clip else None,
            )

    def _iter_logs(
        self, meant: Mapping[str, int | None], of_rows: Mapping[str, int | None]
    ) -> Iterator[_Playback]:
        for batch in self._batches:
            for take in self._kept.pop(batch[0].path, None) or self._read_logs(batch):
                padding = (self._hold(take.hops[0], 0), self._hold(take.hops[-1], -1))
                by_rows = take.periods and take.folder is None
                marked = self._list_log_events(take, of_rows if by_rows else meant)
                yield marked, take.hops, None if take.folder is None else padding

    def _read_audio_hops(self, source: RecordingSource, *, padded: bool) -> Iterator[Hop]:
        """Yield the hops of a sound file as `run` cuts them; see `CutSettings` for `padded`."""
        cut = replace(
            cut_settings(self._manifest),
            at_once=_AUDIO_SAMPLES_AT_ONCE,
            padded=padded,
            rate=self._audio_rate,
        )
        for part, _ in load_in_parts(
            _open_recording(source, self._sounds), self._tensors, cut, sandboxed=False
        ):
            yield from part.samples

    def _read_logs(self, batch: Sequence[RecordingSource]) -> list[LogTake]:
        source = batch[0]
        if source.file is not None:
            takes, remarks = read_takes(batch, cut_settings(self._manifest), self._tensors)
        else:
            tensors = replace(self._tensors, any_labels=True, needs_clock=bool(source.marks))
            loaded = load_module_samples(
                self._manifest, _open_recording(source, self._sounds), tensors
            )
            takes = [_to_take(source, loaded)]
            remarks = loaded.remarks
        for remark in remarks:
            if remark in self.remarks or len(self.remarks) < _MAX_NOTES:
                self.remarks[remark] = None
            else:
                self.remarks["further notes on single files are left out"] = None
        return takes

    def _hold(self, hop: Hop, step: int) -> Hop:
        """Return a hop that repeats the reading at index `step` of `hop`, like a sensor at rest."""
        if (window := self._window) is None:
            return hop
        return [
            values.take([step] * window.hop, window.axis)
            if input_index in window.inputs
            else values
            for input_index, values in enumerate(hop)
        ]

    def _list_log_events(
        self, take: LogTake, label_classes: Mapping[str, int | None]
    ) -> LabelledClip:
        """Return the events of a log: those of its label file, its rows or its one label."""
        seconds = len(take.hops) * self.hop_seconds
        rate = self._tensors.rate or 1.0
        if take.periods:
            events = [
                LabelledEvent(first * self.hop_seconds, end * self.hop_seconds, number)
                for first, end, label in take.periods
                if (number := label_classes[label]) is not None
            ]
            marked = LabelledClip(take.source.name, seconds, events)
        else:
            clock, origin = self._clocks.get(take.source.path, (None, 0.0))
            source = replace(take.source, folder=take.folder)
            marked = _label_events(
                source, seconds, rate, label_classes, self.hop_seconds, clock, origin
            )
        return replace(marked, lags=np.array([[0], [take.first / rate]])) if take.first else marked


def _batch_logs(logs: Sequence[RecordingSource]) -> Iterator[list[RecordingSource]]:
    """Yield the logs of a data set together, and each that has marks or is no file on its own."""
    for is_listed, group in groupby(logs, key=lambda source: source.file is not None):
        sources = list(group)
        yield from split_into_batches(sources) if is_listed else ([x] for x in sources)


def _to_take(source: RecordingSource, loaded: Samples) -> LogTake:
    """Return a log that was read on its own. A label file overrules the labels in its rows."""
    if loaded.labels is None or loaded.words == ("",) or source.marked_in is not None:
        return LogTake(source, loaded.samples, folder=source.folder, clock=loaded.clock)
    if loaded.ends:  # clips, played one after another
        edges = pairwise([0, *(last + 1 for last in loaded.ends)])
        labels = loaded.labels.reshape(len(loaded.labels), -1)[:, 0]
        periods = [(*hops, loaded.words[label]) for hops, label in zip(edges, labels, strict=True)]
    else:
        periods = list_periods(loaded, 0, len(loaded.samples))
    return LogTake(source, loaded.samples, periods=periods)


def _open_recording(source: RecordingSource, sounds: SoundFiles) -> UserFile:
    if source.part is not None:
        return open_sound_part(source.part, sounds)
    return source.data or open_samples(source.path, "recording")


def _to_row(source: RecordingSource, mark: MarkedEvent) -> IndexRow:
    location = f"{source.marked_in}, line {mark.line:,}"
    return IndexRow(
        source.name, start=mark.start, end=mark.end, clock=mark.clock, location=location
    )


def _label_events(
    source: RecordingSource,
    seconds: float,
    rate: float,
    label_classes: Mapping[str, int | None],
    unplayed: float = 0.0,
    log_clock: LogClock | None = None,
    origin: float = 0.0,
) -> LabelledClip:
    """Return the events of `source`, timed in seconds from the start of its playback.

    They come from its label file, or one event spans a clip whose folder names a class. Events that
    run past the end of the playback are shortened.

    Args:
        source: The recording.
        seconds: The duration of the playback.
        rate: The file's samples per second, to convert events that are given in samples.
        label_classes: The class number of each label, or None for background, which makes no event.
        unplayed: The seconds by which the file may be longer than its playback, because an
            incomplete last hop is dropped. An event may start within them.
        log_clock: The clock of a log with time stamps, which its label file uses.
        origin: The time that the label file gives to the first reading.

    Raises:
        UsageError: an event starts after the end of the file.
    """
    lags = None if log_clock is None else log_clock.lags
    file = LabelledClip(source.name, seconds, lags=lags)
    events = []
    # Row 0 of `lags` has playback times, and row 1 how far the log's clock is ahead at each. Their
    # sum is the log's own time.
    clock = None if lags is None else lags.sum(axis=0)

    def played(time: float) -> float:
        """Convert a time on the log's own clock to the time in the playback."""
        if lags is None or clock is None:
            return time
        return time - float(np.interp(time, clock, lags[1]))

    if source.folder is not None and (number := label_classes[source.folder]) is not None:
        events.append(LabelledEvent(0.0, seconds, number))
    for mark in source.marks:
        times = (mark.start, mark.end)
        start, end = (t / rate if mark.in_samples else played(max(t - origin, 0)) for t in times)
        if start > seconds + unplayed:
            raise UsageError(
                f"{source.marked_in}, line {mark.line:,}: the event starts at "
                f"{file.to_log_timestamp(start):,.10g} s, but {source.path.name} ends at "
                f"{file.to_log_timestamp(seconds):,.2f} s. If these are not seconds, say so in a "
                "heading, as in start_ms or start_sample"
            )
        if (number := label_classes[mark.label]) is not None:
            events.append(LabelledEvent(start, min(end, max(seconds, start)), number))
    return replace(file, events=events)
