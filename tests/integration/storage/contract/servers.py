"""Starts each S3 server of the contract test, with one bucket and the rights of a farm's roles."""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any
from unittest import mock

import boto3
import pytest

from tests.support.ceph import run_ceph
from tests.support.minio import run_minio
from tests.support.project.project import ROOT
from tests.support.s3_stand_in.client import DirectClient
from tests.support.s3_stand_in.dialects import DIALECTS
from tests.support.s3_stand_in.endpoint import serve_s3
from tests.support.s3_stand_in.server import OPERATOR, S3Server
from tinymlaas.farm.services.seaweedfs import SeaweedFS
from tinymlaas.farm.services.weed_program import PROGRAM_VARIABLE
from tinymlaas.storage import rights
from tinymlaas.storage.s3 import S3Store, open_s3
from tinymlaas.storage.s3_client import S3ClientFactory
from tinymlaas.system import guardian

BUCKET = "tinymlaas"
ROLES = {
    "scheduler": rights.scheduler_rights(),
    "worker-stub": rights.worker_rights("stub"),
    "worker-prepare": rights.for_prepare_pool(),
    "tenant-acme": rights.tenant_rights("acme"),
    # On Ceph, that is the bucket's owner unless the policy names it: objects are their writers'.
    "operator-who-cannot-read": rights.Rights(list=("*",), delete=("*",), own=("*",)),
}
STRANGER = "stranger"


@dataclass(frozen=True)
class ServerUnderTest:
    """A running S3 server.

    Attributes:
        kind: The name of the dialect in which the stand-in must answer as this server does.
        operator: The environment variables of a user with all rights.
        roles: The credentials of each of `ROLES`, as environment variables.
        direct: The stand-in, if it is to be called without botocore, as the simulation does.
    """

    kind: str
    operator: Mapping[str, str]
    roles: Mapping[str, Mapping[str, str]]
    direct: S3Server | None = None

    def variables_of(self, user: str) -> dict[str, str]:
        """Return the environment of the operator, a role, or the unknown `STRANGER`."""
        credentials = {OPERATOR: {}, STRANGER: {"AWS_ACCESS_KEY_ID": STRANGER}, **self.roles}
        return {**self.operator, "TINYMLAAS_S3_BUCKET": BUCKET, **credentials[user]}

    def open_store(self, user: str = OPERATOR, location: str = BUCKET) -> S3Store:
        """Open the store as a scheduler or a worker does, which tests the server."""
        with self.sign_in(user):
            return open_s3(location, endpoint=self.operator["TINYMLAAS_S3_ENDPOINT"])

    def reopen_store(self, user: str) -> S3Store:
        """Return the store without a request, as a client has it."""
        with self.sign_in(user):
            factory = S3ClientFactory(self.operator["TINYMLAAS_S3_ENDPOINT"], None)
            return S3Store(factory.client(), BUCKET)

    @contextlib.contextmanager
    def sign_in(self, user: str) -> Iterator[None]:
        """Have the stores that are opened in the block use this server as `user`."""
        with mock.patch.dict(os.environ, self.variables_of(user)), contextlib.ExitStack() as stack:
            if self.direct is not None:
                client = DirectClient(self.direct, user)
                stack.enter_context(
                    mock.patch.object(S3ClientFactory, "client", return_value=client)
                )
            yield


@contextlib.contextmanager
def start_seaweedfs(program: str | None = None) -> Iterator[ServerUnderTest]:
    """Run PyPI's SeaweedFS, which `farm up --private` uses, or another `program`."""
    if program is not None and not (ROOT / program).exists():
        pytest.skip("no SeaweedFS from conda-forge: scripts/cluster-tools.sh")
    variables = {PROGRAM_VARIABLE: str(ROOT / program)} if program else {}
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(guardian.scratch_folder("test-weed"))
        with mock.patch.dict(os.environ, variables):
            server = stack.enter_context(SeaweedFS(folder, BUCKET, ROLES))
        roles = {role: server.environment_of(role) for role in ROLES}
        yield ServerUnderTest("seaweedfs", server.environment, roles)


@contextlib.contextmanager
def start_minio() -> Iterator[ServerUnderTest]:
    """Run MinIO. A role is a session of its token service, limited by the role's policy."""
    with run_minio() as operator:
        _make_client("s3", operator).create_bucket(Bucket=BUCKET)
        token_service = _make_client("sts", operator)
        roles = {}
        for role, role_rights in ROLES.items():
            session = token_service.assume_role(
                RoleArn="arn:aws:iam::000000000000:role/unused",
                RoleSessionName=role,
                Policy=json.dumps(rights.aws_policy(role_rights, BUCKET)),
            )["Credentials"]
            roles[role] = {
                "AWS_ACCESS_KEY_ID": session["AccessKeyId"],
                "AWS_SECRET_ACCESS_KEY": session["SecretAccessKey"],
                "AWS_SESSION_TOKEN": session["SessionToken"],
            }
        yield ServerUnderTest("minio", operator, roles)


@contextlib.contextmanager
def start_ceph() -> Iterator[ServerUnderTest]:
    """Run Ceph. A role is a user that the bucket's policy names in the role's statements."""
    with run_ceph() as cluster:
        operator = cluster.add_user(OPERATOR)
        roles = {role: cluster.add_user(role) for role in ROLES}
        statements = [
            statement | {"Principal": {"AWS": [f"arn:aws:iam:::user/{role}"]}}
            for role, role_rights in (ROLES | {OPERATOR: rights.operator_rights()}).items()
            for statement in rights.aws_policy(role_rights, BUCKET)["Statement"]
        ]
        client = _make_client("s3", operator)
        client.create_bucket(Bucket=BUCKET)
        policy = {"Version": "2012-10-17", "Statement": statements}
        client.put_bucket_policy(Bucket=BUCKET, Policy=json.dumps(policy))
        yield ServerUnderTest("ceph", operator, roles)


@contextlib.contextmanager
def start_stand_in(kind: str, *, is_direct: bool) -> Iterator[ServerUnderTest]:
    """Run the simulation's stand-in, in the dialect `kind`."""
    server = S3Server(DIALECTS[kind])
    server.buckets[BUCKET] = {}
    for role, role_rights in ROLES.items():
        server.policies[role] = rights.aws_policy(role_rights, BUCKET)
    with serve_s3(server) as endpoint:
        operator = {
            "TINYMLAAS_S3_ENDPOINT": endpoint,
            "AWS_ACCESS_KEY_ID": OPERATOR,
            "AWS_SECRET_ACCESS_KEY": "secret",
            "AWS_DEFAULT_REGION": "us-east-1",
        }
        roles = {role: {"AWS_ACCESS_KEY_ID": role} for role in ROLES}
        yield ServerUnderTest(kind, operator, roles, direct=server if is_direct else None)


def _make_client(service: str, variables: Mapping[str, str]) -> Any:
    return boto3.client(
        service,
        region_name=variables["AWS_DEFAULT_REGION"],
        endpoint_url=variables["TINYMLAAS_S3_ENDPOINT"],
        aws_access_key_id=variables["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=variables["AWS_SECRET_ACCESS_KEY"],
    )


REAL_SERVERS = {
    "seaweedfs": start_seaweedfs,
    "conda-seaweedfs": partial(start_seaweedfs, ".cache/seaweedfs/bin/weed"),
    "minio": start_minio,
    "ceph": start_ceph,
}
STAND_INS = {
    f"{way}-stand-in-{kind}": partial(start_stand_in, kind, is_direct=way == "direct")
    for way in ("http", "direct")
    for kind in DIALECTS
}
