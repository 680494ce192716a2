"""Explains why a connection to a RabbitMQ node has failed."""

from __future__ import annotations

import socket
from dataclasses import dataclass

from tinymlaas.broker.errors import ACCESS_REFUSED
from tinymlaas.broker.pika_connection import LoginFailed
from tinymlaas.broker.urls import BrokerNode

# Reply codes of AMQP.
_NOT_ALLOWED = 530
_INTERNAL_ERROR = 541
_CHECK_URL = "check TINYMLAAS_AMQP_URL"


@dataclass
class NodeFailure(Exception):
    """A failed attempt to connect to one node.

    Attributes:
        reason: What went wrong, in words for the user.
        is_lasting: Whether the node refused the connection and would refuse a retry too.
        is_reachable: Whether anything accepted the TCP connection.
        timed_out: Whether the attempt ran out of time.
        lacks_majority: Whether the node has let us in, and then left the probe unanswered.
    """

    reason: str
    is_lasting: bool = False
    is_reachable: bool = True
    timed_out: bool = False
    lacks_majority: bool = False

    def describe(self, label: str) -> str:
        """Return an error message, such as "cannot reach RabbitMQ at `label` (reason)"."""
        if self.is_lasting:
            return f"RabbitMQ refuses the login at {label} ({self.reason})"
        return f"cannot reach RabbitMQ at {label} ({self.reason})"


def explain_node_failure(error: BaseException, node: BrokerNode) -> NodeFailure:
    """Convert an exception from pika or from a DNS lookup into a `NodeFailure` of `node`."""
    from pika import exceptions
    from pika.adapters.utils import connection_workflow as workflow

    if isinstance(error, workflow.AMQPConnectionWorkflowFailed):
        error = error.exceptions[-1]
    unreached = isinstance(error, workflow.AMQPConnectorSocketConnectError | OSError | UnicodeError)
    if isinstance(error, workflow.AMQPConnectorPhaseErrorBase):
        error = error.exception
    if unreached:
        return _explain_unreachable(error)
    if isinstance(error, workflow.AMQPConnectorStackTimeout):
        return NodeFailure(f"it does not speak AMQP, or is too slow; {_CHECK_URL}", timed_out=True)
    if type(error) is exceptions.AMQPConnectionError:  # from the watchdog
        return NodeFailure(str(error.args[0]), timed_out=True, lacks_majority=True)
    if isinstance(error, exceptions.ConnectionClosedByBroker) and (
        error.reply_code == _INTERNAL_ERROR  # the probe's queue has no member within reach
    ):
        return NodeFailure("it accepts the login but cannot serve its queues", lacks_majority=True)
    if isinstance(error, exceptions.AMQPError):
        return NodeFailure("the connection was lost after the login")
    return _explain_login(error if isinstance(error, LoginFailed) else LoginFailed(error), node)


def _explain_unreachable(error: BaseException) -> NodeFailure:
    if isinstance(error, socket.gaierror | UnicodeError):
        return NodeFailure("its name does not resolve", is_reachable=False)
    if reason := getattr(error, "strerror", None):
        return NodeFailure(reason, is_reachable=False)
    reason = "no answer in time, from it or from the name server"
    return NodeFailure(reason, is_reachable=False, timed_out=True)


def _explain_login(error: LoginFailed, node: BrokerNode) -> NodeFailure:
    from pika import exceptions

    from tinymlaas.system import tls

    cause = error.reason
    parameters = node.parameters
    if reason := tls.explain_failure(cause):
        return NodeFailure(reason)
    if isinstance(cause, exceptions.ConnectionClosedByBroker):
        return _explain_refusal(cause.reply_code, str(cause.reply_text), node)
    if isinstance(cause, exceptions.AuthenticationError):
        reason = f"it does not offer the mechanism {parameters.credentials.TYPE}"
        if _logs_in_by_certificate(node):
            reason += ", which needs amqps:// and the plugin rabbitmq_auth_mechanism_ssl"
        return NodeFailure(reason, is_lasting=True)
    if error.greeted:
        # This is not a refused login, which RabbitMQ would report ("Authentication Failure
        # Notifications" in its manual).
        return NodeFailure("the connection was lost during the login")
    hint = "a port with TLS needs amqps://"
    if parameters.ssl_options is not None:
        hint = f"check the URL's scheme and port, and whether it needs {tls.CERT_VARIABLE}"
    return NodeFailure(f"it does not speak AMQP, or has closed the connection; {hint}")


def _explain_refusal(code: int, text: str, node: BrokerNode) -> NodeFailure:
    """Explain RabbitMQ's `connection.close`. The texts are those of its `rabbit_reader.erl`."""
    if code == ACCESS_REFUSED and _logs_in_by_certificate(node):
        reason = "no user has the name in the client certificate; check TINYMLAAS_CLIENT_CERT_FILE"
        return NodeFailure(reason, is_lasting=True)
    if code == ACCESS_REFUSED:
        return NodeFailure(f"wrong user or password; {_CHECK_URL}", is_lasting=True)
    # If the URL is ambiguous, its parts may be pieces of the password, so none is quoted.
    name = "in the URL" if node.is_ambiguous else f"'{node.parameters.virtual_host}'"
    if code == _NOT_ALLOWED and text.endswith("not found"):
        return NodeFailure(f"it has no virtual host {name}; {_CHECK_URL}", is_lasting=True)
    # Look for "limit" only after the quoted names, which could contain that word themselves.
    if code == _NOT_ALLOWED and "limit" not in text.rpartition("'")[2]:
        reason = f"the user has no rights in the virtual host {name}; {_CHECK_URL}"
        return NodeFailure(reason, is_lasting=True)
    # It is shutting down, is full, or its virtual host is down.
    return NodeFailure(f"it closes the connection: {code if node.is_ambiguous else text}")


def _logs_in_by_certificate(node: BrokerNode) -> bool:
    return bool(node.parameters.credentials.TYPE == "EXTERNAL")
