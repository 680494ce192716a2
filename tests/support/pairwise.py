"""Thins out the slow cases of a test matrix, to shorten `make test-all`.

`@pytest.mark.pairwise` keeps enough cases that every two values of different parameters still meet
in one of them. In a matrix of only two parameters that would be all cases, so there
`@pytest.mark.pairwise(each=N)` keeps enough that every value occurs N times. Quick cases are always
kept. `@pytest.mark.exhaustive` leaves out a long test or case of which a smaller version runs, and
`exhaustive(every=N)` keeps every Nth case of a test that is repeated with many seeds.
`pytest --every-combination`, or naming a case with its parameters, runs what is left out.
That option also gives a seeded search its long form: see `choose_count`.
"""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Generator, Hashable, Sequence
from typing import Any

import pytest

_options: dict[str, bool] = {}


def choose_count(usual: int, *, long: int) -> int:
    """Return how many seeds or cases a search tries: `long` with --every-combination."""
    return long if _options.get("every_combination") else usual


def list_seeds(*, quick: int, usual: int, long: int) -> list[Any]:
    """Return the seeds of a search as a test's parameters. All but the first `quick` are slow."""
    seeds = range(choose_count(usual, long=long))
    return [pytest.param(seed, marks=[pytest.mark.slow] * (seed >= quick)) for seed in seeds]


def covering(cases: Sequence[tuple[Hashable, ...]], given: set[int], each: int = 0) -> set[int]:
    """Return the indices of the cases to keep, which include those in `given`.

    The choice is greedy and has no randomness, so that every run has the same cases.
    """
    size = 1 if each else 2
    covers = [list(itertools.combinations(enumerate(case), size)) for case in cases]
    seen = Counter(item for index in given for item in covers[index])
    kept = set(given)

    def gain(index: int) -> tuple[int, int]:
        missing = sum(seen[item] < (each or 1) for item in covers[index])
        return missing, -sum(seen[item] for item in covers[index])  # spreads the repeated values

    while rest := [index for index in range(len(cases)) if index not in kept]:
        best = max(rest, key=gain)
        if not gain(best)[0]:
            break
        kept.add(best)
        seen.update(covers[best])
    return kept


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--every-combination", action="store_true", help="do not thin out matrices")


def pytest_configure(config: pytest.Config) -> None:
    _options["every_combination"] = config.getoption("every_combination")


def _values(items: Sequence[Any]) -> list[tuple[int, ...]]:
    """Return the parameters of each case as numbers, since not all of them can be hashed."""
    numbers: dict[Hashable, int] = {}
    return [
        tuple(
            numbers.setdefault(
                value if isinstance(value, str | int) else (id(value),), len(numbers)
            )
            for value in item.callspec.params.values()
        )
        for item in items
    ]


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: Any, items: list[Any]) -> Generator[None, None, None]:
    matrices: dict[str, list[Any]] = {}
    left_out = set()
    seen: Counter[str] = Counter()
    if not config.getoption("every_combination") and not any("[" in word for word in config.args):
        for item in items:
            test = item.nodeid.partition("[")[0]
            if mark := item.get_closest_marker("exhaustive"):
                if not mark.kwargs or seen[test] % mark.kwargs["every"]:
                    left_out.add(item)
                seen[test] += 1
            elif item.get_closest_marker("pairwise"):
                matrices.setdefault(test, []).append(item)
    yield  # `wide` makes cases slow here, and -m or -k select, which must not change the choice
    if not any(item.get_closest_marker("slow") for item in items):
        return  # the choice takes seconds in a large matrix
    left_out = {item for item in left_out if item.get_closest_marker("slow")}
    for cases in matrices.values():
        quick = {n for n, case in enumerate(cases) if not case.get_closest_marker("slow")}
        kept = covering(_values(cases), quick, **cases[0].get_closest_marker("pairwise").kwargs)
        left_out |= {case for n, case in enumerate(cases) if n not in kept}
    config.hook.pytest_deselected(items=[item for item in items if item in left_out])
    items[:] = [item for item in items if item not in left_out]
