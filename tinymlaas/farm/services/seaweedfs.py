"""Runs a private S3 server (SeaweedFS): all its files are in one folder."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
from collections.abc import Mapping
from pathlib import Path
from urllib.parse import urlencode

from tinymlaas.farm.services import weed_certificate, weed_program
from tinymlaas.farm.services.ports import COMPANION
from tinymlaas.farm.services.private import PrivateServer
from tinymlaas.farm.services.process import NotReady, ServerProcess
from tinymlaas.farm.services.state import State, write_if_changed
from tinymlaas.storage.rights import Rights, operator_rights, seaweedfs_actions
from tinymlaas.storage.seaweedfs_compaction import MASTER_VARIABLE
from tinymlaas.system import files
from tinymlaas.system.durable_folder import make_durable

ENDPOINT_VARIABLE = "TINYMLAAS_S3_ENDPOINT"
BUCKET_VARIABLE = "TINYMLAAS_S3_BUCKET"
REGION = "us-east-1"
_READY = ".ready"  # an object outside our layout, which the readiness probe reads
_READY_SECONDS = 60.0
_LOW_DISK_BYTES = 4 << 30
# This is 127.0.0.1. SeaweedFS's parts call each other through sockets at fixed paths in /tmp, if
# the host that they dial is spelt like the server's own (weed/pb/grpc_client_server.go). A dialled
# host has lost its brackets, so with this spelling they use their ports.
_OWN_HOST = "[::ffff:7f00:1]"
KEEPER = Path(__file__).with_name("seaweedfs_keeper.sh")
# What listens on each of `State.ports`.
_PARTS = ("master", "volume", "filer", "metrics", "s3")
# SeaweedFS 4.18 lacks these.
_NEWER_FLAGS = ("-s3.port.lance=0", "-s3.autoCreateBucket=false")


class SeaweedFS(PrivateServer):
    """A private S3 server with one bucket; all objects are in its folder."""

    _TITLE = "the private S3 server"
    _PORTS = len(_PARTS)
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
        return f"http://127.0.0.1:{self._port_of('s3')}"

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
        """The variable with which the operator reaches the master.

        Raises:
            Failure: it was never started.
        """
        query = urlencode({"certificate": self.certificate}, safe="/")
        return {MASTER_VARIABLE: f"https://127.0.0.1:{self._port_of('master')}?{query}"}

    @property
    def certificate(self) -> Path:
        """The file with the certificate and key that the server's internal ports demand."""
        return self._folder / "internal.pem"

    @property
    def metrics_url(self) -> str:
        """The URL of the server's metrics, which tell how full its disk is.

        Raises:
            Failure: it was never started.
        """
        return f"http://127.0.0.1:{self._port_of('metrics')}/metrics"

    def _port_of(self, part: str) -> int:
        return self._started_state.ports[_PARTS.index(part)]

    @property
    def is_almost_full(self) -> bool:
        """Whether the disk nears the keeper's reserve; this is true from at least twice that on."""
        disk = shutil.disk_usage(self._folder)
        return disk.free < min(disk.total / 5, _LOW_DISK_BYTES)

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
        users = {name: (self._secret_of(name), rights) for name, rights in self._roles.items()}
        users = {state.user: (state.secret, operator_rights()), **users}
        write_if_changed(self._folder / "s3.json", _format_s3_identities(self._bucket, users))
        weed_certificate.create_if_missing(self.certificate)
        _note_hidden_objects(self._folder)
        self._clean_up_after_stop()
        environment = _environment(self._folder) | weed_certificate.tls_variables(self.certificate)
        self._server = ServerProcess(
            "seaweedfs", _server_command(state.ports), environment, self._folder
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
        """Remove the unused Unix sockets that a killed SeaweedFS leaves in /tmp."""
        for name, port in zip(_PARTS, self._started_state.ports, strict=True):
            socket = Path("/tmp", f"seaweedfs-{name}-grpc-{port + COMPANION}.sock")  # noqa: S108
            socket.unlink(missing_ok=True)


def has_objects(folder: Path) -> bool:
    """Return whether the server in `folder` has ever stored an object."""
    return any(folder.glob("data/*.dat"))


def read_ballast_bytes(folder: Path) -> int:
    """Return the room that the keeper of the server in `folder` holds for a full disk."""
    return sum(path.stat().st_size for path in folder.glob("data/ballast"))


def _server_command(ports: tuple[int, ...]) -> list[str]:
    """Return the command that runs all parts of SeaweedFS on loopback, under its keeper."""
    master, volume, filer, metrics, s3 = ports
    program = weed_program.find_program()
    supported_flags = weed_program.list_flags(program)
    return [
        "/bin/sh",
        str(KEEPER),
        program,
        "-dir=data",
        f"-ip={_OWN_HOST}",
        f"-master.port={master}",
        f"-volume.port={volume}",
        f"-filer.port={filer}",
        "-filer.localSocket=filer.sock",  # relative, as a socket's path must be short
        f"-metricsPort={metrics}",
        f"-s3.port={s3}",
        "-s3.localSocket=s3.sock",
        "-s3.config=s3.json",
        *(flag for flag in _NEWER_FLAGS if flag.partition("=")[0] in supported_flags),
    ]


def _environment(folder: Path) -> dict[str, str]:
    return {
        "PATH": os.environ.get("PATH", os.defpath),
        "HOME": str(folder),
        "TMPDIR": str(folder),
        "GOMEMLIMIT": "300MiB",
    }


def _note_hidden_objects(folder: Path) -> None:
    """Tell the keeper of the objects that a full disk hid while the server ran without it."""
    notes = folder / "data" / "repairs"
    if notes.exists():
        return
    logs = b"".join(path.read_bytes() for path in folder.glob("seaweedfs.log*"))
    if paths := set(re.findall(rb"create parent directories of (/buckets/\S+): ", logs)):
        files.replace(notes, b"".join(path + b"\n" for path in paths), notes.parent)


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
