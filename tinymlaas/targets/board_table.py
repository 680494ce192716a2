"""Looks up real boards by name in `board_table.tsv`, and gives them the profile of their chip.

A *profile* describes a board's processor and memory to the compilers. A *part* is a chip that
`families` recognises by its part number.
"""

from __future__ import annotations

import functools
import re
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from tinymlaas.contract.device import MemoryKind
from tinymlaas.targets import boot_loaders, derived_profiles, families, overrides
from tinymlaas.targets.board_names import USUAL_BOARD_IDS, normalise, split_words
from tinymlaas.targets.derived_profiles import Derived
from tinymlaas.targets.overrides import Overrides

TABLE = Path(__file__).with_suffix(".tsv")
_COLUMNS = 8
# Words in a board's name that select the second core of a dual-core chip.
_SECOND_CORES = frozenset(("cpunet", "cm4", "m4"))
_MIN_CHIP_PREFIX_CHARS = 6
_ZEPHYR_TARGET = re.compile(r"(\w+?)[/_]([a-z][a-z0-9]{5,})(?:[/_]cpuapp)?")


@dataclass(frozen=True)
class ListedBoard:
    """A board of the table. `stated` has its clock and sizes, where known."""

    id: str
    name: str
    vendor: str
    chip: str
    stated: Overrides

    @property
    def part(self) -> families.Part | None:
        """The board's chip; None if no family has it."""
        return families.find_supported(self.chip)

    @property
    def line(self) -> str:
        """The product line of the board's chip, for comparing boards."""
        return part.line if (part := self.part) else normalise(self.chip)

    def list_spellings(self) -> Iterator[str]:
        """Yield the board's name with and without its vendor, and the text in parentheses."""
        for name in (self.name, re.sub(r"\([^()]*\)", "", self.name)):
            bare = re.sub(f"(?i)^{re.escape(self.vendor)} ", "", name)
            yield from (name, bare, f"{self.vendor} {bare}")


@functools.cache
def load_boards() -> tuple[ListedBoard, ...]:
    """Return all boards of the table."""
    boards = []
    for line in TABLE.read_text(encoding="utf-8").splitlines():
        if not line.startswith("#"):
            # Tabs are added because a row may leave out its last cells.
            _, *cells = (line + "\t" * _COLUMNS).split("\t")[:_COLUMNS]
            board_id, name, vendor, chip, mhz, flash, ram = cells
            numbers = (round(float(mhz or 0) * 1e6), int(flash or 0), int(ram or 0))
            clock_and_sizes = Overrides(*(number or None for number in numbers))
            boards.append(ListedBoard(board_id, name, vendor, chip, clock_and_sizes))
    return tuple(boards)


@functools.cache
def _index() -> tuple[dict[str, list[ListedBoard]], ...]:
    """Return the boards by name or ID, by another spelling, and by the first words of one."""
    exact, loose, by_prefix = (defaultdict[str, list[ListedBoard]](list) for _ in range(3))
    for board in load_boards():
        spellings = {tuple(map(normalise, re.split(r"[ ._/-]", s))) for s in board.list_spellings()}
        for index, keys in (
            (exact, {normalise(board.name), normalise(board.id)}),
            (loose, {"".join(words) for words in spellings}),
            (by_prefix, {"".join(words[:n]) for words in spellings for n in range(1, len(words))}),
        ):
            for key in keys:
                index[key].append(board)
    return dict(exact), dict(loose), dict(by_prefix)


def find_boards(text: str) -> list[ListedBoard]:
    """Return the boards that are called `text`. A part number names a chip, and so none of them."""
    query = normalise(text)
    (exact, loose, _) = _index()
    meant_id = USUAL_BOARD_IDS.get(query) or USUAL_BOARD_IDS.get("".join(split_words(text)))
    boards = exact.get(normalise(meant_id or query)) or loose.get(query, [])
    # Some boards are named after their chip. Atmel's chips may be written without "at".
    if len(text.split()) == 1 and families.find_supported(text):
        chips = (normalise(board.chip).removeprefix("at") for board in boards)
        if any(chip.startswith(query.removeprefix("at")) for chip in chips):
            return []
    return boards


