"""A private farm whose store, RabbitMQ and logs share one small disk, which fills up."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import time
from pathlib import Path

import boto3
import pytest
from botocore.exceptions import BotoCoreError, ClientError

from tests.integration.farm.processes.running_up import Up, farm_up, page
from tests.support.disks import fill_disk, mount_new_disk
from tests.support.project.project import ROOT
from tinymlaas.broker.server_version import read_version
from tinymlaas.contract.errors import TinymlaasError

pytestmark = pytest.mark.slow

MIB = 1 << 20
OPTIONS = ("--private", "--pool", "native", "--pool", "prepare=1", "--tenant", "a")


def run(farm: Up, env_file: str, *arguments: str | Path) -> str:
    home = farm.output.parents[1]
    process = subprocess.run(
        [sys.executable, "-m", "tinymlaas", *arguments],
        env={"PATH": os.environ["PATH"], "HOME": str(home), **farm.exported(env_file)},
        capture_output=True,
        text=True,
        timeout=600,
        check=False,
    )
    assert process.returncode == 0, process.stdout + process.stderr + farm.said()
    return process.stdout


def submit(farm: Up, job: str, *options: str) -> None:
    model = ROOT / "examples" / "digits" / "digits.onnx"
    target = ("--board", "host", "--compiler", "native", "--name", job)
    run(farm, "env", "submit", model, *target, "--job-id", job, *options)


def is_broker_up(farm: Up) -> bool:
    try:
        read_version(farm.env["TINYMLAAS_AMQP_URL"])
    except TinymlaasError:
        return False
    return True


def upload_until_refused(farm: Up, tenant: str) -> None:
    variables = farm.exported("operator.env")
    client = boto3.client(
        "s3",
        endpoint_url=variables["TINYMLAAS_S3_ENDPOINT"],
        aws_access_key_id=variables["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=variables["AWS_SECRET_ACCESS_KEY"],
    )
    with contextlib.suppress(BotoCoreError, ClientError):
        for number in range(1000):
            key = f"tenants/{tenant}/blobs/{number:064x}"
            client.put_object(Bucket="tinymlaas", Key=key, Body=os.urandom(MIB))


def test_jobs_go_on_after_another_program_has_filled_the_disk(tmp_path: Path) -> None:
    with (
        mount_new_disk(tmp_path, "ext4", size_bytes=400 * MIB) as disk,
        farm_up(disk.path / "farm", *OPTIONS, variables={}) as farm,
    ):
        submit(farm, "before", "--wait")
        submit(farm, "during")
        end = time.monotonic() + 20
        while time.monotonic() < end:  # it also takes the room that the keeper gives up
            fill_disk(disk.path / "filler")
            time.sleep(0.1)
        (disk.path / "filler").unlink()
        farm.until(lambda: is_broker_up(farm))  # it exits on a write error, and is started again
        submit(farm, "during", "--wait")
        submit(farm, "after", "--wait")
        run(farm, "operator.env", "store", "backup", tmp_path / "backup")
    for job in ("before", "during", "after"):
        assert f"jobs/a/{job}/result.json" in (tmp_path / "backup" / "SHA256SUMS").read_text()


def test_a_farm_whose_store_is_full_starts_serves_modules_and_erases(tmp_path: Path) -> None:
    with mount_new_disk(tmp_path, "ext4", size_bytes=400 * MIB) as disk:
        with farm_up(disk.path / "farm", *OPTIONS, variables={}) as farm:
            submit(farm, "before", "--wait")
            upload_until_refused(farm, "former")
            farm.await_said("is almost full")
        with farm_up(disk.path / "farm", *OPTIONS, variables={}) as farm:
            run(farm, "env", "fetch", "before", "-o", tmp_path / "out")
            submit(farm, "waiting")
            run(farm, "operator.env", "store", "gc", "--older-than", "1h")
            report = run(farm, "operator.env", "store", "erase", "--tenant", "former", "--yes")
            assert "compacted" in report
            submit(farm, "waiting", "--wait")
            metrics_url = farm.env["TINYMLAAS_METRICS_DEVICES_A"]
            farm.until(lambda: page(metrics_url.replace("/metrics", "/readyz"))[0] == 200)
