"""The status page: a read-only view of the farm for people. See docs/farm/run-a-farm.md."""
