asyncapi: 3.0.0
info:
  title: tinymlaas farm
  version: 1.0.0
  description: >-
    Messages of the compile farm over RabbitMQ (AMQP 0-9-1). All are CloudEvents 1.0 in structured
    JSON mode, UTF-8, content type application/cloudevents+json. Clients use the first six
    channels; the rest is between scheduler and workers.
  license: {name: Apache-2.0}
servers:
  broker:
    host: '{host}:{port}'
    pathname: /{vhost}
    protocol: amqp
    protocolVersion: 0.9.1
    description: >-
      The farm's RabbitMQ, as TINYMLAAS_AMQP_URL names it. The names of exchanges and of the pools'
      queues begin with TINYMLAAS_QUEUE_PREFIX, if the farm has one; those of clients' queues do not.
    variables:
      host: {default: localhost}
      port: {default: '5672'}
      vhost: {default: '%2F'}
    security: [$ref: '#/components/securitySchemes/role']
  broker-tls:
    host: '{host}:{port}'
    pathname: /{vhost}
    protocol: amqps
    protocolVersion: 0.9.1
    description: The same over TLS.
    variables:
      host: {default: localhost}
      port: {default: '5671'}
      vhost: {default: '%2F'}
    security: [$ref: '#/components/securitySchemes/role']
