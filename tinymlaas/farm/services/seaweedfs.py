"""Runs a private S3 server (SeaweedFS): one process, all its files in one folder."""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Mapping
from pathlib import Path

from tinymlaas.farm.services import weed_program
from tinymlaas.farm.services.ports import COMPANION
from tinymlaas.farm.services.private import PrivateServer
from tinymlaas.farm.services.process import NotReady, ServerProcess
from tinymlaas.farm.services.state import State
from tinymlaas.storage.rights import Rights, operator_rights, seaweedfs_actions
from tinymlaas.storage.seaweedfs_compaction import MASTER_VARIABLE
from tinymlaas.system import files
from tinymlaas.system.durable_folder import make_durable

ENDPOINT_VARIABLE = "TINYMLAAS_S3_ENDPOINT"
BUCKET_VARIABLE = "TINYMLAAS_S3_BUCKET"
REGION = "us-east-1"
_READY = ".ready"  # an object outside our layout, which the readiness probe reads
_READY_SECONDS = 60.0
# SeaweedFS's parts, in the order of their ports in `State.ports`.
_SOCKETS = ("master", "volume", "filer", "admin", "s3")
# SeaweedFS 4.18 lacks these.
_NEWER_FLAGS = (
    "-volume.max=1000",  # when they run out, writes fail with a 500
    "-s3.port.lance=0",
    "-s3.autoCreateBucket=false",
)


class SeaweedFS(PrivateServer):
    """A private S3 server with one bucket; all objects are in its folder."""

    _TITLE = "the private S3 server"
    _PORTS = 5  # master, volume, filer, admin, S3
    _STOP_SECONDS = 20.0
    _COMPANIONS = True

    def __init__(
        self,
        folder: Path,
        bucket: str = "tinymlaas",
        roles: Mapping[str, Rights] | None = None,
        salts: Mapping[str, str] | None = None,
    ) -> None:
        """Set the folder, the bucket to create, and who may use it besides the operator, by name;
        nothing is started.
        """
        super().__init__(folder, salts)
        self._bucket = bucket
        self._roles = dict(roles or {})
        # Set at a start, if a power cut could lose writes that the server has confirmed.
        self.durability_warning: str | None = None

    @property
    def endpoint(self) -> str:
        """The URL of the S3 endpoint.

        Raises:
            Failure: it was never started.
        """
        return f"http://127.0.0.1:{self._started_state.ports[4]}"

    @property
    def environment(self) -> dict[str, str]:
        """The variables that point clients at this server and bucket.

        Raises:
            Failure: it was never started.
        """
        return {
            ENDPOINT_VARIABLE: self.endpoint,
            BUCKET_VARIABLE: self._bucket,
            "AWS_ACCESS_KEY_ID": self._started_state.user,
            "AWS_SECRET_ACCESS_KEY": self._started_state.secret,
            "AWS_DEFAULT_REGION": REGION,
        }

    @property
    def master_environment(self) -> dict[str, str]:
        """The variable with which the operator reaches the master, which asks for no login.

        Raises:
            Failure: it was never started.
        """
        return {MASTER_VARIABLE: f"http://127.0.0.1:{self._started_state.ports[0]}"}

    def environment_of(self, role: str) -> dict[str, str]:
        """Return the variables with which one of the roles uses this server and bucket.

        Raises:
            Failure: it was never started.
        """
        login = {"AWS_ACCESS_KEY_ID": role, "AWS_SECRET_ACCESS_KEY": self._secret_of(role)}
        return self.environment | login

    def _launch(self, state: State) -> None:
        data = self._folder / "data"
        files.make_private_folder(data)
        program = weed_program.find_program()
        weed_program.claim_folder(program, self._folder, has_data=any(data.iterdir()))
        self.durability_warning = make_durable(data)
        identities = self._folder / "s3.json"
        identities.touch(0o600)
        users = {name: (self._secret_of(name), rights) for name, rights in self._roles.items()}
        users = {state.user: (state.secret, operator_rights()), **users}
        identities.write_text(_format_s3_identities(self._bucket, users))
        self._clean_up_after_stop()
        self._server = ServerProcess(
            "seaweedfs", _server_command(state.ports), _environment(self._folder), self._folder
        )
        self._server.start()
        self._server.await_ready(self._probe_bucket, _READY_SECONDS)

    def _probe_bucket(self) -> None:
        """Create the bucket and read an object, written if it is not there.

        Other checks pass too early: after a crash the object's volume comes up later than the
        rest, and until then requests for it get a 500.
        """
        import boto3
        from botocore.config import Config
        from botocore.exceptions import BotoCoreError, ClientError

        once = Config(
            retries={"total_max_attempts": 1},
            connect_timeout=2,
            read_timeout=10,
            s3={"addressing_style": "path"},
            request_checksum_calculation="when_required",
        )
        client = boto3.client(
            "s3",
            endpoint_url=self.endpoint,
            aws_access_key_id=self._started_state.user,
            aws_secret_access_key=self._started_state.secret,
            region_name=REGION,
            config=once,
        )
        try:
            with contextlib.suppress(
                client.exceptions.BucketAlreadyOwnedByYou, client.exceptions.BucketAlreadyExists
            ):
                client.create_bucket(Bucket=self._bucket)
            try:
                client.get_object(Bucket=self._bucket, Key=_READY)["Body"].read()
            except client.exceptions.NoSuchKey:
                client.put_object(Bucket=self._bucket, Key=_READY, Body=b"ready")
        except (BotoCoreError, ClientError) as error:
            raise NotReady(str(error)) from error
        finally:
            client.close()

    def _clean_up_after_stop(self) -> None:
        """Remove the Unix sockets that a killed SeaweedFS leaves in /tmp."""
        for name, port in zip(_SOCKETS, self._started_state.ports, strict=True):
            socket = Path("/tmp", f"seaweedfs-{name}-grpc-{port + COMPANION}.sock")  # noqa: S108
            socket.unlink(missing_ok=True)


