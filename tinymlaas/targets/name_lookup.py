"""Finds the board or chip that a name means.

A name can lead to a profile in three ways:

- A *shipped* board has a TOML file in `profiles/`. The user's own files work alike.
- A *listed* board is a row of `board_table`, which names its chip but is no profile.
- A *part* is a chip that `families` knows by its part number. Its *line* is that number without
  the codes for size and package. `part.others` has the other flash sizes that an incomplete number
  may mean.

For the last two, a profile is *derived*: generated, with a list of what had to be assumed.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Iterable
from dataclasses import replace
from typing import NoReturn

from tinymlaas.contract.device import DeviceProfile, FlashGeometry
from tinymlaas.contract.errors import UnknownBoard
from tinymlaas.targets import (
    board_names,
    board_table,
    derived_profiles,
    families,
)
from tinymlaas.targets.board_names import normalise
from tinymlaas.targets.board_table import ListedBoard
from tinymlaas.targets.derived_profiles import Derived
from tinymlaas.targets.known_boards import (
    Board,
    UserBoards,
    all_boards,
    get_known_board,
    load_shipped_profile,
    load_user_boards,
    shipped_names,
)
from tinymlaas.targets.overrides import Overrides

_MAX_SHOWN_CANDIDATES = 8  # in the message for an ambiguous name


_MIN_MCU_NAME_CHARS = 4  # a shorter name of an MCU is never matched as another's prefix


_MIN_SIMILARITY = 0.8  # a suggested name must look like a typing error, not another product


# What may follow the name of an Espressif chip in the name of a module or a variant of that chip.
_ESP_PACKAGE = re.compile("wroom|wrover|mini1|pico1|[0-9]|[fnhr]+[0-9]")


def resolve_board_name(text: str, user_overrides: Overrides) -> Board | Derived:
    """Resolve `text` as it is, or else as a Zephyr target, or else by its words alone."""
    try:
        return _resolve_whole_name(text, user_overrides)
    except UnknownBoard:
        if board_id := board_table.parse_zephyr_target(text):
            return _resolve_whole_name(board_id, user_overrides)
        bare = " ".join(board_names.split_words(text))
        if board_table.find_boards(bare) or _shipped_name_of(bare):
            return _resolve_whole_name(bare, user_overrides)
        raise


def _resolve_whole_name(text: str, user_overrides: Overrides) -> Board | Derived:
    """Return the board that all of `text` names.

    An exact name comes first, the user's own before a shipped one. Next is a board that `text`
    resembles, unless it is rather the name of a board in `board_table` or of another chip. Last
    come that table, part numbers and cores.
    """
    user_boards = load_user_boards()
    if text in user_boards.boards:
        return user_boards.boards[text]
    if text in user_boards.broken:
        raise user_boards.broken[text]
    if text in shipped_names():
        return get_known_board(text, user_boards)
    try:
        board = _resolve_inexact(text, user_boards)
    except UnknownBoard:
        if fallback_board := _resolve_listed(text, user_boards, None) or _resolve_chip(
            text, user_boards, user_overrides
        ):
            return fallback_board
        raise
    if board.shipped and not _is_called(board.profile, text):
        if listed_board := _resolve_listed(text, user_boards, board):
            return listed_board
        if not _is_safe_guess(text, board.profile):
            return _resolve_chip(text, user_boards, user_overrides) or _refuse_name(
                text, user_boards
            )
    remarks = (*board.remarks, *families.describe_smaller_parts(text, board.profile.mcu))
    return _derive_if_other_chip(text, board) or replace(board, remarks=remarks)


def _resolve_chip(
    text: str, user_boards: UserBoards, user_overrides: Overrides
) -> Board | Derived | None:
    """Return the profile for a part number or a core, or for a board's name with its chip in it.

    Where the part number leaves the size open, the listed board with the other words decides.

    Raises:
        UnknownBoard: the chip is not supported, or nothing decides its size.
    """
    chip_in_name = board_table.find_chip_in_name(text)
    # Its last item has the words beside the part number.
    if chip_in_name is None or not chip_in_name[2]:
        return _derive_chip_profile(text, user_overrides)
    number, part, words = chip_in_name
    is_size_open = bool(part.others) or part.flash_assumed
    matching_boards = board_table.find_boards_with_chip(part, words) if is_size_open else []
    sizes = {
        board.part.flash_kib for board in matching_boards if board.part and not board.part.others
    }
    if part.others and len(sizes) == 1:
        return _choose_listed(text, matching_boards, user_boards, None)
    if derivation := _derive_chip_profile(text, user_overrides):
        return derivation
    if not is_size_open or user_overrides.flash:
        return replace(derived_profiles.profile_from_part(number, part), taken_as=number.upper())
    if len({normalise(board.name) for board in matching_boards}) == 1:
        return _choose_listed(text, matching_boards, user_boards, None)
    choices = matching_boards or board_table.find_boards_with_chip(part)
    suggestions = list(dict.fromkeys(map(_describe_listed, choices)))[:_MAX_SHOWN_CANDIDATES]
    hint = f"did you mean {' or '.join(suggestions)}? Otherwise " if suggestions else ""
    raise UnknownBoard(
        f"no board is called '{text}', and {number.upper()} comes with several sizes of flash; "
        f"{hint}give the whole part number, or --flash-size"
    )


def _is_called(board: DeviceProfile, text: str) -> bool:
    """Return whether `text` is the whole name, alias, title or MCU of a shipped `board`."""
    names = {normalise(name) for name in (board.name, board.title, board.mcu)}
    bare = {normalise(text).removeprefix(maker) for maker in ("", *board_names.MAKERS)}
    return bool(bare & names) or board.name in map(board_names.ALIASES.get, bare)


def _is_safe_guess(text: str, board: DeviceProfile) -> bool:
    """Return whether `text`, which begins like the shipped `board` or its MCU, means no other."""
    query = normalise(text)
    mcu = normalise(board.mcu)
    if query.startswith(mcu) and not normalise(board.name).startswith(query):
        if board.vendor == "Espressif":  # whose part numbers may end in anything
            return _ESP_PACKAGE.match(query.removeprefix(mcu)) is not None
        board_part = families.find_supported(board.mcu)
        return bool(families.find_supported(text)) if board_part else len(text.split()) == 1
    prefix_matches = board_table.find_boards_beginning(text)
    return mcu.startswith(query) or all(
        _has_as_much(listed_board, board) for listed_board in prefix_matches
    )


def _has_as_much(listed_board: ListedBoard, board: DeviceProfile) -> bool:
    """Return whether a `listed_board` is the shipped `board`, or has its chip and no less flash."""
    if _shipped_name_of(listed_board.id) == board.name:
        return True
    part = listed_board.part
    board_part = families.find_supported(board.mcu)
    same = (
        part.line == board_part.line
        if part and board_part
        else _is_same_chip(listed_board.chip, board.mcu)
    )
    flash = listed_board.stated.flash or (part.flash_kib * 1024 if part else None)
    return same and (flash is None or not board.memory or flash >= board.memory[0].length)


def _resolve_listed(
    text: str, user_boards: UserBoards, guess: Board | None
) -> Board | Derived | None:
    """Return the real board that is called `text`; None if the table has none.

    `guess` is the shipped board that `text` resembles.

    Raises:
        UnknownBoard: boards with different chips have that name, or its chip is not supported.
    """
    listed_boards = board_table.find_boards(text)
    return _choose_listed(text, listed_boards, user_boards, guess) if listed_boards else None


def _choose_listed(
    text: str, listed_boards: list[ListedBoard], user_boards: UserBoards, guess: Board | None
) -> Board | Derived:
    """Return one profile for the `listed_boards`, which all go by `text`; see `_resolve_listed`."""
    if len({board.line for board in listed_boards if board.part}) > 1:
        raise UnknownBoard(_describe_ambiguity(text, map(_describe_listed, listed_boards)))
    names = [name for board in listed_boards if (name := _shipped_name_of(board.id))]
    if guess is not None and _abbreviates(guess.profile, normalise(text)):
        # Multiplying by a bool adds the name only if the condition holds.
        names += [guess.profile.name] * all(
            _has_as_much(board, guess.profile) for board in listed_boards
        )
    if names:
        return _with_match_remark(text, get_known_board(names[0], user_boards))
    if parts := [part for board in listed_boards if (part := board.part)]:
        smallest = min(parts, key=lambda part: (bool(part.others), part.flash_kib, part.row.ram))
        derivation = board_table.derive_profile(
            [board for board in listed_boards if board.part], smallest
        )
        # A device's update agent stores modules in slots, which are laid out from the flash's pages
        # (the field `flash`). Not every boot loader and partition is known, so a slot could cover
        # one. Only a name that used to give a shipped board keeps the slots that its devices have.
        pages = {"flash": None if guess is None else _find_flash_geometry(smallest)}
        return replace(derivation, profile=derivation.profile.model_copy(update=pages))
    chip = listed_boards[0].chip
    families.find(chip)  # which raises with the reason, if it has one
    same = [profile.name for profile in all_boards() if _is_same_chip(profile.mcu, chip)]
    other = f"{' or '.join(same)} has that chip too; or " if same else ""
    raise UnknownBoard(
        f"'{text}' has the chip {chip}, which has no profile: {other}if its core is a Cortex-M or "
        "RV32, give that with --clock, --flash-size and --ram-size"
    )


def _find_flash_geometry(part: families.Part) -> FlashGeometry | None:
    """Return the flash's pages as a shipped board with the same chip has them, if all are alike."""
    for board in map(load_shipped_profile, shipped_names()):
        board_part = families.find_supported(board.mcu)
        if (
            board_part
            and board_part.row == part.row
            and board.flash
            and len(board.flash.pages) == 1
        ):
            return board.flash if board_part.flash_kib == part.flash_kib else None
    return None


