"""Reads the conditions that choose devices, such as ``board=nucleo-*,disco-*``."""

from __future__ import annotations

import functools
import re
from collections.abc import Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase

from tinymlaas.contract.errors import UsageError

MAX_CONDITIONS = 32
MAX_CHARS = 64 << 10  # of all conditions: a list of some thousand names
# Of the patterns with wildcards. fnmatch needs quadratic time to translate one.
MAX_WILDCARD_CHARS = 1024
_WILDCARD = re.compile(r"[*?\[]")


@dataclass(frozen=True)
class Condition:
    """A filter on devices: the attribute or label `name` must match `words` or `patterns`."""

    name: str
    words: frozenset[str]
    patterns: tuple[str, ...]

    def matches(self, value: str) -> bool:
        """Return whether `value`, in lower case, meets the condition."""
        return value in self.words or any(fnmatchcase(value, pattern) for pattern in self.patterns)


@functools.lru_cache(maxsize=MAX_CONDITIONS)  # it is asked again for each device
def read_condition(text: str) -> Condition:
    """Parse a condition on devices, ``NAME=PATTERN,…``, into exact values and wildcard patterns.

    All of it is put in lower case, so that matching ignores letter case.
    """
    name, _, pattern_list = text.lower().partition("=")
    alternatives = {alternative.strip() for alternative in pattern_list.split(",")}
    if len(pattern_list) <= MAX_WILDCARD_CHARS:  # a value may contain commas itself
        alternatives.add(pattern_list)
    patterns = set(filter(_WILDCARD.search, alternatives))
    return Condition(name, frozenset(alternatives - patterns), tuple(patterns))


def check_size(conditions: Sequence[str]) -> None:
    """Reject device filters that are so large that matching them would take too long.

    Raises:
        UsageError: they exceed a limit.
    """
    if len(conditions) > MAX_CONDITIONS or sum(map(len, conditions)) > MAX_CHARS:
        raise UsageError(
            f"give up to {MAX_CONDITIONS} conditions, of {MAX_CHARS:,} characters in all; "
            "to choose many devices, give them a label"
        )
    parts = (part for condition in conditions for part in condition.partition("=")[2].split(","))
    if sum(map(len, filter(_WILDCARD.search, parts))) > MAX_WILDCARD_CHARS:
        raise UsageError(
            f"patterns with *, ? or [ may have {MAX_WILDCARD_CHARS:,} characters in all; "
            "to choose many devices, give them a label"
        )
