"""The signer, the only process that sees a private key, and the code that asks it to sign.

`starting` begins it and asks it; the rest runs within it.
"""