def _is_same_chip(chip: str, other: str) -> bool:
    short, long = sorted((normalise(chip), normalise(other)), key=len)
    return len(short) >= _MIN_MCU_NAME_CHARS and long.startswith(short)


def _derive_from_name(text: str) -> Derived | None:
    """Return the profile of the chip whose whole part number is in a name, as in NUCLEO-G474RE."""
    numbers = board_names.find_part_numbers(re.sub("[ -]+", "_", text))
    # The last word of a name with several words may be a part number too.
    for number in (*numbers, *text.split()[1:][-1:]):
        if (part := families.find_supported(number)) and not part.others:
            derivation = derived_profiles.profile_from_part(number, part)
            return replace(derivation, taken_as=number.upper())
    return None


def _derive_chip_profile(text: str, user_overrides: Overrides) -> Derived | None:
    """Return a generated profile if `text` is a part number or a core's name, or else None.

    Raises:
        UnknownBoard: the part is not supported, or a core is named without its clock and sizes.
    """
    if (part := families.find(text)) is not None:
        return derived_profiles.profile_from_part(text, part)
    if (core := derived_profiles.parse_core_name(text)) is None:
        return _derive_from_name(text)
    if not (user_overrides.clock and user_overrides.flash and user_overrides.ram):
        raise UnknownBoard(
            f"{text} is a core, so give its chip's clock and memory too, as in --clock 170MHz "
            "--flash-size 512k --ram-size 128k. The command 'tinymlaas boards show' writes these "
            "into a profile"
        )
    return derived_profiles.from_sizes(
        *core, user_overrides.clock, user_overrides.flash, user_overrides.ram
    )


