"""The farm's processes, which read the environment and choose adapters, and its HTTP services.

`scheduler` and `worker` each run one process; `up` runs a whole farm on one machine.
`web` is the HTTP API with its pages, and `webhooks` calls tenants' servers.
It may use every package but `cli`.
"""
