"""Compares pages of a history of 100,000 jobs with those of 1,000, by HTTP.

The histories are written as a scheduler writes them, of jobs that ended at a rate of 100 a second.
"""

from __future__ import annotations

import json
import re
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection
from pathlib import Path

from tests.support.farm import RunningFarm
from tests.support.farms.measuring.figure import Figure
from tinymlaas.contract.job.client_messages import JobState
from tinymlaas.contract.job.queue_messages import EndLine
from tinymlaas.storage import job_history

JOBS = {"small": 1000, "large": 100_000}
_A_SECOND = 200
_RARE = 60
_PAGE = 50
_ROUNDS = 15
_AT_ONCE = 128
_BEGAN = datetime.now(UTC) - timedelta(days=1)


def token(tenant: str) -> str:
    """Return a tenant's token."""
    return f"a-token-of-tenant-{tenant}"


def _line(tenant: str, number: int) -> EndLine:
    """Return a job; however many a tenant has, `_RARE` have failed and as many have a label."""
    place = number % (JOBS[tenant] // _RARE)
    return EndLine(
        tenant=tenant,
        job_id=f"job-{number}",
        state=JobState.FAILED if place == 0 else JobState.DONE,
        name="model",
        board=("rpi-pico", "host")[number % 2],
        time=_BEGAN + timedelta(seconds=number / _A_SECOND),
        seconds=1.0,
        labels={"branch": "release"} if place == 1 else {},
    )


def _queries(tenant: str) -> dict[str, str]:
    middle = job_history.Position.from_summary(_line(tenant, JOBS[tenant] // 2))
    return {
        "first page": "",
        "page in the middle": f"cursor={middle.cursor}",
        "page of a board": "board=host",
        "page of a rare state": "state=failed",
        "page of a rare label": "label=branch=release",
    }


def history(farm: RunningFarm) -> list[Figure]:
    """Return the ratios of the medians, and the scheduler's memory under many such requests."""
    appender = job_history.HistoryAppender(farm.store)
    for tenant, count in JOBS.items():
        for start in range(0, count, _A_SECOND):
            lines = [_line(tenant, number) for number in range(start, start + _A_SECOND)]
            appender.write(tenant, lines)
    scheduler = farm.schedulers[0]
    turned_away = list[str]()

    def page(tenant: str, query: str) -> float:
        connection = HTTPConnection(scheduler.url.removeprefix("http://"))
        headers = {"Authorization": f"Bearer {token(tenant)}"}
        began = time.perf_counter()
        connection.request("GET", f"/v1/jobs?limit={_PAGE}&{query}", headers=headers)
        answer = json.load(connection.getresponse())
        connection.close()
        if answer.get("error") == "busy":  # on a slow machine, of those that come at once
            turned_away.append(query)
            return page(tenant, query)
        if len(answer.get("ended", ())) != _PAGE:
            raise AssertionError(f"{query} of {tenant}: {str(answer)[:200]}")
        return 1000 * (time.perf_counter() - began)

    figures = []
    for what in _queries("small"):
        rounds = [[page(tenant, _queries(tenant)[what]) for tenant in JOBS] for _ in range(_ROUNDS)]
        small, large = map(statistics.median, zip(*rounds, strict=True))
        beside = f"{large:.0f} ms, {small:.0f} ms"
        figures.append(
            Figure("history", f"{what}, 100,000 over 1,000", large / small, "x", 3, None, beside)
        )
    before = _mebibytes(scheduler.pid or 0, "VmRSS")
    queries = [*_queries("large").values()]
    with ThreadPoolExecutor(_AT_ONCE) as pool:
        list(pool.map(lambda n: page("large", queries[n % len(queries)]), range(_AT_ONCE)))
    grown = _mebibytes(scheduler.pid or 0, "VmHWM") - before
    what = f"scheduler's growth under {_AT_ONCE} pages at once"
    beside = f"from {before:.0f} MiB; {len(turned_away)} were sent again after 429"
    return [*figures, Figure("history", what, grown, "MiB", 50, None, beside)]


def _mebibytes(pid: int, field: str) -> float:
    status = Path(f"/proc/{pid}/status").read_text(encoding="utf-8")
    return int(re.findall(rf"{field}:\s*(\d+)", status)[0]) / 1024