def _server_command(ports: tuple[int, ...]) -> list[str]:
    """Return the command that runs all parts of SeaweedFS in one process, on loopback."""
    master, volume, filer, admin, s3 = ports
    program = weed_program.find_program()
    supported_flags = weed_program.list_flags(program)
    return [
        program,
        "-logtostderr=true",
        "mini",
        "-dir=data",
        "-ip=127.0.0.1",
        "-ip.bind=127.0.0.1",
        f"-master.port={master}",
        "-master.telemetry=false",  # it is on unless switched off
        # A single master learns all from its volumes. One that resumes keeps the election timer of
        # 1 ms that it starts with (seaweedfs pull request 8925): 4% of a processor, for ever.
        "-master.resumeState=false",
        "-master.volumeSizeLimitMB=64",
        f"-volume.port={volume}",
        f"-filer.port={filer}",
        "-filer.localSocket=filer.sock",  # relative, as a socket's path must be short
        "-webdav=false",
        "-admin.ui=false",
        f"-admin.port={admin}",
        f"-s3.port={s3}",
        "-s3.localSocket=s3.sock",
        "-s3.config=s3.json",
        "-s3.port.iceberg=0",
        "-s3.allowDeleteBucketNotEmpty=false",
        *(flag for flag in _NEWER_FLAGS if flag.partition("=")[0] in supported_flags),
    ]


def _environment(folder: Path) -> dict[str, str]:
    return {
        "PATH": os.defpath,
        "HOME": str(folder),
        "WEED_MASTER_VOLUME_GROWTH_COPY_1": "1",  # else seven volumes are made at the first write
        "GOMEMLIMIT": "300MiB",
    }


def _format_s3_identities(bucket: str, users: Mapping[str, tuple[str, Rights]]) -> str:
    identities = [
        {
            "name": name,
            "credentials": [{"accessKey": name, "secretKey": secret}],
            "actions": seaweedfs_actions(rights, bucket),
        }
        for name, (secret, rights) in users.items()
    ]
    return json.dumps({"identities": identities})
