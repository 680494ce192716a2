"""Writes data sets as people do, and checks that `train` reads the truth or names the cause.

`takes` draws the truth, `layouts` writes it, `mishaps` spoils the files, and `checks` compares.
Only `checks` imports the product.
"""
