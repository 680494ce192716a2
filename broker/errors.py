"""Errors of the broker, and their translation from pika's."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from tinymlaas.contract.errors import Failure

ACCESS_REFUSED = 403
NOT_FOUND = 404
RESOURCE_LOCKED = 405
_PRECONDITION_FAILED = 406


class BrokerError(Failure):
    """RabbitMQ refuses a request, and will refuse it again."""


class BrokerUnavailable(BrokerError):
    """RabbitMQ does not answer, or refuses for now; the same request may work later."""

    retryable = True
    hints: tuple[str, ...] = (
        "try again later. If this lasts, run 'tinymlaas doctor' to check the farm",
    )


class BrokerBlocked(BrokerUnavailable):
    """RabbitMQ takes no messages while it has a memory or disk alarm."""


class QueueRefused(BrokerUnavailable):
    """A queue has refused a message, as a full or failing one does. All others have taken it.

    https://www.rabbitmq.com/docs/maxlength#overflow-behaviour
    """


class NotRouted(BrokerError):
    """RabbitMQ has no queue bound for a published message."""

    hints = ("run 'tinymlaas doctor' to check the farm, or tell its operator",)


class NotAllowed(BrokerError):
    """The RabbitMQ user lacks the permission for a request."""

    hints = ("check the user and the tenant in your settings, or ask the farm's operator",)


@contextlib.contextmanager
def wrap_errors(action: str) -> Iterator[None]:
    """Raise errors of this module in place of pika's.

    Raises:
        NotRouted: no queue takes the message.
        BrokerUnavailable: the connection is gone, or the broker refused a message for now.
        NotAllowed: the user lacks the right.
        BrokerError: the broker refuses the arguments or names.
    """
    from pika import exceptions

    try:
        yield
    except exceptions.UnroutableError as error:
        raise NotRouted(f"cannot {action}: no queue is bound for it in RabbitMQ") from error
    except exceptions.NackError as error:
        raise QueueRefused(f"cannot {action}: RabbitMQ refused it (is the queue full?)") from error
    except exceptions.ConnectionBlockedTimeout as error:
        raise BrokerBlocked(
            f"cannot {action}: RabbitMQ takes no messages during a memory or disk alarm"
        ) from error
    except exceptions.ChannelClosedByBroker as error:
        if error.reply_code == ACCESS_REFUSED:
            raise NotAllowed(f"cannot {action}: {error.reply_text}") from error
        remedy = ""
        if error.reply_code == _PRECONDITION_FAILED:  # another version has declared it
            remedy = "; delete it when it is empty, and it will be declared again"
        raise BrokerError(f"cannot {action}: {error.reply_text}{remedy}") from error
    except (exceptions.AMQPError, OSError) as error:
        reason = str(error) or type(error).__name__
        raise BrokerUnavailable(f"cannot {action}: cannot reach RabbitMQ ({reason})") from error
