"""What goes wrong while people record and tidy up. Each mishap also updates the expected result."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

import numpy as np

from tests.fuzz.data_sets import clocks, layouts, oddities, sensors
from tests.fuzz.data_sets.layouts import Case, Line
from tests.fuzz.data_sets.takes import draw_session

# In the form in which an ESP32's ROM, and then ESP-IDF's coloured log, print them.
BOOT_TEXT = (
    "ets Jun  8 2016 00:22:57",
    "",
    "rst:0x1 (POWERON_RESET),boot:0x13 (SPI_FAST_FLASH_BOOT)",
    "configsip: 0, SPIWP:0xee",
    "clk_drv:0x00,q_drv:0x00,d_drv:0x00,cs0_drv:0x00,hd_drv:0x00,wp_drv:0x00",
    "mode:DIO, clock div:1",
    "load:0x3fff0018,len:4",
    "entry 0x400806b4",
)
WARNING = ("Warning", "low battery", "hold still", "retry", "check wires", "sorry", "again", "bye")
IDF_LINE = "\x1b[0;32mI ({}) boot: Loaded app from partition\x1b[0m"


def abort_take(case: Case, name: str, random: Random) -> bool:
    if case.layout.file_per != "take":
        return False
    (take,) = layouts.sort_into_files(case)[name]
    take.readings = take.readings[: random.choice((1, 3, 9))]
    case.lost_files += len(take.readings) < 4
    case.files[name] = layouts.render(case, [take])
    return True


def leave_empty(case: Case, name: str, random: Random) -> bool:
    if case.layout.file_per != "take":
        return False
    case.session.takes.remove(layouts.sort_into_files(case)[name][0])
    only_header = (
        layouts.encode_wav(b"") if case.layout.style == "wav" else layouts.render(case, [])
    )
    case.files[name] = random.choice((b"", only_header))
    case.lost_files += 1
    case.named.append(name)
    return True


def _add_copy(case: Case, name: str, content: list[Line] | bytes) -> None:
    case.files[name] = content
    case.copies.add(name)


def keep_trimmed_copies(case: Case, name: str, random: Random) -> bool:
    trim = random.choice((0, 2, 7))
    for original, takes in layouts.sort_into_files(case).items():
        # Nobody can tell the copy of a resting sensor, or of a few readings, from another take.
        if all(x.label != "idle" and len(x.readings) > 30 for x in takes):
            _add_copy(case, original.replace(".", ".trimmed."), layouts.render(case, takes, trim))
    return bool(case.copies)


def combine_files(case: Case, name: str, random: Random) -> bool:
    takes = [each for each in case.session.takes if each.label != "idle"]
    if case.layout.file_per != "class" or takes[0].person or takes != case.session.takes:
        return False
    if random.random() < 0.5:
        random.shuffle(takes)
    _add_copy(case, "all.csv", layouts.render(case, takes))
    return True


def _get_lines(case: Case, name: str) -> list[Line]:
    """Return a log's lines; none if it has a single column, where damage looks like a reading."""
    content = case.files[name]
    return content if isinstance(content, list) and len(case.layout.columns) > 1 else []


def _lose(case: Case, name: str, *lines: Line) -> None:
    for line in lines:
        assert line.take is not None
        line.take.lost.add(line.index)
    case.named.append(name)


def damage_line(case: Case, name: str, random: Random) -> bool:
    if not (lines := _get_lines(case, name)):
        return False
    at = random.choice([x for x in range(len(lines) - 1) if lines[x].take and lines[x + 1].take])
    line = lines[at]
    separator = case.layout.separator
    cells = line.text.split(separator)
    axis = list(case.layout.columns).index(case.session.axes[-1])
    how = random.choice(("merged", "no start", "no end", "no separator", "nan", "ovf", "\0\x02"))
    case.mishaps.append(f"{how!r} at line {at + 1}")
    if how != "no separator" or case.layout.style != "plotter":  # names keep the values apart
        _lose(case, name, line)
    if how == "merged":
        _lose(case, name, lines[at + 1])
        line.text += lines.pop(at + 1).text
    elif how == "no start":
        line.text = separator.join(cells[random.randrange(1, len(cells)) :])
    elif how == "no end":
        line.text = separator.join(cells[: random.randrange(1, len(cells))])
    elif how == "no separator":
        line.text = line.text.replace(separator, "", 1)
    else:
        line.text = separator.join([*cells[:axis], how, *cells[axis + 1 :]])
    return True


def print_boot_text(case: Case, name: str, random: Random) -> bool:
    if not (lines := _get_lines(case, name)):
        return False
    later = [IDF_LINE.format(at) for at in range(random.choice((0, 0, 70)))]
    lines[:0] = map(Line, [*BOOT_TEXT, *later, "MPU6050 Found!"])
    return True


def print_message(case: Case, name: str, random: Random) -> bool:
    """Print a line of text with as many parts as a reading has, before a take or within it."""
    if not (lines := _get_lines(case, name)):
        return False
    parts = random.choice((WARNING, BOOT_TEXT[4].split(",")))[: len(case.layout.columns)]
    first = next(at for at, line in enumerate(lines) if line.take)
    is_on_top = random.random() < 0.5 and case.layout.style != "headings"
    at = 0 if is_on_top else first + random.randint(1, 40)
    lines.insert(at, Line(case.layout.separator.join(parts)))
    case.named.append(name)
    return True


def reset_board(case: Case, name: str, random: Random) -> bool:
    lines = _get_lines(case, name)
    starts = [at for at, line in enumerate(lines) if line.take and not line.index][1:]
    if not starts:
        return False
    at = random.choice(starts)
    lines[at:at] = [*map(Line, BOOT_TEXT), *lines[: case.layout.style == "headings"]]
    case.named.append(name)
    return True


