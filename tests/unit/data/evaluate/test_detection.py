"""A detector's hits against the header's own C, and its counts against a plain scorer."""

from __future__ import annotations

import subprocess
from itertools import product
from math import exp, factorial
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from tests.support.detection import plain_score
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.stream import Stream, StreamRequest, Window
from tinymlaas.contract.requests.options import Options
from tinymlaas.contract.results.detection import parse_event_limits
from tinymlaas.contract.tensors import Quantization, TensorSpec
from tinymlaas.data.evaluate import intervals, tuning
from tinymlaas.data.evaluate.event_classes import DetectorClasses, background_classes
from tinymlaas.data.evaluate.events import HitMatcher, LabelledClip, LabelledEvent
from tinymlaas.data.evaluate.hits import SmoothedScores, StreamScores
from tinymlaas.data.evaluate.limits import check_user_limits
from tinymlaas.module.toolchain.stream_interface import stream_header_code

HOP = 0.125
_MAIN = """
int main(void) {
  static net_detector detector;
  struct { uint32_t smooth; float threshold; uint32_t pause, ignored, hops; } asked;
  while (fread(&asked, sizeof asked, 1, stdin)) {
    net_detector_init(&detector, asked.smooth, asked.threshold, asked.pause, asked.ignored);
    while (asked.hops--) {
      NET_OUTPUT0_TYPE scores[3];
      if (!fread(scores, sizeof scores, 1, stdin)) return 1;
      putchar(net_detect(&detector, scores));
    }
  }
}
"""


def _header_detector(folder: Path, dtype: str, steps: Quantization | None) -> Path:
    """Compile the detector of a header whose window takes four hops."""
    spec = TensorSpec(name="y", shape=(1, 3), dtype=dtype, quantization=steps)
    window = Window(inputs=(0,), axis=1, length=4, hop=1)
    stream = Stream(asked=StreamRequest(), inputs=(spec,), outputs=(spec,), window=window)
    compiled = SimpleNamespace(stream=stream, front_end=None, outputs=[SimpleNamespace(spec=spec)])
    macros = {"TYPE": "float" if steps is None else f"{dtype}_t", "ELEMENTS": 3}
    if steps is not None:
        macros |= {"SCALE": f"{steps.scale}f", "ZERO_POINT": f"({steps.zero_point})"}
    text = "#include <stdint.h>\n#include <stdio.h>\n"
    text += "".join(f"#define NET_OUTPUT0_{name} {value}\n" for name, value in macros.items())
    (folder / "main.c").write_text(text + stream_header_code("net", compiled) + _MAIN)
    subprocess.run(["gcc", "-O2", "main.c", "-o", "main"], cwd=folder, check=True)
    return folder / "main"


@pytest.mark.parametrize(
    ("dtype", "steps"),
    [
        ("float32", None),
        ("int8", Quantization(scale=1 / 256, zero_point=-128)),
        ("uint8", Quantization(scale=0.0039, zero_point=3)),
        ("int16", Quantization(scale=3.1e-5, zero_point=0)),
    ],
)
def test_detector_hits_match_the_generated_c_code(tmp_path, dtype, steps):
    # Tenths put many means at the very threshold, where the order of a float's additions decides.
    real = np.random.default_rng(1).integers(0, 10, (900, 3)) / 10
    scale, zero = (steps.scale, steps.zero_point) if steps else (1.0, 0)
    values = (np.rint(real / scale + zero) if steps else real).astype(dtype)
    if steps is None:
        values[100, 1], values[200, 0], values[300] = np.nan, np.inf, -np.inf
    starts, given, ours = np.array([0, 400, 403, 650]), b"", []
    scores = StreamScores(values, starts, filling=3, scale=scale, zero_point=zero)
    for smooth, ignored in product((1, 2, 5, 10, 32), ([], [0], [0, 2])):
        smoothed = SmoothedScores(scores, smooth, ignored)
        for threshold, pause in product((-1, 0.3, 0.5, 0.6, 0.9, 2), (0, 1, 7, 5000)):
            hits, said = smoothed.find_hits(threshold, pause), np.full(len(values), -1)
            said[hits] = smoothed.best[hits]
            ours.append(said)
            for file in np.split(values, starts[1:]):
                asked = (smooth, threshold, pause, sum(1 << n for n in ignored), len(file))
                given += np.array(asked, "u4,f4,u4,u4,u4").tobytes() + file.tobytes()
    printed = subprocess.check_output([_header_detector(tmp_path, dtype, steps)], input=given)
    assert (np.concatenate(ours) >= 0).sum() > 10_000
    np.testing.assert_array_equal(np.concatenate(ours), np.frombuffer(printed, "i1"))


