"""A RabbitMQ cluster of three nodes on this machine, for tests that lose one of them."""

from __future__ import annotations

import os
import secrets
import signal
import socket
import subprocess
from functools import partial
from pathlib import Path
from typing import Self

from tests.support.certificates import Authority, Identity
from tests.support.ports import reserve_port
from tinymlaas.farm.services.process import NotReady, ServerProcess

_NODES = 3
_READY_SECONDS = 240.0
USER = "tinymlaas"
_NO_SPINNING = "+sbwt none +sbwtdcpu none +sbwtdio none"
_ERLANG = f"-kernel inet_dist_use_interface {{127,0,0,1}} {_NO_SPINNING} +stbt u +P 262144"
_CONFIGURATION = """\
default_user = {user}
default_pass = {secret}
log.console = true
log.file = false
vm_memory_high_watermark.absolute = 512MB
disk_free_limit.absolute = 64MB
raft.wal_max_size_bytes = 67108864
cluster_formation.peer_discovery_backend = classic_config
"""
_PLAIN = "listeners.tcp.1 = 127.0.0.1:{port}\n"
# https://www.rabbitmq.com/docs/ssl, and the README of the plugin rabbitmq_auth_mechanism_ssl
_TLS = """\
listeners.tcp = none
listeners.ssl.1 = 127.0.0.1:{port}
ssl_options.cacertfile = {authority.file}
ssl_options.certfile = {identity.certificate}
ssl_options.keyfile = {identity.key}
ssl_options.verify = verify_peer
ssl_options.fail_if_no_peer_cert = true
auth_mechanisms.1 = PLAIN
auth_mechanisms.2 = EXTERNAL
ssl_cert_login_from = common_name
"""


class Cluster:
    """The nodes 0, 1 and 2, all on loopback, with everything they write in one folder."""

    def __init__(self, program: Path, folder: Path, authority: Authority | None = None) -> None:
        """Choose ports; nothing is started yet. `program` is a ``rabbitmq-server``.

        With `authority`, the nodes speak only TLS, and demand a client certificate of that CA.
        """
        self._program, self._folder, self._authority = program, folder, authority
        self._identities = [authority.issue() for _ in range(_NODES)] if authority else []
        self._mapper_port, *ports = (reserve_port() for _ in range(1 + 2 * _NODES))
        self.ports, self._distribution = ports[:_NODES], ports[_NODES:]
        self._secret = secrets.token_hex(16)
        self._nodes = [self._node(number) for number in range(_NODES)]
        mapper = ["epmd", "-address", "127.0.0.1", "-port", str(self._mapper_port)]
        self._mapper = ServerProcess("epmd", mapper, self._environment(0), folder)

    def __enter__(self) -> Self:
        try:
            self._mapper.start()
            # The first one alone: a node whose attempts to join run out starts a cluster of its
            # own, which three that boot at once on a busy machine risk.
            for numbers in ((0,), (1, 2)):
                for number in numbers:
                    self.boot(number)
                for number in numbers:
                    check = partial(self._check_listening, number)
                    self._nodes[number].await_ready(check, _READY_SECONDS)
            self._await_ready(0, members=_NODES)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for process in (*self._nodes, self._mapper):
            process.kill()

    def url(self, port: int) -> str:
        """The AMQP URL by which clients reach a node, or what forwards to one, at `port`."""
        scheme = "amqps" if self._authority else "amqp"
        return f"{scheme}://{USER}:{self._secret}@127.0.0.1:{port}/%2F"

    @property
    def urls(self) -> list[str]:
        """The URL of each node."""
        return [self.url(port) for port in self.ports]

    def set_isolated(self, number: int, is_isolated: bool) -> None:
        """Cut a node off from the others but not from its clients, or undo that.

        It expects a wrong Erlang cookie of them meanwhile, so no firewall is needed.
        """
        others = [_name(each) for each in range(_NODES) if each != number]
        cookie = "wrong" if is_isolated else "erlang:get_cookie()"
        verb = "erlang:disconnect_node" if is_isolated else "net_kernel:connect_node"
        steps = f"{{erlang:set_cookie(Other, {cookie}), {verb}(Other)}}"
        self.control(number, "eval", f"[{steps} || Other <- {others}].")

    def set_alarm(self, number: int, has_alarm: bool) -> None:
        """Raise or clear a node's memory alarm."""
        limit = "1MB" if has_alarm else "512MB"
        self.control(number, "set_vm_memory_high_watermark", "absolute", limit)

    def boot(self, number: int) -> None:
        """Start a node without waiting: it may need another one first."""
        self._nodes[number].start()

    def is_listening(self, number: int) -> bool:
        """Return whether a node's port for clients is open."""
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.ports[number])) == 0

    def kill(self, number: int) -> None:
        """Kill a node (SIGKILL), as the loss of its machine would."""
        self._nodes[number].kill()

    def stop(self, number: int) -> None:
        """Shut a node down in order, as an upgrade would."""
        self.control(number, "shutdown")
        self.kill(number)

    def suspend(self, number: int) -> None:
        """Freeze a node (SIGSTOP): its connections stay open, and its port accepts new ones."""
        self._signal(number, signal.SIGSTOP)

    def _signal(self, number: int, kind: signal.Signals) -> None:
        pid = self._nodes[number].pid
        assert pid is not None
        os.killpg(pid, kind)

    def present(self, number: int, identity: Identity) -> None:
        """Have a running node show another certificate to new connections."""
        own = self._identities[number]
        own.certificate.write_bytes(identity.certificate.read_bytes())
        own.key.write_bytes(identity.key.read_bytes())
        self.control(number, "eval", "ssl:clear_pem_cache().")

    def start(self, number: int) -> None:
        """Bring a node back; return when it is in the cluster again."""
        if self._nodes[number].running:
            self._signal(number, signal.SIGCONT)
        else:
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

    def _check_listening(self, number: int) -> None:
        if not self.is_listening(number):
            raise NotReady("it does not listen yet")

    def _probe(self, number: int, members: int) -> None:
        self._check_listening(number)  # far cheaper than rabbitmqctl
        try:
            running = self.control(number, "cluster_status", "--formatter", "json")
        except subprocess.CalledProcessError as error:
            raise NotReady(error.stderr[-200:]) from error
        count = running.partition('"running_nodes":[')[2].partition("]")[0].count("@")
        if count < members:
            raise NotReady(f"{count} nodes have joined")

    def _node(self, number: int) -> ServerProcess:
        text, port = _CONFIGURATION.format(user=USER, secret=self._secret), self.ports[number]
        if self._authority is None:
            text, plugins = text + _PLAIN.format(port=port), ""
        else:
            identity, plugins = self._identities[number], "rabbitmq_auth_mechanism_ssl"
            text += _TLS.format(port=port, authority=self._authority, identity=identity)
        for each in sorted({0, number}):  # it would wait for nodes that have not started
            text += f"cluster_formation.classic_config.nodes.{each + 1} = {_name(each)}\n"
        (self._folder / f"{number}.conf").write_text(text)
        (self._folder / f"{number}.plugins").write_text(f"[{plugins}].\n")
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
            "RABBITMQ_CTL_ERL_ARGS": _NO_SPINNING,
            "ERL_CRASH_DUMP_BYTES": "0",
        }


def _name(number: int) -> str:
    return f"node{number}@localhost"
