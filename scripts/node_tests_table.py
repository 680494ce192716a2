"""Run all ONNX backend node tests through the pipeline and write the page of their results."""

from __future__ import annotations

import sys
import tempfile
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).parents[1]
sys.path.insert(0, str(ROOT))

from rich.progress import track  # noqa: E402

from tests.integration.compiler.onnx_nodes.driver import PASSED, REJECTED, Driver, Result  # noqa: E402
from tests.integration.workers.compilers.tvm.node_cases import collect  # noqa: E402

TABLE = ROOT / "docs" / "reference" / "onnx-node-tests.md"
_HEAD = """\
# ONNX node tests

`make docs-node-tests` runs these tests and writes this page.

They are all backend node tests of the ONNX package ({package}) whose inputs are static float32.
Each goes through the whole pipeline on `host`: inspect, compile with `native`, link, run.
A test is first compiled without TVM, and with TVM's layers only if that is refused.
The outputs are compared with onnxruntime on golden inputs, and with what the test expects.
No test may give wrong numbers and none may crash.
A model that is not supported is rejected with the reason given here.
`make test-full` compares one test in 240 with this page, and `make test-all` one in eight.

**Of {total} tests, {alone} pass without TVM and {passed} with it.**
{rejected} are rejected, and {wrong} are wrong.

## By operator

Each test is listed under the operator it is named for.

| operator | pass without TVM | with TVM | of |
| --- | ---: | ---: | ---: |
"""


def run_all() -> list[Result]:
    """Return the results of all cases, in the order of their names."""
    with tempfile.TemporaryDirectory(prefix="tinymlaas-nodes-") as folder:
        driver = Driver("host", Path(folder), Path(folder, "cache"))
        cases = collect()
        with ThreadPoolExecutor(max_workers=2) as pool:
            return list(track(pool.map(driver.run, cases), "node tests", total=len(cases)))


def topics() -> dict[str, str]:
    """Return all ONNX operators, under their names in lower case."""
    import onnx

    return {schema.name.lower(): schema.name for schema in onnx.defs.get_all_schemas()}


def topic(result: Result, known: dict[str, str]) -> str:
    """Return what a test is named for: ``Softmax`` of ``test_softmax_axis_0_expanded``."""
    words = result.name.removeprefix("test_").split("_")
    for end in range(len(words), 0, -1):
        if "".join(words[:end]) in known:
            return known["".join(words[:end])]
    return min(result.operators, default=words[0])


def render(results: list[Result]) -> str:
    """Return the page for `results`."""
    import onnx

    counts = Counter(result.status for result in results)
    wrong = len(results) - counts[PASSED] - counts[REJECTED]
    text = _HEAD.format(
        package=f"onnx {onnx.__version__}",
        passed=counts[PASSED],
        total=len(results),
        alone=count_without_tvm(results),
        rejected=counts[REJECTED],
        wrong=wrong,
    )
    groups: dict[str, list[Result]] = defaultdict(list)
    known = topics()
    for result in results:
        groups[topic(result, known)].append(result)
    for name in sorted(groups, key=str.lower):
        group = groups[name]
        alone = count_without_tvm(group)
        passed = sum(r.status == PASSED for r in group)
        text += f"| {name} | {alone} | {passed} | {len(group)} |\n"
    text += "\n## By test\n\nEvery test that is not listed here passes without TVM.\n"
    text += "\n| tests | result |\n| --- | --- |\n"
    names_by_outcome: dict[str, list[str]] = defaultdict(list)
    for result in results:
        if outcome(result) != PASSED:
            names_by_outcome[outcome(result)].append(result.name)
    for cell, names in names_by_outcome.items():
        text += f"| {', '.join(names)} | {cell} |\n"
    return text


def count_without_tvm(results: list[Result]) -> int:
    """Return how many of `results` passed with our own kernels alone."""
    return sum(each.status == PASSED and not each.needs_tvm for each in results)


def outcome(result: Result) -> str:
    """Return the second column of a test's row."""
    if result.needs_tvm:
        return f"{PASSED} with TVM: {escape(result.needs_tvm)}"
    return f"{result.status}: {escape(result.reason)}" if result.reason else result.status


def escape(text: str) -> str:
    """Return `text` fit for a cell of a Markdown table."""
    return text.replace("|", "\\|").replace("<", "&lt;")


def main() -> int:
    """Write the page; the exit status is 1 if a case is wrong."""
    results = run_all()
    TABLE.write_text(render(results))
    bad = [result for result in results if result.status not in (PASSED, REJECTED)]
    for result in bad:
        print(f"{result.name}: {result.status}: {result.reason}", file=sys.stderr)
    return 1 if bad else 0


if __name__ == "__main__":
    sys.exit(main())
