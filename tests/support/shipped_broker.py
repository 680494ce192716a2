"""One RabbitMQ node on loopback, with the settings and plugins of the Kubernetes manifests."""

from __future__ import annotations

import json
import secrets
import subprocess
from pathlib import Path
from typing import Self

from tests.support.ports import reserve_port
from tests.support.project.project import ROOT
from tinymlaas.broker.rights import make_definitions, operator_rights
from tinymlaas.farm.services import rabbitmq
from tinymlaas.farm.services.process import ServerProcess

_COMPONENT = ROOT / "deploy/k8s/components/rabbitmq"
_LISTENERS = """
listeners.tcp.1 = 127.0.0.1:{amqp}
management.tcp.ip = 127.0.0.1
management.tcp.port = {management}
prometheus.tcp.ip = 127.0.0.1
prometheus.tcp.port = {metrics}
"""
_DEFAULT_STATISTICS_MS = 5000


class ShippedBroker:
    """Runs `program`, a ``rabbitmq-server``, whose metrics are renewed `speed` times as often."""

    def __init__(self, folder: Path, program: Path | None = None, speed: int = 1) -> None:
        self._program = program or rabbitmq._find_server_program()
        amqp, distribution, mapper, management, metrics = (reserve_port() for _ in range(5))
        secret = secrets.token_hex(16)
        self.url = f"amqp://operator:{secret}@127.0.0.1:{amqp}/%2F"
        self.metrics_address = f"127.0.0.1:{metrics}"

        users = make_definitions({"operator": (secret, operator_rights())})
        (folder / "definitions.json").write_text(json.dumps(users))
        settings = (_COMPONENT / "rabbitmq.conf").read_text()
        settings = settings.replace("/etc/rabbitmq/definitions", str(folder))
        settings += _LISTENERS.format(amqp=amqp, management=management, metrics=metrics)
        (folder / "rabbitmq.conf").write_text(settings)
        (folder / "enabled_plugins").write_text((_COMPONENT / "enabled_plugins").read_text())

        self._environment = rabbitmq._environment(folder, amqp, distribution, mapper)
        interval = max(500, _DEFAULT_STATISTICS_MS // speed)
        self._environment["RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS"] += (
            f" -rabbit collect_statistics_interval {interval} quorum_tick_interval {interval}"
        )
        epmd = ["epmd", "-address", "127.0.0.1", "-port", str(mapper)]
        self._mapper = ServerProcess("epmd", epmd, self._environment, folder)
        self._server = ServerProcess("rabbitmq", [str(self._program)], self._environment, folder)

    def __enter__(self) -> Self:
        try:
            self._mapper.start()
            self._server.start()
            self._server.await_ready(lambda: rabbitmq._probe_connection(self.url), 300)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._server.kill()
        self._mapper.kill()

    def control(self, *command: str) -> str:
        """Run a command of ``rabbitmqctl``; return what it prints."""
        program = self._program.with_name("rabbitmqctl")
        return subprocess.check_output([program, "-s", *command], env=self._environment, text=True)