def _derive_if_other_chip(text: str, board: Board) -> Derived | None:
    """Return a profile for the part number `text` if that is not the chip on `board`.

    `board` was matched by spelling, which can mislead: an ATmega128 is not an ATmega1284P, and an
    nRF52832-QFAB has half the memory of the usual nRF52832. None means that `board` is right.
    """
    part = families.find_supported(text)
    board_part = families.find_supported(board.profile.mcu)
    if not board.shipped or part is None or board_part is None or part.others:
        return None
    chip = derived_profiles.profile_from_part(text, part)
    flash_ends = {
        candidate.memory[0].origin + candidate.memory[0].length
        for candidate in (chip.profile, board.profile)
    }
    # A boot loader may stand before the board's flash, or behind it.
    same_size = (
        not (board_part.others or board_part.flash_assumed)
        and board_part.flash_kib == part.flash_kib
    )
    same_flash = part.flash_assumed or len(flash_ends) == 1 or same_size
    return None if same_flash and (board_part.others or board_part.row == part.row) else chip


def find_platformio_board(board: str) -> DeviceProfile | None:
    """Return the profile whose whole name or alias is the PlatformIO board ID `board`, if any."""
    names = _spell_board_id(board)
    return next((profile for profile in all_boards() if normalise(profile.name) in names), None)


