"""Installs modules over the air: the LwM2M server, rollouts, and the agent in C."""
