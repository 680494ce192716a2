"""Orders notes for display, so that a warning is not lost among routine remarks."""

from __future__ import annotations

from collections.abc import Iterable

from tinymlaas.contract.codes import Code, code_of

# These say that the module or its figures may be wrong or misleading.
_WARNINGS = frozenset(
    warning.code
    for warning in (
        # The module
        Code.WEAK_CHECK,
        Code.SUMS_OVERFLOW,
        Code.DYNAMIC_SUMS_OVERFLOW,
        Code.DIVISION_FAULT,
        Code.UNRUN_WRAPPER,
        Code.OWN_COMPILER_DEFECT,
        Code.ADAPTER_DEFECT,
        Code.BOX_LAYOUT_OPEN,
        Code.COARSE_BOXES,
        Code.NO_BOXES,
        Code.MIXES_ROWS,
        Code.TIME_TAKEN_FOR_BATCH,
        Code.TIME_MARGIN_NARROW,
        Code.TIME_MARGIN_UNKNOWN,
        Code.FIRST_CALL_TOO_SLOW,
        # Its accuracy
        Code.AT_CHANCE,
        Code.OTHER_SCALE,
        Code.LIKELY_LOSS,
        Code.UNPROVEN_DAMAGE,
        Code.DOUBTFUL_LOSS,
        Code.LOSS_NOT_MEASURED,
        Code.INT8_WEIGHTS_HARM,
        Code.TOO_SHORT_FOR_DRIFT,
        Code.ROWS_ARE_NO_RECORDING,
        Code.STATE_NOT_FED_BACK,
        # A training
        Code.MODULE_HOLDS_DATA,
        Code.CLOCK_IS_INPUT,
        Code.LEVEL_TELLS_CLASS,
        Code.CLASS_FROM_ONE_GROUP,
        Code.CLASS_PER_FILE,
        Code.TEST_OVERLAPS_TRAINING,
        Code.NEAR_COPIES_ON_BOTH_SIDES,
        Code.GROUPS_ACROSS_SPLITS,
        Code.WINDOW_NOT_FILLED,
        Code.FEW_RECORDINGS,
        Code.CLASS_NOT_TRAINED,
        Code.CLASS_NOT_TESTED,
        Code.NO_BACKGROUND,
        Code.MANY_FALSE_ALARMS,
        Code.LOOKS_LIKE_TABLE,
        Code.LOOKS_LIKE_VALUES,
        Code.BEYOND_KEPT_RANGE,
        Code.OTHER_MAGNITUDE,
    )
)


def put_warnings_first(notes: Iterable[str]) -> list[str]:
    """Return the warnings among `notes` and then the others, each in their given order."""
    return sorted(notes, key=lambda note: code_of(note) not in _WARNINGS)