def find_chip_in_name(text: str) -> tuple[str, families.Part, list[str]] | None:
    """Return the part number among the words of `text`, its chip, and the other words.

    None if there is not exactly one, if `text` is a build system's ID, or names a second core.
    """
    words = split_words(re.sub("(?i)(esp32|stm32)[ _-](?=[a-z][0-9])", r"\1", text))
    chips = {word: part for word in words if (part := families.find_supported(word))}
    is_id = "/" in text or not re.search("[ -]", text)
    if len(chips) != 1 or is_id or _SECOND_CORES.intersection(words):
        return None
    number, part = chips.popitem()
    return number, part, [word for word in words if word != number]


def find_boards_with_chip(part: families.Part, words: Sequence[str] = ()) -> list[ListedBoard]:
    """Return the boards with a chip of the line of `part`, whose names have all the `words`."""
    boards = []
    for board in load_boards():
        if part.line in normalise(board.chip) and board.line == part.line:
            names = " ".join(split_words(f"{board.id} {board.name} {board.vendor}"))
            # Multiplying by a bool adds the board only if the condition holds.
            boards += [board] * all(word in names for word in words)
    return boards


def parse_zephyr_target(text: str) -> str | None:
    """Return the board's ID in ``nrf5340dk/nrf5340/cpuapp``; None if it has not that chip."""
    if (target := _ZEPHYR_TARGET.fullmatch(text.lower())) is None:
        return None
    chips = [normalise(board.chip) for board in find_boards(target[1])]
    return target[1] if chips and all(chip.startswith(target[2]) for chip in chips) else None


def find_boards_beginning(text: str) -> list[ListedBoard]:
    """Return the boards whose name has more words after those of `text`."""
    _, _, by_prefix = _index()
    return by_prefix.get(normalise(text), [])


def find_boards_by_chip_prefix(text: str) -> list[ListedBoard]:
    """Return the boards with a supported chip whose number begins with `text`."""
    prefix = normalise(text)
    if len(prefix) < _MIN_CHIP_PREFIX_CHARS:
        return []
    return [
        board for board in load_boards() if normalise(board.chip).startswith(prefix) and board.part
    ]


def derive_profile(boards: Sequence[ListedBoard], part: families.Part) -> Derived:
    """Return the profile of the chip `part`, with the least that any of the `boards` has.

    The lists add up all RAM regions, so a size only ever makes the chip's memory smaller.
    """
    board = next(candidate for candidate in boards if candidate.part == part)
    derivation = derived_profiles.profile_from_part(board.chip, part)
    for listed_board in boards:
        derivation = boot_loaders.leave_out(
            derivation, boot_loaders.load_boot_loaders().get(listed_board.id)
        )
    chip = derivation.profile
    assumed = dict(derivation.assumed)
    clock, flash, ram = (
        min(filter(None, values), default=None)
        for values in zip(*(vars(candidate.stated).values() for candidate in boards), strict=True)
    )
    max_flash = chip.memory[0].length
    if part.flash_assumed:  # it is on the board, and not in the chip
        max_flash = part.family.usable_flash_bytes(flash or max_flash)
    elif flash and flash < max_flash:
        assumed.pop("part", None)  # which may say that there is no boot loader
    largest_ram = max(region.length for region in chip.memory if region.kind is MemoryKind.RAM)
    board_overrides = Overrides(
        clock, flash and min(flash, max_flash), ram if ram and ram < largest_ram else None
    )
    names = {"name": derived_profiles.to_board_name(board.id), "title": board.name}
    profile = overrides.apply(chip, board_overrides)[0].model_copy(update=names)
    assumed = {
        key: text for key, text in assumed.items() if key not in board_overrides.given_fields()
    }
    return Derived(profile, assumed, f"{board.name} ({board.chip})")
