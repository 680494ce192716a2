"""Writes data sets as people do, and checks that `train` reads the truth or names the cause.

`takes` draws the truth, and `layouts` writes it. `oddities` makes some layouts unusual, and
`mishaps` spoils the files of the others. `checks` compares, also after a trip through the index.
Only `checks` imports the product.
"""
