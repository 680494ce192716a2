"""Infers a data set's axes and sample rate from all its logs, or checks a model's.

A log's "layout" is its headings and the positions of its numeric columns.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from math import log as logarithm

import numpy as np

from tinymlaas.contract.codes import Code
from tinymlaas.contract.errors import UsageError
from tinymlaas.contract.front_ends.sensor import NO_COLUMN
from tinymlaas.contract.quoting import quote_argument
from tinymlaas.contract.results.data_set_summary import ColumnRole, ColumnUse
from tinymlaas.contract.text import join_names
from tinymlaas.data.samples.folders.log_reading import LogFile, peek_table
from tinymlaas.data.samples.formats.array_tables import is_array_file
from tinymlaas.data.samples.numbers import is_whole
from tinymlaas.data.samples.tables import headings
from tinymlaas.data.samples.tables.clocks import is_stamp
from tinymlaas.data.samples.tables.column_patterns import is_stepwise
from tinymlaas.data.samples.tables.column_roles import (
    MIN_ROW_WINDOW,
    ColumnRoles,
    assign_column_roles,
    check_label_words,
    find_reading_columns,
    make_label_doubt,
)
from tinymlaas.data.samples.tables.logs import find_log_rate
from tinymlaas.data.samples.tables.number_notation import is_number
from tinymlaas.data.samples.tables.number_roles import has_spare_columns, take_role_columns
from tinymlaas.data.samples.tables.parsed_table import ColumnSelection, Table
from tinymlaas.data.samples.tables.row_tags import drop_window_tags
from tinymlaas.data.samples.tables.time_columns import find_unusual_times
from tinymlaas.data.samples.tables.time_stamps import UnitGuess
from tinymlaas.data.samples.training_sets.role_rules import (
    COUNTED_TAKES,
    SELDOM_CHANGING,
    RoleRule,
    judge_columns,
)
from tinymlaas.models.arrays import Array

# If all logs together have more values, only the beginning of each is judged.
_MAX_VALUES = 1 << 24
# Parsed logs are kept for the reader up to this many values, which take 256 MiB.
_MAX_KEPT_VALUES = 1 << 25
# A beginning that is judged has at least this many rows.
_MIN_ROWS = 64
# The most axes that are looked for when a row holds a whole window.
_MAX_AXES = 12
# A column with more different numbers is not offered as one of people.
_MAX_PEOPLE = 200
MIN_SENSOR_RATE = 0.02
"""Time stamps that are a minute or more apart may well say when each sample was taken."""


@dataclass(frozen=True)
class Survey:
    """What a look at a data set's logs has found.

    Attributes:
        signal: The columns and the rate to read.
        axes: The names of those columns.
        notes: Explanations of that choice for the user.
        is_sound: Whether the logs declare their values to be 16-bit audio.
        columns: The role of every column.
        has_subjects: Whether a heading names people or machines.
        group_column: The heading or number of the column of groups, if there is one.
        tables: The logs that need not be parsed again, by their names.
    """

    signal: ColumnSelection
    axes: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    is_sound: bool = False
    columns: tuple[ColumnUse, ...] = ()
    has_subjects: bool = False
    group_column: str = ""
    tables: dict[str, Table] = field(default_factory=dict)


def survey_logs(
    open_log: Callable[[int], LogFile],
    classes_of_logs: Sequence[str],
    signal: ColumnSelection,
    *,
    has_samples: bool = False,
    input_columns: Sequence[str] = (),
    model_size: int | None = None,
) -> Survey:
    """Work out which columns and rate to read from some logs, by their commonest layout.

    `classes_of_logs` has the likely class of each.
    `signal` has what the user has specified. With `has_samples` each row is a sample of its own,
    and not a reading. If the logs have all the `input_columns`, these are the inputs.
    For a model that takes `model_size` values, the rules only choose among spare columns.

    Raises:
        UsageError: a column may hold labels or not, or the time stamps may be dates or not.
    """
    parsed = dict[str, Table]()
    logs = _peek_usual_logs(open_log, classes_of_logs, signal, parsed, has_samples=has_samples)
    if model_size and not (logs and has_spare_columns(logs[0].table, model_size, signal)):
        survey = Survey(signal)
    else:
        logs_with_roles = _take_roles(logs, signal)
        survey = _judge_logs(
            logs_with_roles,
            signal,
            input_columns,
            has_samples=has_samples,
            needs_rate=not model_size,
        )
        if logs and not (model_size or signal.group or logs[0].table.has_subjects):
            offer = _offer_group_column([log.table for log in logs_with_roles], survey.columns)
            survey = replace(survey, notes=(*survey.notes, *offer))
    # A log with another layout may look different once the columns are known.
    names = (log.name for log in logs if log.name in parsed)
    tables = {x: parsed[x] for x in names if _is_parsed_alike(parsed[x], signal, survey.signal)}
    return replace(survey, tables=tables)


def _is_parsed_alike(table: Table, requested: ColumnSelection, settled: ColumnSelection) -> bool:
    """Return whether a log that was parsed as `requested` is the same for the `settled` columns."""
    if table.columns:  # they may be a message if the other logs have none
        return settled.label == requested.label and settled.layout is None
    return settled.label == requested.label and (requested.guesses_labels or not table.label_column)


def _judge_logs(
    logs: Sequence[_PeekedLog],
    signal: ColumnSelection,
    kept_columns: Sequence[str],
    *,
    has_samples: bool,
    needs_rate: bool,
) -> Survey:
    """Choose the inputs, the labels and the rate of `logs` with one layout; see `survey_logs`.

    `kept_columns` are its `input_columns`. A table's `words` are its labels. Logs for a model
    are read at its rate or as they are, so `needs_rate` is false for them.
    """
    if not logs:  # reading them says why
        return Survey(replace(signal, width=signal.width or 1))
    first = logs[0].table
    name = logs[0].name
    tables = [log.table for log in logs]
    check_label_words(tables, signal, name)
    roles = find_reading_columns(first)
    untagged = drop_window_tags(first, None, signal)
    window_roles = find_reading_columns(untagged)
    if not (has_samples or signal.columns) and _has_row_windows(untagged, window_roles):
        survey = _survey_row_windows(untagged, window_roles, signal)
        return replace(survey, has_subjects=first.has_subjects, group_column=first.group_column)
    # If another column has the labels, a column y is an input.
    has_words = has_samples and first.words is not None
    if has_words and roles.label is not None and first.columns[roles.label].casefold() == "y":
        roles = replace(roles, data=sorted([*roles.data, roles.label]), label=None)
    # Give each column its role by the rules, choose the inputs, and explain the choice.
    classes = [tables] if signal.label_is_value else _sort_by_class(logs, roles)
    rules = judge_columns(classes, roles, has_samples=has_samples)
    notes = list[str]()
    is_chosen_here = not signal.columns
    inputs, reason = _choose_inputs(first, roles, rules, signal, kept_columns, name)
    if is_chosen_here and not has_samples:
        inputs = _sort_axes(first, inputs)
        signal = _settle_labels(
            logs,
            roles,
            [column for column in roles.data if column not in inputs],
            rules,
            signal,
            notes,
        )
    columns = _list_uses(first, rules, inputs, reason, signal)
    notes += _describe_choice(first, roles, rules, inputs, signal)
    if not (reason or has_samples):
        has_labels = signal.label or first.words is not None or roles.label is not None
        notes += _describe_flags(tables, inputs, has_labels=bool(has_labels))
        notes += _describe_features(first, inputs)
    axes = tuple(map(first.name_column, inputs))
    survey = Survey(signal, axes if first.columns else (), tuple(notes), columns=columns)
    if has_samples:
        if not first.columns and signal.label is None and first.are_labels_settled:
            signal = replace(signal, label=first.label_column)
        return replace(survey, signal=replace(signal, width=None, rate=None, columns=axes))
    # A log also has a rate, and a number of axes.
    rate = _measure_rate(tables, replace(roles, data=inputs), signal, notes, needs_rate=needs_rate)
    survey = replace(
        survey, notes=tuple(notes), has_subjects=first.has_subjects, group_column=first.group_column
    )
    if signal.width not in (None, len(axes)):  # the rules for a model choose among them
        return replace(survey, signal=replace(signal, rate=rate), axes=(), columns=())
    signal = replace(signal, width=len(axes), rate=rate, columns=axes)
    if is_chosen_here and not set(axes) <= set(first.columns):  # numbers fit any table
        read = peek_table(logs[0].reopen().data, signal, gaps=False)
        read = take_role_columns(read or first, len(axes), signal, name)
        signal = replace(signal, layout=(read.columns, read.values.shape[1]))
    return replace(survey, signal=signal, is_sound=first.is_sound)


@dataclass(frozen=True)
class _PeekedLog:
    """A log's parsed `table`, which may be only its beginning, and its likely class `label`."""

    reopen: Callable[[], LogFile]
    name: str
    label: str
    table: Table