def _shipped_name_of(board_id: str) -> str | None:
    """Return the name of the shipped board that has this ID in PlatformIO or Zephyr, if any."""
    names = _spell_board_id(board_id)
    return next((name for name in shipped_names() if normalise(name) in names), None)


def _spell_board_id(board_id: str) -> set[str]:
    """Return the normalised names that an ID may stand for, with and without its maker's name."""
    bare = {normalise(board_id).removeprefix(maker) for maker in ("", *board_names.MAKERS)}
    aliases = board_names.ALIASES | board_names.PLATFORMIO
    return {normalise(aliases.get(spelling, spelling)) for spelling in bare}


def _resolve_inexact(text: str, user_boards: UserBoards) -> Board:
    """Return the single board that `text` matches as an alias, MCU name or abbreviation.

    Raises:
        UnknownBoard: it means none, or several.
    """
    boards = [
        get_known_board(name, user_boards)
        for name in sorted({*shipped_names(), *user_boards.boards})
    ]
    query = normalise(text)
    if query and text == text.strip():
        if by_name := [board for board in boards if normalise(board.profile.name) == query]:
            return by_name[0]
        if by_file := [
            board for board in user_boards.boards.values() if normalise(board.path.stem) == query
        ]:
            return by_file[0]
        bare = (query.removeprefix(maker) for maker in ("", *board_names.MAKERS))
        # `LATER_BOARD_PREFIXES` are tried last, so that an abbreviation keeps its meaning.
        earlier = (b for b in boards if not (b.shipped and _is_recently_added(b.profile)))
        if len(matches := _match_mcu_or_title(query, list(earlier))) != 1:
            matches = next(filter(None, (_find_matches(name, boards) for name in bare if name)), [])
        if len(matches) == 1:
            return _with_match_remark(text, matches[0])
        if matches:
            raise UnknownBoard(_describe_ambiguity(text, map(_describe_board, matches)))
    return _refuse_name(text, user_boards)


def _with_match_remark(text: str, board: Board) -> Board:
    remark = f"'{text}' is taken as {_describe_board(board)}"
    return replace(board, remarks=(remark, *board.remarks))


def _refuse_name(text: str, user_boards: UserBoards) -> NoReturn:
    """Raise `UnknownBoard`, with the boards that begin with `text`, or else resemble it."""
    boards = [
        get_known_board(name, user_boards)
        for name in sorted({*shipped_names(), *user_boards.boards})
    ]
    if prefix_matches := board_table.find_boards_beginning(text):
        query = normalise(text)
        catalog_names = [
            _describe_board(b)
            for b in boards
            if query in normalise(b.profile.name) or _abbreviates(b.profile, query)
        ]
        listed_names = [
            _describe_listed(listed_board)
            for listed_board in prefix_matches
            if not _shipped_name_of(listed_board.id)
        ]
        raise UnknownBoard(
            _describe_ambiguity(
                text, catalog_names + listed_names or map(_describe_listed, prefix_matches)
            )
        )
    with_chip = dict.fromkeys(map(_describe_listed, board_table.find_boards_by_chip_prefix(text)))
    near = list(with_chip)[:_MAX_SHOWN_CANDIDATES] or _suggest_board_names(normalise(text), boards)
    hint = f"did you mean {' or '.join(near)}? " if near else ""
    reasons = [
        f"no board is called '{text}'; {hint}`tinymlaas boards` lists all, or give a part "
        "number, a platformio.ini, a Zephyr build's .config, a map file, a core, or your own "
        "FILE.toml"
    ]
    raise UnknownBoard(*reasons, *user_boards.remarks)