defaultContentType: application/cloudevents+json
channels:
  requests:
    address: 'compile.{tenant}'
    parameters: {tenant: {description: The tenant's name. A request for another tenant is refused.}}
    description: >-
      Exchange tinymlaas.requests, key compile.<tenant>. The event's id is the job's id. Candidates of all
      compilers race (float and, with a calibration, quantised ones) unless one is named; `first`
      and `budget` end a race early.
    bindings: {amqp: {is: routingKey, exchange: {name: tinymlaas.requests, type: topic, durable: true}}}
    messages: {compile: {$ref: '#/components/messages/compile'}}
  cancels:
    address: 'cancel.{tenant}'
    parameters: {tenant: {description: The tenant's name.}}
    description: >-
      Exchange tinymlaas.requests, key cancel.<tenant>. The job's end is the answer. If the job has
      ended, nothing changes: a later try of a failed job is cancelled only if the event's time is
      after that of its request.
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
    description: >-
      The reply queue that a request or question names: an exclusive one with a random name, or a
      durable one of the tenant. A queue-state has the id of its question.
    bindings: {amqp: {is: queue, queue: {}}}
    messages:
      queue-state: {$ref: '#/components/messages/queue-state'}
      job-state: {$ref: '#/components/messages/job-state'}
      job-ended: {$ref: '#/components/messages/job-ended'}
  results:
    address: '{tenant}.{job}.{state}'
    description: >-
      Exchange tinymlaas.results. A final state (done, failed, rejected, cancelled, quarantined) is
      said once, or again with the same event id; the others may be lost. A job that has failed and
      is sent again ends again, with another event id. A `failed` with `retryafter` is no job's end:
      the farm was busy, and the request may be sent again after that many seconds. A final state
      has the AMQP property correlation_id of the request that began the job.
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
      state or counts. An event may be lost, unless its id begins with end-: that tells an end.
    parameters:
      tenant: {description: The tenant's name.}
      rollout: {description: The rollout's id.}
      state: {enum: [running, paused, done, stopped, back]}
    bindings: {amqp: {is: routingKey, exchange: {name: tinymlaas.fleets, type: topic, durable: true}}}
    messages: {rollout-state: {$ref: '#/components/messages/rollout-state'}}
  wakes:
    address: '{tenant}'
    description: >-
      Exchange tinymlaas.wakes. A client sends it after it has changed a fleet in the store. It may
      be lost, since the device server also polls.
    parameters: {tenant: {description: The tenant's name.}}
    bindings: {amqp: {is: routingKey, exchange: {name: tinymlaas.wakes, type: topic, durable: true}}}
    messages: {wake: {$ref: '#/components/messages/wake'}}
  tasks:
    address: 'pool.{pool}'
    description: >-
      Queue of a pool. The event travels inside a dramatiq message, which carries it as text.
    parameters:
      pool: {description: "A compiler's name, or prepare."}
    bindings: {amqp: {is: queue, queue: {durable: true}}}
    messages: {task: {$ref: '#/components/messages/task'}}
  kills:
    address: '{pool}'
    description: Exchange tinymlaas.kills; every worker of the pool receives it.
    parameters:
      pool: {description: "A compiler's name, or prepare."}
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
      worker-alive: {$ref: '#/components/messages/worker-alive'}
operations:
  takeRequest:
    action: receive
    channel: {$ref: '#/channels/requests'}
    reply:
      address: {$ref: '#/components/replyAddresses/reply'}
      channel: {$ref: '#/channels/answers'}
      messages:
        - $ref: '#/channels/answers/messages/job-state'
        - $ref: '#/channels/answers/messages/job-ended'
  takeCancel: {action: receive, channel: {$ref: '#/channels/cancels'}}
  takeQuestion:
    action: receive
    channel: {$ref: '#/channels/questions'}
    reply:
      address: {$ref: '#/components/replyAddresses/reply'}
      channel: {$ref: '#/channels/answers'}
      messages:
        - $ref: '#/channels/answers/messages/job-state'
        - $ref: '#/channels/answers/messages/queue-state'
  sendAnswer: {action: send, channel: {$ref: '#/channels/answers'}}
  publishResult: {action: send, channel: {$ref: '#/channels/results'}}
  publishRollout: {action: send, channel: {$ref: '#/channels/rollouts'}}
  takeWake: {action: receive, channel: {$ref: '#/channels/wakes'}}
  sendTask: {action: send, channel: {$ref: '#/channels/tasks'}}
  sendKill: {action: send, channel: {$ref: '#/channels/kills'}}
  takeOutcome: {action: receive, channel: {$ref: '#/channels/outcomes'}}
  takeHeartbeat: {action: receive, channel: {$ref: '#/channels/seen'}}
components:
  securitySchemes:
    role: {type: userPassword, description: The user tenant-NAME; see `tinymlaas farm roles`.}
  replyAddresses:
    reply:
      location: '$message.payload#/data/reply'
      description: >-
        A queue whose name begins with reply., amq.gen- or tenant.<the sender's name>. (the last
        are private even if they are durable). A request or question may name it by the AMQP
        property reply_to instead, which may also be amq.rabbitmq.reply-to (direct reply-to). The
        answer has the AMQP property correlation_id of the message that it answers. A request whose
        AMQP property expiration passes before a scheduler accepts it is answered only here, by a
        `failed` with `retryafter`.
  messages:
    compile:
      name: tinymlaas.compile.request.v1
      payload: {$ref: tinymlaas/contract/schemas/event-compile.schema.json}
      examples:
        - payload:
            specversion: '1.0'
            id: 45ba09d125d04a7b8ff4f8630085ff3f
            source: tinymlaas/client
            type: tinymlaas.compile.request.v1
            time: '2026-11-21T16:59:12.294286Z'
            data:
              tenant: default
              name: digits
              model: {digest: 99eb3ad04593960f03423bbab32f0afd72049bf2e52bebeda1489c2d97654741, filename: digits.onnx,
                reference: tenants/default/blobs/99eb3ad04593960f03423bbab32f0afd72049bf2e52bebeda1489c2d97654741}
              board: nucleo-l4r5zi
              compiler: auto
              objective: latency
              first: false
              priority: 4
    cancel:
      name: tinymlaas.job.cancel.v1
      payload: {$ref: tinymlaas/contract/schemas/event-cancel.schema.json}
      examples:
        - payload:
            specversion: '1.0'
            id: ceb0732d5ed946f4934ab51d52242c40
            source: tinymlaas/client
            type: tinymlaas.job.cancel.v1
            data: {tenant: default, job_id: 45ba09d125d04a7b8ff4f8630085ff3f}
    status:
      name: tinymlaas.job.query.v1
      payload: {$ref: tinymlaas/contract/schemas/event-status.schema.json}
      examples:
        - payload:
            specversion: '1.0'
            id: 3d15e02bf5c34f9ebba8c71d9b7baec9
            source: tinymlaas/client
            type: tinymlaas.job.query.v1
            data: {tenant: default, job_id: 45ba09d125d04a7b8ff4f8630085ff3f, reply: reply.6e45cfba9f72fea8f7b3e5d508451bbb,
              details: false}
    queue:
      name: tinymlaas.queue.query.v1
      payload: {$ref: tinymlaas/contract/schemas/event-queue.schema.json}
      correlationId: {location: '$message.payload#/id'}
      examples:
        - payload:
            specversion: '1.0'
            id: 6a124210e09444d38c38f786ffa8bfa7
            source: tinymlaas/client
            type: tinymlaas.queue.query.v1
            data: {reply: reply.6e81ad72b6a689103855d814a45e3084, jobs: 0}
    queue-state:
      name: tinymlaas.queue.state.v1
      payload: {$ref: tinymlaas/contract/schemas/event-queue-state.schema.json}
      correlationId: {location: '$message.payload#/id'}
      examples:
        - payload:
            specversion: '1.0'
            id: 6a124210e09444d38c38f786ffa8bfa7
            source: tinymlaas/scheduler
            type: tinymlaas.queue.state.v1
            data:
              pools:
              - {pool: cmsis-nn, workers: 1, busy: 0, sent: 0, waiting: 0}
              - {pool: prepare, workers: 1, busy: 0, sent: 0, waiting: 0, seconds: 1.073474222997902}
              - {pool: tflm, workers: 1, busy: 0, sent: 0, waiting: 0}
              - {pool: native, workers: 1, busy: 0, sent: 0, waiting: 0, seconds: 2.6870611623963923}
    job-ended:
      name: tinymlaas.job.result.v1
      payload: {$ref: tinymlaas/contract/schemas/event-job-ended.schema.json}
      examples:
        - payload:
            specversion: '1.0'
            id: 6e3165abd44bde2923bcad729c992c67
            source: tinymlaas/scheduler
            type: tinymlaas.job.result.v1
            data:
              tenant: default
              job_id: js-67c3392b-bc71-46ff-a6a0-2b1987084343
              state: done
              result:
                status: done
                module: tenants/default/modules/5802584172545c9a469527a141c6612298d48a5f867e0733a15df8ff248df923/module.zip
                chosen: 0
                candidates: [{compiler: native, kernels: portable, status: verified}]
              board: nucleo-l4r5zi
    job-state:
      name: tinymlaas.job.state.v1
      payload: {$ref: tinymlaas/contract/schemas/event-job-state.schema.json}
      examples:
        - payload:
            specversion: '1.0'
            id: 45ba09d125d04a7b8ff4f8630085ff3f-60816.793036-49
            source: tinymlaas/scheduler
            type: tinymlaas.job.state.v1
            time: '2026-11-21T17:00:00.989399Z'
            data: {tenant: default, job_id: 45ba09d125d04a7b8ff4f8630085ff3f, state: compiling, pool: native,
              candidate: native/portable flash, stage: linking for the board, percent: 60, line: linking for the board,
              candidates_done: 1, candidates_total: 2}
    rollout-state:
      name: tinymlaas.rollout.state.v1
      payload: {$ref: tinymlaas/contract/schemas/event-rollout-state.schema.json}
      examples:
        - payload:
            specversion: '1.0'
            id: 5d0c2b7e41f64a0f9c3e8a1b6d7f2e90
            source: tinymlaas/devices
            type: tinymlaas.rollout.state.v1
            data:
              rollout_id: digits-2
              model: digits.onnx
              version: 1798156800
              state: back
              going_back: 5 of 5 devices failed
              devices: {waiting: 995, updating: 0, done: 0, failed: 5, back: 0}
              reasons: {the module failed its self-test: 5}
    task:
      name: tinymlaas.pool.task.v1
      payload: {$ref: tinymlaas/contract/schemas/event-task.schema.json}
      examples:
        - payload:
            specversion: '1.0'
            id: aa5fb891705a8c09347743f4dc8e6c5d
            source: tinymlaas/scheduler
            type: tinymlaas.pool.task.v1
            data:
              task_id: aa5fb891705a8c09347743f4dc8e6c5d
              action: 6a70b7291af6ec395a2c237b11c1d413f833c0c1d2d01a52a6aeeb4069df6e2d
              pool: native
              service: 47148276b80bd4cb7b81b6db5364b4ec7f552df682113d0e75daa3d0003c7fe6
              seconds: 1500.0
              work:
                kind: build
                job:
                  action_digest: 6a70b7291af6ec395a2c237b11c1d413f833c0c1d2d01a52a6aeeb4069df6e2d
                  task:
                    name: digits
                    model: model.onnx
                    format: onnx
                    summary:
                      digest: 99eb3ad04593960f03423bbab32f0afd72049bf2e52bebeda1489c2d97654741
                      format: onnx
                      opset: 13
                      inputs:
                      - name: x
                        shape: [1, 1, 8, 8]
                        dtype: float32
                      outputs:
                      - name: probabilities
                        shape: [1, 10]
                        dtype: float32
                      operators:
                      - name: Conv
                        dtype: float32
                        indices: [0, 3]
                      - name: Flatten
                        dtype: float32
                        indices: [6]
                      - name: Gemm
                        dtype: float32
                        indices: [7]
                      - name: MaxPool
                        dtype: float32
                        indices: [2, 5]
                      - name: Relu
                        dtype: float32
                        indices: [1, 4]
                      - name: Softmax
                        dtype: float32
                        indices: [8]
                      dtype: float32
                      macs: 23680
                      weight_bytes: 7592
                      parameters: 1898
                      estimated_flash_bytes: 11368
                      estimated_ram_bytes: 2816
                    target: {core: cortex-m4}
                  compiler: native
                  source_digest: 99eb3ad04593960f03423bbab32f0afd72049bf2e52bebeda1489c2d97654741
                  static_digest: 99eb3ad04593960f03423bbab32f0afd72049bf2e52bebeda1489c2d97654741
                version: 0.2.0
                build: a0633637b42739cb
    task-killed:
      name: tinymlaas.pool.kill.v1
      payload: {$ref: tinymlaas/contract/schemas/event-task-killed.schema.json}
      examples:
        - payload:
            specversion: '1.0'
            id: kill-aa5fb891705a8c09347743f4dc8e6c5d
            source: tinymlaas/scheduler
            type: tinymlaas.pool.kill.v1
            data: {task_id: aa5fb891705a8c09347743f4dc8e6c5d, action: 6a70b7291af6ec395a2c237b11c1d413f833c0c1d2d01a52a6aeeb4069df6e2d}
    wake:
      name: tinymlaas.fleet.wake.v1
      payload: {$ref: tinymlaas/contract/schemas/event-wake.schema.json}
      examples:
        - payload:
            specversion: '1.0'
            id: 5c1f0e7a9b3d2846
            source: tinymlaas
            type: tinymlaas.fleet.wake.v1
            data: {tenant: acme}
    roll-call:
      name: tinymlaas.pool.rollcall.v1
      payload: {$ref: tinymlaas/contract/schemas/event-roll-call.schema.json}
      examples:
        - payload:
            specversion: '1.0'
            id: rollcall-native
            source: tinymlaas/scheduler
            type: tinymlaas.pool.rollcall.v1
            data: {pool: native}
    task-ended:
      name: tinymlaas.pool.outcome.v1
      payload: {$ref: tinymlaas/contract/schemas/event-task-ended.schema.json}
      examples:
        - payload:
            specversion: '1.0'
            id: af9cb6568694b18d5dcb34f6463d23c6-end
            source: tinymlaas/workers/native@build-1-4711-08f94c1f
            type: tinymlaas.pool.outcome.v1
            data: {task_id: af9cb6568694b18d5dcb34f6463d23c6, action: 1ddbb0f5283814dbcc99641481031c6794cb3643925b7a2f8960e4269f2cd543,
              pool: native, worker: native@build-1-4711-08f94c1f, status: done}
    task-progress:
      name: tinymlaas.pool.progress.v1
      payload: {$ref: tinymlaas/contract/schemas/event-task-progress.schema.json}
      examples:
        - payload:
            specversion: '1.0'
            id: af9cb6568694b18d5dcb34f6463d23c6-7
            source: tinymlaas/workers/native@build-1-4711-08f94c1f
            type: tinymlaas.pool.progress.v1
            data: {task_id: af9cb6568694b18d5dcb34f6463d23c6, action: 1ddbb0f5283814dbcc99641481031c6794cb3643925b7a2f8960e4269f2cd543,
              pool: native, worker: native@build-1-4711-08f94c1f, attempt: 1, stage: linking for the board,
              percent: 60, line: linking for the board, tail: 'linking for the board

                '}
    worker:
      name: tinymlaas.pool.hello.v1
      payload: {$ref: tinymlaas/contract/schemas/event-worker.schema.json}
      examples:
        - payload:
            specversion: '1.0'
            id: prepare@build-1-4711-b986ccc8-60821.905
            source: tinymlaas/workers/prepare@build-1-4711-b986ccc8
            type: tinymlaas.pool.hello.v1
            data: {pool: prepare, worker: prepare@build-1-4711-b986ccc8, service: 47148276b80bd4cb7b81b6db5364b4ec7f552df682113d0e75daa3d0003c7fe6,
              leaving: false}
    worker-alive:
      name: tinymlaas.pool.alive.v1
      payload: {$ref: tinymlaas/contract/schemas/event-worker-alive.schema.json}
      examples:
        - payload:
            specversion: '1.0'
            id: native@build-1-4711-08f94c1f-60826.911
            source: tinymlaas/workers/native@build-1-4711-08f94c1f
            type: tinymlaas.pool.alive.v1
            data: {pool: native, worker: native@build-1-4711-08f94c1f, service: 47148276b80bd4cb7b81b6db5364b4ec7f552df682113d0e75daa3d0003c7fe6,
              description_digest: 9d1c5e0b7a3f4c62e8b90d17f5a2c4863b7e01d9a6c8f3524e0b1d7c9a5f6e38}
