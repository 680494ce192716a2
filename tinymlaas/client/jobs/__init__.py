"""Sends an order to a farm, follows its job, and downloads the module.

`Client` reaches a farm through `farms`, by RabbitMQ or as the `embedded` one in this process.
`http` does the same through a farm's HTTP API.
"""