def _peek_usual_logs(
    open_log: Callable[[int], LogFile],
    classes: Sequence[str],
    signal: ColumnSelection,
    parsed: dict[str, Table],
    *,
    has_samples: bool,
) -> list[_PeekedLog]:
    """Parse all logs; return those with the commonest layout, the longest first.

    `parsed` receives the whole tables that the reader may use.
    """
    remaining_values = 0 if has_samples else _MAX_KEPT_VALUES
    layouts = defaultdict[object, list[_PeekedLog]](list)
    guessing = replace(signal, guesses_labels=True)
    count = len(classes)
    for number in range(count):
        file = open_log(number)
        if (table := peek_table(file.data, guessing, gaps=has_samples)) is None:
            continue
        rows, width = table.values.shape
        if (
            table.is_plain
            and table.values.size <= remaining_values
            and not is_array_file(file.data)
        ):
            parsed[file.name] = table
            remaining_values -= table.values.size
        if rows > (judged_rows := max(_MAX_VALUES // count // width, _MIN_ROWS)):
            table = table.keep_rows(np.arange(judged_rows))
        layouts[table.columns, table.file_positions].append(
            _PeekedLog(partial(open_log, number), file.name, classes[number], table)
        )
    usual_logs = max(layouts.values(), key=_rank_layout, default=[])
    return sorted(usual_logs, key=lambda log: -len(log.table.values))


def _take_roles(usual_logs: Sequence[_PeekedLog], signal: ColumnSelection) -> list[_PeekedLog]:
    """Return the logs with their labels and groups apart, if they then have the first's columns."""
    bare = replace(signal, guesses_labels=True, width=None)
    logs_with_roles = [
        replace(x, table=take_role_columns(x.table, None, bare, x.name)) for x in usual_logs
    ]
    return [
        log
        for log in logs_with_roles
        if log.table.file_positions == logs_with_roles[0].table.file_positions
    ]


def _rank_layout(logs: Sequence[_PeekedLog]) -> tuple[int, bool, int]:
    """Prefer the layout of most logs. In a tie, unusual headings may be only a message."""
    names = logs[0].table.columns
    is_certain = not names or headings.has_usual_headings(names)
    return len(logs), is_certain, sum(log.table.values.size for log in logs)


def _sort_by_class(logs: Sequence[_PeekedLog], roles: ColumnRoles) -> list[list[Table]]:
    """Group the logs' tables by class: the label of a log's middle row, or else of its file."""
    classes = defaultdict[str, list[Table]](list)
    for log in logs:
        labels = log.table.words if roles.label is None else log.table.values[:, roles.label]
        classes[log.label if labels is None else str(labels[len(labels) // 2])].append(log.table)
    return list(classes.values())


def _choose_inputs(
    table: Table,
    roles: ColumnRoles,
    rules: Sequence[RoleRule],
    signal: ColumnSelection,
    kept_columns: Sequence[str],
    name: str,
) -> tuple[list[int], str]:
    """Return the indices of the inputs, and what has chosen them if the `rules` have not."""
    if signal.columns:
        return assign_column_roles(table, None, signal, name).data, "named in --columns"
    if kept_columns and set(kept_columns) <= set(table.columns):
        return sorted(map(table.columns.index, kept_columns)), "inputs of the module"
    if signal.width == len(roles.data):
        return roles.data, "needed for the number of axes"
    return [column for column, rule in enumerate(rules) if rule.role == "input"], ""


def _sort_axes(table: Table, data: list[int]) -> list[int]:
    """Return the columns `data` with each sensor's axes in the order x, y, z."""
    triples = headings.find_xyz_columns([table.columns[column] for column in data if table.columns])
    moved_columns = {
        position: axis
        for triple in triples
        for position, axis in zip(sorted(triple), triple, strict=True)
    }
    return [data[moved_columns.get(position, position)] for position in range(len(data))]


def _settle_labels(
    logs: Sequence[_PeekedLog],
    roles: ColumnRoles,
    spare: Sequence[int],
    rules: Sequence[RoleRule],
    signal: ColumnSelection,
    notes: list[str],
) -> ColumnSelection:
    """If logs have no headings or labels, take a `spare` column that seldom changes for the labels.

    Raises:
        UsageError: it is unclear whether such a column holds the labels.
    """
    first = logs[0].table
    is_settled = signal.width and first.columns and not signal.guesses_labels  # as for a model
    is_settled = is_settled or signal.label == NO_COLUMN
    if first.words is not None or roles.label is not None or is_settled:
        return signal
    label_candidates = [
        candidate for candidate in spare if rules[candidate] in (SELDOM_CHANGING, COUNTED_TAKES)
    ]
    label_candidates = [
        candidate
        for candidate in label_candidates
        if rules[candidate] is SELDOM_CHANGING or is_stepwise(first.values[:, candidate])
    ]
    # Where paths give the classes, a flag that changes in a few logs is no rival to them.
    max_changing_logs = 0 if signal.guesses_labels else len(logs) // 4
    changing = [
        candidate
        for candidate in label_candidates
        if sum(np.ptp(x.table.values[:, candidate]) > 0 for x in logs) > max_changing_logs
    ]
    if not changing:
        return signal
    column = first.name_column(changing[-1])
    if first.columns or changing[1:] or not signal.guesses_labels:
        raise make_label_doubt(logs[0].name, column)
    notes.append(f"column {column} has the labels")
    return replace(signal, label=column)


def _list_uses(
    table: Table,
    rules: Sequence[RoleRule],
    data: Sequence[int],
    chosen_by: str,
    signal: ColumnSelection,
) -> tuple[ColumnUse, ...]:
    """Return the role of each column: the inputs in their order, and then the others.

    `data` are the inputs, and `chosen_by` says what chose them, or is "" if the `rules` did.
    """
    uses: dict[str, tuple[ColumnRole, str]] = {}
    has_numeric_labels = not table.are_labels_settled and any(x.role == "label" for x in rules)
    has_named_label = any(table.name_column(x) == signal.label for x in range(len(rules)))
    for column in data:
        uses[table.name_column(column)] = (
            "input",
            f"are {chosen_by}" if chosen_by else rules[column].reason,
        )
    if table.label_column and not (table.columns or signal.guesses_labels or signal.label):
        uses[table.label_column] = ("unused", "hold text")
    elif table.label_column and has_numeric_labels:
        uses[table.label_column] = ("unused", "hold other labels")
    elif (label := table.label_column or (has_named_label and signal.label)) and label != NO_COLUMN:
        uses[label] = ("label", "hold what is to be predicted")
    if headings.is_take(table.group_column):
        uses[table.group_column] = ("take", "number the takes")
    elif table.group_column:
        uses[table.group_column] = ("group", "tell people, machines or sessions apart")
    if table.clock is not None:
        uses[table.clock.heading] = ("time", "hold time stamps")
    for column, rule in enumerate(rules):
        if rule.role == "input":
            uses.setdefault(table.name_column(column), ("unused", f"are not {chosen_by}"))
        elif rule.role == "label" and table.are_labels_settled:
            uses.setdefault(table.name_column(column), ("unused", "hold other labels"))
        else:
            uses.setdefault(table.name_column(column), (rule.role, rule.reason))
    for name in table.text_columns:
        uses.setdefault(
            name, ("take", "name the takes") if headings.is_take(name) else ("unused", "hold text")
        )
    text_columns = _list_text_columns(table)
    return tuple(
        ColumnUse(
            name=name, role=role, reason=f"columns that {reason}", has_text=name in text_columns
        )
        for name, (role, reason) in uses.items()
    )


def _list_text_columns(table: Table) -> set[str]:
    """Return the columns that hold no plain numbers, whatever their role."""
    names = {*table.text_columns, *([table.clock.heading] if table.clock else ())}
    for name, cells in ((table.label_column, table.words), (table.group_column, table.groups)):
        if cells is not None and not any(is_number(str(cell)) for cell in cells[:1]):
            names.add(name)
    return names


def _describe_choice(
    table: Table,
    roles: ColumnRoles,
    rules: Sequence[RoleRule],
    data: Sequence[int],
    signal: ColumnSelection,
) -> list[str]:
    """Return notes on the columns that the rules have left out, or that are used against them."""
    left_out = defaultdict[tuple[str, str], list[str]](list)
    for column in () if signal.columns else sorted(set(roles.data).difference(data)):
        if rules[column].role != "input" and table.name_column(column) != signal.label:
            # A column that is headed as a take's number is certainly no measurement.
            is_certain = rules[column].role == "take" and not rules[column].may_be_sensor
            advice = "" if is_certain else "; if they are measurements, name them in --columns"
            left_out[rules[column].reason, advice].append(table.name_column(column)[:40])
    notes = [
        f"left out columns that {reason}: {join_names(names)}{advice}"
        for (reason, advice), names in left_out.items()
    ]
    if clocks := [
        table.name_column(position)[:40]
        for position in data
        if rules[position].role in ("time", "take")
    ]:
        notes.append(Code.CLOCK_IS_INPUT(columns=join_names(clocks)))
    return notes


def _offer_group_column(tables: Sequence[Table], uses: Sequence[ColumnUse]) -> list[str]:
    """Return a note on the columns that are left out, and whose cells could name people."""
    first = tables[0]
    spare = {
        use.name
        for use in uses
        if use.role == "unused"
        or (use.role == "take" and (use.name.casefold() == "id" or not headings.is_take(use.name)))
        # A table's column such as nurse_id was taken to number the rows.
        or (use.role == "time" and use.name.casefold().endswith("id"))
    }
    names = [
        name
        for column in range(first.values.shape[1])
        if (name := first.name_column(column)) in spare
        and not headings.mentions_time(name)
        and _could_number_people(np.concatenate([table.values[:, column] for table in tables]))
    ]
    cells = defaultdict[str, set[str]](set)
    for table in tables:
        for name, cell in table.text_samples:
            if cell and not is_stamp(cell):
                cells[name].add(cell)
    names += [name for name, texts in cells.items() if name in spare and len(texts) > 1]
    if not names:
        return []
    options = " or ".join(f"--group-column {quote_argument(name[:40])}" for name in names[:3])
    return [f"if a column that was left out names people or machines, give {options}"]


def _could_number_people(values: Array) -> bool:
    """Return whether a column has several whole numbers, each of them in many rows."""
    return is_whole(values) and 1 < len(np.unique(values)) <= min(_MAX_PEOPLE, len(values) // 4)


def _describe_flags(
    tables: Sequence[Table], inputs: Sequence[int], *, has_labels: bool
) -> list[str]:
    """Return a note on inputs of only 0 and 1 among others: a person may have marked a class so."""
    flags = [
        column
        for column in inputs
        if all(np.isin(x.values[:, column], (0, 1)).all() for x in tables)
    ]
    if len(flags) in (0, len(inputs)):
        return []
    names = [tables[0].name_column(column) for column in flags]
    advice = (
        "if they mark classes, a device will not have them, so name only the sensors in --columns"
    )
    if not has_labels and len(flags) == 1:
        advice = f"if it has the classes, give --label-column {quote_argument(names[0])}"
    elif not has_labels and tables[0].columns:
        advice = f"if each marks a class, head them as in {f'label:{names[0][:40]}'!r}"
    return [f"these inputs hold only 0 and 1: {join_names([x[:40] for x in names])}; {advice}"]


def _describe_features(table: Table, inputs: Sequence[int]) -> list[str]:
    """Return a note if most inputs are headed as features are, which suggests samples."""
    names = [x for x in map(table.name_column, inputs) if headings.names_window_statistic(x)]
    if 2 * len(names) <= len(inputs):
        return []
    return [
        f"the rows were read as a signal, but columns such as {names[0][:40]} suggest features. If "
        "each row is a sample of its own, give --table"
    ]


def _has_row_windows(table: Table, roles: ColumnRoles) -> bool:
    """Return whether each row is a whole window of readings, and not a single one."""
    if not table.columns:
        return len(roles.data) >= MIN_ROW_WINDOW
    axes = headings.find_window_axes([table.columns[column] for column in roles.data])
    return bool(axes) and len(axes[0]) >= MIN_ROW_WINDOW and not roles.times and not table.clock


def _survey_row_windows(table: Table, roles: ColumnRoles, signal: ColumnSelection) -> Survey:
    """Find the axes of rows that are windows: from the user, the headings or else the values."""
    names = [table.columns[column] for column in roles.data] if table.columns else []
    count = signal.width or len(headings.find_window_axes(names))
    if is_guessed := count < 2 and not signal.width:
        count = _count_interleaved_axes(table.values[:, roles.data])
    axes = "1 axis" if count == 1 else f"{count} axes"
    note = f"each row is a window of {len(roles.data) // count:,} readings of {axes}"
    note += "; if a reading has another number of values, give --axes" if is_guessed else ""
    return Survey(replace(signal, width=count), (), (note,))


def _count_interleaved_axes(windows: Array) -> int:
    """Guess how many axes are interleaved in each row: 3 for x, y, z, x, y, z and so on.

    Values of the same axis are similar. So the result is the smallest stride at which the mean
    difference between values is near its minimum.
    """
    rows = np.nan_to_num(windows[:200].astype(np.float64), posinf=0, neginf=0)
    width = windows.shape[1]
    counts = [count for count in range(1, _MAX_AXES + 1) if not width % count and width > 4 * count]
    steps = {stride: np.abs(rows[:, stride:] - rows[:, :-stride]).mean() for stride in counts}
    least = min(steps.values())
    return next((count for count in counts if steps[count] <= 1.5 * least), 1)


def _measure_rate(
    tables: Sequence[Table],
    roles: ColumnRoles,
    signal: ColumnSelection,
    notes: list[str],
    *,
    needs_rate: bool,
) -> float | None:
    """Return the sample rate in hertz: the user's, or the median by the `tables`' time stamps.

    Returns None if neither is known. If the time's unit was guessed, `notes` gets a remark.

    Raises:
        UsageError: the caller `needs_rate`, and no log shows whether the stamps are dates.
    """
    if not roles.times:
        votes = Counter(
            column
            for table in tables
            for column in find_unusual_times(table, (*roles.data, roles.label))
        )
        roles = replace(roles, times=[column for column, _ in votes.most_common(1)])
    measured = [*filter(None, (find_log_rate(table, roles) for table in tables))]
    if signal.rate or not measured:
        return signal.rate
    # A log whose unit is certain settles that of the others.
    if certain := [rate for rate, guess in measured if not (guess and guess.uptime_unit)]:
        measured = [_choose_unit(*pair, float(np.median(certain))) for pair in measured]
    rate, guess = sorted(measured, key=lambda pair: pair[0])[len(measured) // 2]
    if guess and guess.uptime_unit and needs_rate:
        raise _refuse_unit(rate, guess)
    if guess:
        notes.append(
            f"'{guess.heading[:40]}' was taken to be in {guess.unit}; if it is not, give --rate"
        )
    # Round to three significant digits; audio needs five, as in 22,050 Hz.
    return float(f"{rate:.5g}" if tables[0].is_sound else f"{rate:.3g}")


def _to_uptime_rate(date_rate: float, guess: UnitGuess) -> float:
    seconds_in = headings.SECONDS_IN
    return date_rate * seconds_in[guess.unit] / seconds_in[guess.uptime_unit or guess.unit]


def _choose_unit(
    rate: float, guess: UnitGuess | None, usual_rate: float
) -> tuple[float, UnitGuess | None]:
    """Return a log's `rate` and `guess` as dates or as an uptime, whichever suits `usual_rate`."""
    if guess is None or guess.uptime_unit is None:
        return rate, guess
    choices = ((rate, guess.unit), (_to_uptime_rate(rate, guess), guess.uptime_unit))
    rate, unit = min(choices, key=lambda choice: abs(logarithm(choice[0] / usual_rate)))
    return rate, UnitGuess(guess.heading, unit)


def _refuse_unit(date_rate: float, guess: UnitGuess) -> UsageError:
    may_be_table = date_rate < MIN_SENSOR_RATE
    return UsageError(
        Code.DATES_OR_UPTIME(
            column=f"'{guess.heading[:40]}'",
            date_unit=guess.unit,
            uptime_unit=str(guess.uptime_unit),
            date_rate=float(f"{date_rate:.3g}"),
            uptime_rate=float(f"{_to_uptime_rate(date_rate, guess):.3g}"),
            advice=". If each row is a sample of its own, give --table" if may_be_table else "",
        )
    )
