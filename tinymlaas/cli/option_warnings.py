"""Warns about options that a command would otherwise ignore or misread without a word.

Every command goes through `warnings` before it runs. If a new option works only together with
another, either refuse it in the command or add a line to `_RULES`.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from tinymlaas.contract.requests import option_warnings
from tinymlaas.contract.requests.option_warnings import (
    check_percent,
    extra_percent_warnings,
    no_effect_warning,
)

Given = Mapping[str, Any]
"""The values of the options that are on the command line, by their long flags."""
Rule = Callable[[Given], Iterator[str]]


@dataclass(frozen=True)
class RequiresOptionRule:
    """A warning rule: the option `flag` has no effect unless one of the `others` is given."""

    flag: str
    others: Sequence[str]

    def __call__(self, given_flags: Given) -> Iterator[str]:
        """Yield a warning if the option is given without any of the options that it needs."""
        if self.flag in given_flags and not any(other in given_flags for other in self.others):
            *first, last = self.others
            alternatives = f"{', '.join(first)} or {last}" if first else last
            yield no_effect_warning(self.flag, f"without {alternatives}")


@dataclass(frozen=True)
class ConflictRule:
    """A warning rule: the option `flag` has no effect if the option `other` is given."""

    flag: str
    other: str

    def __call__(self, given_flags: Given) -> Iterator[str]:
        """Yield a warning if the option is given together with the one that disables it."""
        if self.flag in given_flags and self.other in given_flags:
            yield no_effect_warning(self.flag, f"with {self.other}")


@dataclass(frozen=True)
class LastValueWinsRule:
    """A warning rule: the repeatable ``NAME=VALUE`` option `flag` keeps one value for each name."""

    flag: str

    def __call__(self, given_flags: Given) -> Iterator[str]:
        """Yield a warning for each name that the option sets more than once."""
        names = Counter(name for name, _ in _name_pairs(given_flags.get(self.flag, ())))
        for name, count in names.items():
            if count > 1:
                yield f"{self.flag} sets {name[:80]} {_n_times(count)}; only the last value is used"


@dataclass(frozen=True)
class PercentSignRule:
    """Warns if the value of `flag` seems to lack a % sign, or to have a stray one.

    `check` is `check_percent` for an upper limit, and `extra_percent_warnings` for a lower limit.
    """

    flag: str
    check: Callable[[str, object], Iterator[str]]

    def __call__(self, given_flags: Given) -> Iterator[str]:
        """Yield a warning if the option's percentage seems to be mistyped."""
        return self.check(f"{self.flag} ", given_flags.get(self.flag))


def _name_pairs(texts: Sequence[str]) -> list[tuple[str, str]]:
    """Return the names in ``NAME=VALUE`` texts, each with the first word of its value."""
    return [pair for text in texts for pair in re.findall(_PAIR, text)]


def _warn_about_worse_option(typed_options: Given) -> Iterator[str]:
    for name, value in _name_pairs(typed_options.get("--worse", ())):
        yield from check_percent(f"--worse {name}=", value)


def _warn_about_detect_limits(typed_options: Given) -> Iterator[str]:
    return option_warnings.metric_limit_warnings(typed_options.get("--limit"))


def _warn_about_farm_only_options(typed_options: Given) -> Iterator[str]:
    """Warn about options of `compile` that only a farm uses, if it compiles on this machine."""
    if "--priority" in typed_options or "--label" in typed_options:
        from tinymlaas.system.settings import api_url

        if (typed_options.get("--farm") or api_url() or "none").strip().lower() == "none":
            job = {
                "priority": typed_options.get("--priority"),
                "labels": typed_options.get("--label"),
            }
            yield from option_warnings.farm_only_option_warnings(job)


def _warn_about_label_mixup(typed_options: Given) -> Iterator[str]:
    if "--label" in typed_options and "--labels" not in typed_options:
        from tinymlaas.contract.requests.option_parsers import is_class_name_list

        if is_class_name_list(typed_options["--label"]):
            yield "--label has no NAME=VALUE, so it is read as --labels, the names of the classes"


