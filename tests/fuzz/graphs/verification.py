"""``python -m tests.fuzz.graphs.verification FIRST COUNT``: the product passes right modules.

The main search checks that only for graphs with flat inputs and for converted models. This one uses
the product's inputs and rules for all graphs, on the host.
"""

from __future__ import annotations

import sys
from collections import Counter

from tests.fuzz.graphs import cases
from tests.fuzz.graphs.__main__ import Apart
from tests.fuzz.graphs.cases import LEFT_OUT, PASSED, PASSED_INSIDE


def verify_graph(seed: int) -> str:
    """Return the result of `verify_by_product` for the case `seed`."""
    return cases.verify_by_product(cases.drawn(seed))


def main() -> int:
    first, count = map(int, sys.argv[1:])
    apart, verdicts = Apart(), Counter[str]()
    for seed in cases.list_seeds(first, count):
        verdict = apart(verify_graph, seed) or "crashed"
        if verdict not in (PASSED, PASSED_INSIDE, LEFT_OUT):
            print(seed, verdict, flush=True)
            verdict = "failed"
        verdicts[verdict] += 1
        if verdicts.total() % 50 == 0:
            print(dict(verdicts), flush=True)
    apart.close()
    return int(verdicts["failed"] > 0)


if __name__ == "__main__":
    sys.exit(main())
