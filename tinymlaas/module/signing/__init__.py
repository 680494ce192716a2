"""Signs modules and checks signatures: envelopes, provenance, keys, the keyring, and the signer."""