def _warn_if_doctor_has_no_farm(typed_options: Given) -> Iterator[str]:
    from tinymlaas.system import settings

    if settings.api_url() is None and not settings.is_farm_configured():
        for flag in ("--board", "--timeout", "--tenant"):
            if flag in typed_options:
                yield no_effect_warning(flag, "without a farm to test: set TINYMLAAS_API_URL")


# Matches NAME=VALUE. A number keeps its decimal comma and its percent sign.
_PAIR = r"(?:^|[\s,;])([\w.-]+)\s*=\s*([\d.,]*\d\s*%?|[^\s,;]*)"
_PROBE = ("--probe", "--gdb", "--probe-id", "--probe-target")
_YES = RequiresOptionRule("--yes", _PROBE)
_DETAILS = ConflictRule("--details", "--json")
_RULES: Mapping[str, Sequence[Rule]] = {
    "compile": (_YES, _DETAILS, _warn_about_farm_only_options, _warn_about_label_mixup),
    "run": (_YES, RequiresOptionRule("--timeout", ("--serial", *_PROBE))),
    "detect": (RequiresOptionRule("--model", ("--output",)), _warn_about_detect_limits),
    "verify": (
        _YES,
        RequiresOptionRule("--model", ("--layers",)),
        RequiresOptionRule("--timeout", ("--serial", "--ssh", *_PROBE)),
    ),
    "evidence": (ConflictRule("--output", "--verify"), ConflictRule("--model", "--verify")),
    "submit": (RequiresOptionRule("--details", ("--wait",)), _DETAILS, _warn_about_label_mixup),
    "watch": (_DETAILS,),
    "doctor": (ConflictRule("--timeout", "--no-jobs"), _warn_if_doctor_has_no_farm),
    "farm up": (LastValueWinsRule("--pool"),),
    "devices add": (LastValueWinsRule("--label"),),
    "devices import": (LastValueWinsRule("--label"),),
    "devices simulate": (LastValueWinsRule("--label"), PercentSignRule("--loss", check_percent)),
    "rollout start": (
        PercentSignRule("--done-at", extra_percent_warnings),
        LastValueWinsRule("--worse"),
        _warn_about_worse_option,
    ),
}
_SEVERAL_BOARDS = ("compile", "fit")


def warnings(command: str, context: Any, occurrences: Sequence[Any]) -> Iterator[str]:
    """Yield the warnings for a `command`, such as "rollout start", that has been parsed.

    `occurrences` has a parameter once for each time that it stands on the command line.
    """
    counts = Counter(
        parameter for parameter in occurrences if parameter.param_type_name == "option"
    )
    for option, count in counts.items():
        # Repeating a plain flag is harmless. One with `secondary_opts` has an opposite, --no-….
        if count > 1 and not option.multiple and (option.secondary_opts or not option.is_flag):
            yield _repeated_option_warning(command, option, count)
    if " " in command and context.parent.params.get("as_json"):  # as in `boards --json show`
        yield no_effect_warning("--json", f"before '{context.info_name}'")
    yield from option_warnings.check_job(context.params)
    typed_options = {_long_flag_name(option): context.params.get(option.name) for option in counts}
    for rule in _RULES.get(command, ()):
        yield from rule(typed_options)


def _repeated_option_warning(command: str, option: Any, count: int) -> str:
    name = " or ".join((_long_flag_name(option), *option.secondary_opts))
    warning = f"{name} is given {_n_times(count)}; only the last one is used"
    if name == "--board" and command in _SEVERAL_BOARDS:
        return f"{warning}. To compare boards, write --board A,B"
    return warning


def _long_flag_name(option: Any) -> str:
    return str(
        next((spelling for spelling in option.opts if spelling.startswith("--")), option.opts[0])
    )


def _n_times(count: int) -> str:
    return "twice" if count == 2 else f"{count} times"