def _find_matches(query: str, boards: list[Board]) -> list[Board]:
    """Return the boards whose name, alias, MCU or title is `query`, or else starts with it."""
    names = (query, normalise(board_names.ALIASES.get(query, "")))
    if by_name := [board for board in boards if normalise(board.profile.name) in names]:
        return by_name[:1]
    matches = _match_mcu_or_title(query, boards)
    # `LOW_PRIORITY_PREFIXES` lose to other matches, unless `query` begins the name or title.
    preferred = [
        board
        for board in matches
        if not board.profile.name.startswith(board_names.LOW_PRIORITY_PREFIXES)
    ]
    yielding_profiles = (b.profile for b in matches if b not in preferred)
    has_name_match = any(
        normalise(n).startswith(query)
        for profile in yielding_profiles
        for n in (profile.name, profile.title)
    )
    return matches if has_name_match else preferred or matches


def _match_mcu_or_title(query: str, boards: list[Board]) -> list[Board]:
    """Return the boards whose MCU or title is `query`, or else those that match it as a prefix."""
    exact_matches = [
        b for b in boards if query in (normalise(b.profile.mcu), normalise(b.profile.title))
    ]
    return exact_matches or [board for board in boards if _matches_prefix(board.profile, query)]


def _is_recently_added(board: DeviceProfile) -> bool:
    return board.name.startswith(board_names.LATER_BOARD_PREFIXES)


def _matches_prefix(board: DeviceProfile, query: str) -> bool:
    """Return whether `query` abbreviates a name of `board`, or is its MCU's name plus a suffix."""
    mcu = normalise(board.mcu)
    starts_with_mcu = (
        mcu not in ("any", *board_names.FAMILIES)
        and len(mcu) >= _MIN_MCU_NAME_CHARS
        and query.startswith(mcu)
    )
    return starts_with_mcu or _abbreviates(board, query)


def _abbreviates(board: DeviceProfile, query: str) -> bool:
    return any(normalise(name).startswith(query) for name in (board.name, board.title, board.mcu))


def _describe_board(board: Board) -> str:
    return f"{board.profile.name} ({board.profile.mcu})"


def _describe_listed(board: ListedBoard) -> str:
    return f"{board.id} ({board.chip})"


def _describe_ambiguity(text: str, boards: Iterable[str]) -> str:
    choices = list(dict.fromkeys(boards))
    excess_count = len(choices) - _MAX_SHOWN_CANDIDATES
    if excess_count > 1:
        choices = [*choices[:_MAX_SHOWN_CANDIDATES], f"{excess_count} others"]
    choice_text = " or ".join(filter(None, (", ".join(choices[:-1]), choices[-1])))
    return f"'{text}' may be {choice_text}: give the full name"


def _suggest_board_names(query: str, boards: Iterable[Board]) -> list[str]:
    """Suggest up to three board names that contain `query` or have a similar name or title."""
    # Where two boards have the same key below, the later one wins.
    preferred_last = sorted(
        boards, key=lambda b: not b.profile.name.startswith(board_names.LOW_PRIORITY_PREFIXES)
    )
    by_name_or_mcu = {
        normalise(n): b.profile.name
        for b in preferred_last
        for n in (b.profile.mcu, b.profile.name)
    }
    containing = [
        name for plain, name in by_name_or_mcu.items() if len(query) > 2 and query in plain
    ]
    by_spelling = {
        normalise(b.profile.title): b.profile.name for b in preferred_last
    } | by_name_or_mcu
    similar = [
        by_spelling[spelling]
        for spelling in difflib.get_close_matches(query, by_spelling, n=6, cutoff=_MIN_SIMILARITY)
    ]
    return list(dict.fromkeys([*containing, *similar]))[:3]