def garble_file(case: Case, name: str, random: Random) -> bool:
    """Spoil every third line, as a loose wire does."""
    if not (lines := _get_lines(case, name)) or random.random() < 0.5:
        return False
    for line in [each for each in lines if each.take][5::3]:
        line.text += line.text
    takes = layouts.sort_into_files(case)[name]
    case.session.takes = [each for each in case.session.takes if each not in takes]
    case.lost_files += 1
    case.named.append(name)
    if takes[0].label not in {each.label for each in case.session.takes}:
        case.cause = f"{name}: line "
    return True


def forget_class(case: Case, random: Random) -> bool:
    """Make the folder of a class, and record nothing that can be read."""
    if case.layout.file_per != "take" or "label" in case.layout.columns:
        return False
    person = case.session.takes[0].person
    other_format = "1.mp3" if case.layout.style == "wav" else "1.xlsx"
    name = random.choice((".gitkeep", other_format))
    case.files[f"{person and f'{person}/'}jog/{name}"] = b""
    case.lost_files += name == other_format
    case.stop = ("class-without-files", "--leave-out-classes")
    return True


def copy_as_test(case: Case, random: Random) -> bool:
    """Give the same recordings for training and for the test."""
    # Nobody can tell the copy of a resting sensor from another take.
    if any(take.label == "idle" for take in case.session.takes):
        return False
    files = case.files.items()
    case.files = {f"{split}/{name}": x for split in ("training", "testing") for name, x in files}
    case.copies = {name for name in case.files if name.startswith("training")}
    case.stop = ("test-overlaps-training", "--ignore-split")
    return True


def record_more_channels(case: Case, random: Random) -> bool:
    if case.layout.style != "wav":
        return False
    channels = random.randint(3, 6)
    for name, (take,) in layouts.sort_into_files(case).items():
        samples = take.readings.repeat(channels, axis=1).astype("<i2")
        case.files[name] = layouts.encode_wav(samples.tobytes(), channels)
    case.stop = ("many-channels", "--average-channels")
    return True


def record_unrelated_rows(case: Case, random: Random) -> bool:
    """Draw each row by itself, as in a table of samples, and keep no time."""
    axes = case.session.axes
    other_columns = case.layout.columns.keys() - {*axes, "label", "person", "take"}
    if other_columns or len(case.files) > 3 or len(axes) < 2:
        return False
    numbers = np.random.default_rng(random.getrandbits(32))
    centres = {take.label: numbers.normal(0, 300, len(axes)) for take in case.session.takes}
    for take in case.session.takes:
        counts = numbers.normal(centres[take.label], 100, take.readings.shape)
        take.readings = np.rint(counts) / 10**case.session.decimals + 0.0
    case.files = {x: layouts.render(case, own) for x, own in layouts.sort_into_files(case).items()}
    case.stop = ("looks-like-table", "--rate")
    return True


STOPPING = (forget_class, copy_as_test, record_more_channels)
Mishap = Callable[[Case, str, Random], bool]
OF_ONE_FILE: tuple[Mishap, ...] = (
    abort_take,
    leave_empty,
    damage_line,
    print_boot_text,
    print_message,
    reset_board,
    garble_file,
)
COPYING: tuple[Mishap, ...] = (keep_trimmed_copies, combine_files)


def draw_case(seed: int, *, is_noise: bool = False) -> Case:
    random = Random(seed)
    session = draw_session(random, is_noise=is_noise)
    case = Case(session, layouts.draw_layout(random, session))
    if seed % 3:
        oddities.rename_people(case, Random(f"people {seed}").choice(layouts.PEOPLE))
    if seed % 8 == 5 and sensors.split_into_sensors(
        case, Random(f"sensors {seed}"), Random(f"clocks {seed}")
    ):
        return case
    if seed % 16 == 6 and clocks.run_for_weeks(case, Random(f"clocks {seed}")):
        case.files = {
            x: layouts.render(case, own) for x, own in layouts.sort_into_files(case).items()
        }
        return case
    if seed % 2:
        oddities.add_oddity(case, Random(f"oddity {seed}"))
    case.files = {x: layouts.render(case, own) for x, own in layouts.sort_into_files(case).items()}
    if case.layout.oddity:
        oddities.add_label_files(case, random)
        if case.layout.oddity in layouts.PRINTED:
            random.choice((print_boot_text, reset_board))(case, min(case.files), random)
        return case
    if seed % 4 == 0 and record_unrelated_rows(case, Random(f"rows {seed}")):
        case.mishaps.append(record_unrelated_rows.__name__)
        return case
    for mistake in random.sample(STOPPING, len(STOPPING)) if seed % 10 == 8 else ():
        if mistake(case, random):
            case.mishaps.append(mistake.__name__)
            return case
    mishaps = random.sample(OF_ONE_FILE, random.randint(1, 3))
    if random.random() < (0.6 if is_noise else 0.3):  # a sound copy would replace a damaged file
        mishaps = [x for x in mishaps if x in (abort_take, leave_empty, print_boot_text)]
        mishaps += random.sample(COPYING, random.randint(1, 2))
    untouched = random.sample(sorted(case.files), len(case.files))
    for mishap in mishaps:
        name = untouched.pop() if untouched and mishap in OF_ONE_FILE else ""
        if (name or mishap in COPYING) and mishap(case, name, random):
            case.mishaps.append(f"{mishap.__name__} {name}")
    return case
