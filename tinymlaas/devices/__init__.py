"""Installs modules over the air: the LwM2M server, its rollouts, and the agent in C.

What a user does with a fleet, such as starting a rollout, is in `client.fleet`.
It may use the packages from `scheduler` and `workers` down.
"""
