"""Real servers on a real disk that fills up: they lose nothing, and recover by themselves."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import signal
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlencode

import pika
import pika.exceptions
import pytest
from botocore.exceptions import BotoCoreError, ClientError

from tests.support import processes
from tests.support.disks import fill_disk, mount_new_disk
from tests.support.seaweedfs import connect, find_weed
from tests.support.waiting import eventually, until
from tinymlaas.farm.private_servers import SupervisedServer
from tinymlaas.farm.services.rabbitmq import RabbitMQ
from tinymlaas.farm.services.seaweedfs import SeaweedFS
from tinymlaas.farm.supervision import Supervisor
from tinymlaas.storage.seaweedfs_compaction import MASTER_VARIABLE, compact

pytestmark = pytest.mark.slow

BUCKET = "tinymlaas"
MIB = 1 << 20


class Bucket:
    """The bucket of a server, and the keys of all writes that it has confirmed."""

    def __init__(self, server: SeaweedFS) -> None:
        self.server = server
        self.client = connect(server)
        self.confirmed_keys: set[str] = set()

    def put(self, key: str, data: bytes = b"") -> bool:
        with contextlib.suppress(BotoCoreError, ClientError):
            self.client.put_object(Bucket=BUCKET, Key=key, Body=data)
            self.confirmed_keys.add(key)
            return True
        return False

    def get(self, key: str) -> bytes | None:
        with contextlib.suppress(BotoCoreError, ClientError):
            return bytes(self.client.get_object(Bucket=BUCKET, Key=key)["Body"].read())
        return None

    def find_unlisted(self) -> set[str]:
        with contextlib.suppress(BotoCoreError, ClientError):
            pages = self.client.get_paginator("list_objects_v2").paginate(Bucket=BUCKET)
            listed_keys = {entry["Key"] for page in pages for entry in page.get("Contents", ())}
            return self.confirmed_keys - listed_keys
        return self.confirmed_keys

    def compact(self) -> None:
        compact(self.server.master_environment[MASTER_VARIABLE], BUCKET)


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    with mount_new_disk(tmp_path, "ext4", size_bytes=300 * MIB) as new_disk:
        yield new_disk.path


def hide_objects(bucket: Bucket, disk: Path) -> None:
    """Write on a disk that another program has filled, until confirmed objects are unlisted."""
    for number in range(20):  # afterwards each shard has some room left in its last block
        assert bucket.put(f"jobs/a/before-{number}/result.json", b"done")
    (disk / "s3" / "data" / "ballast").rename(disk / "filler")  # that program has its room too
    fill_disk(disk / "filler")
    (disk / "s3" / "data" / "ballast").unlink(missing_ok=True)  # if it was made again meanwhile
    fill_disk(disk / "filler")
    for number in range(100):
        bucket.put(f"jobs/a/during-{number}/result.json")
    assert bucket.find_unlisted()


def test_after_another_program_has_filled_the_disk_all_confirmed_objects_are_listed(
    disk: Path,
) -> None:
    with SeaweedFS(disk / "s3") as server:
        bucket, first_weed = Bucket(server), find_weed(server)
        hide_objects(bucket, disk)
        time.sleep(7)  # the keeper tries a repair, which fails and must not be forgotten
        assert find_weed(server) == first_weed, "it could not start again yet"
        assert bucket.get("jobs/a/before-0/result.json") == b"done"
        (disk / "filler").unlink()
        until(lambda: not bucket.find_unlisted())
        assert all(bucket.put(f"jobs/a/after-{number}/result.json", b"x") for number in range(40))
        assert not bucket.find_unlisted()


def test_a_disk_that_was_full_only_while_the_keeper_did_not_look_is_recovered(disk: Path) -> None:
    with SeaweedFS(disk / "s3") as server:
        bucket, weed = Bucket(server), find_weed(server)
        keepers_children = {
            pid for pid in processes.pids() if processes.stat(pid)[1:2] == [str(server.pid)]
        } - {weed}
        for number in range(20):
            assert bucket.put(f"jobs/a/before-{number}/result.json", b"done")
        for pid in keepers_children:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGSTOP)
        try:
            fill_disk(disk / "filler")
            for number in range(30):  # the log's pipe must hold their errors
                bucket.put(f"jobs/a/during-{number}/result.json")
            assert bucket.find_unlisted()
            (disk / "filler").unlink()
        finally:
            for pid in keepers_children:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGCONT)
        until(lambda: not bucket.find_unlisted())
        assert find_weed(server) != weed
        assert all(bucket.put(f"jobs/a/after-{number}/result.json", b"x") for number in range(40))


def test_names_and_access_keys_that_read_like_the_log_change_nothing(tmp_path: Path) -> None:
    """SeaweedFS logs an unknown key (weed/s3api/auth_signature_v2.go), and a deleted name."""
    result = "jobs/a/b/result.json"
    full = "no space left on device"
    messages = (
        f"create parent directories of /buckets/{BUCKET}/made/x: {full}",
        "volumeDataIntegrityChecking failed tinymlaas_77.dat actual 1 bytes expected 2",
        f"x: {full}",
    )
    forms = (
        "{}",
        "\nE0105 12:00:00.000000 volume_loading.go:287 {}\n",
        '"}}\n{{"level":"ERROR","file":"filer.go","line":1,"msg":"{}"}}\n',
    )
    log = tmp_path / "seaweedfs.log"
    with SeaweedFS(tmp_path) as server:
        bucket, weed = Bucket(server), find_weed(server)
        assert bucket.put(result, b"done")
        for text in (form.format(message) for form in forms for message in messages):
            query = urlencode({"AWSAccessKeyId": text, "Expires": 1 << 32, "Signature": "x"})
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            with pytest.raises(urllib.error.HTTPError, match="403") as refusal:
                opener.open(f"{server.endpoint}/{BUCKET}/x?{query}")
            refusal.value.close()
            for key in (f"odd/{text}", f"odd/{text}/below/a-file"):
                bucket.put(key)
            for key in (f"odd/{text}/below/a-file", f"odd/{text}"):
                bucket.client.delete_object(Bucket=BUCKET, Key=key)
        until((tmp_path / "data" / "alarm").exists)
        until(lambda: not (tmp_path / "data" / "alarm").exists())
        time.sleep(2)
        assert "tinymlaas_77.dat" in log.read_text()
        assert "keeper: " not in log.read_text()
        assert not (tmp_path / "data" / "repairs").read_bytes().strip(b"\0\n")
        assert find_weed(server) == weed
        assert bucket.get(result) == b"done"
        assert [entry["Name"] for entry in bucket.client.list_buckets()["Buckets"]] == [BUCKET]


def test_the_store_works_without_its_sockets_in_tmp(disk: Path) -> None:
    with SeaweedFS(disk / "s3") as server:
        bucket = Bucket(server)
        assert bucket.put("before", b"x")
        server.restart()  # now the master has yet to connect to the volume server
        ports = json.loads((disk / "s3" / "service.json").read_text())["ports"]
        sockets = [
            path for port in ports for path in Path("/tmp").glob(f"seaweedfs-*-{port + 10000}.sock")
        ]
        assert len(sockets) == 4
        for path in sockets:
            path.unlink()
        assert all(bucket.put(f"after/{number}", os.urandom(4 * MIB)) for number in range(8))
        assert len(list((disk / "s3" / "data").glob("*.dat"))) > 1


def test_hidden_objects_are_listed_after_a_crash_on_the_full_disk(disk: Path) -> None:
    with SeaweedFS(disk / "s3") as server:
        bucket = Bucket(server)
        hide_objects(bucket, disk)
        time.sleep(1)
        server.kill()
        (disk / "filler").unlink()
        server.start()
        assert eventually(lambda: not bucket.find_unlisted())


def test_a_store_that_fills_its_own_disk_can_start_be_read_and_be_cleaned(disk: Path) -> None:
    data = os.urandom(MIB)
    with SeaweedFS(disk / "s3") as server:
        bucket = Bucket(server)
        assert not server.is_almost_full
        count = next(number for number in range(400) if not bucket.put(f"big/{number}", data))
        assert count > 200
        assert server.is_almost_full
        until(lambda: shutil.disk_usage(disk).free > 10 * MIB)
        server.restart()
        assert not bucket.put("refused", data)
        assert all(bucket.get(f"big/{number}") == data for number in range(count))
        for number in range(0, count, 2):
            bucket.client.delete_object(Bucket=BUCKET, Key=f"big/{number}")
        bucket.compact()
        assert shutil.disk_usage(disk).free > 80 * MIB  # half of the data, less a new ballast
        until(lambda: bucket.put("taken", data))
        assert all(bucket.get(f"big/{number}") == data for number in range(1, count, 2))


def test_a_volume_with_an_unfinished_write_can_be_erased_from(tmp_path: Path) -> None:
    secret = os.urandom(100)
    volume = tmp_path / "data" / f"{BUCKET}_1.dat"
    with SeaweedFS(tmp_path) as server:
        bucket = Bucket(server)
        assert bucket.put("erased", secret)
        assert bucket.put("kept", b"kept")
        server.kill()
        for path, size in ((volume, 4096), (volume.with_suffix(".idx"), 5)):
            with path.open("ab") as file:
                file.write(os.urandom(size))
        server.start()
        until(lambda: "has repaired" in (tmp_path / "seaweedfs.log").read_text())
        assert secret in volume.read_bytes()
        bucket.client.delete_object(Bucket=BUCKET, Key="erased")
        bucket.compact()
        assert secret not in volume.read_bytes()
        assert bucket.get("kept") == b"kept"


def test_a_server_that_only_stalls_is_not_restarted(tmp_path: Path) -> None:
    with SeaweedFS(tmp_path) as server:
        weed = find_weed(server)
        os.kill(weed, signal.SIGSTOP)
        time.sleep(12)  # two of the keeper's rounds
        os.kill(weed, signal.SIGCONT)
        until(lambda: Bucket(server).put("after", b"x"))
        assert find_weed(server) == weed
        os.kill(weed, signal.SIGKILL)
        assert eventually(lambda: server.pid is None), "its supervisor sees that it has ended"


def test_rabbitmq_keeps_its_messages_and_takes_new_ones_after_a_full_disk(disk: Path) -> None:
    def publish(url: str) -> int:
        """Return how many messages were in the queue before this one, or -1 if it is refused."""
        parameters = pika.URLParameters(f"{url}?blocked_connection_timeout=2")
        with (
            contextlib.suppress(pika.exceptions.AMQPError),
            pika.BlockingConnection(parameters) as connection,
        ):
            channel = connection.channel()
            channel.confirm_delivery()
            queue = channel.queue_declare("q", durable=True, arguments={"x-queue-type": "quorum"})
            channel.basic_publish("", "q", bytes(100_000), pika.BasicProperties(delivery_mode=2))
            return int(queue.method.message_count)
        return -1

    with RabbitMQ(disk / "rabbitmq") as server:
        assert publish(server.url) == 0
        time.sleep(2)  # RabbitMQ keeps the names of new quorum queues in memory for half a second
        fill_disk(disk / "filler")
        assert publish(server.url) == -1
        reports: list[str] = []
        supervisor = Supervisor(SupervisedServer("RabbitMQ", server), reports.append)
        try:
            time.sleep(3)
            (disk / "filler").unlink()
            assert eventually(lambda: publish(server.url) >= 0, pause=2), reports
            assert publish(server.url) >= 2
        finally:
            supervisor.stop_supervising()
