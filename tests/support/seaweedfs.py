"""Reaches a private SeaweedFS: its S3 port, and its process."""

from __future__ import annotations

from typing import Any

import boto3
from botocore.config import Config

from tests.support import processes
from tinymlaas.farm.services.seaweedfs import SeaweedFS


def connect(server: SeaweedFS) -> Any:
    """Return a plain client that tries each request once."""
    variables = server.environment
    return boto3.client(
        "s3",
        endpoint_url=server.endpoint,
        aws_access_key_id=variables["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=variables["AWS_SECRET_ACCESS_KEY"],
        region_name=variables["AWS_DEFAULT_REGION"],
        config=Config(retries={"total_max_attempts": 1}, proxies={}),
    )


def find_weed(server: SeaweedFS) -> int:
    """Return the process id of the server itself, which is a child of its keeper."""
    (pid,) = (
        pid
        for pid in processes.pids()
        if processes.stat(pid)[1:2] == [str(server.pid)]
        and "-logtostderr=true server" in processes.command_line(pid)
    )
    return pid
