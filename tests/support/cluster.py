"""A RabbitMQ cluster of three nodes on this machine, for tests that lose one of them."""

from __future__ import annotations

import os
import secrets
import subprocess
from pathlib import Path
from typing import Self

from tests.support.ports import reserve_port
from tinymlaas.farm.services.process import NotReady, ServerProcess

_NODES = 3
_READY_SECONDS = 240.0
_USER = "tinymlaas"
_ERLANG = "-kernel inet_dist_use_interface {127,0,0,1} +sbwt none +sbwtdcpu none +sbwtdio none"
_CONFIGURATION = """\
listeners.tcp.1 = 127.0.0.1:{port}
default_user = {user}
default_pass = {secret}
log.console = true
log.file = false
vm_memory_high_watermark.absolute = 512MB
disk_free_limit.absolute = 64MB
raft.wal_max_size_bytes = 67108864
cluster_formation.peer_discovery_backend = classic_config
"""


class Cluster:
    """The nodes 0, 1 and 2, all on loopback, with everything they write in one folder."""

    def __init__(self, program: Path, folder: Path) -> None:
        """Choose ports; nothing is started yet. `program` is a ``rabbitmq-server``."""
        self._program, self._folder = program, folder
        self._mapper_port, *ports = (reserve_port() for _ in range(1 + 2 * _NODES))
        self.ports, self._distribution = ports[:_NODES], ports[_NODES:]
        self._secret = secrets.token_hex(16)
        self._nodes = [self._node(number) for number in range(_NODES)]
        mapper = ["epmd", "-address", "127.0.0.1", "-port", str(self._mapper_port)]
        self._mapper = ServerProcess("epmd", mapper, self._environment(0), folder)

    def __enter__(self) -> Self:
        try:
            self._mapper.start()
            # One after the other: a node whose attempts to join run out starts a cluster of its
            # own, which three that boot at once on a busy machine risk.
            for number, node in enumerate(self._nodes):
                node.start()
                self._await_ready(number, members=number + 1)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for process in (*self._nodes, self._mapper):
            process.kill()

    def url(self, port: int) -> str:
        """The AMQP URL by which clients reach a node, or what forwards to one, at `port`."""
        return f"amqp://{_USER}:{self._secret}@127.0.0.1:{port}/%2F"

    def kill(self, number: int) -> None:
        """Kill a node (SIGKILL), as the loss of its machine would."""
        self._nodes[number].kill()

    def start(self, number: int) -> None:
        """Bring a killed node back; return when it is in the cluster again."""
        self._nodes[number].start()
        self._await_ready(number, members=_NODES)

    def _await_ready(self, number: int, members: int) -> None:
        self._nodes[number].await_ready(lambda: self._probe(number, members), _READY_SECONDS)

    def control(self, number: int, *command: str) -> str:
        """Have a node execute a command of ``rabbitmqctl``; return what that prints."""
        return subprocess.run(
            [str(self._program.with_name("rabbitmqctl")), "--quiet", *command],
            env=self._environment(number),
            capture_output=True,
            text=True,
            check=True,
        ).stdout

    def _probe(self, number: int, members: int) -> None:
        try:
            running = self.control(number, "cluster_status", "--formatter", "json")
        except subprocess.CalledProcessError as error:
            raise NotReady(error.stderr[-200:]) from error
        count = running.partition('"running_nodes":[')[2].partition("]")[0].count("@")
        if count < members:
            raise NotReady(f"{count} nodes have joined")

    def _node(self, number: int) -> ServerProcess:
        text = _CONFIGURATION.format(port=self.ports[number], user=_USER, secret=self._secret)
        for each in range(number + 1):  # it would wait for nodes that have not started
            text += f"cluster_formation.classic_config.nodes.{each + 1} = {_name(each)}\n"
        (self._folder / f"{number}.conf").write_text(text)
        (self._folder / f"{number}.plugins").write_text("[].\n")
        command = [str(self._program)]
        return ServerProcess(f"node{number}", command, self._environment(number), self._folder)

    def _environment(self, number: int) -> dict[str, str]:
        folder = self._folder
        return {
            "PATH": f"{self._program.parent}:{os.environ['PATH']}",
            "HOME": str(folder),  # all have one Erlang cookie
            "LANG": "C.UTF-8",
            "ERL_EPMD_PORT": str(self._mapper_port),
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "RABBITMQ_NODENAME": _name(number),
            "RABBITMQ_DIST_PORT": str(self._distribution[number]),
            "RABBITMQ_MNESIA_BASE": str(folder / "data"),
            "RABBITMQ_LOG_BASE": str(folder / "log"),
            "RABBITMQ_PID_FILE": str(folder / f"{number}.pid"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(folder / f"{number}.plugins"),
            "RABBITMQ_CONFIG_FILE": str(folder / f"{number}.conf"),
            "RABBITMQ_CONF_ENV_FILE": str(folder / "no-such-file"),
            "RABBITMQ_ADVANCED_CONFIG_FILE": str(folder / "no-such-file"),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": _ERLANG,
            "ERL_CRASH_DUMP_BYTES": "0",
        }


def _name(number: int) -> str:
    return f"node{number}@localhost"
