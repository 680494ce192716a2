"""The local machine: its processes, tools, files and installed extras.

`settings` reads the environment, and `observability` has logs, metrics and traces.
It may use only `contract`.
"""
