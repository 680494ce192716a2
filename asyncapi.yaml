asyncapi: 3.0.0
info:
  title: tinymlaas farm
  version: 1.0.0
  description: >-
    Messages of the compile farm over RabbitMQ (AMQP 0-9-1). All are CloudEvents 1.0 in structured
    JSON mode, UTF-8, content type application/cloudevents+json. Clients use the first six
    channels; the rest is between scheduler and workers.
defaultContentType: application/cloudevents+json
channels:
  requests:
    address: 'compile.{tenant}'
    parameters: {tenant: {description: The tenant's name. Of another tenant's it is no request.}}
    description: >-
      Exchange tinymlaas.requests, key compile.<tenant>. The event's id is the job's id. Candidates of all
      compilers race (float and, with a calibration, quantised ones) unless one is named; `first`
      and `budget` end a race early.
    bindings: {amqp: {is: routingKey, exchange: {name: tinymlaas.requests, type: topic, durable: true}}}
    messages: {compile: {$ref: '#/components/messages/compile'}}
  cancels:
    address: 'cancel.{tenant}'
    parameters: {tenant: {description: The tenant's name.}}
    description: Exchange tinymlaas.requests, key cancel.<tenant>.
    bindings: {amqp: {is: routingKey, exchange: {name: tinymlaas.requests, type: topic, durable: true}}}
    messages: {cancel: {$ref: '#/components/messages/cancel'}}
  questions:
    address: 'status.{tenant}'
    parameters: {tenant: {description: The tenant's name.}}
    description: >-
      Exchange tinymlaas.requests, key status.<tenant>. The answer comes on the reply queue: a
      job-state for one job, or a queue-state of the tenant's own jobs. An operator who uses the key
      status gets those of all tenants. With `jobs`, a queue-state lists the first unfinished and
      the latest finished jobs. With `details`, a job-state has the order, the candidates and the
      tail of the running task's log.
    bindings: {amqp: {is: routingKey, exchange: {name: tinymlaas.requests, type: topic, durable: true}}}
    messages:
      status: {$ref: '#/components/messages/status'}
      queue: {$ref: '#/components/messages/queue'}
  answers:
    address: null
    description: The reply queue that a question names. Its id is that of the question.
    bindings: {amqp: {is: queue, queue: {durable: false, exclusive: true, autoDelete: true}}}
    messages: {queue-state: {$ref: '#/components/messages/queue-state'}}
  results:
    address: '{tenant}.{job}.{state}'
    description: >-
      Exchange tinymlaas.results. A final state (done, failed, rejected, cancelled, quarantined) is
      said once, or again with the same event id; the others may be lost.
    parameters:
      tenant: {description: The tenant's name.}
      job: {description: The job's id.}
      state: {enum: [queued, planning, compiling, done, failed, rejected, cancelled, quarantined]}
    bindings: {amqp: {is: routingKey, exchange: {name: tinymlaas.results, type: topic, durable: true}}}
    messages:
      job-ended: {$ref: '#/components/messages/job-ended'}
      job-state: {$ref: '#/components/messages/job-state'}
  rollouts:
    address: '{tenant}.{rollout}.{state}'
    description: >-
      Exchange tinymlaas.fleets. The tenant's device server publishes each change of a rollout's
      state or counts. An event may be lost; the rollout's status is in the store.
    parameters:
      tenant: {description: The tenant's name.}
      rollout: {description: The rollout's id.}
      state: {enum: [running, paused, done, stopped, back]}
    bindings: {amqp: {is: routingKey, exchange: {name: tinymlaas.fleets, type: topic, durable: true}}}
    messages: {rollout-state: {$ref: '#/components/messages/rollout-state'}}
  tasks:
    address: 'pool.{pool}'
    description: >-
      Queue of a pool. The event travels inside a dramatiq message, which carries it as text.
    parameters:
      pool: {description: A compiler's name, or prepare.}
    bindings: {amqp: {is: queue, queue: {durable: true}}}
    messages: {task: {$ref: '#/components/messages/task'}}
  kills:
    address: '{pool}'
    description: Exchange tinymlaas.kills; every worker of the pool receives it.
    parameters:
      pool: {description: A compiler's name, or prepare.}
    bindings: {amqp: {is: routingKey, exchange: {name: tinymlaas.kills, type: direct, durable: true}}}
    messages:
      task-killed: {$ref: '#/components/messages/task-killed'}
      roll-call: {$ref: '#/components/messages/roll-call'}
  outcomes:
    address: 'outcome.{pool}'
    parameters: {pool: {description: 'The worker''s own pool, as for all it says.'}}
    description: Exchange tinymlaas.pools, key outcome.<pool>.
    bindings: {amqp: {is: routingKey, exchange: {name: tinymlaas.pools, type: topic, durable: true}}}
    messages: {task-ended: {$ref: '#/components/messages/task-ended'}}
  seen:
    address: 'seen.{pool}'
    parameters: {pool: {description: The worker's own pool.}}
    description: Exchange tinymlaas.pools, key seen.<pool>.
    bindings: {amqp: {is: routingKey, exchange: {name: tinymlaas.pools, type: topic, durable: true}}}
    messages:
      task-progress: {$ref: '#/components/messages/task-progress'}
      worker: {$ref: '#/components/messages/worker'}
operations:
  takeRequest: {action: receive, channel: {$ref: '#/channels/requests'}}
  takeCancel: {action: receive, channel: {$ref: '#/channels/cancels'}}
  takeQuestion: {action: receive, channel: {$ref: '#/channels/questions'}}
  sendAnswer: {action: send, channel: {$ref: '#/channels/answers'}}
  publishResult: {action: send, channel: {$ref: '#/channels/results'}}
  publishRollout: {action: send, channel: {$ref: '#/channels/rollouts'}}
  sendTask: {action: send, channel: {$ref: '#/channels/tasks'}}
  sendKill: {action: send, channel: {$ref: '#/channels/kills'}}
  takeOutcome: {action: receive, channel: {$ref: '#/channels/outcomes'}}
  takeHeartbeat: {action: receive, channel: {$ref: '#/channels/seen'}}
components:
  messages:
    compile:
      name: tinymlaas.compile.request.v1
      payload: {$ref: tinymlaas/contract/schemas/event-compile.schema.json}
    cancel:
      name: tinymlaas.job.cancel.v1
      payload: {$ref: tinymlaas/contract/schemas/event-cancel.schema.json}
    status:
      name: tinymlaas.job.query.v1
      payload: {$ref: tinymlaas/contract/schemas/event-status.schema.json}
    queue:
      name: tinymlaas.queue.query.v1
      payload: {$ref: tinymlaas/contract/schemas/event-queue.schema.json}
    queue-state:
      name: tinymlaas.queue.state.v1
      payload: {$ref: tinymlaas/contract/schemas/event-queue-state.schema.json}
    job-ended:
      name: tinymlaas.job.result.v1
      payload: {$ref: tinymlaas/contract/schemas/event-job-ended.schema.json}
    job-state:
      name: tinymlaas.job.state.v1
      payload: {$ref: tinymlaas/contract/schemas/event-job-state.schema.json}
    rollout-state:
      name: tinymlaas.rollout.state.v1
      payload: {$ref: tinymlaas/contract/schemas/event-rollout-state.schema.json}
    task:
      name: tinymlaas.pool.task.v1
      payload: {$ref: tinymlaas/contract/schemas/event-task.schema.json}
    task-killed:
      name: tinymlaas.pool.kill.v1
      payload: {$ref: tinymlaas/contract/schemas/event-task-killed.schema.json}
    roll-call:
      name: tinymlaas.pool.rollcall.v1
      payload: {$ref: tinymlaas/contract/schemas/event-roll-call.schema.json}
    task-ended:
      name: tinymlaas.pool.outcome.v1
      payload: {$ref: tinymlaas/contract/schemas/event-task-ended.schema.json}
    task-progress:
      name: tinymlaas.pool.progress.v1
      payload: {$ref: tinymlaas/contract/schemas/event-task-progress.schema.json}
    worker:
      name: tinymlaas.pool.hello.v1
      payload: {$ref: tinymlaas/contract/schemas/event-worker.schema.json}
