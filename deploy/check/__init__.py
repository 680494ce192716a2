"""Checks the manifests without a cluster: ``make deploy-check``.

It renders every overlay as ``kubectl apply -k`` does, and validates every object against the
schemas of two Kubernetes versions and of the operators' kinds. Further rules check what no schema
can: the rights of pods, the network policies, references between objects, and settings as the code
reads them.
"""