@pytest.mark.parametrize("seed", range(12))
def test_detection_counts_match_a_simple_scorer(seed):
    """The events are close and overlap, so that several compete for one hit."""
    random = np.random.default_rng(seed)
    lengths = random.integers(50, 400, 3)
    starts, files = np.cumsum(lengths) - lengths, []
    for number, hops in enumerate(lengths):
        begins = random.uniform(0, hops * HOP, hops // 12)
        events = [
            LabelledEvent(at, at + random.uniform(0, 2), int(random.integers(2))) for at in begins
        ]
        files.append(LabelledClip(str(number), hops * HOP, events))
    scores = StreamScores(random.random((lengths.sum(), 2), "f4"), starts)
    timeline, smoothed = HitMatcher(files, scores, HOP, 0.6), SmoothedScores(scores, 1)
    for threshold, pause in product((0.5, 0.9, 0.98), (0, 3)):
        hits = smoothed.find_hits(threshold, pause)
        tally, missed, wrong, delays = timeline.match_hits(smoothed, hits), [], [], []
        for file, start, hops in zip(files, starts, lengths, strict=True):
            own = [hop for hop in hits if start <= hop < start + hops]
            timed = [((hop - start + 1) * HOP, smoothed.best[hop]) for hop in own]
            score = plain_score(file.events, timed, 0.6)
            missed += [(file.name, at) for at in score.missed]
            wrong += [(file.name, at) for at in score.wrong]
            delays += score.delays
        point = timeline.point_at(threshold, tally)
        assert (point.misses, point.false_accepts) == (len(missed), len(wrong))
        assert point.delay == pytest.approx(np.median(delays), abs=1e-5)
        assert [(m.file, m.seconds) for m in timeline.list_missed_events(smoothed, tally)] == missed
        assert [(w.file, w.seconds) for w in timeline.list_false_accepts(smoothed, tally)] == wrong


def _timeline(
    values: np.ndarray, events: list[LabelledEvent], names: tuple[str, ...] = ()
) -> HitMatcher:
    scores = StreamScores(values.reshape(len(values), -1).astype("f4"), np.array([0]))
    return HitMatcher([LabelledClip("a", len(values) * HOP, events)], scores, HOP, 1.0, "y", names)


def test_false_hits_are_classified_and_checked_against_limits():
    values = np.zeros((8 * 1810, 2))
    values[[83, 87, 400], 0], values[163, 0], values[165, 1] = 0.9, 0.8, 0.4
    timeline = _timeline(
        values, [LabelledEvent(10, 15, 0), LabelledEvent(20, 25, 1)], ("on", "off")
    )
    smoothed = SmoothedScores(timeline.scores, 1)
    tally = timeline.match_hits(smoothed, smoothed.find_hits(0.5, 0))
    kinds = [(each.kind, each.seconds) for each in timeline.list_false_accepts(smoothed, tally)]
    assert kinds == [("repeated", 11), ("wrong-class", 20.5), ("spurious", 50.125)]
    (missed,) = timeline.list_missed_events(smoothed, tally)
    assert (missed.name, missed.seconds, missed.score) == ("off", 20, pytest.approx(0.4))
    point = timeline.point_at(0.5, tally)
    assert (point.per_hour, point.delay, point.delay_after_end) == (6, 0.5, -4.5)

    def judged(*limits: str):
        return check_user_limits(timeline.evaluation(tally), parse_event_limits(limits))

    assert not judged("misses=50%", "misses:on=0", "delay=500ms", "false-accepts=6").broken
    assert judged("false_accepts=48/day", "misses:off=10%", "delay=0.4").broken == (
        "the rate of false accepts is 6 per hour, and must be at most 2 per hour",
        "the share of misses of class 'off' is 100%, and must be at most 10%",
        "the median delay is 0.5 s, and must be at most 0.4 s",
    )
    (doubt,) = judged("false-accepts=10/h").doubts
    assert doubt.endswith("6 per hour on 30 min of background, which cannot rule out 15.5 per hour")


@pytest.mark.parametrize("count", [0, 1, 7, 100, 101, 130])
def test_upper_bound_of_a_rate_has_95_percent_confidence(count):
    mean = intervals.rate(count, 2.0).high * 2
    chance = sum(exp(-mean) * mean**k / factorial(k) for k in range(count + 1))
    assert chance == pytest.approx(0.05, abs=1e-4)


def test_detector_tuning_smooths_spikes_and_pauses_after_a_hit():
    """No threshold alone does: the spikes are higher than the events."""
    values = np.zeros(8 * 600)
    begins = np.arange(100, 4000, 200)
    for begin in begins:
        values[begin : begin + 10], values[begin + 100] = 0.7, 1.0
    timeline = _timeline(values, [LabelledEvent(at * HOP, (at + 10) * HOP, 0) for at in begins])
    space = (tuning.candidate_smoothing_lengths(HOP), tuning.candidate_pauses(HOP, HOP))

    def chosen(*limits: str, space=space):
        settings = tuning.choose_detector_settings(timeline, parse_event_limits(limits), [], *space)
        smoothed = SmoothedScores(timeline.scores, settings.smooth)
        hits = smoothed.find_hits(settings.threshold, settings.pause)
        return settings, timeline.point_at(settings.threshold, timeline.match_hits(smoothed, hits))

    settings, point = chosen("false-accepts=0")
    assert (point.misses, point.false_accepts) == (0, 0)
    assert 1 / settings.smooth + 0.2 < settings.threshold < 0.7 - 0.2  # a margin on both sides
    _, quick = chosen("false-accepts=0", "delay=0.25")
    assert (quick.misses, quick.false_accepts) == (0, 0)
    assert quick.delay <= 0.25 < point.delay
    assert chosen("false-accepts=200/h", space=([1], [16]))[1].misses == 0
    assert chosen("false-accepts=100/h", space=([1], [16]))[1].false_accepts == 20


def test_logits_get_thresholds_over_their_range():
    found = tuning.candidate_thresholds(
        StreamScores(np.array([[-7.3], [np.nan], [11.0]], "f4"), np.array([0]))
    )
    assert (found[0], found[1], found[-1]) == (-7.2, -7.0, 11.2)


WORDS = DetectorClasses(4, ("_silence_", "unknown", "Hey Robot", "stop"), (0, 1))
ONE = DetectorClasses(1, (), ())


@pytest.mark.parametrize(
    ("classes", "marked", "folders", "positive", "wanted"),
    [
        (WORDS, [], ["hey_robot", "STOP", "cat", "unknown"], [], [2, 3, None, None]),
        (WORDS, ["2", "0"], [], [], [2, None]),
        (WORDS, ["halt 1", "halt 2", "x"], [], ["Halt *=stop"], [3, 3, None]),
        (ONE, [], ["positives", "negative", "tv"], [], [0, None, None]),
        (WORDS, ["stop", "go"], [], ["stop"], [3, None]),
        (ONE, [], ["1", "0"], [], [0, None]),
        (ONE, [], ["okay_nabu", "_background_noise_"], [], [0, None]),
        (ONE, [], ["kitchen"], [], [None]),
        (ONE, ["alexa"], [], [], [0]),
        (ONE, ["", "cough"], [], [], [0, None]),
        (ONE, ["1", "2", "3"], [], ["*"], [0, 0, 0]),
        (DetectorClasses(1, ("quiet", "bark"), ()), ["bark", "quiet"], [], [], [0, None]),
    ],
)
def test_event_labels_are_mapped_to_classes(classes, marked, folders, positive, wanted):
    found, _ = classes.map_labels_to_classes(marked, folders, positive)
    assert [found[label] for label in (*marked, *folders)] == wanted


@pytest.mark.parametrize(
    ("classes", "labels", "positive", "said"),
    [
        (ONE, ["alexa", "tv"], [], "Say which are events with --positive LABEL,"),
        (ONE, ["1", "2", "3"], [], "Say which are events with --positive LABEL,"),
        (WORDS, ["go", "halt"], [], "--positive LABEL=CLASS"),
        (WORDS, ["go"], ["go=unknown"], "a class that is not ignored"),
        (ONE, ["go"], ["og"], "no label or folder has that name; they are 'go'"),
    ],
)
def test_ambiguous_labels_ask_the_user_to_choose(classes, labels, positive, said):
    with pytest.raises(UsageError, match=said):
        classes.map_labels_to_classes(labels, [], positive)


@pytest.mark.parametrize(
    ("classes", "rows", "wanted"),
    [
        (WORDS, ["stop", "walk", "unknown"], [3, None, None]),
        (WORDS, ["2", "-1", "9", "3"], [2, None, None, 3]),
        (ONE, ["0", "1", "2"], [None, 0, None]),
        (DetectorClasses(2, ("1", "2"), ()), ["0", "1", "2"], [None, 0, 1]),
        (DetectorClasses(2, ("1", "2"), ()), ["0", "1"], [0, 1]),
    ],
)
def test_row_labels_that_name_no_class_are_background(classes, rows, wanted):
    found, _ = classes.map_labels_to_classes([], [], [], ["", *rows])
    assert found == dict(zip(rows, wanted, strict=True))


def test_background_classes_are_known_by_name():
    assert background_classes(4, WORDS.names) == ("_silence_", "unknown")
    assert background_classes(2, ("up", "down")) == background_classes(3, ()) == ()
    assert background_classes(2, ()) == ("0",)


def test_detector_settings_and_limits_are_parsed_or_refused():
    read = Options(detector="threshold=0.8, pause=3,ignore=a, b,ignore=0").checked().detector
    assert read == {"threshold": 0.8, "smooth": 1, "pause": 3, "ignore": ("a, b", "0")}
    assert Options(detector=read).checked().detector == read
    for wrong in ("0.8", "smooth=3", "threshold=nan", "threshold=1,smooth=0", "threshold=1,x=2"):
        with pytest.raises(UsageError, match=r"write threshold=0\.8"):
            Options(detector=wrong).checked()
    with pytest.raises(UsageError, match="limit it with 'tinymlaas detect'"):
        Options(limits="misses=5%").checked()
    for wrong in ("misses=5", "false-accepts=1/week", "false-accepts=1%", "recall=90%", "delay"):
        with pytest.raises(ValueError, match="write"):
            parse_event_limits(wrong)
