"""Lists reasons to doubt a training's test result, and the one thing to record next.

A doubt is shown beside that result, such as an accuracy, which is its subject. The advice
says what to record next. A group is a person or machine, and a take is one recording.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from tinymlaas.contract.codes import Code, Message
from tinymlaas.contract.module.training_report import SHARED_GROUPS_DOUBT, TrainingReport
from tinymlaas.data.samples import suggest_option

_OTHERS = "other people, machines or days"
# Where paths may have the groups. The others are for sensors' files that the first does not fit.
_GROUP_PATTERN = "{label}/{group}_*"
_OTHER_GROUP_PATTERNS = (
    "{label}/{group}",
    "{label}_{group}_*",
    "{label}-{group}",
    "{label}_{group}",
)
# A doubt and its advice for each note, the gravest first. Both may use the note's fields.
# They go into the module's record, so they may name classes and columns, but no file or group.
_BY_NOTE = {
    Code.TAKES_ALIKE: (
        "may be far too good: most takes of {classes} are so alike that they may be copies",
        "new takes of {classes}, and leave out any copies",
    ),
    Code.CLASS_FROM_ONE_GROUP: (
        "may be far too good: training and test share the one source of {classes}",
        "{classes} again, from " + _OTHERS,
    ),
    Code.LEVEL_TELLS_CLASS: (
        "may not hold on another day: the level of {columns} at both ends gives the class away",
        "all classes on another day, in mixed order",
    ),
    Code.WINDOW_NOT_FILLED: (
        "may be too good: the model can know '{name}' by its short recordings",
        "'{name}' for at least {length:,} readings at a time",
    ),
    Code.GROUPS_ACROSS_SPLITS: (SHARED_GROUPS_DOUBT, "a test with " + _OTHERS),
    Code.NO_BACKGROUND: (
        "false alarms were not tested, since there is no background",
        "a few minutes of all else that the sensor will meet, as the class 'background'",
    ),
    Code.CLASS_NOT_TESTED: ("leaves out {classes}, which could not be tested", "more of {classes}"),
    Code.FEW_RECORDINGS: ("rests on few recordings of {classes}", "more of {classes}"),
}
_OVERLAP_DOUBT = "may be too good: the test split shared readings with files for training"
_GOOD_RECALL = 0.9
_GROUP_GAP = 0.05  # between the figures for known and for new groups


def add_verdict(
    report: TrainingReport,
    notes: Sequence[str],
    test_overlap: str | None = None,
    sensors: Collection[Mapping[str, str]] = (),
) -> TrainingReport:
    """Return `report` with its `doubts` and `record_next`, given the training's `notes`.

    `test_overlap` and the values of `sensors` are those of its `DataSet`.
    """
    fields = {note.code: note.fields for note in notes if isinstance(note, Message)}
    if report.known_groups is not None:  # the test on new groups has shown whether levels hold
        fields.pop(Code.LEVEL_TELLS_CLASS.code, None)
    advice_by_doubt = dict[str, str]()
    if test_overlap:
        advice_by_doubt[_OVERLAP_DOUBT] = "a test with " + _OTHERS
    for code, (doubt, advice) in _BY_NOTE.items():
        if (note_fields := fields.get(code.code)) is not None:
            advice_by_doubt[doubt.format(**note_fields)] = advice.format(**note_fields)
    if report.held_out == "files":
        option = suggest_option(_GROUP_PATTERN, sensors, _OTHER_GROUP_PATTERNS)
        advice_by_doubt[f"may be lower for {_OTHERS}, since none were named"] = (
            f"{_OTHERS}, and name them, as in {option}"
        )
    doubt, advice = next(iter(advice_by_doubt.items()), ("", _advise_by_figures(report)))
    verdict = {"doubt": doubt, "doubts": tuple(advice_by_doubt), "record_next": advice}
    return report.model_copy(update=verdict)


def _advise_by_figures(report: TrainingReport) -> str:
    """Return what to record next if there is no doubt, judging by the test's figures."""
    new_group_score = report.stream.found if report.stream else report.accuracy
    if (
        new_group_score
        and report.known_groups
        and report.known_groups.value > new_group_score.value + _GROUP_GAP
    ):
        return f"{_OTHERS}: the model does better on those that it knows"
    if report.false_alarms is not None:
        return "normal running under other conditions" if report.auc else "some faults, as a test"
    # `weakest` is the lowest recall, and the name of its class.
    if (weakest := report.weakest_class) and weakest[0] < _GOOD_RECALL:
        return f"more of '{weakest[1]}'"
    return "some takes where the device will be used, to test the module on them"
