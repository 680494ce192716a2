"""History and usage on a real farm, by HTTP, the Python client and the command line."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from unittest.mock import patch

import pytest

from tests.support.farm import farm
from tests.support.http_api import Http
from tests.support.stub_compiler import FAST, install, model
from tests.support.waiting import until
from tinymlaas import Client, FarmBusy, HttpClient
from tinymlaas.storage import keys

TOKEN = "the-token-of-tenant-default"
# As 0.2.0 stores it: without labels, and with no history beside it.
EARLIER = (
    '{"specversion":"1.0","id":"1","source":"tinymlaas/scheduler","type":"tinymlaas.job.result.v1",'
    '"time":"2025-01-31T12:%02d:00Z","data":{"tenant":"default","job_id":"old-%d",'
    '"state":"rejected","reasons":["no"],"result":null,"board":"host","log":null,"order":null}}'
)


def test_jobs_are_listed_and_counted_after_a_scheduler_is_killed(tmp_path: Path) -> None:
    stub = install(tmp_path / "stub")
    (tmp_path / "policy.toml").write_text("[monthly]\njobs = 3\n")
    variables = {
        "TINYMLAAS_API_TOKENS": f"default={TOKEN}",
        "TINYMLAAS_POLICY": str(tmp_path / "policy.toml"),
    }
    with farm(tmp_path / "farm", ["stub"], compilers=[stub.folder], **variables) as running:
        client = HttpClient(running.schedulers[0].url, TOKEN)

        def send(job_id: str, milliseconds: str, labels: str) -> None:
            how = {"compiler": "stub", "options": {"milliseconds": milliseconds}}
            client.submit(model(), FAST, job_id=job_id, labels=labels, **how)

        for job_id in ("first", "second"):
            send(job_id, "100", f"Commit={job_id} größe")
            assert client.result(job_id).status == "done"
        assert [each.job_id for each in client.jobs().ended] == ["second", "first"]
        send("slow", "60000", "commit=slow")
        assert [len(client.jobs(labels=f"commit={x}").jobs) for x in ("slow", "x")] == [1, 0]
        client.cancel("slow")
        # Once these jobs are counted, the next scheduler has only the records below to find.
        until(lambda: sum(each.jobs for each in client.usage().months.values()) == 3)
        running.schedulers[0].kill()
        for number in range(40):
            record = (EARLIER % (2 * number % 60 + number // 30, number)).encode()
            running.store.put_if_absent(keys.job_result("default", f"old-{number}"), record)
        url = running.scheduler().url
        running.await_ready()

        http, client, found, cursor = Http(url, TOKEN), HttpClient(url, TOKEN), [], ""
        while cursor is not None:
            page = http("GET", f"/v1/jobs?limit=20&cursor={cursor}", 200).json()
            found, cursor = found + page["ended"], page.get("next")
        assert [each["job_id"] for each in found[:3]] == ["slow", "second", "first"]
        assert len({each["job_id"] for each in found}) == len(found) == 43
        assert "the value of `next`" in http.reason("GET", "/v1/jobs?cursor=2", 400)
        order = {"model": {"content": "AAAA"}, "board": "host", "job_id": "a b"}
        assert "is not a job id: use up to 64" in http.reason("POST", "/v1/jobs", 400, json=order)
        assert found[2]["labels"] == {"commit": "first größe"}
        assert found[2]["seconds"] >= 0.1
        old = client.jobs(state="Rejected", board="HOST", until="2025-01-31T12:03:00Z").ended
        assert [each.job_id for each in old] == ["old-1", "old-30", "old-0"]
        for board, listed in (("hos", old), ("no-such-board", ()), ("host.toml", ())):
            assert client.jobs(board=board, until="2025-01-31T12:03:00Z").ended == listed
        assert "state ok: write" in http.reason("GET", "/v1/jobs?state=ok", 400)

        usage = client.usage()
        now, then = usage.months.values()
        assert (now.jobs, then.jobs, usage.limits.jobs) == (3, 40, 3)
        assert now.build_seconds >= 0.1
        size = running.store.head(keys.Key(client.status("first").module)).size
        assert now.bytes == 3 * len(model()) + 2 * size
        with pytest.raises(FarmBusy, match="limit of jobs"):
            send("fourth", "0", "a=b")

        with patch.dict(os.environ, running.environment), Client() as direct:
            assert direct.usage() == usage
            (only,) = direct.jobs(labels={"commit": "first größe"}, since="1h").ended
            assert only.job_id == "first"
        shell = running.environment | {"TINYMLAAS_API_TOKEN": TOKEN}

        def printed(*words: str) -> str:
            command = [sys.executable, "-m", "tinymlaas", *words, "--farm", url]
            return subprocess.check_output(command, env=shell, text=True)

        listed = json.loads(printed("jobs", "--state", "done", "--most", "1", "--json"))
        assert "first" in printed("jobs", "--state", "done", "--cursor", listed["next"])
        assert "2025-01" in printed("usage")
