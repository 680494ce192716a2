"""Stores a job's final record, publishes it, and sends it to the job's reply queues."""

from __future__ import annotations

from concurrent.futures import Future
from dataclasses import replace
from functools import partial

from tinymlaas.contract.digest import digest_of
from tinymlaas.contract.errors import TinymlaasError
from tinymlaas.contract.job.client_messages import JobEnded, JobState, routing_key
from tinymlaas.contract.job.delivery import Reply
from tinymlaas.scheduler import effects as do
from tinymlaas.scheduler.core import Core
from tinymlaas.scheduler.ports import (
    EventPublisher,
    MessageSource,
    ModuleLost,
    SchedulerStore,
)
from tinymlaas.scheduler.runtime.error_log import log, reason_field
from tinymlaas.scheduler.runtime.pending_calls import PendingCalls
from tinymlaas.scheduler.runtime.store_queries import StoreQueries
from tinymlaas.storage.port import ReplaceRefused

_RECORD_SECONDS = 10.0  # the wait for the store, and for the broker, after an internal error
_REPLY_TRIES = 15  # about a minute: a client's queue may refuse for ever

# The stored record and its encoding, or why there is none.
_SaveAnswer = tuple[JobEnded, bytes] | ModuleLost | ReplaceRefused


class FinalRecords:
    """Carries out the ends of jobs. Only the scheduler's main loop may call it."""

    def __init__(
        self,
        core: Core,
        source: MessageSource,
        events: EventPublisher,
        queries: StoreQueries,
        calls: PendingCalls,
    ) -> None:
        """Prepare to end the jobs of `core`, whose requests have come from `source`."""
        self._core = core
        self._source = source
        self._events = events
        self._queries = queries
        self._calls = calls

    def save_and_publish(self, effect: do.SaveFinalRecord) -> None:
        """Begin to end a job. Each step is repeated while the store or the broker is away."""
        self._queries.query(
            _FinalRecordWriter(self._queries.store, effect),
            partial(self._on_stored, effect),
            lambda reason: self._on_not_stored(effect, reason),
            effect.key,
        )

    def fail_job_on_internal_error(self, key: do.JobKey, reason: str) -> bool:
        """Store and publish a job's failure by an internal error, so that its client stops waiting.

        Return False if the store or the broker does not answer: then the request must be delivered
        again, and the next scheduler publishes the end.
        """
        event = self._core.make_failure_record(key, reason)
        if event is None:
            return True
        try:
            saving = self._queries.threads.submit(self._queries.store.save_final, event)
            record = saving.result(_RECORD_SECONDS)
        except TimeoutError:  # the store may hang, or all threads wait for it
            log.warning(
                "a job's result was not stored", extra={"reason": "the store does not answer"}
            )
            return False
        except TinymlaasError as error:
            log.warning("a job's result was not stored", extra=reason_field(error))
            if error.retryable:
                return False
            record = event
        except Exception:  # the fault may lie in the very data to be stored
            log.exception("a job's result cannot be stored")
            record = event
        end = record.data
        body = record.to_json()
        answer: Future[Exception | None] = Future()
        topic = routing_key(end.tenant, end.job_id, end.state)
        job = self._core.unfinished.get(key)
        self._events.publish(
            topic, body, answer.set_result, job.request.correlation_id if job else None
        )
        try:
            problem = answer.result(_RECORD_SECONDS)
        except TimeoutError:
            problem = TimeoutError("the broker does not answer")
        if problem is not None:
            log.warning("a job's result was not published", extra=reason_field(problem))
            return False
        for reply in self._core.reply_queues_of(key):
            self._events.reply(reply, body)
        return True

    def _on_stored(self, effect: do.SaveFinalRecord, answer: _SaveAnswer) -> None:
        """Publish the stored record, or tell the core why none could be stored."""
        if isinstance(answer, ReplaceRefused):
            log.error("a job's result was not stored", extra=reason_field(answer))
            failure = self._core.on_record_refused(effect.key, effect.event, answer.fault.summary)
            self._publish_end(effect, failure, failure.to_json())
            return
        if isinstance(answer, ModuleLost):
            self._core.on_module_lost(effect.key, str(answer))
            return
        record, body = answer
        if self._core.on_job_record_saved(effect.key, record):
            self._publish_end(effect, record, body)

    def _on_not_stored(self, effect: do.SaveFinalRecord, reason: str) -> None:
        """Store a failure, as the job's real end cannot be stored. If even that is impossible,
        publish the end and move the request to the dead letters.
        """
        failure = self._core.make_failure_record(effect.key, reason)
        if failure is not None and effect.event.data.reasons != failure.data.reasons:
            self.save_and_publish(replace(effect, event=failure, log=None))
            return
        for token in self._core.take_tokens(effect.key):
            self._source.dead_letter(token, reason)
        self._publish_end(effect, effect.event, effect.event.to_json())

    def _publish_end(
        self, effect: do.SaveFinalRecord, record: JobEnded, body: bytes, tries: int = 0
    ) -> None:
        """Publish the stored record until the broker has it, then send it to the reply queues."""

        def confirmed(error: Exception | None) -> None:
            if error is not None:
                log.warning("a job's result was not published", extra=reason_field(error))
                self._calls.retry_later(
                    tries, lambda: self._publish_end(effect, record, body, tries + 1)
                )
                return
            self._reply_with_final_record(effect, record.data.state, body, ())

        end = record.data
        key = routing_key(end.tenant, end.job_id, end.state)
        self._events.publish(key, body, self._calls.make_callback(confirmed), effect.correlation_id)

    def _reply_with_final_record(
        self,
        effect: do.SaveFinalRecord,
        state: JobState,
        body: bytes,
        replied_to: tuple[Reply, ...],
        refused_by: tuple[Reply, ...] = (),
        tries: int = 0,
    ) -> None:
        """Send the record, `body`, to the next reply queue, until the broker has it or says that
        there is no such queue. Those that refuse it are tried again after the others. When all have
        it, the job is over.

        A client whose queue is gone finds the record in the store. If the same request has come
        from another client meanwhile, that one gets the record too, as its request is not delivered
        again.
        """
        current_replies = self._core.reply_queues_of(effect.key, effect.received)
        unanswered = [r for r in (*effect.replies, *current_replies) if r not in replied_to]
        if not unanswered:
            self._core.on_finished(effect.key, state, effect.received)
            return
        send = partial(self._reply_with_final_record, effect, state, body)
        reply = next((queue for queue in unanswered if queue not in refused_by), None)
        if reply is None:
            self._calls.retry_later(tries, partial(send, replied_to, (), tries + 1))
            return

        def answered(error: Exception | None) -> None:
            is_temporary = isinstance(error, TinymlaasError) and error.retryable
            if not is_temporary or tries >= _REPLY_TRIES:
                send((*replied_to, reply), refused_by, tries)
                return
            log.warning("a job's result was not sent to its client", extra=reason_field(error))
            send(replied_to, (*refused_by, reply), tries)

        self._events.reply(reply, body, self._calls.make_callback(answered))


class _FinalRecordWriter:
    """Stores a job's final record, replacing a failed attempt's. It is retried on store errors."""

    def __init__(self, store: SchedulerStore, effect: do.SaveFinalRecord) -> None:
        self._store = store
        self._effect = effect
        self._event = effect.event

    def __call__(self) -> _SaveAnswer:
        """Return the stored record and its encoding, or an error that no retry would mend."""
        try:
            return self._save_or_replace()
        except (ModuleLost, ReplaceRefused) as error:
            return error

    def _save_or_replace(self) -> tuple[JobEnded, bytes]:
        """Store the record. If an earlier try's record is there and is outdated, replace it."""
        record, body = self._save()
        # An equal time shows that the stored record is this job's own, and not an earlier one's.
        if record.time == self._event.time or not self._effect.outdated(record):
            return record, body
        # Receivers drop events whose id they know.
        self._event = self._event.model_copy(update={"id": digest_of([record.id, "again"])[:32]})
        return self._save(replaces=record)

    def _save(self, replaces: JobEnded | None = None) -> tuple[JobEnded, bytes]:
        body = self._event.to_json()
        record = self._store.save_final(self._event, self._effect.log, body, replaces)
        return record, body if record is self._event else record.to_json()
